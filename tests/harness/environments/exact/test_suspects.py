"""Following a node's code changes nothing, and the function that did something unusual is the first suspect."""

import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from seatrial.harness.environments.exact.coverage import Block
from seatrial.harness.environments.exact.trial.holds import Place, describe_blocks
from seatrial.harness.environments.exact.trial.suspects import Trace
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.dispatch import complete_run, run_in_environment
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

RAFT = Path(__file__).parents[4] / "examples" / "raft"
PROGRAM = """
#include <pthread.h>
#include <unistd.h>
int total;
void tick(void) { total++; }
void decide(int round) {
    if (round == 29)
        total = 0;
}
void *work(void *unused) {
    for (int round = 0; round < 30; round++) usleep(5000), tick(), decide(round);
    return unused;
}
int main(void) {
    pthread_t other;
    pthread_create(&other, 0, work, 0);
    work(0);
    pthread_join(other, 0);
}
"""


@pytest.mark.slow
def test_following_a_node_keeps_its_execution_and_shows_the_rare_branch(as_node, tmp_path):
    (tmp_path / "rare.c").write_text(PROGRAM)
    subprocess.run(["cc", "-g", "-pthread", "-o", tmp_path / "rare", tmp_path / "rare.c"], check=True)
    holds = 0
    for seed in range(4):
        plain, _ = as_node(tmp_path / "rare", seed=seed)
        followed, _ = as_node(tmp_path / "rare", seed=seed, follow_node=1)
        assert (followed.digest, followed.coverage, plain.visits) == (plain.digest, plain.coverage, [])
        holds += len(plain.coverage.holds)
    assert holds
    places = describe_blocks({block for _, block in followed.visits}, followed.coverage.programs, Path)
    assert "decide (rare.c:8)" in [place.text for place in Trace.of(followed.visits, places).deciding()]


def trace_of(*slices, with_lines=lambda function: True):
    """Return a trace with the blocks of each slice, such as "commit:2", ten milliseconds apart."""
    visits = [(n * 10**7, Block(name, 0)) for n, names in enumerate(slices) for name in names.split()]
    functions = {block: block.program.partition(":")[0] for _, block in visits}
    places = {block: Place(name, block.program, has_line=with_lines(name)) for block, name in functions.items()}
    return Trace.of(visits, places)


def texts(places):
    return [place.text for place in places]


USUAL = [*["poll:1 commit:1"] * 9, "commit:1 commit:2", "vote:1", "vote:1 vote:2"]


def test_a_response_is_blamed_on_a_recent_and_unusual_branch():
    assert texts(trace_of(*USUAL, "poll:1 commit:1 commit:2 load:1").deciding()) == ["commit:2"]


def test_the_many_branches_of_an_event_loop_do_not_hide_the_deciding_one():
    idle, request = ["loop:1 poll:1"] * 30, "loop:1 loop:2 loop:3 loop:4 poll:1 poll:2 poll:3 poll:4 commit:1"
    assert "commit:2" in texts(trace_of(*idle, *[request] * 5, f"{request} commit:2").deciding()[:2])


def test_a_status_is_blamed_on_recent_code_that_seldom_runs():
    trace = trace_of(*USUAL, "poll:1 commit:1 commit:2 load:1")
    assert texts(trace.seldom_run(len(USUAL) * 10**7))[:2] == ["load:1", "commit:2"]


def test_a_write_is_given_up_in_the_first_new_code_after_it():
    restart = " ".join(f"load:{line}" for line in range(99))
    vote = " ".join(f"vote:{line}" for line in range(25))
    assert texts(trace_of(*USUAL[:10], "poll:1 term:1", vote, restart).first_new(10**8)) == [
        "vote:0",
        "load:0",
        "term:1",
    ]


def test_code_without_lines_is_suspected_only_if_there_is_no_other():
    slices = "own:1 linked:1", "own:1 own:2 linked:1 linked:2"
    assert texts(trace_of(*slices, with_lines=lambda name: name == "own").deciding()) == ["own:2"]
    assert texts(trace_of(*slices, with_lines=lambda name: False).deciding()) == ["own:2", "linked:2"]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.usefixtures("engine")
def test_a_kept_run_with_a_stale_read_suspects_the_function_that_served_it(tmp_path):
    subprocess.run(["cc", "-g", "-o", tmp_path / "raftkv", RAFT / "raftkv.c"], check=True)
    cut = {"kind": "isolate", "target": "leader", "duration_us": 2 * 10**6}
    plan = tuple(cut | {"at_us": (1 + 3 * turn) * 10**6} for turn in range(3))
    system = {"system": str(shutil.copy(RAFT / "raftkv.toml", tmp_path)), "options": {"mistake": "long-lease"}}
    load = {"nodes": 3, "seed": 1, "plan": plan, "duration_s": 10.0, "rate": 50.0}
    trial = resolve({"environment": "exact", "bundle": False, **system, **load}, None)
    run, prepared = RunDirectory(tmp_path / "run"), replace(Prepared.of(trial), postpones_report=True)
    verdict = run_in_environment(prepared, run, Console(sys.stderr, quiet=True), quiet=True)
    summary = RunSummary.of(complete_run(run, RunSummary.of(verdict).leading_problem.signature))
    assert not summary.report_errors
    assert "serve_reads" in [suspect.split()[0] for suspect in summary.leading_story.suspects]
    assert "suspects: " in run.report.read_text()
