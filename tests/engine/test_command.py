import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from seatrial.engine.command import Command, Ending, run, run_natively
from seatrial.engine.schedules import Schedule

pytestmark = pytest.mark.full


@pytest.fixture(params=["scheduled", "native"])
def either(request, engine):
    if request.param == "native":
        return lambda command, **more: run_natively(command, timeout_s=300, **more)
    return lambda command, **more: run(command, Schedule(1), **more)


@pytest.fixture
def script(python, tmp_path):
    return lambda code, **changes: Command.here([*python, "-c", code], **{"directory": str(tmp_path)} | changes)


def test_a_command_sees_its_directory_variables_user_and_date(either, script, tmp_path):
    code = "import os, time; print(os.getcwd(), os.environ['WORD'], os.getuid(), os.getgid(), int(time.time()))"
    before = int(time.time())
    *seen, date = either(script(code, environment={"WORD": "kept"})).stdout.decode().split()
    assert seen == [str(tmp_path), "kept", str(os.getuid()), str(os.getgid())]
    assert before <= int(date) <= time.time() + 1


def test_writes_succeed_and_are_discarded(either, script, tmp_path):
    for name in ("project/.git", "project/package/old", "home"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "project/package/old/data").write_text("old")
    before = sorted(tmp_path.rglob("*"))
    code = """
import os, shutil, socket, tempfile
open("old/data", "a").write(" and new")
print(open("old/data").read())
shutil.rmtree("old")
for directory in (".", "..", os.environ["HOME"], "/tmp", "/var/tmp"):
    inner = tempfile.mkdtemp(dir=directory)
    os.mkdir(inner + "/__pycache__")
    shutil.rmtree(inner)
    tempfile.mkstemp(dir=directory)
server = socket.create_server("socket", family=socket.AF_UNIX)
socket.socket(socket.AF_UNIX).connect("socket")
os.mkfifo("pipe")
if os.fork():
    print(open("pipe").read())
else:
    open("pipe", "w").write("piped")
    os._exit(0)
"""
    command = script(code, directory=str(tmp_path / "project/package"), environment={"HOME": str(tmp_path / "home")})
    outcome = either(command)
    assert (outcome.output, outcome.status) == (b"old and new\npiped\n", 0)
    assert sorted(tmp_path.rglob("*")) == before
    assert (tmp_path / "project/package/old/data").read_text() == "old"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can write the files of another user")
def test_root_writes_to_a_project_of_another_user(either, script, tmp_path):
    (tmp_path / "data").write_text("old")
    for path in (tmp_path / "data", tmp_path):
        os.chown(path, 4321, 4321)
    assert either(script("open('data', 'a').write('new'); open('more', 'w')")).status == 0


def test_a_directory_with_a_mount_below_it_is_writable_too(engine, tmp_path):
    (tmp_path / "target").mkdir()
    (tmp_path / "top").write_text("top\n")
    inner = "echo more >> top && echo new > new && echo built >> target/old && cat top new target/old"
    code = f"""
from seatrial.engine.command import *
outcome = run(Command.here(["sh", "-c", {inner!r}]), Schedule(1))
print(outcome.output.decode(), outcome.refused, outcome.limit, open("top").read(), open("target/old").read())
"""
    steps = 'mount -t tmpfs tmpfs target && echo old > target/old && exec "$0" -c "$1"'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", steps, sys.executable, code]
    if not shutil.which("unshare"):
        pytest.skip("unshare is not installed")
    output = subprocess.check_output(command, cwd=tmp_path, text=True)
    assert output.split() == ["top", "more", "new", "old", "built", "[]", "top", "old"]


def test_a_file_that_cannot_be_copied_beside_a_mount_is_reported(engine, tmp_path):
    for name in ("project/target", "small"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "project/data").write_bytes(bytes(500_000))
    code = "from seatrial.engine.command import *; run(Command.here(['cat', 'data']), Schedule(1))"
    steps = 'mount -t tmpfs tmpfs target && mount -t tmpfs -o size=100k tmpfs "$TMPDIR" && exec "$0" -c "$1"'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", steps, sys.executable, code]
    if not shutil.which("unshare"):
        pytest.skip("unshare is not installed")
    environment = os.environ | {"TMPDIR": str(tmp_path / "small")}
    done = subprocess.run(command, cwd=tmp_path / "project", env=environment, capture_output=True, text=True)
    assert "CannotRunHere: cannot copy" in done.stderr and "No space left on device" in done.stderr


def test_only_the_named_files_are_kept_and_the_run_stays_the_same(script, tmp_path):
    (tmp_path / "cover").mkdir()
    (tmp_path / "profile").write_text("old ")
    code = "for name in ('cover/counts', 'profile', 'main.gcda', 'other'): open(name, 'a').write('new')"
    command = script(code)
    plain = run(command, Schedule(1))
    kept = run(command, Schedule(1), keep=[str(tmp_path / "cover"), str(tmp_path / "profile"), "*.gcda"])
    files = {path.name: path.read_text() for path in tmp_path.rglob("*") if path.is_file()}
    assert files == {"counts": "new", "profile": "old new", "main.gcda": "new"}
    assert kept.digest == plain.digest


def test_the_streams_are_apart_and_a_signal_is_no_exit_status(either, script):
    code = "import os; os.write(1, b'a'); os.write(2, b'b'); os.write(1, b'c'); os.kill(os.getpid(), 15)"
    outcome = either(script(code))
    assert (outcome.stdout, outcome.stderr, outcome.status) == (b"ac", b"b", -signal.SIGTERM)
    assert either(script("raise SystemExit(143)")).status == 143


