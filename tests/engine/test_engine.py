"""The engine behaves like Linux, repeats exactly, and ends with a reason when it cannot."""

import json
import os
import re
import select
import shutil
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import tomli_w
from tests.harness import in_process

import seatrial
from seatrial.engine.build import SOURCES, built
from seatrial.engine.execution import PRIVATE, Settings, execute
from seatrial.harness.environments.local.subreaper import descendants

pytestmark = [pytest.mark.slow, pytest.mark.full]

PROGRAMS = Path(__file__).with_name("programs")
RAFT = Path(__file__).parents[2] / "examples" / "raft"
CASES = [
    "threads",
    "thread_exits",
    "futexes",
    "signals",
    "timers",
    "tcp",
    "resets",
    "udp",
    "processes",
    "files",
    "fifos",
    "asynchronous_io",
    "machine",
    "listeners",
    "spins",
    "times_of_files",
    "limits",
    "robust_mutexes",
    "discarding",
]
SANITIZED = ("-O0", "-g", "-Werror", "-fsanitize=address,undefined", "-fno-sanitize-recover=all")
NEEDS_CPUID_FAULT = pytest.mark.skipif(
    "cpuid_fault" not in Path("/proc/cpuinfo").read_text(), reason="this CPU cannot trap cpuid"
)


def run(command, engine, **settings):
    needed = [Path(command[0]).parent, PROGRAMS, SOURCES.parent, Path(sys.prefix), Path(sys.base_prefix)]
    shares = sorted({str(path) for path in needed if path.parts[1] in PRIVATE})
    lines, base = [], Settings(seed=1, shares=shares, environment={"PATH": "/usr/bin:/bin"})
    execution = execute(command, replace(base, **settings), output=lines.append, engine=engine)
    return execution, b"".join(lines).decode()


def shell_under(engine, directory, script):
    shares = [f"--share={path}" for path in Path("/").iterdir() if path.name not in PRIVATE and path.exists()]
    return [engine, f"--report={directory}/report", *shares, "--", "/bin/sh", "-c", script]


def assert_conforms(command, engine, directory):
    on_linux = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120)
    assert on_linux.stdout.endswith("passed\n"), on_linux
    for seed in (1, 2):
        first, output = run(command, engine, seed=seed)
        assert (first.failure, first.status, output) == ("", 0, on_linux.stdout)
        assert run(command, engine, seed=seed) == (first, output)


@pytest.mark.parametrize("case", CASES)
def test_a_c_program_behaves_as_on_linux_and_repeats(case, conformance, engine, tmp_path):
    assert_conforms([conformance, case], engine, tmp_path)


def test_every_host_has_the_same_limit_on_open_files_and_the_same_sectors(conformance, engine):
    assert run([conformance, "fixed_limits"], engine)[1] == "passed\n"


def test_a_python_program_behaves_as_on_linux_and_repeats(engine, tmp_path):
    assert_conforms([sys.executable, "-I", "-S", str(PROGRAMS / "conformance.py")], engine, tmp_path)


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("go"), reason="go is not installed")
def test_a_go_program_behaves_as_on_linux_and_repeats(engine, tmp_path):
    subprocess.run(["go", "build", "-o", tmp_path / "program", PROGRAMS / "conformance.go"], check=True)
    assert_conforms([str(tmp_path / "program")], engine, tmp_path)


def test_the_engine_has_no_warnings_and_is_clean_under_the_sanitizers(conformance, engine, as_node, tmp_path):
    sanitized = built(SANITIZED)
    with_breakpoints = [as_node(conformance, "threads", engine=each) for each in (sanitized, engine)]
    assert with_breakpoints[0] == with_breakpoints[1]
    commands = [[conformance, case] for case in (*CASES, "chance")]
    for command in [*commands, [sys.executable, "-I", "-S", str(PROGRAMS / "conformance.py")]]:
        execution, output = run(command, sanitized, files_out=tmp_path, trace=tmp_path / "trace")
        assert (execution.failure, output[-7:]) == ("", "passed\n"), command
        assert execution.digest == run(command, engine)[0].digest


