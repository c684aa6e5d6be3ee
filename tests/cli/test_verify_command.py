"""A fix need not end another finding of the same search, but any other problem shows that it still fails."""

import json

import pytest
from tests.harness.trial.shrinking.pretend import LOST, RuleRunner, planned

from seatrial.checkers.problems import Signature
from seatrial.cli.verify_command import _Subject, _verify_all
from seatrial.harness.drivers import registry
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.record.directory import ListedFinding, Listing
from seatrial.harness.trial.runners.benches import Benches
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.planned import with_stored_plan
from seatrial.harness.trial.shrinking.reproduction import Reproduction, store_reproductions

CRASH = Signature("process-crashed", place="compact")


@pytest.fixture
def subject(tmp_path):
    run, script = RunDirectory(tmp_path), planned(["isolate", "kill"])
    problem = {"signature": {"anomaly": LOST.anomaly}, "message": "m"}
    run.verdict.write_text(json.dumps({"validity": "INVALID", "problems": [problem]}))
    store_reproductions(run, {LOST: Reproduction(20, 24)})
    return _Subject(title="lost-write", signature=LOST, run=run, trial=script, kinds=["isolate", "kill"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("findings", "answer", "evidence"),
    [
        ({LOST: ("isolate", "kill"), CRASH: ("kill",)}, "fixed", "other runs still gave process-crashed in compact"),
        ({LOST: ("kill",), CRASH: ("kill",)}, "cannot tell", "which may be the same bug"),
        ({LOST: ("kill",)}, "still fails", "the script gives process-crashed in compact: m"),
    ],
)
def test_a_crash_counts_unless_the_search_has_found_it_in_another_run(findings, answer, evidence, subject, tmp_path):
    listing = Listing(
        findings=tuple(
            ListedFinding(one.anomaly, "seed-1", place=one.place, after=after) for one, after in findings.items()
        )
    )
    crashes_once = RuleRunner(lambda trial, _: [CRASH] * (trial == subject.trial))

    (verification,), _ = _verify_all([subject], Benches(crashes_once, tmp_path), listing, budget_s=3600)

    assert verification.answer == answer
    assert verification.describe().endswith(evidence)


def test_an_interrupt_leaves_the_evidence_so_far(subject, tmp_path):
    def interrupts(trial, kinds):
        if trial.seed == 3:
            raise KeyboardInterrupt
        return []

    results, was_interrupted = _verify_all([subject] * 2, Benches(RuleRunner(interrupts), tmp_path), Listing(), 3600)
    assert was_interrupted and [(one.answer, one.passes) for one in results] == [("cannot tell", 3), ("cannot tell", 0)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("problem", "answer", "new"), [(CRASH, "fixed", [CRASH]), (Signature("G1a"), "still fails", [])]
)
def test_another_harm_in_a_drawn_trial_is_a_problem_of_its_own(problem, answer, new, subject, tmp_path):
    runner = RuleRunner(lambda trial, kinds: [problem] * ("pause" in kinds))
    (result,), _ = _verify_all([subject], Benches(runner, tmp_path), Listing(requested_faults=("pause",)), 3600)
    assert (result.answer, [*result.discoveries]) == (answer, new)


@pytest.mark.parametrize("name", ["s.toml", "S.TOML"])
def test_another_binary_replaces_the_program_of_a_system_file(name, tmp_path):
    (system := tmp_path / name).write_text('name = "s"\ncommand = ["true"]\nports.peer = 7000')
    run, fixed = RunDirectory(tmp_path), tmp_path / "fixed"
    Trial(system=str(system), workloads=("kv",), faults=()).save(run.trial)
    with pytest.raises(BadTrial, match="no such file"):
        with_stored_plan(run.trial, {}, fixed)
    fixed.touch(0o755)
    script = with_stored_plan(run.trial, {}, fixed)
    assert registry.by_name(script.system, None, script.options).program == str(fixed)
