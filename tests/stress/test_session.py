"""`seatrial stress` on real programs, and the commands that take its failures."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
from tests import warm

from seatrial.engine import output
from seatrial.engine.schedules import Schedule
from seatrial.stress.runs import Rules, Runner
from seatrial.stress.suites.model import Case, Invocation

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
FLAKY = (ROOT / "examples/flaky/commit_test.c").read_text()
FIXED = FLAKY.replace("commit_index = index;", "if (index > commit_index) commit_index = index;")
DEADLINE = """
#include <assert.h>
#include <pthread.h>
#include <stdatomic.h>
#include <unistd.h>
static atomic_int is_done;
static void *work(void *unused) { is_done = 1; return unused; }
int main(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, work, NULL);
    usleep(5000);
    assert(is_done);
}
"""
HEARTBEAT = """#include <pthread.h>
#include <unistd.h>
static pthread_mutex_t locks[2];
static void *beat(void *unused) { for (;;) usleep(100000); }
static void *work(void *first) {
    pthread_mutex_t *second = locks + (first == locks);
    pthread_mutex_lock(first);
    pthread_mutex_lock(second);
    pthread_mutex_unlock(first), pthread_mutex_unlock(second);
    return NULL;
}
int main(void) {
    pthread_t thread;
    pthread_create(&thread, NULL, beat, NULL);
    pthread_create(&thread, NULL, work, locks);
    work(locks + 1);
    pthread_join(thread, NULL);
}
"""
ROUND_TRIPS = """#include <arpa/inet.h>
#include <assert.h>
#include <pthread.h>
#include <time.h>
#include <unistd.h>
static int listener;
static void *echo(void *unused) {
    int peer = accept(listener, NULL, NULL);
    for (char byte; read(peer, &byte, 1) == 1;) write(peer, &byte, 1);
    return unused;
}
int main(void) {
    struct sockaddr_in address = {AF_INET, htons(7000), {htonl(INADDR_LOOPBACK)}};
    listener = socket(AF_INET, SOCK_STREAM, 0);
    bind(listener, (void *)&address, sizeof address), listen(listener, 1);
    pthread_t thread;
    pthread_create(&thread, NULL, echo, NULL);
    int client = socket(AF_INET, SOCK_STREAM, 0);
    connect(client, (void *)&address, sizeof address);
    time_t start = time(NULL);
    for (char byte = 0; byte < 100; byte++) write(client, &byte, 1), read(client, &byte, 1);
    assert(time(NULL) - start < 5);
}
"""
# It starts a test program as nextest does: through the runner, first for its list, and then for each test.
NEXTEST = """import os, subprocess, sys
if "-vV" in sys.argv:
    sys.exit(print("host: any"))
program = [*os.environ["CARGO_TARGET_ANY_RUNNER"].split(), os.path.abspath("program")]
os.environ.update(NEXTEST="1", NEXTEST_BINARY_ID="a::b")
names = subprocess.check_output([*program, "--list", "--format", "terse"], text=True).split()[::2]
print(f"    Starting {len(names)} tests across 1 binary")
for name in [name.rstrip(":") for name in names]:
    if name != os.environ.get("WRAPPED"):
        subprocess.run([*program, "--exact", name, "--nocapture"], check=True)
