"""Power failures in the cluster of a test, with and without the tracking of its writes."""

import asyncio
import json
import random
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest
from tests import warm
from tests.scenario.control.stores import REFUSING_STORE, post, python_store, raft_variant, up

from seatrial.harness.environments.local.linux.disk_faults import cannot_attach, has_opaque_rings, unavailable
from seatrial.scenario import local
from seatrial.scenario.tracking import SIGNAL_UNDER_GUARD

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.skipif(bool(unavailable()), reason="needs seccomp")]
NO_SYNC = ('if (unsynced) must(!fdatasync(wal), "sync");', "")
HANDLER = ("#include <poll.h>", "#include <poll.h>\n#include <signal.h>\nstatic void ignore(int number) {}")
SETS_UP_A_RING = "import ctypes; assert ctypes.CDLL(None).syscall(425, 1, ctypes.create_string_buffer(120)) >= 0"
NEEDS_PRIVILEGES = """
if "NoNewPrivs:\\t1" in open("/proc/self/status").read():
    sys.exit("sudo: The no new privileges flag is set")
"""
NODE_SERVER = 'require("http").createServer((_, response) => response.end()).listen(7000, process.argv[2]);'
JAVA_SERVER = """
public class Store {
    public static void main(String[] arguments) throws Exception {
        var server = java.nio.channels.ServerSocketChannel.open();
        server.bind(new java.net.InetSocketAddress(arguments[0], 7000));
        while (true) server.accept().close();
    }
}
"""
TIMER = """#include <poll.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <sys/wait.h>
static volatile int ticks;
static void tick(int number) { ticks++; }
static void set_timer(int us) {
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = tick}, 0);
    setitimer(ITIMER_REAL, &(struct itimerval){{0, us}, {0, us}}, 0);
}
static void keep_guard_away(void) {
    int traced[2], status;
    pid_t node = getpid();
    if (mkdir("has-traced-itself", 0755)) return;
    if (pipe(traced) || fork()) return (void)(close(traced[1]), read(traced[0], &status, 1));
    ptrace(PTRACE_SEIZE, node, 0, 0);
    for (int file = 3; file < 1024; file++) close(file);
    while (waitpid(node, &status, 0) > 0 && WIFSTOPPED(status)) ptrace(PTRACE_CONT, node, 0, WSTOPSIG(status));
    _exit(0);
}
static int write_under_timer(void) {
    int file = open("scratch", O_WRONLY | O_CREAT, 0644), ok = 1;
    for (ticks = 0, set_timer(500); ok && ticks < 400;) ok = pwrite(file, "x", 1, 0) == 1;
    set_timer(0);
    close(file);
    return ok;
}
"""
HARMED = '{ keep_guard_away(); must(write_under_timer(), "write"); }'
starts_without_filter = pytest.mark.skipif(bool(cannot_attach()), reason="a filter cannot be attached")
can_gain_privileges = pytest.mark.skipif(
    bool(unavailable()) or has_opaque_rings() or "NoNewPrivs:\t1" in Path("/proc/self/status").read_text(),
    reason="even an untracked node has no_new_privs here",
)


def signal_storm(seed):
    """Return the changes after which a node catches thousands of signals each second, without SA_RESTART."""
    rng = random.Random(seed)
    number = rng.choice(["SIGUSR1", "SIGUSR2", "SIGCHLD", "SIGIO", "SIGALRM", "SIGRTMIN + 3"])
    period = f"{{0, {rng.randrange(100_000, 300_000)}}}"
    storm = f"""
        timer_t timer;
        sigaction({number}, &(struct sigaction){{.sa_handler = ignore}}, 0);
        timer_create(CLOCK_MONOTONIC, &(struct sigevent){{.sigev_signo = {number}}}, &timer);
        timer_settime(timer, 0, &(struct itimerspec){{{period}, {period}}}, 0);
    """
    return [HANDLER, ("    load();", f"load(); {storm}")]


