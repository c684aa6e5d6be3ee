"""The seccomp supervisor observes real programs: it records their file operations, and loses their unsynced writes."""

import asyncio
import errno
import os
import signal
import sys
from collections import Counter
from contextlib import asynccontextmanager

import pytest

from seatrial.harness.environments.local.interruptions import Interruption
from seatrial.harness.environments.local.linux import disk_faults
from seatrial.harness.environments.local.linux.disk_faults import CallFault, DiskCalls, unavailable
from seatrial.harness.environments.local.persistence import PAGE, Mode, Tree, surviving
from seatrial.harness.environments.local.process import Processes

pytestmark = [pytest.mark.slow, pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))]
PRELUDE = "import os; f = os.open('log', os.O_RDWR | os.O_CREAT, 0o644)\n"


class Bench:
    """A supervisor and a data directory, in which short programs run as node 1."""

    def __init__(self, root):
        self.data = root / "data"
        self.data.mkdir()
        self.processes = Processes(lambda process: None)
        self.disks = DiskCalls(self.processes, root / "disks")

    def start(self, program, *, lasting=False):
        argv = self.disks.wrap(1, self.data, [sys.executable, "-I", "-S", "-c", PRELUDE + program], lasting=lasting)
        return self.processes.spawn(
            "node", argv, environment={}, cwd=self.data, logs=self.data.parent, inherited=self.disks.inherited
        )

    async def run(self, program, *, lasting=False):
        node = self.start(program, lasting=lasting)
        assert await asyncio.wait_for(node.wait(), 60) == 0, node.log_tail()


@asynccontextmanager
async def opened(root):
    bench = Bench(root)
    try:
        yield bench
    finally:
        await bench.processes.close()
        bench.disks.close()


def record(root, program, *triggers):
    """Return the log of a program, after checking that it reproduces the real directory."""

    async def run():
        async with opened(root) as bench:
            recording = await bench.disks.record(1, bench.data)
            handles = [await recording.inject(trigger) for trigger in triggers]
            await bench.run(program)
            assert all([await recording.fired(handle) for handle in handles])
            assert await recording.problems() == []
            return await recording.finish()

    operations = asyncio.run(run())
    assert Tree(operations).differences(root / "data") == []
    return operations


@pytest.mark.full
def test_operations_are_recorded_in_order_and_rejected_calls_are_not(tmp_path):
    program = """
os.write(f, b'abc'); os.fsync(f); os.mkdir('d'); os.rename('log', 'd/7'); os.fsync(os.open('d', os.O_RDONLY))
for rejected in (lambda: os.rmdir('d'), lambda: os.unlink('d'), lambda: os.mkdir('d'), lambda: os.unlink('absent')):
    try: rejected()
    except OSError: pass
os.pread(f, 1, 0); os.link('d/7', 'hard'); os.symlink('d/7', 'soft'); os.unlink('d/7'); os.truncate('hard', 1)
"""
    assert [operation.label for operation in record(tmp_path, program)] == [
        *("create log", "write log", "sync log", "mkdir d", "rename log -> d/#", "open d", "sync d", "read d/#"),
        *("link d/# -> hard", "symlink soft", "unlink d/#", "truncate hard"),
    ]


@pytest.mark.full
@pytest.mark.parametrize(
    "program",
    [
        "import mmap; os.ftruncate(f, 9000); mmap.mmap(f, 9000)[5000:5002] = b'hi'",
        "s = os.memfd_create('s'); os.write(s, b'abc'); os.sendfile(f, s, 0, 1 << 30)",
        "r, w = os.pipe(); os.write(w, b'abc'); os.splice(r, f, 100)",
        "os.write(f, b'abc'); os.copy_file_range(f, os.open('copy', os.O_WRONLY | os.O_CREAT, 0o444), 99, 0)",
        "os.mkdir('../d'); open('../d/x', 'w').write('moved'); os.rename('../d', 'd'); os.rename('log', '../log')",
        "import threading; a = os.open('log', os.O_WRONLY | os.O_APPEND)\n"
        "def append(g, n): [os.write(g, b'%d %d,' % (n, i)) for i in range(100)]\n"
        "g = os.open('other', os.O_WRONLY | os.O_CREAT)\n"
        "[threading.Thread(target=append, args=((a, g)[n % 2], n)).start() for n in range(6)]",
        "import sqlite3; c = sqlite3.connect('db'); c.executescript('pragma journal_mode=wal; create table t(x);"
        "insert into t values (randomblob(20000)); vacuum'); os._exit(0)",
    ],
    ids=["mmap", "sendfile", "splice", "copy_file_range", "moves", "threads", "sqlite"],
)
def test_the_log_reproduces_the_directory(tmp_path, program):
    assert any(operation.data for operation in record(tmp_path, program))


