"""A kept run names the function that decided wrongly, left a write unsynced, or took a path that only failures take."""

import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from seatrial.cli.debug_command import find_moment
from seatrial.harness.environments.exact.coverage import Block, Coverage
from seatrial.harness.environments.exact.trial.contrast import Contrast
from seatrial.harness.environments.exact.trial.holds import Place
from seatrial.harness.environments.exact.trial.suspects import briefly, forks_of, logic_of, own_places
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.life import Rule
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.report.synopsis import synopsis
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.dispatch import complete_run, run_in_environment
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

RAFT = Path(__file__).parents[4] / "examples" / "raft"
SECOND_NS = 10**9


def places_of(names, file="store.c"):
    """Return a block for each name, such as "commit:2"."""
    return {Block(file, n): Place(name.partition(":")[0], name, file=file) for n, name in enumerate(names.split())}


def functions(places):
    return {place.function for place in places.values()}


def test_macros_accessors_and_codecs_are_suspected_only_if_there_is_no_other_code():
    plumbing = f"{'hash_put:1 ' * 20} hash_put:2 term:1 unpack_vote:1 unpack_vote:2"
    assert functions(logic_of(places_of(f"{plumbing} on_packet:1 on_packet:2"))) == {"on_packet"}
    assert functions(logic_of(places_of(plumbing))) == {"hash_put", "term", "unpack_vote"}


def test_code_without_lines_is_suspected_only_if_there_is_no_other():
    linked = places_of("linked:1", file="")
    assert functions(own_places(linked | places_of("own:1"))) == {"own"}
    assert functions(own_places(linked)) == {"linked"}


@pytest.mark.parametrize(
    ("function", "brief"),
    [
        ("on_append", "on_append"),
        ("example.com/team/raft.(*Server).persist", "raft.(*Server).persist"),
        ("store::paxos::Leader<T,Vec<B>>::on_promise::{{closure}}", "Leader::on_promise"),
        ("<store::Disk as paxos::Storage<store::Command>>::append", "append"),
    ],
)
def test_a_long_name_is_cut_to_its_last_parts(function, brief):
    assert briefly(Place(function, f"{function} (log:7)", file="log")) == f"{brief} (log:7)"


def test_an_event_is_blamed_on_its_first_block_that_goes_best_with_the_failure():
    places = places_of("receive:1 vote:2 reply:3 truncate:4 idle:5")
    receive, vote, reply, truncate, idle = places
    first_visits = {receive: 0, vote: 0, reply: 0, idle: SECOND_NS, truncate: 2 * SECOND_NS}
    scores = {reply: 0.9, truncate: 0.7, vote: 0.9, receive: 0.5}
    assert list(forks_of(first_visits, scores, places)) == [vote, truncate]


@pytest.mark.parametrize(
    "file", ["raftpb/raft.pb.go", "api/kv_grpc.pb.go", "kv.pb.cc", "target/debug/build/kv-1f/out/kv.rs"]
)
def test_generated_code_is_never_suspected(file):
    assert not own_places(places_of("size:1", file=file))


@pytest.fixture
def raft(one_template, tmp_path):
    """A function that builds the example with one edit, and returns a function that runs a plan on it."""

    def build(before="", after="", mistake="none"):
        source = (RAFT / "raftkv.c").read_text()
        assert before in source
        (tmp_path / "raftkv.c").write_text(source.replace(before, after, 1))
        subprocess.run(["cc", "-g", "-o", tmp_path / "raftkv", tmp_path / "raftkv.c"], check=True)
        system = {"system": str(shutil.copy(RAFT / "raftkv.toml", tmp_path)), "options": {"mistake": mistake}}

        def run(name, seconds, *plan):
            load = {"nodes": 3, "seed": 1, "plan": plan, "duration_s": seconds, "rate": 50.0}
            trial = resolve({"environment": "exact", "bundle": False, **system, **load}, None)
            directory, prepared = RunDirectory(tmp_path / name), replace(Prepared.of(trial), postpones_report=True)
            verdict = run_in_environment(prepared, directory, Console(sys.stderr, quiet=True), quiet=True)
            return directory, RunSummary.of(verdict)

        return run

    return build


def fault(kind, target, at_s, seconds):
    times = {"at_us": int(at_s * 10**6), "duration_us": int(seconds * 10**6)}
    return {"kind": kind, "target": target, "over_budget": True, **times}


def breach_of(run, summary):
    """Return the broken rule and its functions, which the terminal, the report and the debugger must share."""
    summary = RunSummary.of(complete_run(run, summary.leading_problem.signature))
    breach = summary.leading_story.breach
    assert not summary.report_errors and breach.text in run.report.read_text()
    assert [part.text for part in synopsis(summary) if part.label == "why"] == [breach.text]
    assert find_moment(run, None)[:2] == (breach.onset_ns, breach.node)
    return breach.rule, [frame.split()[0] for frame in breach.stack]


def suspects_of(run, summary, others=None):
    summary = RunSummary.of(complete_run(run, summary.leading_problem.signature, others))
    assert not summary.report_errors and "suspects: " in run.report.read_text()
    return [suspect.split()[0] for suspect in summary.leading_story.suspects]


@pytest.mark.slow
@pytest.mark.full
def test_a_stale_read_names_the_function_that_served_it(raft):
    cuts = [fault("isolate", "leader", 1 + 3 * turn, 2) for turn in range(3)]
    rule, stack = breach_of(*raft(mistake="long-lease")("run", 10.0, *cuts))
    assert rule is Rule.CONFIRM_READ and "serve_reads" in stack


@pytest.mark.slow
@pytest.mark.full
def test_a_loss_in_a_power_failure_names_the_function_that_wrote_without_a_sync(raft):
    run = raft("    unsynced = 1;\n")
    rule, stack = breach_of(*run("run", 2.0, fault("power-failure", "all", 1, 0.2)))
    assert (rule, stack[:2]) == (Rule.SYNC, ["put", "store"])


@pytest.mark.slow
@pytest.mark.full
def test_a_branch_that_only_the_failing_run_took_is_suspected(raft):
    run = raft("            place(r.index, &r.entry);\n", "            if (r.index < 3) place(r.index, &r.entry);\n")
    runs = [run(kind, 2.0, fault(kind, "all", 1, 0.2)) for kind in ("pause", "kill")]
    others = Contrast()
    for directory, summary in runs:
        others.add({problem.signature for problem in summary.problems}, Coverage.of_run(directory.root))
    assert runs[0][1].validity == "VALID"
    assert "load" in suspects_of(*runs[1], others)


@pytest.mark.slow
@pytest.mark.full
def test_a_crash_ends_the_story_and_suspects_its_caller(raft):
    run = raft("    vote = m->from;\n", "    vote = m->from;\n    if (last() > 5) abort();\n")
    directory, summary = run("run", 5.0, fault("kill", "leader", 1, 1), fault("pause", "one", 4, 0.1))
    assert [step.text.split()[0] for step in summary.leading_story.steps if step.fault is not None] == ["kill"]
    assert summary.leading_problem.signature.place == "on_vote"
    assert suspects_of(directory, summary)[0] == "on_call"
