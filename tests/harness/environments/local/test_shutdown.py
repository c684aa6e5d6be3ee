"""A node that is asked to stop has crashed only if it dies of a fatal signal, a panic or a programming error."""

import asyncio
import platform
import re
import signal
import sys

import pytest

from seatrial.harness.environments.local.shutdown import status_of_crash
from seatrial.scenario import CheckFailed, local

GO_PANIC = "panic: send on closed channel\n\ngoroutine 7 [running]:\nmain.flush()\n\t/src/main.go:9 +0x1d\n"
RUST_PANIC = "thread 'main' panicked at src/main.rs:4:5:\nthe queue is not empty\n"
TRACEBACK = 'Traceback (most recent call last):\n  File "s.py", line 3, in stop\n    log.close()\n'
JAVA = 'Exception in thread "main" java.lang.NullPointerException: log\n\tat Store.stop(Store.java:3)\n'
NODE = "TypeError: log.close is not a function\n    at stop (/s.js:3:5)\n\nNode.js v20.1.0\n"


@pytest.mark.parametrize(
    ("statuses", "log", "expected"),
    [
        *(([status], "stopping\n", None) for status in (0, 1, 2, 101, 139, 143, -15, -9, -13)),
        ([-11], "", -11),
        ([-15, -6], "", -6),
        ([139], "Segmentation fault (core dumped)\n", 139),
        ([2], GO_PANIC, 2),
        ([0], GO_PANIC, None),
        ([2], f"http: panic serving 127.0.0.1: {GO_PANIC}", None),
        ([101], RUST_PANIC, 101),
        ([1], RUST_PANIC, None),
        ([1], f"{TRACEBACK}AttributeError: no close\n", 1),
        ([1], f"{TRACEBACK}AttributeError: no close\nstopped\n", None),
        ([1], f"Exception ignored in: <function>\n{TRACEBACK}AttributeError: no close\n", None),
        ([1], f"{TRACEBACK}KeyboardInterrupt\n", None),
        ([1], f"{TRACEBACK}OSError: [Errno 9] Bad file descriptor\n", None),
        ([143], JAVA, 143),
        ([143], JAVA.replace("NullPointer", "Interrupted"), None),
        ([1], NODE, 1),
    ],
)
def test_an_exit_status_alone_proves_nothing(statuses, log, expected):
    assert status_of_crash(statuses, log, signal.SIGTERM) == expected


def test_the_signal_that_asks_a_container_to_stop_is_no_crash():
    assert status_of_crash([-6], "", signal.SIGABRT) is None


SERVER = """
import os, signal, socket, sys, time
shell = os.getppid()
def stop(*_):
    {stop}
signal.signal(signal.SIGTERM, stop)
server = socket.create_server((sys.argv[1], int(sys.argv[2])))
while True:
    server.accept()[0].close()
"""
ONCE_ORPHANED = "while os.getppid() == shell: time.sleep(0.01)\n    "
LINUX = tuple(map(int, re.findall(r"\d+", platform.release())[:2]))


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize(
    ("stop", "crash"),
    [("os._exit(139)", ""), ("os.kill(os.getpid(), signal.SIGSEGV)", "signal 11"), ("None.close()", "AttributeError")],
)
def test_a_restart_in_a_test_does_not_hide_the_crash(stop, crash, tmp_path):
    # The main process is a shell, which SIGTERM ends in order.
    message = failure_of_restart(ONCE_ORPHANED + stop, "{server}; true", tmp_path)
    assert ("while it was stopping" in message and crash in message) if crash else not message


@pytest.mark.slow
@pytest.mark.skipif(LINUX < (6, 15), reason="an older kernel keeps no status of a process that has been reaped")
@pytest.mark.parametrize(
    ("stop", "crash"), [("os._exit(139)", ""), ("os.kill(os.getpid(), signal.SIGSEGV)", "signal 11")]
)
def test_a_parent_that_collects_the_status_does_not_hide_the_crash(stop, crash, tmp_path):
    message = failure_of_restart(stop, "trap : TERM; {server}; true", tmp_path)
    assert ("while it was stopping" in message and crash in message) if crash else not message


def failure_of_restart(stop, script, directory):
    (directory / "server.py").write_text(SERVER.format(stop=stop))
    script = script.format(server=f"{sys.executable} -IS {directory}/server.py {{peer_host}} {{peer_port}}")
    (directory / "s.toml").write_text(f'name = "s"\ncommand = ["sh", "-c", "{script}"]\nports.peer = 7000\n')

    async def failure():
        try:
            async with local(system=str(directory / "s.toml"), nodes=1) as cluster:
                await cluster.terminate(1)
                await cluster.start(1)
        except CheckFailed as error:
            return str(error)
        return ""

    return asyncio.run(failure())