def test_a_storm_is_clean_under_the_sanitizers(engine, tmp_path, monkeypatch):
    """A storm uses what single programs do not: the template, cues, cut links, kills and power failures."""
    shutil.copy(RAFT / "raftkv.toml", tmp_path)
    subprocess.run(["cc", "-g", "-o", tmp_path / "raftkv", RAFT / "raftkv.c"], check=True)
    cues = {"isolate": "election", "kill": "message", "power-failure": "sync", "pause": "clock"}
    timing = {"delay_ms": [1, 400], "duration_ms": [50, 400], "chance": 0.5}
    settings = {"reactions": [{"on": cue, "kind": kind, **timing} for kind, cue in cues.items()]}
    storm = {"kind": "storm", "target": "all", "at_us": 500_000, "duration_us": 15_000_000, "settings": settings}
    (tmp_path / "storm.toml").write_text(tomli_w.dumps({"plan": [storm]}))
    options = "--system raftkv.toml --env exact --plan storm.toml --duration 16s --rate 10 --seed 1 --no-bundle --json"

    monkeypatch.setattr("seatrial.engine.execution.built", lambda: built(SANITIZED))
    done = in_process.run(tmp_path, "run", *options.split())
    assert done.returncode == 0, done
    assert json.loads(done.stdout)["faults"]["injected"].keys() >= cues.keys()


def test_the_seed_decides_the_schedule_and_all_entropy(conformance, engine):
    (first, output), (other, other_output) = (run([conformance, "chance"], engine, seed=seed) for seed in (1, 2))
    assert run([conformance, "chance"], engine, seed=1) == (first, output)
    assert first.digest != other.digest
    assert all(a != b for a, b in zip(output.split()[:3], other_output.split()[:3], strict=True))
    assert first.elapsed_ns > 86_400 * 10**9


@pytest.mark.skipif(not shutil.which("c++"), reason="c++ is not installed")
@pytest.mark.parametrize("flags", [[], pytest.param(["-static-libstdc++"], marks=NEEDS_CPUID_FAULT)])
def test_the_random_device_of_cpp_follows_the_seed(flags, engine, tmp_path):
    source = '#include <cstdio>\n#include <random>\nint main() { printf("%u", std::random_device()()); }'
    subprocess.run(["c++", *flags, "-x", "c++", "-o", tmp_path / "program", "-"], input=source, text=True, check=True)
    first, again, other = (run([str(tmp_path / "program")], engine, seed=seed)[1] for seed in (1, 1, 2))
    assert first == again != other


@NEEDS_CPUID_FAULT
def test_cpuid_hides_the_core_and_the_random_numbers_in_every_process(engine, tmp_path):
    source = """
        #include <cpuid.h>
        #include <stdio.h>
        #include <unistd.h>
        int main(void) {
            unsigned a, b, c, d, seeds;
            if (fork()) sleep(1);
            __cpuid_count(7, 0, a, seeds, c, d);
            __cpuid(1, a, b, c, d);
            printf("core %u, rdrand %d, rdseed %d, sse2 %d\\n", b >> 24, !!(c & bit_RDRND), !!(seeds & bit_RDSEED),
                   !!(d & bit_SSE2));
        }
    """
    subprocess.run(["cc", "-x", "c", "-o", tmp_path / "program", "-"], input=source, text=True, check=True)
    output = run(["/bin/sh", "-c", str(tmp_path / "program")], engine, shares=[str(tmp_path)])[1]
    assert output == "core 0, rdrand 0, rdseed 0, sse2 1\n" * 2


@pytest.mark.parametrize(
    "closing",
    [
        "os.close(writer)",
        "os.dup2(0, writer)",
        "os.dup2(0, writer, inheritable=False)",
        "os.closerange(writer, writer + 1)",
        "os.execv('/bin/sleep', ['sleep', '9'])",
        "os.kill(os.getpid(), 9)",
        "os._exit(0)",
    ],
)
def test_a_used_descriptor_is_closed_when_the_program_closes_it(closing, engine):
    script = f"""
import os, select, time
reader, writer = os.pipe()
if not os.fork():
    os.write(writer, b"x")
    {closing}
    time.sleep(9)
os.close(writer)
assert os.read(reader, 1) == b"x"
print(select.select([reader], [], [], 1)[0] == [reader])
"""
    assert run([sys.executable, "-IS", "-c", script], engine)[1] == "True\n"


