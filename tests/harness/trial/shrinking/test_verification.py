"""A right fix is called fixed, a wrong one is not, and too little evidence is called that."""

from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.trial.shrinking.pretend import LOST, attempt, bench_of, injections_of, planned, storming

from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Doubt, DoubtKind, Omission, OmissionKind, Signature
from seatrial.harness.output.report.summary import FaultCounts, RunSummary
from seatrial.harness.trial.shrinking.attempts import Bench
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.script import Fidelity, Script
from seatrial.harness.trial.shrinking.verification import Answer
from seatrial.harness.trial.shrinking.verifying import VARIED_SEEDS, verify

OFTEN = Reproduction(8, 24)
RECORDED = Script.of(storming(["isolate", "kill"]), list(injections_of(storming(["isolate", "kill"]))))
SCRIPT = RECORDED.part(RECORDED.faults, Fidelity())


def never(trial, kinds):
    return []


def test_a_right_fix_is_fixed_after_enough_passes():
    verification = verify(SCRIPT, OFTEN, bench_of(never)[0])
    assert verification.answer is Answer.FIXED
    assert verification.describe() == "failed 8 of 24 times before, and 0 of 28 now; 12 variations passed too"


def test_an_unchanged_program_still_fails_even_if_its_stored_seed_passes():
    verification = verify(SCRIPT, OFTEN, bench_of(lambda trial, _: [LOST] * (trial.seed == 5))[0])
    assert (verification.answer, verification.describe()) == (Answer.STILL_FAILS, "the script gives lost-write: m")


@pytest.mark.parametrize(
    ("seen", "evidence"),
    [
        ([LOST], "lost-write without nonlinearizable, which may be a second bug or what is left of this one"),
        ([LOST, Signature("nonlinearizable")], "nonlinearizable"),
    ],
)
def test_a_failure_without_the_findings_own_anomaly_may_be_a_second_bug(seen, evidence):
    verification = verify(SCRIPT, OFTEN, bench_of(lambda *_: seen)[0], anomalies=["nonlinearizable"])
    assert (verification.answer, verification.describe()) == (Answer.STILL_FAILS, f"the script gives {evidence}: m")


def test_a_fix_that_changes_the_symptom_still_fails_unless_that_one_is_accepted():
    def diverges(trial, kinds):
        return [Signature("replica-divergence")]

    assert verify(SCRIPT, OFTEN, bench_of(diverges)[0]).answer is Answer.STILL_FAILS
    assert (
        verify(SCRIPT, OFTEN, bench_of(diverges)[0], counts=lambda problem: problem.signature == LOST).answer
        is Answer.CANNOT_TELL
    )


@pytest.mark.parametrize(
    ("before", "bench", "reason"),
    [
        (OFTEN, {"runs": 20}, "28 passes and 12 variations are needed"),
        (OFTEN, {"validity": "UNKNOWN"}, "had no verdict"),
        (Reproduction(0, 150), {}, "proves nothing"),
        (Reproduction(1, 150), {}, "proves nothing"),
        (Reproduction(1, 1), {}, "proves nothing"),
        (Reproduction(2, 9), {"runs": 20}, "too few runs to tell how often it failed"),
        (Reproduction(), {}, "not measured"),
    ],
)
def test_too_little_evidence_is_no_fix(before, bench, reason):
    verification = verify(SCRIPT, before, bench_of(never, **bench)[0])
    assert verification.answer is Answer.CANNOT_TELL and reason in verification.describe()


def test_a_problem_that_does_not_count_is_still_named():
    def crashes_once(trial, kinds):
        return [Signature("process-crashed", place="compact")] * (trial == SCRIPT)

    verification = verify(SCRIPT, OFTEN, bench_of(crashes_once)[0], counts=lambda problem: problem.signature == LOST)
    assert verification.answer is Answer.FIXED
    assert verification.describe().endswith("other runs still gave process-crashed in compact")


def passing_with(fields_of):
    """Return a bench whose runs have no problem, and the fields that a function gives for their seeds."""

    def run(trial):
        passed = attempt(trial, never)
        return replace(passed, summary=structs.replace(passed.summary, **fields_of(trial.seed)))

    return Bench(run=lambda trials: [*map(run, trials)])