def raft_with_timer(directory, statement, *, before="Entry e = {.term = term, .value = value"):
    """Build a store that has no signal handler until it runs the statement, by default at each write request."""
    return raft_variant(directory, ("#include <poll.h>", TIMER), (before, f"{statement} {before}"))


@pytest.mark.parametrize("how", ["method", "fault", "after a kill"])
@pytest.mark.parametrize("syncs", [True, False])
def test_a_power_failure_loses_an_old_write_unless_it_was_synced(tmp_path, syncs, how):
    system = raft_variant(tmp_path) if syncs else raft_variant(tmp_path, NO_SYNC)
    with up(system, tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="x", value="1")
        time.sleep(1.1)  # A run would take the write as written back by now.
        if how == "after a kill":
            post(control, "/nodes/kill", nodes=[1])
        if how == "fault":
            post(control, "/faults", fault="power-failure", target=[1])
        else:
            post(control, "/nodes/power-failure", nodes=[1])
        verdict = post(control, "/verify", own_client=False)
        assert verdict["validity"] == ("VALID" if syncs else "INVALID"), verdict["summary"]
        assert verdict["notices"] == [] and "own client" not in verdict["summary"]


def test_the_fault_loses_an_earlier_write_of_a_node_that_a_shell_has_started(tmp_path):
    system = raft_variant(tmp_path, NO_SYNC)
    script = tmp_path / "raftkv"
    script.rename(tmp_path / "program")
    script.write_text('#!/bin/sh\n"$(dirname "$0")/program" "$@"\nexit\n')
    script.chmod(0o755)
    with up(system, tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="x", value="1")
        post(control, "/faults", fault="power-failure", target=[1])
        assert "linearizability: INVALID" in post(control, "/verify")["summary"]


@starts_without_filter
@pytest.mark.sampled(1)
@pytest.mark.parametrize("seed", range(4))
def test_a_sound_store_passes_in_a_storm_of_signals(tmp_path, seed):
    with up(raft_variant(tmp_path, *signal_storm(seed)), tmp_path, "--nodes", "1") as control:
        for value in range(100):
            post(control, "/kv/put", key="x", value=str(value))
        assert post(control, "/verify")["validity"] == "VALID"


@starts_without_filter
@pytest.mark.parametrize("syncs", [True, False])
@pytest.mark.parametrize("period_us", [0, 50_000], ids=["no signal", "slow timer"])
def test_a_node_that_has_a_handler_from_its_start_is_tracked(tmp_path, period_us, syncs):
    changes = [("#include <poll.h>", TIMER), ("    load();", f"set_timer({period_us}); load();")]
    system = raft_variant(tmp_path, *changes, *[NO_SYNC] * (not syncs))
    with up(system, tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="x", value="1")
        post(control, "/faults", fault="power-failure", target=[1])
        verdict = post(control, "/verify", own_client=False)
        assert verdict["validity"] == ("VALID" if syncs else "INVALID"), verdict["summary"]
        assert verdict["notices"] == [] and "exited" not in verdict["summary"]


@starts_without_filter
@pytest.mark.parametrize(("statement", "warns"), [("raise(SIGCHLD);", True), ("", False)])
def test_a_failed_test_is_told_of_a_signal_that_a_guard_has_seen(tmp_path, statement, warns):
    with up(raft_with_timer(tmp_path, f"set_timer(0); {statement}"), tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="x", value="1")
        assert post(control, "/verify")["warnings"] == []
        assert (SIGNAL_UNDER_GUARD in post(control, "/verify", failure="short reply")["warnings"]) == warns


