"""Under the filter with its guards, a signal interrupts the same calls as on plain Linux."""

import asyncio
import json
import os
import random
import signal
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from tests.harness.environments.local.test_seccomp_supervisor import opened

from seatrial.harness.environments.local.linux import output_stall
from seatrial.harness.environments.local.linux.disk_faults import cannot_attach, unavailable
from seatrial.harness.environments.local.linux.ptrace import GETPID, with_tracee
from seatrial.harness.environments.local.linux.seccomp_exec import PR_SET_PTRACER
from seatrial.harness.environments.local.process_tree import briefly_stopped
from seatrial.harness.scripted.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(unavailable() or cannot_attach()), reason="needs ptrace")]
PYTHON = [sys.executable, "-I", "-S"]
PROGRAM = [*PYTHON, str(Path(__file__).with_name("testdata") / "interrupted_calls.py")]
WAITING = ["write-full-pipe", "write-full-socket", "open-fifo", "splice-empty-pipe", "sendfile-full-socket"]
WAITING += ["read-empty-pipe"]
IMMEDIATE = ["write", "pwrite", "fsync", "ftruncate", "create", "rename", "mkdir", "unlink-missing", "write-closed"]
IMMEDIATE += ["write-pipe", "write-full-pipe-nonblocking", "write-socket", "open-fifo-nonblocking", "sigaction"]
SIGNALLED = [*PYTHON, str(Path(__file__).with_name("testdata") / "signalled_waits.py")]
WAITS = ["epoll_wait", "epoll_pwait", "epoll_wait without a timeout", "sigtimedwait", "io_getevents", "recv", "accept"]
WAITS += ["poll", "nanosleep"]
IGNORED = ["SIGCHLD", "SIGURG", "SIGWINCH", "SIGPIPE", "SIGUSR2"]
CATCHES = "signal.signal(signal.SIGUSR1, print)"
# It exits with 2 if it is not traced, with 3 if its child's leak check fails, and with 4 if that replaces its guard.
CHECKS_FOR_LEAKS = """
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>
static void ignore(int number) {}
static int demand_tracer(void) {
    char line[256];
    int tracer = 0;
    FILE *status = fopen("/proc/self/status", "r");
    while (fgets(line, sizeof line, status)) sscanf(line, "TracerPid: %d", &tracer);
    fclose(status);
    if (!tracer) _exit(2);
    return tracer;
}
int main(void) {
    int status;
    sigaction(SIGUSR1, &(struct sigaction){.sa_handler = ignore}, 0);
    int guard = demand_tracer();
    if (!fork()) exit(0);
    if (wait(&status) < 0 || status) _exit(3);
    if (demand_tracer() != guard) _exit(4);
    for (int block = 0; block < 100 * LEAKS; block++) *(volatile char *)malloc(1) = 0;
}
"""


def start(bench, argv, *, guarded=True):
    argv = bench.disks.wrap(1, bench.data, argv, lasting=True, guarded=guarded)
    logs, inherited = bench.data.parent, bench.disks.inherited
    return bench.processes.spawn("node", argv, environment={}, cwd=bench.data, logs=logs, inherited=inherited)


def errors_under_filter(root, place, calls, *, guarded):
    async def run():
        async with opened(root) as bench:
            (supervisor,) = bench.processes.alive
            node = start(bench, [*PROGRAM, place, str(supervisor.pid), *calls], guarded=guarded)
            assert await asyncio.wait_for(node.wait(), 60) == 0, node.log_tail()
            return json.loads(node.log_tail().splitlines()[-1])

    return asyncio.run(run())


async def until(is_true):
    async with asyncio.timeout(60):
        while not is_true():
            await asyncio.sleep(0.01)


async def started(bench, statements):
    """Start a program that runs the statements and then waits."""
    program = f"import os, signal, sys, time\n{statements}\nos.mkdir('ready')\ntime.sleep(600)"
    node = start(bench, [*PYTHON, "-c", program])
    await until((bench.data / "ready").exists)
    return node


def tracer_of(pid):
    return int(Path(f"/proc/{pid}/status").read_text().split("TracerPid:")[1].split()[0])


def sleeps_in_call(pid, number):
    with suppress(FileNotFoundError, ProcessLookupError):  # A thread has exited.
        for thread in Path(f"/proc/{pid}/task").iterdir():
            is_asleep = "(sleeping)" in (thread / "status").read_text()
            if is_asleep and (thread / "syscall").read_text().startswith(f"{number} "):
                return True
    return False