"""
TWO_BUGS = """#include <assert.h>
#include <sys/random.h>
int main(void) {
    unsigned char coin[2];
    getrandom(coin, 2, 0);
    assert(coin[0] % 3);
    assert(SECOND % 2);
}
"""


def find(project, **variables):
    (finding,) = project.stress("./test", runs=200, options=["-x", "--out=found"], **variables)["findings"]
    return finding


@pytest.mark.full
def test_a_race_is_explained_replayed_after_a_rebuild_and_verified(project):
    project.compile(FLAKY)
    finding = find(project)
    assert finding["message"] == "test.c:31: Assertion `get_commit_index() == 9' failed."
    assert len(finding["holds"]) <= 3
    assert {hold["place"]["function"] for hold in finding["holds"]} & {"on_acknowledged", "get_commit_index"}
    assert project.result("verify", "found/1")["findings"][0]["evidence"] == "the stored schedule still fails"
    project.compile(f"\n\n{FIXED}")
    assert project.result("run", "found/1")["is_exact"]
    (verified,) = project.result("verify", "found")["findings"]
    assert (verified["answer"], verified["held"] > 0, verified["measured"]["failed"]) == ("fixed", True, 7)
    assert project.result("verify", "found/1", "--budget=1ms")["answer"] == "cannot tell"
    shutil.rmtree(project.root / "found/1/bundle")
    (verified,) = project.result("verify", "found/1")["findings"]
    assert (verified["answer"], "stored counts" in verified["evidence"]) == ("fixed", True)


@pytest.mark.full
def test_two_bugs_of_one_test_are_two_findings_which_verify_tells_apart(project):
    project.compile(TWO_BUGS, "-DSECOND=coin[1]")
    first, second = sorted(project.stress("./test", runs=20, options=["--out=found"])["findings"], key=line_of)
    assert (line_of(first), line_of(second)) == (6, 7)
    project.compile(f"\n{TWO_BUGS}", "-DSECOND=1")  # The first bug is now on the line of the second.
    assert project.result("verify", first["directory"])["findings"][0]["answer"] == "still fails"
    result = project.result("verify", second["directory"])
    assert (result["validity"], result["findings"][0]["answer"]) == ("INVALID", "fixed")
    assert "only another failure of this test remains" in result["findings"][0]["evidence"]


@pytest.mark.full
def test_the_stored_program_has_the_files_that_only_a_passing_run_opens(project):
    project.write("late", "")
    source = TWO_BUGS.replace("assert(coin[0] % 3);", 'assert(coin[0] % 3 && fopen("late", "r"));')
    project.compile(source, "-DSECOND=1", "-include", "stdio.h")
    project.stress("./test", runs=20, options=["-x", "--out=found"])
    project.compile(source.replace("getrandom(coin, 2, 0)", "coin[0] = 1"), "-DSECOND=1", "-include", "stdio.h")
    (verified,) = project.result("verify", "found")["findings"]
    assert verified["answer"] == "fixed"
    assert verified["measured"]["schedules"] > 0


@pytest.mark.full
def test_a_failure_with_a_delay_counts_within_the_bound_which_verify_keeps_and_states(project):
    project.compile(DEADLINE.replace("5000", "20000"))
    assert project.stress("./test", runs=12)["validity"] == "VALID"
    result = project.result("stress", "-x", "--seed=1", "--jobs=1", "--out=found", "--", "./test")
    (finding,) = result["findings"]
    assert (result["max_delay_ms"], finding["needs"]) == (100, "delay")
    assert 18 <= sum(hold["delay_ms"] for hold in finding["holds"]) <= 26
    assert project.result("run", "found/1")["is_exact"]
    project.compile(DEADLINE.replace("5000", "110000"))
    assert project.stress("./test", runs=30, options=["--max-delay=100ms"])["validity"] == "VALID"
    last_line = project.seatrial("verify", "found/1").stdout.splitlines()[-1]
    assert last_line == "FIXED       1 of 1 failure fixed, with delays of up to 100 ms"


@pytest.mark.full
def test_only_slow_delays_each_message_on_loopback(project):
    project.compile(ROUND_TRIPS)
    assert project.stress("./test", runs=60, options=["--max-delay=100ms"])["validity"] == "VALID"
    result = project.stress("./test", runs=60, options=["-x", "--slow", "--max-delay=100ms", "--out=found"])
    assert result["findings"][0]["holds"][0]["is_late_delivery"]
    assert project.result("verify", "found/1")["answer"] == "still fails"


@pytest.mark.full
def test_without_the_stored_program_fixed_needs_the_stored_variables(project):
    project.stress("sh", "-c", '[ -e fixed ] || [ "$WORKERS" != 2 ]', runs=1, options=["--out=found"], WORKERS="2")
    shutil.rmtree(project.root / "found/1/bundle")
    (verified,) = project.result("verify", "found/1", WORKERS="1")["findings"]
    assert (verified["answer"], "today's values of WORKERS" in verified["evidence"]) == ("cannot tell", True)
    project.write("fixed", "")
    assert project.result("verify", "found/1")["answer"] == "fixed"
    assert project.result("verify", "found/1", XDG_STATE_HOME=str(project.root / "other"))["answer"] == "cannot tell"


@pytest.mark.full
def test_verify_keeps_the_variables_of_the_command_and_cannot_tell_under_others(project):
    script = ("sh", "-c", '[ "$WORKERS" != 2 ]')
    project.stress("env", "WORKERS=2", *script, runs=1, options=["--out=typed"])
    elsewhere = {"XDG_STATE_HOME": str(project.root / "other"), "WORKERS": "1"}
    assert project.result("verify", "typed/1", **elsewhere)["answer"] == "still fails"
    project.stress(*script, runs=1, options=["--out=inherited"], WORKERS="2")
    assert project.result("verify", "inherited/1")["answer"] == "still fails"
    (verified,) = project.result("verify", "inherited/1", WORKERS="1")["findings"]
    assert (verified["answer"], "today's values of WORKERS" in verified["evidence"]) == ("cannot tell", True)


def test_verify_answers_even_if_it_cannot_store_the_failure(project):
    project.stress("false", runs=1, options=["--out=found"])
    project.write("runs", "")
    assert project.result("verify", "found/1")["answer"] == "still fails"


def test_a_cache_that_is_not_writable_names_its_variable(project):
    project.write("file", "")
    assert "set XDG_CACHE_HOME" in project.stress("true", XDG_CACHE_HOME=str(project.root / "file"))["reason"]


@pytest.mark.parametrize(("size", "fail_on"), [(100, "lost"), (100_000, None), (100_000, "lost")])
def test_a_pattern_cannot_be_checked_in_an_output_whose_middle_was_omitted(project, monkeypatch, size, fail_on):
    monkeypatch.setattr(output, "KEPT_BYTES", 1 << 14)
    arguments = ("sh", "-c", f"echo start; printf %{size}s; echo end >&2")
    case = Case(name="sh", invocation=Invocation(arguments=arguments, directory=str(project.root), environment={}))
    run = Runner(case, Rules(fail_on=fail_on), threading.Event(), limit_s=60).run(Schedule(1))
    assert (run.outcome.stdout[:5], run.outcome.stderr, len(run.outcome.output) < 40_000) == (b"start", b"end\n", True)
    assert run.reading.is_incomplete is (size > 100 and fail_on is not None)


@pytest.mark.full
def test_no_variable_is_in_the_temporary_directory_while_the_command_runs(project, tmp_path):
    project.compile(TWO_BUGS, "-DSECOND=1")
    (temporary := tmp_path / "temporary").mkdir()
    command = [sys.executable, "-m", "seatrial", "stress", "--time-limit=10m", "--jobs=1", "--", "./test"]
    variables = os.environ | {"TMPDIR": str(temporary), "TOKEN": "s3cr3t-value"}
    with subprocess.Popen(command, cwd=project.root, env=variables, stderr=subprocess.DEVNULL) as process:
        try:
            deadline_s = time.monotonic() + 300
            while not list(temporary.glob("*/failure-1/output.txt")):
                assert time.monotonic() < deadline_s
                time.sleep(0.05)
        finally:
            process.kill()
    files = [path for path in temporary.glob("seatrial-stress-*/**/*") if path.is_file()]
    assert files
    assert not [path for path in files if b"s3cr3t-value" in path.read_bytes()]


def line_of(finding):
    return finding["place"]["line"]


@pytest.mark.full
def test_two_crashes_are_told_apart_by_their_lines(project):
    project.compile(TWO_BUGS.replace("assert(", "check("), "-DSECOND=coin[1]", "-Dcheck(x)=if (!(x)) *(int *)8 = 1")
    findings = project.stress("./test", runs=20)["findings"]
    assert sorted((line_of(finding), finding["symptom"]) for finding in findings) == [(6, "crash"), (7, "crash")]


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("gdb"), reason="gdb is not installed")
def test_debug_stops_at_the_hold(project):
    project.compile(FLAKY)
    holds = find(project)["holds"]
    place = holds[-1]["place"]
    done = project.seatrial("debug", "found/1", f"--at={len(holds)}", "--", "-batch", "-ex", "backtrace")
    assert done.returncode == 0, done
    assert f" {place['function']} (" in done.stdout


@pytest.mark.full
@pytest.mark.parametrize("mode", ["-x", "--runner"])
def test_no_result_holds_the_value_of_a_variable(project, mode):
    done = project.seatrial("stress", mode, "--runs=1", "--out=found", "--junit=j.xml", "false", TOKEN="s3cr3t-value")
    assert done.returncode == 1
    assert "s3cr3t-value" not in done.stdout + done.stderr
    files = [path for path in project.root.rglob("*") if path.is_file()]
    assert any(path.name == "stress-finding.json" for path in files)
    assert not [path for path in files if b"s3cr3t-value" in path.read_bytes()]


def test_a_sound_program_passes_and_leaves_nothing(project):
    project.compile(FIXED)
    result = project.stress("sh", "-c", './test && echo "$WORD" > journal && cat journal', runs=5, WORD="fine")
    assert [(case["state"], case["schedules"], case["last_line"]) for case in result["cases"]] == [
        ("passed", 5, "fine")
    ]
    assert sorted(path.name for path in project.root.iterdir()) == ["test", "test.c"]


@pytest.mark.full
def test_a_deadlock_has_each_threads_stack(project):
    project.compile((ROOT / "benchmarks/racy/lock_order.c").read_text())
    finding = find(project)
    assert finding["symptom"] == "deadlock"
    assert {threads["frames"][0]["line"] for threads in finding["stuck"]} == {8, 18}


@pytest.mark.full
def test_a_deadlock_beside_a_heartbeat_is_a_finding_with_stacks(project):
    project.compile(HEARTBEAT)
    finding = find(project)
    assert (finding["symptom"], finding["needs"], finding["is_shrunk"]) == ("timeout", "holds", True)
    assert {threads["frames"][0]["line"] for threads in finding["stuck"] if threads["waits_for"] == "a lock"} == {8}
    assert project.result("run", "found/1")["is_exact"]


@pytest.mark.full
def test_a_native_run_ends_at_its_own_deadlock(project):
    project.compile("#include <semaphore.h>\nint main(void) { static sem_t never; sem_wait(&never); }")
    (finding,) = project.stress("./test", runs=1)["findings"]
    assert (finding["symptom"], finding["notes"]) == ("deadlock", ["it also fails without the engine (in the sandbox)"])


def test_a_test_may_write_outside_its_project(project):
    journal = ROOT / "tests" / "written-by-a-test"
    assert project.stress("env", f"HOME={project.root}", "touch", str(journal))["validity"] == "VALID"
    assert not journal.exists()


@pytest.mark.full
def test_a_failure_that_the_sandbox_causes_is_unknown(project):
    project.compile('#include <stdio.h>\nint main(void) { return rename("old", "new"); }')
    project.write("old/data", "")
    assert "across mounts, which its sandbox does not allow" in project.stress("./test", runs=1)["reason"]
    if Path("/sys/kernel").exists():
        assert "passes without the engine" in project.stress("ls", "/sys/kernel", runs=1)["reason"]


def test_a_failure_that_cannot_be_stored_is_still_reported(project):
    project.write("runs", "")
    (finding,) = project.stress("false", runs=1)["findings"]
    assert (finding["directory"], "choose a directory with --out" in finding["notes"][-1]) == ("", True)


@pytest.mark.full
def test_a_fix_that_only_raises_the_delay_is_reported_with_both_figures(project):
    project.compile(DEADLINE)
    project.stress("./test", runs=200, options=["-x", "--slow", "--out=found"])
    project.compile(DEADLINE.replace("5000", "50000"))
    (verified,) = project.result("verify", "found/1")["findings"]
    now_ms, before_ms = map(float, re.findall(r"([\d.]+) ms", verified["evidence"]))
    assert (verified["answer"], now_ms > 3 * before_ms) == ("still fails", True)


@pytest.mark.full
def test_a_report_counts_only_in_a_program_with_a_sanitizer(project):
    project.compile('int main(int n) { __builtin_puts("a.lua:3:7: runtime error: x"); n += 2147483647; return 0; }')
    assert project.stress("./test", runs=1)["validity"] == "VALID"
    project.compile("int main(int n) { n += 2147483647; return 0; }", "-fsanitize=undefined")
    assert project.stress("./test", runs=1)["findings"][0]["symptom"] == "sanitizer"


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("echo 'flag provided but not defined: -x'; exit 2", "rejected its arguments: flag provided but not defined"),
        (r"printf 'ok  \texample.test/a\t(cached)\n'", "cached result"),
    ],
)
def test_a_usage_error_or_a_cached_result_is_unknown_at_once(project, script, reason):
    result = project.stress("sh", "-c", script)
    assert (result["validity"], reason in result["reason"]) == ("UNKNOWN", True)
    assert result["cases"][0]["schedules"] <= 1


def test_a_test_that_also_fails_natively_is_a_finding(project):
    (finding,) = project.stress("sh", "-c", "echo broken; exit 3", runs=1)["findings"]
    assert (finding["needs"], finding["message"]) == ("nothing", "broken (exit status 3)")
    assert finding["notes"] == ["it also fails without the engine (in the sandbox)"]


def test_a_test_that_fails_only_under_the_engine_is_unknown(project):
    project.compile(
        "#include <time.h>\n"
        "int main(void) { struct timespec a, b; clock_gettime(CLOCK_MONOTONIC, &a);"
        "for (volatile long i = 0; i < 8000000; i++); clock_gettime(CLOCK_MONOTONIC, &b);"
        "return (b.tv_sec - a.tv_sec) * 1000000000 + b.tv_nsec - a.tv_nsec < 500000; }"
    )
    result = project.stress("./test", runs=1)
    assert (result["validity"], result["findings"]) == ("UNKNOWN", [])
    assert "it passes without the engine" in result["reason"]
    replayed = project.result("run", result["doubted"][0]["directory"])
    assert (replayed["validity"], replayed["is_exact"]) == ("UNKNOWN", True)


@pytest.mark.skipif(not shutil.which("bash"), reason="bash is not installed")
def test_a_failure_names_the_service_that_it_could_not_reach(project):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        result = project.stress("bash", "-c", f"echo > /dev/tcp/127.0.0.1/{port}", runs=1)
    assert result["validity"] == "UNKNOWN"
    assert f"tried to reach 127.0.0.1:{port}" in result["reason"]


@pytest.mark.full
def test_each_test_that_nextest_starts_is_a_case(project):
    project.write("cargo", f"#!{sys.executable}\n{NEXTEST}")
    project.write("program", '#!/bin/sh\n[ "$1" = --list ] && echo "good: test" "bad: test" || [ "$2" = good ]\n')
    for name in ("cargo", "program"):
        (project.root / name).chmod(0o755)
    result = project.stress("./cargo", "nextest", "run", runs=1)
    states = [(case["group"], case["name"], case["state"]) for case in result["cases"]]
    assert states == [("a::b", "bad", "failed"), ("a::b", "good", "passed")]
    wrapped = project.stress("./cargo", "nextest", "-P", "ci", "run", runs=1, WRAPPED="bad")
    assert (wrapped["validity"], "a wrapper script has run 1 test" in wrapped["reason"]) == ("UNKNOWN", True)


def test_the_junit_file_may_be_in_a_new_output_directory(project):
    assert project.stress("true", runs=1, options=["--out=new", "--junit=new/junit.xml"])["validity"] == "VALID"
    assert (project.root / "new/junit.xml").exists()


def test_a_pattern_fails_a_program_that_exits_with_zero(project):
    assert project.stress("echo", "1 failed", runs=1)["validity"] == "VALID"
    assert project.stress("echo", "1 failed", runs=1, options=["--fail-on=[1-9] failed"])["validity"] == "INVALID"


def test_a_run_in_which_all_tests_were_skipped_is_unknown(project):
    result = project.stress("echo", "2 skipped in 0.01s")
    assert (result["validity"], result["reason"]) == ("UNKNOWN", "all tests were skipped")


def test_a_test_without_a_schedule_is_unknown(project):
    result = project.result("stress", "--time-limit=0.001ms", "--", "true")
    assert result["validity"] == "UNKNOWN"
    assert "raise or omit --time-limit" in result["reason"]


def test_a_runner_passes_on_one_runs_output_and_a_constant_status(project):
    done = project.seatrial("stress", "--runs=2", "--", "sh", "-c", "echo out; echo err >&2", NEXTEST="1")
    assert (done.returncode, done.stdout) == (0, "out\n")
    assert done.stderr.startswith("err\npassed ")
    assert project.seatrial("stress", "--runs=1", "--runner", "--", "sh", "-c", "exit 77").returncode == 77


@pytest.mark.full
def test_ctrl_c_gives_a_summary(project):
    command = [*warm.SEATRIAL, "stress", "--json", "--time-limit=1h", "--jobs=1", "--", "true"]
    with subprocess.Popen(command, cwd=project.root, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            assert process.stderr.readline().startswith(b"running")
            time.sleep(0.2)
            os.kill(process.pid, signal.SIGINT)
            result = json.loads(process.communicate(timeout=120)[0])
        finally:
            process.kill()
    assert (process.returncode, result["code"]) == (2, "interrupted")


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        ([], 64, "give the command"),
        (["--runs=0", "true"], 64, "--runs must be greater than 0"),
        (["--slow", "--max-delay=0", "true"], 64, "--slow needs delays"),
        (["--max-delay=100", "true"], 64, "write a unit"),
        (["--fail-on=(", "true"], 64, "is not a regular expression"),
        (["--fail-on=x*", "true"], 64, "matches empty output"),
        (["--junit=missing/j.xml", "true"], 64, "--junit"),
        (["./missing"], 2, "cannot start ./missing"),
    ],
)
def test_bad_input_is_named(project, arguments, status, message):
    done = project.seatrial("stress", *arguments)
    assert done.returncode == status
    assert message in done.stdout + done.stderr