@pytest.mark.parametrize(
    ("before", "period", "answer"),
    [
        (Reproduction(4, 4), 2, "cannot tell"),
        (Reproduction(4, 4), 10, "fixed"),
        (Reproduction(8, 48), 10, "cannot tell"),
    ],
)
def test_runs_without_a_verdict_are_reported_and_must_be_much_rarer_than_the_failure(before, period, answer):
    unknown = {"validity": "UNKNOWN", "doubts": (Doubt(DoubtKind.INCOMPLETE, "no final read"),)}
    verification = verify(SCRIPT, before, passing_with(lambda seed: {} if seed % period else unknown))
    assert verification.answer == answer and "had no verdict: no final read" in verification.describe()


@pytest.mark.parametrize(
    ("now", "answer", "evidence"),
    [
        ({"write": 40, "delete": 1}, "fixed", "0 of 10 now"),
        (
            {"write": 6, "delete": 2},
            "cannot tell",
            "too little to count: 6 acknowledged `write` operations (50 before)",
        ),
        ({"write": 50}, "cannot tell", "together had no acknowledged `delete` operations (2 before)"),
    ],
)
def test_a_build_that_refuses_requests_is_not_fixed(now, answer, evidence):
    before = Reproduction(4, 4, {CountKind.ACKNOWLEDGED: {"write": 50, "delete": 2}})
    counts = [Count(CountKind.ACKNOWLEDGED, *item) for item in now.items()]
    verification = verify(SCRIPT, before, passing_with(lambda _: {"established": counts}))
    assert verification.answer == answer and evidence in verification.describe()


@pytest.mark.parametrize(
    ("kind", "subject", "now", "answer"),
    [
        (CountKind.FAULTS, "kill", 2, "fixed"),
        (CountKind.FAULTS, "kill", 1, "cannot tell"),
        (CountKind.SNAPSHOTS, "", 1, "fixed"),
        (CountKind.SNAPSHOTS, "", 0, "cannot tell"),
    ],
)
def test_a_pass_must_come_as_far_in_the_script_as_the_failures_did(kind, subject, now, answer):
    before = Reproduction(4, 4).including(RunSummary(established=(Count(kind, subject, 2),)))
    bench = passing_with(lambda seed: {"established": (Count(kind, subject, 2 if seed >= VARIED_SEEDS else now),)})
    assert verify(planned(["kill", "kill"]), before, bench).answer == answer


@pytest.mark.parametrize("kills", [1, 0])
def test_only_a_drawn_trial_counts_with_a_fault_that_had_no_effect(kills):
    doubt = Doubt(DoubtKind.FAULT_WITHOUT_EFFECT, "no pause had an effect")
    bench = passing_with(
        lambda _: {"validity": "UNKNOWN", "doubts": (doubt,), "faults": FaultCounts(bit={"kill": kills})}
    )
    verification = verify(SCRIPT, OFTEN, bench, draw=lambda _: planned(["kill", "pause"]))
    assert (verification.passes, verification.variations > 0) == (
        0,
        kills > 0,
    ) and doubt.text in verification.describe()


@pytest.mark.parametrize("kind", [OmissionKind.ASSUMPTION, OmissionKind.FIELD])
@pytest.mark.parametrize(("was_omitted", "period", "answer"), [(0, 1, "cannot tell"), (1, 1, "fixed"), (0, 2, "fixed")])
def test_a_check_that_only_the_failing_runs_made_is_missed(kind, was_omitted, period, answer):
    omitted, counts = (Omission("node 3 gave errors", kind, "show"),), (Count(CountKind.ANSWER_FIELDS, "id", 1),)
    before = Reproduction(4, 4).including(RunSummary(established=counts, not_tested=omitted * was_omitted))
    bench = passing_with(lambda seed: {"established": counts, "not_tested": () if seed % period else omitted})
    assert verify(SCRIPT, before, bench).answer == answer


@pytest.mark.parametrize(
    ("acknowledged", "sent", "answer"), [(8, 32, "cannot tell"), (20, 32, "fixed"), (30, 300, "fixed"), (8, 8, "fixed")]
)
def test_repeating_a_short_script_does_not_make_up_for_refused_requests(acknowledged, sent, answer):
    before = Reproduction(4, 4, {CountKind.ACKNOWLEDGED: {"write": 8}, CountKind.REQUESTED: {"write": 8}})
    counts = Count(CountKind.ACKNOWLEDGED, "write", acknowledged), Count(CountKind.REQUESTED, "write", sent)
    assert verify(SCRIPT, before, passing_with(lambda _: {"established": counts})).answer == answer