def test_attributes_and_an_exchange_of_names_are_recorded(tmp_path):
    program = """
import ctypes
os.fchmod(f, 0o600); os.mkdir('d'); os.chmod('d', 0o750); os.setxattr(f, 'user.a', b'1')
os.setxattr('log', 'user.b', b'2'); os.removexattr('log', 'user.a')
assert ctypes.CDLL(None).renameat2(-100, b'log', -100, b'd', 2) == 0
"""
    operations = record(tmp_path, program)
    assert [operation.label for operation in operations] == [
        *("create log", "chmod log", "mkdir d", "chmod d", "xattr log", "xattr log", "xattr log", "rename log -> d")
    ]
    Tree(operations).lay_out(copy := tmp_path / "copy")
    assert (os.listxattr(copy / "d"), (copy / "d").stat().st_mode & 0o777) == (["user.b"], 0o600)
    (copy / "log").chmod(0o700)
    assert Tree(operations).differences(copy) == ["log"]


def test_calls_that_only_inspect_a_file_can_be_failed(tmp_path):
    program = """
import sys
def fails(call, argument):
    try: call(argument)
    except OSError as failure: return failure.errno == 5
assert os.access(sys.executable, os.F_OK) and os.stat(sys.executable)
assert not os.access('log', os.F_OK) and os.access('log', os.F_OK)
assert fails(os.stat, 'log') and fails(os.fstat, f) and fails(os.listdir, '.')
"""
    labels = ["access log", "stat log", "fstat log", "read ."]
    operations = record(tmp_path, program, *(CallFault("EIO", label=label) for label in labels))
    assert [operation.label for operation in operations if operation.error] == labels


@pytest.mark.full
def test_triggers_fail_the_chosen_operations(tmp_path):
    program = """
def error(call, *arguments):
    try: call(*arguments)
    except OSError as failure: return failure.errno
assert [error(os.fsync, f) for _ in range(3)] == [None, 5, None]
assert [error(os.open, 'log', os.O_RDONLY) for _ in range(2)] == [24, None]
assert os.pwrite(f, b'abcd', 0) == 2 and error(os.pwrite, f, b'cd', 2) == 28 and os.pwrite(f, b'!', 2) == 1
"""
    triggers = CallFault("EIO", kind="sync", nth=2), CallFault("EMFILE", label="open log"), CallFault("short")
    operations = record(tmp_path, program, *triggers)
    assert [operation.error for operation in operations if operation.error] == [errno.EIO, errno.EMFILE, errno.ENOSPC]
    assert Tree(operations).content("log") == b"ab!"


@pytest.mark.parametrize(("error", "truncation"), [(errno.ENOSPC, None), (errno.EIO, errno.EIO)])
def test_a_file_can_be_truncated_on_a_full_disk_but_not_on_a_broken_one(tmp_path, error, truncation):
    program = f"""
def error(call, *arguments):
    try: call(*arguments)
    except OSError as failure: return failure.errno
assert [error(os.ftruncate, f, size) for size in (9000, 1)] == [{truncation}] * 2
assert error(os.write, f, b'a') == error(os.posix_fallocate, f, 0, 9000) == {error}
"""

    async def run():
        async with opened(tmp_path) as bench:
            await bench.run("")
            async with bench.disks.hit(1, Counter(), on="write", error=error):
                await bench.run(program)

    asyncio.run(run())


