"""Programs get the same results from the engine as from the kernel, or the engine names what it did not do."""

import os
import shutil
import socket
import stat
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from seatrial.engine.command import Command, run
from seatrial.engine.execution import PRIVATE, Settings, execute
from seatrial.engine.schedules import Schedule

pytestmark = [pytest.mark.slow, pytest.mark.full]

PROGRAMS = Path(__file__).with_name("programs")
PYTHON = [sys.executable, "-I", "-S"]
TOPICS = ["tcp", "udp", "packets", "unix", "binding", "connecting", "files", "polling", "timers", "signals"]
# The result of each case, and the virtual seconds that it takes.
CUT_CONNECTIONS = {
    "user_timeout": "ETIMEDOUT 1.4",
    "idle_with_user_timeout": "b'x' 1.0",
    "full_window": "ETIMEDOUT 1.4",
    "keepalive": "ETIMEDOUT 4.0",
    "keepalive_after_peer_gave_up": "ECONNRESET 2.0",
    "linger": "None 1.0",
    "all_retries": "ETIMEDOUT 925.0",
}
MISSING_FLAGS = {
    ("tcp", "0x1"): "MSG_OOB",
    ("udp", "0x1"): "MSG_OOB",
    ("udp", "0x10"): "MSG_PROBE",
    ("udp", "0x8000"): "MSG_MORE on a UDP socket",
    ("tcp", "0x20000000"): "MSG_FASTOPEN",
}


def under_engine(engine, *arguments, shared=(), seed=1, **settings):
    needed = [PROGRAMS, Path(sys.prefix), Path(sys.base_prefix), *shared]
    shares = sorted({str(path) for path in needed if path.parts[1] in PRIVATE})
    lines = []
    command = [*PYTHON, *map(str, arguments)]
    execution = execute(command, Settings(seed=seed, shares=shares, **settings), output=lines.append, engine=engine)
    output = b"".join(lines).decode()
    assert (execution.failure, execution.status) == ("", 0), output[-2000:]
    return execution, output


def on_linux(directory, *arguments):
    directory.mkdir()
    one_cpu = partial(os.sched_setaffinity, 0, {min(os.sched_getaffinity(0))})  # See `settle` in generated_calls.py.
    command = ["unshare", "--user", "--map-root-user", "--net", *PYTHON, *map(str, arguments)]
    return subprocess.check_output(command, cwd=directory, preexec_fn=one_cpu, text=True, timeout=600)


@pytest.mark.skipif(not shutil.which("unshare"), reason="unshare is not installed")
@pytest.mark.skipif(not Path("/proc/net/if_inet6").exists(), reason="this kernel has no IPv6")
@pytest.mark.parametrize("count", [15, pytest.param(1000, marks=pytest.mark.timeout(900))])
@pytest.mark.parametrize("topic", TOPICS)
@pytest.mark.sampled(2)
def test_generated_calls_have_the_same_results(topic, count, engine, tmp_path):
    program = [PROGRAMS / "generated_calls.py", topic]
    actual = under_engine(engine, *program, 0, count)[1].strip().split("\n\n")
    expected = on_linux(tmp_path / "all", *program, 0, count).strip().split("\n\n")
    assert len(actual) == len(expected) == count
    for seed in range(count):
        assert actual[seed] == expected[seed]


@pytest.mark.parametrize("topic", ["flags", "waits"])
def test_each_flag_and_timeout_of_sending_and_receiving_is_right_or_reported(topic, engine):
    program = PROGRAMS / "message_flags.py"
    execution, output = under_engine(engine, program, topic)
    reported = execution.departures.refused + execution.departures.absent
    expected = subprocess.check_output([*PYTHON, program, topic], text=True, timeout=600).splitlines()
    assert len(expected) > 200
    for actual, wanted in zip(output.splitlines(), expected, strict=True):
        kind, call, flag, *_ = wanted.split()
        if (kind, flag) in MISSING_FLAGS and f"{call} with {MISSING_FLAGS[kind, flag]}" in reported:
            continue
        assert actual == wanted


def test_a_peek_that_would_wait_for_more_data_is_reported(engine):
    code = """if True:
        import socket
        server = socket.create_server(("127.0.0.1", 0))
        client = socket.create_connection(server.getsockname())
        client.send(b"ab")
        server.accept()[0].recv(4, socket.MSG_PEEK | socket.MSG_WAITALL)
    """
    assert under_engine(engine, "-c", code)[0].departures.refused == ["recvfrom with MSG_PEEK and MSG_WAITALL"]