@pytest.mark.parametrize("place", ["main", "older-thread", "newer-thread", "fork"])
def test_calls_fail_as_they_do_without_the_filter(tmp_path, place):
    calls = random.Random(place).sample([*WAITING, *IMMEDIATE], len(WAITING) + len(IMMEDIATE))
    plain = subprocess.run([*PROGRAM, place, "0", *calls], cwd=tmp_path, capture_output=True, timeout=60, check=True)
    expected = json.loads(plain.stdout)
    assert {name for name, error in expected.items() if error == "EINTR"} == set(WAITING)
    assert errors_under_filter(tmp_path, place, calls, guarded=True) == expected


def test_the_filter_alone_makes_those_calls_fail(tmp_path):
    calls = ["write", "fsync", "create"]
    assert errors_under_filter(tmp_path, "main", calls, guarded=False) == dict.fromkeys(calls, "EINTR")


@pytest.mark.parametrize(
    ("statements", "is_traced"),
    [
        (CATCHES, True),
        (f"{CATCHES}; signal.siginterrupt(signal.SIGUSR1, False)", True),
        (f"{CATCHES}; os.execvp('sh', ['sh', '-c', 'mkdir ready; sleep 600; exit'])", False),
        ("signal.signal(signal.SIGTERM, print); signal.signal(signal.SIGUSR1, signal.SIG_IGN)", False),
    ],
    ids=["harmful", "mended", "another program", "harmless"],
)
def test_only_a_harmful_handler_gets_a_guard(tmp_path, statements, is_traced):
    async def run():
        async with opened(tmp_path) as bench:
            node = await started(bench, statements)
            assert bool(tracer_of(node.pid)) == is_traced

    asyncio.run(run())


@pytest.mark.parametrize("caught", ["SIGTERM", "SIGQUIT", "SIGINT", None])
def test_a_handler_for_any_signal_that_ends_a_process_gets_its_guard_only_at_a_stop(tmp_path, caught):
    statements = "signal.signal(signal.SIGINT, signal.SIG_DFL)"
    statements += f"; signal.signal(signal.{caught}, print)" if caught else ""

    async def run():
        async with opened(tmp_path) as bench:
            node = await started(bench, statements)
            assert not tracer_of(node.pid)
            await bench.disks.ask(1, "guard_for_stop", processes=[node.pid])
            assert bool(tracer_of(node.pid)) == bool(caught)

    asyncio.run(run())


@pytest.mark.parametrize(
    ("number", "arguments"),
    [
        (232, "epoll.fileno(), buffer, 1, -1"),
        (441, "epoll.fileno(), buffer, 1, None, None, 8"),
        (128, "buffer, None, None, 8"),
        (208, "context, 1, 1, buffer, None"),
        (232, "epoll.fileno(), buffer, 1, 600_000"),
        (128, "buffer, None, (ctypes.c_long * 2)(600, 0), 8"),
    ],
    ids=["epoll_wait", "epoll_pwait2", "sigwaitinfo", "io_getevents", "timed epoll_wait", "sigtimedwait"],
)
def test_making_way_for_another_tracer_fails_no_wait(tmp_path, number, arguments):
    statements = f"""
import ctypes, select, threading
{CATCHES}
libc, epoll, buffer, context = ctypes.CDLL(None), select.epoll(), ctypes.create_string_buffer(64), ctypes.c_ulong()
libc.syscall(206, 1, ctypes.byref(context))
threading.Thread(target=lambda: (libc.syscall({number}, {arguments}), os.mkdir("returned"))).start()
"""

    async def run():
        async with opened(tmp_path) as bench:
            node, returned = await started(bench, statements), bench.data / "returned"
            await until(lambda: returned.exists() or sleeps_in_call(node.pid, number))
            if returned.exists():
                pytest.skip("this host lacks the call")
            async with bench.disks.unguarded(1, node.pid):
                pass
            await until(lambda: returned.exists() or sleeps_in_call(node.pid, number))
            assert not returned.exists()

    asyncio.run(run())