def test_only_a_thread_that_does_nothing_but_nap_wakes_later(engine, tmp_path):
    source = """
        #include <stdio.h>
        #include <sys/syscall.h>
        #include <time.h>
        #include <unistd.h>
        static void sleep_often(long ns, int times) {
            struct timespec before, after;
            while (times--) {
                clock_gettime(CLOCK_MONOTONIC, &before);
                syscall(SYS_nanosleep, &(struct timespec){0, ns}, NULL);
                clock_gettime(CLOCK_MONOTONIC, &after);
            }
            printf("%ld ", ((after.tv_sec - before.tv_sec) * 1000000000 + after.tv_nsec - before.tv_nsec) / 1000000);
        }
        int main(void) {
            sleep_often(20000, 50);
            sleep_often(2000000, 50);
            fflush(stdout);
            sleep_often(20000, 1);
        }
    """
    subprocess.run(["cc", "-x", "c", "-o", tmp_path / "program", "-"], input=source, text=True, check=True)
    assert run([str(tmp_path / "program")], engine, shares=[str(tmp_path)])[1] == "10 2 1 "


@pytest.mark.parametrize(("separate", "printed"), [(True, "1 2\n"), (False, "Address already in use")])
def test_nodes_can_listen_on_all_addresses_only_if_they_are_separate_hosts(separate, printed, engine):
    script = f"""
import os, runpy, socket, time
engine = runpy.run_path({str(SOURCES.with_name("control.py"))!r})
control, Request = engine["control"], engine["Request"]
if {separate}: control(Request.SEPARATE_HOSTS)
for node in (1, 2):
    control(Request.SET_NEXT_NODE, node)
    if not os.fork():
        listener = socket.create_server(("", 80))
        listener.accept()[0].send(b"%d" % node)
        time.sleep(9)
time.sleep(1)
print(*(socket.create_connection((f"127.1.1.{{node}}", 80), 1).recv(1).decode() for node in (1, 2)))
"""
    assert printed in run([sys.executable, "-I", "-S", "-c", script], engine)[1]


def test_a_branch_keeps_the_past_and_changes_the_future(engine):
    command = ["/bin/sh", "-c", "for i in 1 2; do od -An -N8 -tx8 /dev/urandom; sleep 2; done"]
    plain, branched = (run(command, engine, branch_ns=at)[1].split() for at in (None, 10**9))
    assert plain[0] == branched[0]
    assert plain[1] != branched[1]


def test_files_are_copied_in_and_out_and_the_host_is_read_only(engine, tmp_path):
    for name in ("in", "out", "shared"):
        (tmp_path / name).mkdir()
    (tmp_path / "in" / "a").write_text("one\n")
    (tmp_path / "shared" / "b").write_text("two\n")
    script = f"cat a {tmp_path}/shared/b > early; echo x > {tmp_path}/shared/b; sleep 5; touch late"
    files = {"files_in": tmp_path / "in", "files_out": tmp_path / "out", "shares": [str(tmp_path / "shared")]}
    execution, output = run(["/bin/sh", "-c", script], engine, until_ns=10**9, **files)
    assert (execution.ending, execution.elapsed_ns) == ("until", 10**9)
    assert "Read-only file system" in output
    assert {path.name: path.read_text() for path in (tmp_path / "out").iterdir()} == {
        "a": "one\n",
        "early": "one\ntwo\n",
    }
    assert f"{tmp_path}/shared/b" in execution.inputs


@pytest.mark.parametrize(
    ("case", "reason"),
    [
        ("unknown_call", "conformance made the system call msgget, which the engine does not support"),
        ("counts_forever", "conformance has computed for 1 s without a system call"),
        ("deadlock", "deadlock"),
    ],
)
def test_what_the_engine_cannot_run_ends_with_a_reason(case, reason, conformance, engine):
    execution, _ = run([conformance, case], engine, spin_s=1)
    assert execution.ending == "failed"
    assert reason in execution.failure