@pytest.mark.full
@pytest.mark.parametrize(("action", "content"), [("stop", b"a"), ("stop-after", b"ab")])
def test_a_node_can_be_killed_at_an_exact_operation(tmp_path, action, content):
    async def run():
        async with opened(tmp_path) as bench:
            recording = await bench.disks.record(1, bench.data)
            trigger = await recording.inject(CallFault(action, kind="write", nth=2))
            node = bench.start("[os.write(f, byte) for byte in (b'a', b'b', b'c')]")
            async with asyncio.timeout(60):
                while not await recording.fired(trigger):
                    await asyncio.sleep(0.01)
            await recording.position()
            node.end(signal.SIGKILL)
            await node.wait()
            assert Tree(await recording.finish()).content("log") == content == (bench.data / "log").read_bytes()

    asyncio.run(run())


@pytest.mark.full
def test_a_recording_continues_its_history_and_adopts_the_files_of_the_driver(tmp_path):
    async def run():
        async with opened(tmp_path) as bench:
            recording = await bench.disks.record(1, bench.data)
            await bench.run("os.write(f, b'unsynced')")
            recording = await bench.disks.record(1, bench.data, history=await recording.finish())
            (bench.data / "config").write_bytes(b"setting")
            await bench.run("")
            return await recording.finish()

    after = Tree(surviving(asyncio.run(run()), Mode.POWER))
    assert (after.content("log"), after.content("config")) == (b"", b"setting")


def test_an_unknown_action_is_rejected():
    with pytest.raises(ValueError, match="unknown action 'explode'"):
        CallFault("explode")


def cut_power_after(root, program):
    async def run():
        async with opened(root) as bench:
            await bench.run(program, lasting=True)
            return await bench.disks.lose_writes(1, 0)

    return asyncio.run(run()), (root / "data" / "log").read_bytes()


MAPPED = "import mmap; os.write(f, b'old'); os.fsync(f); os.pwrite(f, b'new', 0); "
SOURCE = "s = os.open('source', os.O_RDWR | os.O_CREAT); os.write(s, b'AAAA'); "
REPLACE = SOURCE + "os.write(f, b'old'); os.fsync(f); os.fsync(s); os.write(f, b'!'); os.rename('source', 'log'); "
AFTER_POWER_FAILURE = {
    "rename": (REPLACE, b"old"),
    "rename, directory synced": (REPLACE + "os.fsync(os.open('.', 0))", b"AAAA"),
    "rename, then O_DSYNC": (REPLACE + "os.pwritev(s, [b'B'], 0, os.RWF_DSYNC)", b"BAAA"),
    "rename, then another name": (REPLACE + "os.mkdir('later')", b"AAAA"),
    "RWF_DSYNC": ("os.pwritev(f, [b'AA', b'AA'], 0, os.RWF_DSYNC)", b"AAAA"),
    "RWF_SYNC after growing": ("os.ftruncate(f, 4); os.pwritev(f, [b'AAAA'], 0, os.RWF_SYNC)", b"AAAA"),
    "writev": ("os.writev(f, [b'AA', b'AA'])", b""),
    "sendfile": (SOURCE + "os.sendfile(f, s, 0, 4)", b""),
    "sendfile synced": (SOURCE + "os.sendfile(f, s, 0, 4); os.fsync(f)", b"AAAA"),
    "copy_file_range": (SOURCE + "os.copy_file_range(s, f, 4, 0)", b""),
    "msync": (MAPPED + "mmap.mmap(f, 3).flush()", b"new"),
    "msync of other memory": (MAPPED + "mmap.mmap(-1, 3).flush()", b"old"),
    "msync of another file": (MAPPED + SOURCE + "mmap.mmap(s, 3).flush()", b"old"),
    "O_TRUNC": ("os.write(f, b'AAAA'); os.fsync(f); os.write(f, b'BB'); open('log', 'w').write('C')", b"AAAA"),
    "O_TRUNC committed": ("os.write(f, b'AAAA'); os.fsync(f); open('log', 'w'); os.fsync(os.open('.', 0))", b""),
    "hard link": ("os.write(f, b'AAAA'); os.link('log', '../link'); os.fsync(os.open('../link', 0))", b"AAAA"),
    "read-only": ("os.fchmod(f, 0o444); os.write(f, b'AAAA')", b""),
    "O_DSYNC far away": (
        f"os.write(f, b'AAAA'); os.pwrite(os.open('log', os.O_WRONLY | os.O_DSYNC), b'B', {PAGE})",
        bytes(PAGE) + b"B",
    ),
    "O_DSYNC same page": ("os.write(f, b'AA'); os.pwrite(os.open('log', os.O_WRONLY | os.O_DSYNC), b'B', 2)", b"AAB"),
    "child syncs": ("os.write(f, b'AAAA'); os.wait() if os.fork() else os.fsync(f)", b"AAAA"),
}