@pytest.mark.parametrize("handler", [CATCHES, ""], ids=["guarded", "unguarded"])
def test_a_stall_fails_no_wait_of_the_main_thread(tmp_path, handler):
    statements = f"""
import ctypes, select
{handler}
epoll = select.epoll()
os.mkdir("ready")
ctypes.CDLL(None).epoll_wait(epoll.fileno(), ctypes.create_string_buffer(12), 1, 600_000)
os.mkdir("returned")
"""

    async def run():
        async with opened(tmp_path) as bench:
            node, returned = await started(bench, statements), bench.data / "returned"

            async def until_settled():
                await until(lambda: returned.exists() or sleeps_in_call(node.pid, 232))

            await until_settled()
            async with output_stall.stalled(node.pid, Counter(), tmp_path, lambda: bench.disks.unguarded(1, node.pid)):
                await until_settled()
            await until_settled()
            assert not returned.exists()

    asyncio.run(run())


def test_a_thread_whose_write_is_held_does_not_keep_a_guard_from_making_way(tmp_path):
    statements = f"""
import threading
{CATCHES}
def write():
    while not os.path.exists("is-held"):
        time.sleep(0.001)
    os.write(os.open("file", os.O_WRONLY | os.O_CREAT), b"x")
threading.Thread(target=write).start()
"""

    async def run():
        async with opened(tmp_path) as bench:
            node = await started(bench, statements)
            async with bench.disks.hit(1, Counter(), action="hold", on="write", times=1) as held:
                (bench.data / "is-held").touch()
                await eventually(held, 60)
                async with bench.disks.unguarded(1, node.pid):
                    assert not tracer_of(node.pid)

    asyncio.run(run())


def test_a_process_is_not_kept_stopped_while_a_stall_waits_for_its_last_writes(tmp_path, monkeypatch):
    monkeypatch.setattr(output_stall, "DRAIN_S", 60)
    statements = f"""
{CATCHES}
os.mkdir("ready")
while os.path.isfile("/dev/stdout"):
    time.sleep(0.001)
with open("/dev/stdout", "w") as reopened:
    os.mkdir("reopened")
    while not os.path.isfile("/dev/stdout"):
        time.sleep(0.001)
    print("the last line", file=reopened)
time.sleep(600)
"""

    async def run():
        async with opened(tmp_path) as bench:
            node = await started(bench, statements)
            async with output_stall.stalled(node.pid, Counter(), tmp_path, lambda: bench.disks.unguarded(1, node.pid)):
                await until((bench.data / "reopened").exists)
            assert "the last line" in node.log_tail()

    asyncio.run(run())


@pytest.mark.parametrize("handled", [[], ["SIGUSR1"]], ids=["ignored", "also a handled one"])
def test_waits_end_as_they_do_without_a_guard(tmp_path, handled):
    rng = random.Random(len(handled))
    cases = [(wait, rng.sample(IGNORED, rng.randint(1, 3)) + handled, rng.uniform(0.001, 0.02)) for wait in WAITS]
    program = [*SIGNALLED, json.dumps(cases)]
    expected = json.loads(subprocess.run(program, capture_output=True, timeout=60, check=True).stdout)
    assert {one["result"] == "EINTR" for one in expected} == {bool(handled)}

    async def run():
        async with opened(tmp_path) as bench:
            node = start(bench, program)
            assert await asyncio.wait_for(node.wait(), 60) == 0, node.log_tail()
            assert json.loads(node.log_tail().splitlines()[-1]) == expected
            assert await bench.disks.signals_seen(1) >= len(cases)

    asyncio.run(run())


@pytest.mark.parametrize("stops", [True, False], ids=["for another tracer", "at once"])
def test_a_guard_that_ends_during_a_repeated_wait_restores_the_signal_mask(tmp_path, stops):
    statements = f"""
import ctypes, select
{CATCHES}
epoll = select.epoll()
os.mkdir("ready")
ctypes.CDLL(None).epoll_wait(epoll.fileno(), ctypes.create_string_buffer(12), 1, 600_000)
os.mkdir("returned")
time.sleep(600)
"""

    def blocked(pid):
        return int(Path(f"/proc/{pid}/status").read_text().split("SigBlk:")[1].split()[0], 16)

    async def run():
        async with opened(tmp_path) as bench:
            node = await started(bench, statements)
            await until(lambda: sleeps_in_call(node.pid, 232))
            os.kill(node.pid, signal.SIGCHLD)
            await until(lambda: blocked(node.pid) and sleeps_in_call(node.pid, 232))
            if stops:
                async with bench.disks.unguarded(1, node.pid):
                    assert not blocked(node.pid)
                await until(lambda: sleeps_in_call(node.pid, 232))
                assert not (bench.data / "returned").exists()
            else:
                await bench.disks.ask(1, "suspend_guards", processes=[node.pid])
                assert not (tracer_of(node.pid) or blocked(node.pid))

    asyncio.run(run())