@starts_without_filter
@pytest.mark.parametrize("syncs", [True, False])
def test_a_node_that_starts_a_timer_during_the_test_is_not_harmed_and_stays_tracked(tmp_path, syncs):
    write = "Entry e = {.term = term, .value = value"
    changes = [("#include <poll.h>", TIMER), (write, f"if (!write_under_timer()) exit(1); {write}")]
    with up(raft_variant(tmp_path, *changes, *[NO_SYNC] * (not syncs)), tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="x", value="1")
        post(control, "/nodes/power-failure", nodes=[1])
        verdict = post(control, "/verify", own_client=False)
        assert verdict["validity"] == ("VALID" if syncs else "INVALID"), verdict["summary"]
        assert verdict["notices"] == [] and "exited" not in verdict["summary"]


@starts_without_filter
@pytest.mark.parametrize("fault", ["pause", "stall-output", "clock-skew", "slow-disk"])
def test_other_faults_work_on_a_node_with_a_guard(tmp_path, fault):
    system = raft_with_timer(tmp_path, "if (!write_under_timer()) exit(1);")
    with up(system, tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="x", value="1")
        injected = post(control, "/faults", fault=fault, target=[1])
        assert control.delete(f"/faults/{injected['id']}").is_success
        post(control, "/kv/put", key="x", value="2")
        verdict = post(control, "/verify")
        assert verdict["validity"] == "VALID" and verdict["notices"] == [], verdict["summary"]


@starts_without_filter
def test_a_graceful_stop_fails_no_write(tmp_path):
    writes_until_stopped = f"""
        sigaction(SIGTERM, &(struct sigaction){{.sa_handler = tick}}, 0);
        for (int child = 0; child < 4; child++) if (!fork()) {{
            for (int file = open("/dev/null", O_WRONLY); !ticks;)
                if (write(file, "x", 1) != 1) mkdir({json.dumps(str(tmp_path / "failed"))}, 0755);
            _exit(0);
        }}
        signal(SIGTERM, SIG_DFL);
    """
    with up(raft_with_timer(tmp_path, writes_until_stopped, before="    load();"), tmp_path, "--nodes", "1") as control:
        for _ in range(5):
            post(control, "/nodes/terminate", nodes=[1])
            post(control, "/nodes/start", nodes=[1])
        assert not (tmp_path / "failed").exists()


@starts_without_filter
@pytest.mark.parametrize("other", ["stop", "stall", "disk"])
def test_nothing_else_traces_or_stops_a_node_whose_guards_make_way(tmp_path, other):
    system = raft_with_timer(tmp_path, "set_timer(0);", before="    load();")

    async def scenario():
        async with local(system=str(system), nodes=1, track_writes=True, well_known=False) as cluster:
            machines = cluster._inner._local

            async def do_other():
                if other == "stop":
                    await cluster._inner.terminate(1)
                    return
                fault = machines.stalled_output(1, Counter()) if other == "stall" else machines.full_disk(1, Counter())
                async with fault:
                    has_begun.set()

            has_begun = asyncio.Event()
            async with machines._unguarded(1):
                doing = asyncio.ensure_future(do_other())
                await asyncio.wait([doing], timeout=0.5)
                assert not (doing.done() or has_begun.is_set())
                assert f"ShdPnd:\t{0:016}" in Path(f"/proc/{machines._pid(1)}/status").read_text()
            await doing

    asyncio.run(scenario())


@starts_without_filter
def test_a_node_that_the_filter_makes_exit_fails_its_test_with_the_way_out(tmp_path):
    with up(raft_with_timer(tmp_path, HARMED), tmp_path, "--nodes", "1") as control:
        control.post("/kv/put", json={"key": "x", "value": "1", "retries": False})
        verdict = post(control, "/verify")
        assert verdict["validity"] != "VALID"
        assert "node 1 exited" in verdict["summary"] and "--no-track-writes" in verdict["summary"]


@starts_without_filter
@can_gain_privileges
def test_a_node_that_cannot_start_under_the_filter_starts_with_the_option_that_its_error_names(tmp_path):
    system = python_store(tmp_path, f"import sys\n{NEEDS_PRIVILEGES}\n{REFUSING_STORE}")
    words = [*warm.SEATRIAL, "up", "--control", "127.0.0.1:0", "--system", system, "--nodes", "1", "--test", "a/test"]
    finished = warm.run([*words, "--", "true"], cwd=tmp_path)
    assert finished.returncode and "--no-track-writes" in finished.stderr
    assert warm.run([*words, "--no-track-writes", "--", "true"], cwd=tmp_path).returncode == 0


