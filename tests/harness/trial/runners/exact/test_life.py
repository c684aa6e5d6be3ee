"""A kept run names the rule that was broken and the function that broke it, at the latest in `seatrial debug`."""

import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from seatrial.cli.debug_command import DebugOptions, debug_command, find_moment
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.life import NoStack, Rule
from seatrial.harness.output.report.summary import RunSummary, load_summary
from seatrial.harness.output.report.synopsis import synopsis
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.dispatch import complete_run, run_in_environment, trace_run
from seatrial.harness.trial.runners.exact.holds import Place
from seatrial.harness.trial.runners.exact.life import briefly, is_generated, why_no_stack
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

RAFT = Path(__file__).parents[5] / "examples" / "raft"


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


@pytest.mark.parametrize(
    "file", ["raftpb/raft.pb.go", "api/kv_grpc.pb.go", "kv.pb.cc", "target/debug/build/kv-1f/out/kv.rs"]
)
def test_generated_code_is_recognized(file):
    assert is_generated(Place("size", "size", file=file))
    assert not is_generated(Place("size", "size", file="raft/log.go"))


def test_a_library_is_blamed_for_a_missing_stack_only_if_no_frame_may_be_the_programs_own():
    library = Place("net/http.(*conn).serve", "serve", file="net/http/server.go", is_foreign=True)
    assert why_no_stack([library]) is NoStack.LIBRARY
    assert why_no_stack([library, Place("respond", "respond")]) is why_no_stack([]) is NoStack.NO_SOURCE_LINES


@pytest.fixture
def raft(one_template, tmp_path):
    """A function that builds the example with some replacements, and returns a function that runs a plan on it."""

    def build(before="", after="", *more, mistake="none"):
        source = (RAFT / "raftkv.c").read_text()
        for old, new in zip((before, *more[::2]), (after, *more[1::2]), strict=True):
            assert old in source
            source = source.replace(old, new, 1)
        (tmp_path / "raftkv.c").write_text(source)
        subprocess.run(["cc", "-g", "-o", tmp_path / "raftkv", tmp_path / "raftkv.c"], check=True)
        system = {"system": str(shutil.copy(RAFT / "raftkv.toml", tmp_path)), "options": {"mistake": mistake}}

        def run(name, seconds, *plan, bundle=False):
            load = {"nodes": 3, "seed": 1, "plan": plan, "duration_s": seconds, "rate": 50.0}
            trial = resolve({"environment": "exact", "bundle": bundle, **system, **load}, None)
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
@pytest.mark.parametrize(("answer", "rule", "function"), [(1, Rule.SYNC, "on_call"), (0, Rule.REPLICATE, "apply")])
def test_a_follower_that_only_pretends_to_store_is_named_and_one_that_refuses_is_not(answer, rule, function, raft):
    """The first leader's later entries reach no follower's log, and it takes a refusal for a success."""
    storing = "    for (long i = MAX(m->index, base) + 1; i <= end; i++)\n"
    edits = storing, f"    if (end >= 20 && m->term == term_at(1)) return {answer};\n{storing}"
    run = raft(*edits) if answer else raft(*edits, "    if (m->ok) {", "    if (m->ok || sent->term == term_at(1)) {")
    found, stack = breach_of(*run("run", 3.0, fault("isolate", "leader", 1.5, 1)))
    assert found is rule and function in stack


@pytest.mark.slow
@pytest.mark.full
def test_a_crash_ends_the_story(raft):
    run = raft("    vote = m->from;\n", "    vote = m->from;\n    if (last() > 5) abort();\n")
    _, summary = run("run", 5.0, fault("kill", "leader", 1, 1), fault("pause", "one", 4, 0.1))
    assert [step.text.split()[0] for step in summary.leading_story.steps if step.fault is not None] == ["kill"]
    assert summary.leading_problem.signature.place == "on_vote"


@pytest.fixture
def unfinished(raft):
    """A run that loses a write, as a search leaves it if it has no time for the report and the bundle."""
    run, summary = raft("    unsynced = 1;\n")("run", 2.0, fault("power-failure", "all", 1, 0.2), bundle=None)
    return run, summary.leading_problem.signature


def debug(run, capsys):
    options = {
        "node": None,
        "at": None,
        "process": None,
        "out": run.root / "../out",
        "allow_code": False,
        "gdb_arguments": (),
    }
    status = debug_command(run.root, DebugOptions(core=False, messages=True, **options))
    shutil.rmtree(run.root / "../out", ignore_errors=True)
    return status, capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("has_bundle", [False, True])
@pytest.mark.sampled(1)
def test_debug_finishes_a_run_once_and_then_goes_on(has_bundle, unfinished, raft, capsys):
    run, signature = unfinished
    if has_bundle:
        complete_run(run, signature, traces=False)
        raft()  # The user has fixed the program since.
    status, printed = debug(run, capsys)
    breach = load_summary(run.verdict).leading_story.breach
    assert (status, breach.rule) == (0, Rule.SYNC) and breach.text in run.report.read_text()
    assert all(text in printed for text in ("finishing that now", breach.text, "store (raftkv.c:", "stopped at"))
    assert (run.root / "bundle").is_dir()
    assert "finishing" not in debug(run, capsys)[1]


@pytest.mark.slow
@pytest.mark.full
def test_debug_does_not_pack_a_program_that_has_changed_since_the_run(unfinished, raft, capsys):
    run, _ = unfinished
    raft()
    status, printed = debug(run, capsys)
    assert status and "could not finish it" in printed and "has probably changed since" in printed
    assert not (run.root / "bundle").exists()


@pytest.mark.slow
@pytest.mark.full
def test_tracing_that_was_interrupted_can_be_repeated(unfinished, monkeypatch):
    run, signature = unfinished

    def interrupt(*_, **__):
        raise KeyboardInterrupt

    with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
        patched.setattr("seatrial.harness.trial.runners.exact.life.read_flow", interrupt)
        trace_run(run, signature)
    assert run.report.exists() and not load_summary(run.verdict).leading_story.life
    assert RunSummary.of(trace_run(run, signature)).leading_story.breach.rule is Rule.SYNC
