"""An entry accepts only the failures that have one of its own signatures, and faults or changes like its own."""

import pytest
from msgspec import structs

from seatrial.checkers.answers.sequences import ChangeSequence, FailedObject, Step
from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.search.findings.examination import Failure
from seatrial.harness.search.findings.identity import Cause, Fit, explains
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding

LOST, HANG = Signature("lost-write"), Signature("no-recovery", "", "poll")
CRASH = Signature("process-crashed", "panic the log has a gap", "append")


def entry_of(signature, faults=("kill",), also=(), **cause):
    stored = StoredCause(harm=signature.harm, **structs.asdict(signature), faults=faults, **cause)
    return StoredFinding(title="known", accepted="known", also=also, cause=stored, trial={})


@pytest.mark.parametrize("is_root_cause", [False, True])
@pytest.mark.parametrize(
    ("stored", "renamed"),
    [
        (CRASH, structs.replace(CRASH, error="no space left on device")),
        (CRASH, structs.replace(CRASH, place="write")),
        (HANG, Signature("no-recovery")),
        (HANG, structs.replace(HANG, place="commit")),
        (LOST, Signature("add-member-failed")),
        (Signature("answer-changed", "show"), Signature("answer-changed", "show: size")),
    ],
)
def test_an_entry_accepts_no_other_signature(stored, renamed, is_root_cause):
    known = entry_of(stored, is_root_cause=is_root_cause).known
    assert [explains(known, Cause(signature=one, faults=("kill",))) for one in (stored, renamed)] == [Fit.YES, Fit.NO]
    assert explains(entry_of(stored, also=(renamed,)).known, Cause(signature=renamed, faults=("kill",))) is Fit.YES


@pytest.mark.parametrize(
    ("signature", "needed", "is_minimal", "had", "fit"),
    [
        (CRASH, ("kill",), True, ("pause",), Fit.YES),
        (LOST, ("kill",), True, ("latency",), Fit.NO),
        (LOST, ("kill",), True, ("kill", "latency"), Fit.FURTHER_FAULTS),
        (LOST, ("kill",), True, ("power-failure",), Fit.HARSHER_FAULTS),
        (LOST, ("power-failure",), True, ("kill",), Fit.NO),
        (LOST, ("kill", "latency"), True, ("kill",), Fit.NO),
        (LOST, ("kill", "latency"), False, ("kill",), Fit.YES),
    ],
)
def test_the_faults_must_fit_if_the_signature_fits_many_bugs(signature, needed, is_minimal, had, fit):
    known = entry_of(signature, needed, is_minimal=is_minimal).known
    assert explains(known, Cause(signature=signature, faults=had)) is fit


@pytest.mark.parametrize(("stored", "fits"), [({}, [Fit.YES, Fit.YES]), ({"has_lost": True}, [Fit.YES, Fit.NO])])
def test_a_new_entry_of_a_loss_does_not_accept_data_that_returns(stored, fits):
    signature, sequence = Signature("answer-changed", "show: a", "create"), ChangeSequence((Step("create", {}),))
    cause = StoredCause(harm=signature.harm, **structs.asdict(signature), is_root_cause=True, **stored)
    trial = {"sequences": [{"changes": [{"operation": "create", "arguments": {}}]}]}
    known = StoredFinding(title="", cause=cause, trial=trial).known
    objects = [FailedObject("key", sequence, has_lost) for has_lost in (True, False)]
    failures = [Failure(problem=Problem(signature=signature, message="", objects=(one,))) for one in objects]
    assert [explains(known, Cause.of(failure, 1)) for failure in failures] == fits