@starts_without_filter
def test_a_power_failure_of_an_untracked_cluster_is_an_error_unless_it_sets_its_own_limit(tmp_path):
    with up(python_store(tmp_path, REFUSING_STORE), tmp_path, "--nodes", "1", "--no-track-writes") as control:
        fault = {"fault": "power-failure", "target": [1]}
        for path, body in ("/nodes/power-failure", {"nodes": [1]}), ("/faults", fault):
            error = control.post(path, json=body).json()
            assert error["code"] == "not-supported" and "--track-writes" in error["error"]
        post(control, "/faults", **fault, settings={"written_back_s": 0})


@pytest.mark.parametrize(
    ("program", "file", "source"),
    [("node", "store.js", NODE_SERVER), ("java", "Store.java", JAVA_SERVER)],
    ids=["node", "java"],
)
def test_the_signals_of_a_runtime_do_not_prevent_tracking(tmp_path, program, file, source):
    if not shutil.which("javac" if program == "java" else program):
        pytest.skip(f"the store requires {program}")
    (tmp_path / file).write_text(source)
    command = json.dumps([program, f"./{file}", "{peer_host}"])
    (tmp_path / "s.toml").write_text(f'name = "s"\ncommand = {command}\nports.peer = 7000\n')
    with up("s.toml", tmp_path, "--nodes", "1") as control:
        post(control, "/nodes/power-failure", nodes=[1])


@pytest.mark.parametrize("has_ring", [False, True])
def test_the_traits_say_whether_a_power_failure_can_work(tmp_path, has_ring):
    if has_ring and (has_opaque_rings() or subprocess.run([sys.executable, "-c", SETS_UP_A_RING]).returncode):
        pytest.skip("this host does not allow io_uring")
    system = python_store(tmp_path, f"{SETS_UP_A_RING if has_ring else ''}\n{REFUSING_STORE}")
    with up(system, tmp_path, "--nodes", "1") as control:
        assert control.traits["loses_power"] is not has_ring
        assert control.post("/nodes/power-failure", json={"nodes": [1]}).is_success is not has_ring


def test_a_tracked_node_inherits_no_ignored_signal_from_the_launcher(tmp_path):
    system = tmp_path / python_store(tmp_path, REFUSING_STORE)
    script = f'grep SigIgn /proc/$$/status > {tmp_path}/ignored; exec "$@"'
    system.write_text(system.read_text().replace("command = [", f'command = ["sh", "-c", {json.dumps(script)}, "sh", '))
    with up(system.name, tmp_path, "--nodes", "1", "--track-writes"):
        mask = int((tmp_path / "ignored").read_text().split()[1], 16)
        assert not mask & (1 << signal.SIGPIPE - 1 | 1 << signal.SIGXFSZ - 1)


def test_the_inspection_interrupts_no_wait_of_a_node(tmp_path):
    handler = "sigaction(SIGUSR1, &(struct sigaction){.sa_handler = ignore, .sa_flags = SA_RESTART}, 0);"
    wait = "struct epoll_event event; epoll_wait(epoll_create1(0), &event, 1, -1); kill(getppid(), SIGKILL); _exit(1);"
    header = ("#include <poll.h>", "#include <poll.h>\n#include <sys/epoll.h>")
    system = raft_variant(tmp_path, HANDLER, header, ("    load();", f"if (!fork()) {{ {handler} {wait} }} load();"))
    with up(system, tmp_path, "--nodes", "1") as control:
        post(control, "/kv/put", key="x", value="1")
        post(control, "/nodes/power-failure", nodes=[1])
        assert post(control, "/verify")["validity"] == "VALID"