@pytest.mark.parametrize("action", ["print", "signal.SIG_DFL"], ids=["handler", "default action"])
def test_a_repeated_wait_does_not_withhold_a_signal_that_is_no_longer_ignored(tmp_path, action):
    statements = f"""
import ctypes, select, threading
{CATCHES}
signal.signal(signal.SIGHUP, signal.SIG_IGN)
epoll = select.epoll()
def wait():
    ctypes.CDLL(None).epoll_wait(epoll.fileno(), ctypes.create_string_buffer(12), 1, -1)
    os._exit(0)
(thread := threading.Thread(target=wait)).start()
signal.pthread_sigmask(signal.SIG_BLOCK, {{signal.SIGHUP}})
task = f"/proc/self/task/{{thread.native_id}}"
while "SigBlk:\\t0000000000000000" in open(f"{{task}}/status").read():
    signal.pthread_kill(thread.ident, signal.SIGCHLD)
    time.sleep(0.01)
signal.signal(signal.SIGHUP, {action})
while True:
    os.kill(os.getpid(), signal.SIGHUP)
    time.sleep(0.1)
"""

    async def run():
        async with opened(tmp_path) as bench:
            node = start(bench, [*PYTHON, "-c", f"import os, signal, time{statements}"])
            assert await asyncio.wait_for(node.wait(), 60) == (0 if action == "print" else -signal.SIGHUP)

    asyncio.run(run())


@pytest.mark.parametrize("leaks", [False, True])
def test_a_program_with_a_leak_check_is_guarded_until_that_check(tmp_path, leaks):
    command = ["cc", "-fsanitize=address", f"-DLEAKS={leaks:d}", "-xc", "-", "-o", str(tmp_path / "program")]
    if subprocess.run(command, input=CHECKS_FOR_LEAKS, text=True, timeout=120).returncode:
        pytest.skip("the compiler has no AddressSanitizer")

    async def run():
        async with opened(tmp_path) as bench:
            node = start(bench, [str(tmp_path / "program")])
            assert await asyncio.wait_for(node.wait(), 60) == leaks, node.log_tail()
            assert ("byte(s) leaked" in node.log_tail()) == leaks

    asyncio.run(run())


@pytest.mark.parametrize("tracer", ["os.getppid()", "ctypes.c_long(-1)", "0"])
def test_a_process_that_names_a_tracer_for_its_crashes_keeps_its_guard(tmp_path, tracer):
    async def run():
        async with opened(tmp_path) as bench:
            names = f"import ctypes; ctypes.CDLL(None).prctl({PR_SET_PTRACER}, {tracer}, 0, 0, 0)"
            node = await started(bench, f"{CATCHES}; {names}")
            assert tracer_of(node.pid)

    asyncio.run(run())


def test_a_process_that_keeps_starting_programs_makes_way_too(tmp_path):
    redirection = "[(os.POSIX_SPAWN_OPEN, 1, 'out', os.O_WRONLY | os.O_CREAT, 0o600)]"
    starts = f"os.waitpid(os.posix_spawnp('true', ['true'], os.environ, file_actions={redirection}), 0)"

    async def run():
        async with opened(tmp_path) as bench:
            node = await started(bench, f"{CATCHES}\nos.mkdir('ready')\nwhile True: {starts}")
            for _ in range(5):
                async with bench.disks.unguarded(1, node.pid):
                    assert with_tracee(node.pid, lambda tracee: tracee.call(GETPID)) == node.pid
                await asyncio.sleep(0.01)

    asyncio.run(run())


def test_a_guard_makes_way_for_another_tracer_and_ends_with_its_process(tmp_path):
    async def run():
        async with opened(tmp_path) as bench:
            node = await started(bench, CATCHES)
            async with bench.disks.unguarded(1, node.pid):
                with briefly_stopped(node.pid):  # as a clock fault does
                    pass
                assert with_tracee(node.pid, lambda tracee: tracee.call(GETPID)) == node.pid
                await until(lambda: psutil.Process(node.pid).status() == psutil.STATUS_STOPPED)
            guard = psutil.Process(tracer_of(node.pid))
            os.kill(node.pid, signal.SIGTERM)
            assert await asyncio.wait_for(node.wait(), 60) == -signal.SIGTERM
            await until(lambda: guard.status() == psutil.STATUS_ZOMBIE)

    asyncio.run(run())