def test_a_mutex_with_priority_inheritance_behaves_as_on_linux(engine, tmp_path):
    subprocess.run(["cc", "-pthread", "-o", tmp_path / "program", PROGRAMS / "priority_mutex.c"], check=True)
    expected = subprocess.check_output([tmp_path / "program"], timeout=600)
    for seed in range(10):
        assert run(Command.here([str(tmp_path / "program")]), Schedule(seed)).output == expected


@pytest.mark.parametrize("case", CUT_CONNECTIONS)
@pytest.mark.sampled(2)
def test_tcp_gives_up_when_its_options_say_so(case, engine):
    assert under_engine(engine, PROGRAMS / "cut_connections.py", case)[1].strip() == CUT_CONNECTIONS[case]


@pytest.mark.parametrize("case", [case for case in CUT_CONNECTIONS if case != "all_retries"])
@pytest.mark.sampled(2)
def test_linux_gives_up_with_the_same_results(case):
    output = subprocess.check_output([*PYTHON, PROGRAMS / "cut_connections.py", case], text=True, timeout=120)
    assert output.split()[0] == CUT_CONNECTIONS[case].split()[0]


def test_what_the_engine_does_not_carry_out_is_named(engine):
    code = """if True:
        import contextlib, os, socket
        with socket.socket() as tcp:
            tcp.setsockopt(socket.SOL_TCP, socket.TCP_NODELAY, 1)
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 8)
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 9)
            tcp.setsockopt(socket.SOL_TCP, 19, 1)
            with contextlib.suppress(OSError): tcp.send(b"x", socket.MSG_OOB)
            with contextlib.suppress(OSError): os.listxattr(".")
    """
    departures = under_engine(engine, "-c", code)[0].departures
    options = ["setsockopt with SO_RCVLOWAT", "setsockopt with option 19 of level 6"]
    assert departures.refused == [*options, "sendto with MSG_OOB"]
    assert departures.absent == ["listxattr"]


def test_the_hosts_sockets_and_pipes_are_out_of_reach(engine, tmp_path, monkeypatch):
    code = f"""if True:
        import os, socket
        os.symlink({str(tmp_path)!r}, "link")
        os.symlink("/proc/self/fd/%d" % os.open("link", os.O_PATH), "indirect")
        for place in ("link", "indirect"):
            for attempt in (
                lambda: socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).connect(place + "/socket"),
                lambda: socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"x", place + "/socket"),
                lambda: os.open(place + "/pipe", os.O_RDWR),
            ):
                try: attempt()
                except PermissionError: print("denied")
    """
    monkeypatch.chdir(tmp_path)
    os.mkfifo("pipe")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind("socket")
        execution, output = under_engine(engine, "-c", code, shared=[tmp_path])
    assert output.split() == ["denied"] * 6
    assert "connect with a Unix socket of the host" in execution.departures.refused


def test_every_way_to_read_the_random_device_follows_the_seed(engine):
    code = """if True:
        import os
        device, buffer, (reader, writer) = os.open("/dev/urandom", os.O_RDONLY), bytearray(8), os.pipe()
        os.preadv(device, [buffer], 0)
        os.sendfile(writer, device, 0, 8)
        print(os.pread(device, 8, 0).hex(), buffer.hex(), os.read(reader, 8).hex())
    """
    first, again, other = (under_engine(engine, "-c", code, seed=seed)[1].split() for seed in (1, 1, 2))
    assert first == again
    assert not set(first) & set(other)


def test_a_large_directory_is_listed_in_order_while_its_entries_are_removed(engine):
    code = """if True:
        import os
        names = [f"{number * 7 % 400:0200}" for number in range(400)]
        for name in names: os.mknod(name)
        assert [os.unlink(entry) or entry.name for entry in os.scandir()] == sorted(names)
    """
    under_engine(engine, "-c", code)


def test_sleep_takes_no_cpu_time_and_files_keep_their_modes(engine, tmp_path):
    code = "import os, time; os.mknod('log', 0o640); time.sleep(9); assert 0 < time.process_time() < 1"
    under_engine(engine, "-c", code, files_out=tmp_path)
    assert stat.S_IMODE((tmp_path / "log").stat().st_mode) == 0o640
