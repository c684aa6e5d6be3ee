"""`seatrial stress` on real programs, and the commands that take its failures."""

import json
import os
import shutil
import signal
import socket
import stat
import subprocess
import time
from pathlib import Path

import pytest
from tests import warm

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


def find(project, **variables):
    (finding,) = project.stress("./test", runs=200, options=["-x", "--out=found"], **variables)["findings"]
    return finding


@pytest.mark.full
def test_a_race_is_explained_replayed_after_a_rebuild_and_verified(project):
    project.compile(FLAKY)
    finding = find(project)
    assert finding["message"] == "test.c:31: Assertion `get_commit_index() == 9' failed."
    (hold,) = finding["holds"]
    assert hold["place"]["function"] in ("on_acknowledged", "get_commit_index")
    assert project.result("verify", "found/1")["answer"] == "still fails"
    project.compile(f"\n\n{FIXED}")
    assert project.result("run", "found/1")["is_exact"]
    (verified,) = project.result("verify", "found")["findings"]
    assert (verified["answer"], verified["held"] > 0) == ("fixed", True)
    assert project.result("verify", "found/1", "--budget=1ms")["answer"] == "cannot tell"


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("gdb"), reason="gdb is not installed")
def test_debug_stops_at_the_hold(project):
    project.compile(FLAKY)
    place = find(project)["holds"][0]["place"]
    done = project.seatrial("debug", "found/1", "--", "-batch", "-ex", "backtrace")
    assert done.returncode == 0, done
    assert f" {place['function']} (" in done.stdout


@pytest.mark.full
def test_only_a_private_file_holds_a_variables_value(project):
    project.compile(FLAKY)
    done = project.seatrial("stress", "-x", "--seed=1", "--out=found", "--junit=j.xml", "./test", TOKEN="s3cr3t-value")
    assert done.returncode == 1
    assert "s3cr3t-value" not in done.stdout + done.stderr
    holders = [path for path in project.root.rglob("*") if path.is_file() and b"s3cr3t-value" in path.read_bytes()]
    assert {stat.S_IMODE(path.stat().st_mode) for path in holders} == {0o600}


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
    assert (finding["symptom"], finding["notes"]) == ("deadlock", ["it also fails without the engine"])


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
def test_only_slow_lets_a_deadline_pass_and_it_names_the_delay(project):
    project.compile(DEADLINE)
    assert project.stress("./test", runs=30)["validity"] == "VALID"
    (finding,) = project.stress("./test", runs=200, options=["-x", "--slow"])["findings"]
    assert finding["needs"] == "delay"
    assert 4 <= sum(hold["delay_ms"] for hold in finding["holds"]) <= 7


def test_a_test_that_also_fails_natively_is_a_finding(project):
    (finding,) = project.stress("sh", "-c", "echo broken; exit 3", runs=1)["findings"]
    assert (finding["needs"], finding["message"]) == ("nothing", "broken (exit status 3)")
    assert finding["notes"] == ["it also fails without the engine"]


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


@pytest.mark.skipif(not shutil.which("bash"), reason="bash is not installed")
def test_a_failure_names_the_service_that_it_could_not_reach(project):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        result = project.stress("bash", "-c", f"echo > /dev/tcp/127.0.0.1/{port}", runs=1)
    assert result["validity"] == "UNKNOWN"
    assert f"tried to reach 127.0.0.1:{port}" in result["reason"]


def test_a_pattern_fails_a_program_that_exits_with_zero(project):
    assert project.stress("echo", "1 failed", runs=1)["validity"] == "VALID"
    assert project.stress("echo", "1 failed", runs=1, options=["--fail-on=[1-9] failed"])["validity"] == "INVALID"


def test_a_run_in_which_all_tests_were_skipped_is_unknown(project):
    result = project.stress("echo", "2 skipped in 0.01s")
    assert (result["validity"], result["reason"]) == ("UNKNOWN", "all tests were skipped")


def test_a_test_without_a_schedule_is_unknown(project):
    result = project.result("stress", "--time-limit=0.001ms", "--", "true")
    assert result["validity"] == "UNKNOWN"
    assert "raise --time-limit" in result["reason"]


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
