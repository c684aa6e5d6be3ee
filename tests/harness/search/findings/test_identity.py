"""An entry of any release accepts exactly the failures that it accepted in release 0.7.0."""

import random
from collections import Counter

import pytest
from msgspec import structs
from tests.harness.search import release_0_7

from seatrial.checkers.answers.sequences import ChangeSequence, FailedObject, Severity, Step, Timing
from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.output.log_lines import template_of
from seatrial.harness.search.findings.examination import Failure
from seatrial.harness.search.findings.identity import Cause, Fit, explains
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding
from seatrial.history import FaultEvent

FITS = {
    release_0_7.CERTAIN: Fit.YES,
    release_0_7.POSSIBLE: Fit.FURTHER_FAULTS,
    release_0_7.UNDECIDED: Fit.HARSHER_FAULTS,
    release_0_7.NONE: Fit.NO,
}
LONG_ERROR = "panic the log of the group has no entry after its end"
SIGNATURES = [
    *(Signature(name) for name in ("lost-write", "nonlinearizable", "G1c", "term-went-back", "no-recovery")),
    *(Signature("process-crashed", error) for error in ("", "SIGSEGV", "panic gap", LONG_ERROR)),
    *(Signature("thread-died", "AssertionError", place) for place in ("", "compact", "export")),
]
FIELDS = [Signature(name, f"show: {field}") for name in ("answer-changed", "different-answers") for field in "ab"]
STOPS = ["kill", "kill-all", "terminate", "restart", "power-failure", "ext4-power-failure", "disk-error"]
KINDS = [*STOPS, "partition", "cut", "pause", "latency", "reorder", "clock-jump"]


def some(rng, choices, most=2):
    return tuple(sorted(rng.sample(choices, rng.randint(0, min(most, len(choices))))))


def draw_steps(rng):
    timings = [Timing.BEFORE] * 5 + [Timing.RACING]
    adds = [Step("add", {"size": rng.randint(1, 2)}, timing=rng.choice(timings)) for _ in range(rng.randint(0, 2))]
    return (Step("create", {}), *adds)


def draw_entry(rng):
    """Return an entry as release 0.5.0, 0.6.0 or 0.7.0 wrote it. Its user may have replaced the title."""
    release = rng.choice(["0.5", "0.6", "0.7", "0.7"])
    is_of_field = release != "0.5" and rng.random() < 0.3
    signature, *also = rng.sample(FIELDS if is_of_field else SIGNATURES, rng.choice([1, 1, 2]))
    faults, trial = some(rng, rng.choice([STOPS, KINDS])), {"nodes": rng.choice([1, 3, 3])}
    if is_of_field and release == "0.7" and rng.random() < 0.7:
        steps, faults = draw_steps(rng), some(rng, list(release_0_7.SEVERITIES), 1)
        changes = [{"operation": one.operation, "arguments": one.arguments, "timing": one.timing} for one in steps]
        trial |= {"sequences": [{"changes": changes}], "plan": [{"kind": kind} for kind in faults]}
        signature, *also = (structs.replace(one, place=ChangeSequence(steps).name) for one in (signature, *also))
    cause = StoredCause(harm=signature.harm, faults=faults, is_minimal=rng.random() < 0.7)
    if release == "0.5":
        cause, also = structs.replace(cause, error=template_of(signature.error)), []
    else:
        cause = structs.replace(cause, **structs.asdict(signature))
    if release == "0.7":
        effects = {"has_deposed_leader": rng.random() < 0.5, "has_stopped_majority": rng.random() < 0.3}
        cause = structs.replace(cause, is_root_cause=True, **effects)
    generated = " after ".join([signature.anomaly, *faults[:1]])
    title = rng.choice([generated, generated, f"{signature.anomaly}: see the tracker", "BUG-412", "data loss"])
    return StoredFinding(title=title, accepted="known", also=tuple(also), cause=cause, trial=trial), signature


def draw_failure(rng, entry, stored):
    """Return a failure that often resembles the entry, and the size of its cluster."""
    is_of_field = stored.error.startswith("show")
    signature = rng.choice([stored, stored, *entry.also, rng.choice(FIELDS if is_of_field else SIGNATURES)])
    former = rng.choice([None, None, stored, rng.choice(SIGNATURES)])
    objects = [
        FailedObject(str(key), ChangeSequence(draw_steps(rng)), rng.random() < 0.5, rng.choice(list(Severity)))
        for key in range(rng.randint(0, 2) if is_of_field else 0)
    ]
    kinds = {*rng.choice([entry.cause.faults, some(rng, entry.cause.faults)]), *some(rng, rng.choice([STOPS, KINDS]))}
    events = [FaultEvent(time_ns=0, type="inject", id=0, fault=kind, description="", targets=(1,)) for kind in kinds]
    failure = Failure(
        problem=Problem(signature=signature, message="", former=former, objects=tuple(objects)),
        events=[events],
        has_deposed_leader=rng.random() < 0.6,
        majority_stops=some(rng, sorted(kinds.intersection(STOPS))),
        fatal_kinds=some(rng, sorted(kinds & {"terminate", "disk-error"})),
    )
    return failure, rng.choice([1, 3, 3, 5])


def fit_in_0_7(entry, failure, nodes):
    """That release gave no hang a former signature. A hang's is the one under which its entries know it."""
    problem, cause = failure.problem, entry.cause
    stored = (Signature(cause.anomaly, cause.error, cause.place), *entry.also)
    if cause.is_root_cause and problem.signature.anomaly == "no-recovery" and problem.former in stored:
        failure = structs.replace(failure, problem=structs.replace(problem, signature=problem.former, former=None))
    return FITS[release_0_7.cover_of(entry, failure, nodes)]


@pytest.mark.parametrize("entries", [500, pytest.param(2500, marks=pytest.mark.slow)])
def test_an_entry_accepts_exactly_what_it_did_in_release_0_7(entries):
    rng, fits = random.Random(1), Counter()
    for _ in range(entries):
        entry, stored = draw_entry(rng)
        for _ in range(4):
            failure, nodes = draw_failure(rng, entry, stored)
            fit = explains(entry.known, Cause.of(failure, nodes))
            assert fit is fit_in_0_7(entry, failure, nodes), (entry, failure, nodes)
            fits[fit] += 1
    assert min(fits[fit] for fit in Fit) >= entries / 50


@pytest.mark.parametrize(("stored", "fits"), [({}, [Fit.YES, Fit.YES]), ({"has_lost": True}, [Fit.YES, Fit.NO])])
def test_a_new_entry_of_a_loss_does_not_accept_data_that_returns(stored, fits):
    signature, sequence = Signature("answer-changed", "show: a", "create"), ChangeSequence((Step("create", {}),))
    cause = StoredCause(harm=signature.harm, **structs.asdict(signature), is_root_cause=True, **stored)
    trial = {"sequences": [{"changes": [{"operation": "create", "arguments": {}}]}]}
    known = StoredFinding(title="", cause=cause, trial=trial).known
    objects = [FailedObject("key", sequence, has_lost) for has_lost in (True, False)]
    failures = [Failure(problem=Problem(signature=signature, message="", objects=(one,))) for one in objects]
    assert [explains(known, Cause.of(failure, 1)) for failure in failures] == fits