def test_a_program_that_cannot_start_ends_as_in_a_shell(either, tmp_path):
    (tmp_path / "text").touch()
    outcomes = [either(Command.here([name], directory=str(tmp_path))) for name in ("no-such-program", "./text")]
    assert [outcome.status for outcome in outcomes] == [127, 126]
    assert outcomes[0].stderr == b"no-such-program: command not found\n"


def test_a_service_of_the_host_is_out_of_reach_and_the_attempt_is_reported(script, tmp_path):
    with (
        socket.create_server(("127.0.0.1", 0)) as service,
        socket.socket() as closed,
        socket.socket(socket.AF_UNIX) as unix,
    ):
        closed.bind(("127.0.0.1", 0))
        unix.bind(str(tmp_path / "s"))
        unix.listen()
        port, closed_port = service.getsockname()[1], closed.getsockname()[1]
        code = f"""
import socket
assert socket.socket().connect_ex(("127.0.0.1", {port}))
assert socket.socket().connect_ex(("127.0.0.1", {closed_port}))
assert socket.socket(socket.AF_UNIX).connect_ex("{tmp_path}/s")
"""
        outcome = run(script(code), Schedule(1))
        assert (outcome.status, outcome.contacts) == (0, (f"127.0.0.1:{port}", f"{tmp_path}/s"))
        own = run(script(f"{code}socket.create_server(('127.0.0.1', {port}))"), Schedule(1))
        assert (own.status, own.contacts) == (0, (f"{tmp_path}/s",))


def test_data_on_loopback_is_there_when_the_sender_returns(either, script):
    code = """
import socket
server = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(server.getsockname())
peer, _ = server.accept()
client.send(b"ok")
print(peer.recv(2, socket.MSG_DONTWAIT).decode())
"""
    assert either(script(code)).output == b"ok\n"


def test_a_command_can_use_a_private_address(either, script):
    code = """
import fcntl, socket
if "eth0" in dict(socket.if_nameindex()).values():
    answer = fcntl.ioctl(socket.socket(), 0x8915, b"eth0".ljust(40, b"\\0"))
    server = socket.create_server((socket.inet_ntoa(answer[20:24]), 0))
    print(socket.create_connection(server.getsockname()).getsockname()[0], end="")
"""
    outcome = either(script(code))
    if not outcome.output and not Path("/sys/module/veth").exists():
        pytest.skip("the kernel has no veth devices")
    assert (outcome.output, outcome.contacts) == (b"10.213.0.2", ())


def test_a_run_is_cancelled_from_another_thread(either, script):
    cancel = threading.Event()
    threading.Timer(0.2, cancel.set).start()
    assert either(script("while True: pass", spin_s=600), cancel=cancel).ending is Ending.CANCELLED
    assert either(script("while True: pass", spin_s=600), cancel=cancel).ending is Ending.CANCELLED


def test_a_native_run_has_a_timeout_in_real_time(script):
    assert run_natively(script("import time; time.sleep(600)"), timeout_s=0.2).ending is Ending.TIMEOUT


def test_only_a_wait_without_a_timeout_is_a_native_deadlock(script):
    for timeout, ending in ((None, Ending.DEADLOCK), (1.5, Ending.EXITED)):
        command = script(f"import threading; threading.Event().wait({timeout})")
        assert run_natively(command, timeout_s=300, ends_at_deadlock=True).ending is ending


def test_the_limits_of_the_engine_are_data(script):
    outcome = run(script("count = 0\nwhile True: count += 1", spin_s=1), Schedule(1))
    assert outcome.ending is Ending.LIMIT and "has computed for 1 s" in outcome.limit
    terminal = script("import os; os.openpty()")
    assert run(terminal, Schedule(1)).refused == ["openat with a pseudoterminal"]
    assert run_natively(terminal, timeout_s=300).status == 0
    profiled = run(script("import signal; signal.setitimer(signal.ITIMER_PROF, 1)"), Schedule(1))
    assert profiled.absent == ["setitimer with a CPU clock"]


def test_a_program_is_hashed_once_until_it_changes(engine, tmp_path):
    program = Path(shutil.copy("/bin/true", tmp_path / "program"))
    command = Command.here([str(program)], directory=str(tmp_path))

    def run_once():
        execution = run(command, Schedule(1)).execution
        return execution.coverage.programs[0].hash, any(each.endswith(str(program)) for each in execution.hashed)

    time.sleep(2)  # A new file could change again without a new timestamp, so its hash is not remembered.
    (first, is_hashed), (second, is_hashed_again) = run_once(), run_once()
    assert first == second and is_hashed and not is_hashed_again
    before = program.stat()
    program.write_bytes(program.read_bytes()[:-1] + b"x")
    os.utime(program, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert run_once()[0] != first


@pytest.mark.parametrize(("megabytes", "is_kept"), [(1, True), (20, False)])
def test_the_sandbox_keeps_only_a_short_output_in_memory(engine, tmp_path, megabytes, is_kept):
    script = (
        f"echo start; dd if=/dev/zero bs=1M count={megabytes} status=none; head -c 5 /seatrial/output | grep -q start"
    )
    outcome = run(Command.here(["sh", "-c", script], directory=str(tmp_path)), Schedule(1))
    assert outcome.output.startswith(b"start\n")
    assert outcome.status == (0 if is_kept else 1)
