"""In each real runtime, two bugs that end a program in the same way have the places of their root causes."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.environments.local.process import crash_log_of
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding
from seatrial.harness.trial.judge.checking import verdict_of_exits
from seatrial.harness.trial.judge.dead_threads import dead_threads
from seatrial.harness.trial.judge.result import problem_of
from seatrial.history import History

pytestmark = pytest.mark.slow
SOURCES = Path(__file__).parent / "testdata" / "crashes"
NOTES = b"12:00:00 INFO serving\n" * 200
RUST = "plain lines joined poisoned repeated unrelated"
RUNTIMES = {  # the commands that build and run the program, and its shapes
    "python": (
        [],
        [sys.executable, "-IS", SOURCES / "crash.py"],
        "plain lines wrapped lines_wrapped deep implicit in_handler noted group nested_group wrapped_group pool "
        "through_helper last_words lines_wrapped_in_thread group_in_thread wrapped_group_in_thread",
    ),
    "node": (
        [],
        ["node", SOURCES / "crash.js"],
        "plain lines wrapped deep group timer promise "
        "anonymous_timer anonymous_immediate anonymous_promise anonymous_listener",
    ),
    "java": (
        ["javac", "-d", ".", SOURCES / "Crash.java"],
        ["java", "Crash"],
        "plain lines deep quoted printed lines_promise suppressed wrapped_in_thread lines_in_thread",
    ),
    "go": (
        ["go", "build", SOURCES / "crash.go"],
        ["./crash"],
        "plain lines repeated deep wrapped timer logged printed",
    ),
    "rust": (["rustc", SOURCES / "crash.rs"], ["./crash"], RUST),
    "rust-traced": (["rustc", "-g", SOURCES / "crash.rs"], ["env", "RUST_BACKTRACE=1", "./crash"], RUST),
    "c++": (["c++", "-o", "crash", SOURCES / "crash.cpp"], ["./crash"], "plain lines"),
}


def problem_after(command, directory):
    environment = os.environ | {"RUST_BACKTRACE": "0"}
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, timeout=100)
    if done.returncode:
        crash = NodeExited("node 1", done.returncode, crash_log_of(NOTES + done.stderr))
        return problem_of(verdict_of_exits([crash]).anomalies[0], History())
    run = RunDirectory(directory)
    run.node(1).mkdir(parents=True, exist_ok=True)
    (run.node(1) / "stderr.log").write_bytes(NOTES + done.stderr + NOTES)
    (problem,) = dead_threads(run, [1], [])
    return problem


def is_right(signature, runtime, shape, bug):
    if "the log has gap" not in signature.error:
        return False
    if runtime == "c++" or (shape, bug) == ("in_handler", "vote"):  # A `raise` in a handler may be a wrapper.
        return signature.error.endswith(bug)
    if runtime == "rust":
        return signature.place == {"vote": "crash.rs:4", "index": "crash.rs:5"}[bug]
    if shape.startswith("anonymous"):
        return signature.place == {"vote": "crash.js:8", "index": "crash.js:9"}[bug]
    return signature.place.endswith(bug)


@pytest.mark.full
@pytest.mark.external
@pytest.mark.parametrize("runtime", RUNTIMES)
def test_two_bugs_have_two_signatures(runtime, tmp_path):
    build, command, shapes = RUNTIMES[runtime]
    if not shutil.which(tool := (build or command)[0]):
        pytest.skip(f"requires {tool}")
    if build:
        subprocess.run(build, cwd=tmp_path, check=True, timeout=280)
    cases = [(shape, bug) for shape in shapes.split() for bug in ("vote", "index")]
    found = {case: problem_after([*command, *case], tmp_path).signature for case in cases}
    assert {case: one for case, one in found.items() if not is_right(one, runtime, *case)} == {}


@pytest.mark.parametrize(("shape", "anomaly"), [("wrapped", "process-crashed"), ("wrapped_in_thread", "thread-died")])
def test_no_entry_matches_by_the_outermost_error(shape, anomaly, tmp_path):
    problem = problem_after([*RUNTIMES["python"][1], shape, "vote"], tmp_path)
    stored = {"anomaly": anomaly, "error": "RuntimeError cannot start", "place": "wrapped"}
    assert problem.signature.place == "vote"
    for is_root_cause in (False, True):
        cause = StoredCause(harm=problem.signature.harm, is_root_cause=is_root_cause, **stored)
        assert not StoredFinding(title="", cause=cause, trial={}).describes(problem)


@pytest.mark.full
@pytest.mark.parametrize("where", ["", "_in_thread"])
def test_two_functions_that_wrap_the_same_error_stay_apart(where, tmp_path):
    commands = ([*RUNTIMES["python"][1], shape + where, "vote"] for shape in ("wrapped", "implicit"))
    first, second = (problem_after(command, tmp_path).signature for command in commands)
    assert (first.place, second.place) == ("vote", "vote")
    assert first != second