def test_a_missing_program_is_named(engine):
    assert "cannot execute /bin/no-such-program" in run(["/bin/no-such-program"], engine)[0].failure


@pytest.mark.skipif(not shutil.which("unshare"), reason="unshare is not installed")
def test_without_namespaces_the_message_names_the_setting_and_no_process_is_signalled(engine):
    """The limit is lowered only inside the test's own namespaces, which also hold the bystander."""
    attempt = (
        "from seatrial.engine.execution import *; import sys; "
        "print(execute(['/bin/true'], Settings(seed=0), engine=Path(sys.argv[1])).failure)"
    )
    script = 'echo 0 > /proc/sys/user/max_user_namespaces || exit 77; sleep 300 & "$@"; sleep 0.1; cat /proc/$!/stat'
    isolated = ["unshare", "--user", "--map-root-user", "--pid", "--fork", "--mount-proc", "sh", "-c", script, "sh"]
    environment = {**os.environ, "PYTHONPATH": str(Path(seatrial.__file__).parents[1])}
    command = [*isolated, sys.executable, "-c", attempt, engine]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=environment)
    if done.returncode == 77:
        pytest.skip("/proc/sys is read-only")
    assert "cannot create namespaces" in done.stdout, done
    assert "user.max_user_namespaces" in done.stdout
    assert "kernel.apparmor_restrict_unprivileged_userns" in done.stdout
    assert re.search(r"\(sleep\) [RSD] ", done.stdout)


def test_kill_is_aimed_only_at_the_engines_own_child_and_at_a_template_or_its_copies():
    source = "".join(path.read_text() for path in sorted(SOURCES.rglob("*.c")))
    assert re.findall(r"\b(?:kill|killpg|tgkill|syscall\(SYS_t?g?kill)\b[(,][^;)]*\)", source) == [
        "kill(child, SIGTERM)",
        "kill(t->tid, SIGSTOP)",  # These four are made inside the PID namespace of a template.
        "kill(HARNESS_PID, SIGKILL)",
        "kill(between.tid, SIGKILL)",
        "kill(t->tid, SIGCONT)",
    ]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_no_process_outlives_the_engine(number, engine, tmp_path):
    command = shell_under(engine, tmp_path, "setsid sleep 9999999 & echo started; while :; do sleep 1; done")
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"started\n"
            family = descendants(process.pid)
            handles = [os.pidfd_open(pid) for pid in family[:2]]
        finally:
            process.send_signal(number)
    for handle in handles:  # The first process of a PID namespace exits only after all others.
        assert select.select([handle], [], [], 60)[0]
        os.close(handle)
    assert len(family) >= 3
    assert ("end interrupted" in (tmp_path / "report").read_text()) == (number == signal.SIGTERM)


@pytest.mark.skipif(not shutil.which("unshare"), reason="unshare is not installed")
@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="there is only one core")
def test_concurrent_engines_take_different_cores(engine, tmp_path):
    """In their own network namespace, they do not see the claims of other tests' engines."""
    command = shell_under(engine, tmp_path, "echo; while :; do sleep 1; done")
    script = """if True:
        import os, subprocess, sys
        os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:2])
        engines = []
        try:
            for _ in range(6):
                engines.append(subprocess.Popen(sys.argv[1:], stdout=subprocess.PIPE))
                engines[-1].stdout.readline()
            cores = [tuple(os.sched_getaffinity(engine.pid)) for engine in engines]
            print([len({*cores[i], *cores[i + 1]}) for i in (0, 2, 4)], {len(each) for each in cores})
        finally:
            for engine in engines:
                engine.terminate()
                engine.wait()
    """
    isolated = ["unshare", "--user", "--map-root-user", "--net", sys.executable, "-c", script]
    done = subprocess.run([*isolated, *command], capture_output=True, text=True, timeout=120)
    assert done.stdout == "[2, 2, 2] {1}\n", done