@pytest.mark.full
@pytest.mark.parametrize("way", AFTER_POWER_FAILURE)
def test_a_power_failure_loses_exactly_the_unsynced_data(tmp_path, way):
    program, expected = AFTER_POWER_FAILURE[way]
    cut, content = cut_power_after(tmp_path, program)
    assert content == expected
    assert cut.observed and not cut.notes


def deny_in_supervisor(monkeypatch, pattern):
    """Make the supervisor's attempts to open matching paths fail with EACCES."""
    hook = (
        "import sys, fnmatch\n"
        "def deny(event, arguments):\n"
        f"    if event == 'open' and fnmatch.fnmatch(str(arguments[0]), {pattern!r}):\n"
        "        raise PermissionError(13, 'denied')\n"
        "sys.addaudithook(deny)\n"
    )
    command = disk_faults._supervisor_command

    def restricted(descriptors):
        return [hook + word if word.startswith("import") else word for word in command(descriptors)]

    monkeypatch.setattr(disk_faults, "_supervisor_command", restricted)


def test_writes_are_lost_if_only_an_ancestor_may_read_the_memory_of_a_node(tmp_path, monkeypatch):
    """This imitates Yama with ptrace_scope=1, where the supervisor is a sibling of the node."""
    deny_in_supervisor(monkeypatch, "/proc/*/mem")
    cut, content = cut_power_after(tmp_path, "os.wait() if os.fork() else os.writev(f, [b'AA', b'AA'])")
    assert (content, cut.counted["writes_lost"], cut.counted["calls_unexamined"]) == (b"", 1, 0)


def test_calls_that_cannot_be_examined_are_counted_and_lose_nothing(tmp_path, monkeypatch):
    deny_in_supervisor(monkeypatch, "/proc/*/fdinfo/*")
    cut, content = cut_power_after(tmp_path, "os.write(f, b'AA'); os.writev(f, [b'AA'])")
    assert (content, cut.counted["calls_unexamined"], cut.observed) == (b"AAAA", 2, False)
    assert "a call of writev could not be examined: PermissionError" in cut.notes[1]


def test_the_availability_probe_notices_a_supervisor_that_cannot_examine_calls(monkeypatch):
    deny_in_supervisor(monkeypatch, "/proc/*/fdinfo/*")
    assert "could not be examined" in unavailable.__wrapped__()


def test_nothing_is_lost_after_asynchronous_io_which_may_have_synced(tmp_path):
    cut, content = cut_power_after(
        tmp_path, "import ctypes; os.write(f, b'AA'); ctypes.CDLL(None).syscall(426, -1, 0, 0)"
    )
    assert (content, cut.observed) == (b"AA", False)
    assert "uses io_uring" in cut.notes[0]


@pytest.mark.parametrize(("afterwards", "continued"), [("os.write(2, b'giving up')", False), ("os.fsync(f)", True)])
def test_an_interrupted_call_is_published(tmp_path, afterwards, continued):
    program = """
import ctypes, signal
os.fsync(f)
os.kill({supervisor}, signal.SIGSTOP)
while open('/proc/{supervisor}/stat').read().rpartition(') ')[2][0] != 'T': pass
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
result = ctypes.CDLL(None).write(f, b'x', 1)
signal.setitimer(signal.ITIMER_REAL, 0)
os.kill({supervisor}, signal.SIGCONT)
assert result == -1
{afterwards}
"""

    async def run():
        async with opened(tmp_path) as bench:
            (supervisor,) = bench.processes.alive
            await bench.run(program.format(supervisor=supervisor.pid, afterwards=afterwards))
            assert bench.disks.last_interruption(2) == Interruption()
            return bench.disks.last_interruption(1)

    interruption = asyncio.run(run())
    assert interruption.at > 0 and interruption.continued == continued
