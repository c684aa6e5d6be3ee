"""Attacks the verdict with generated stores: served damage is never a silent pass, and a sound store passes.

Set SEATRIAL_TEST_STORES=5000 to try more than the usual number.
"""

import os
from enum import Enum

import pytest
from tests.harness.trial.live.generated_store import ACCEPTED, Case, result_of

from seatrial.checkers.counts import CountKind, total
from seatrial.checkers.problems import DoubtKind, OmissionKind, Signature

SWEEPING = {"compaction", "trimming", "resets", "counter"}
# A system must declare these habits. test_declared_stores.py requires that it passes once it has.
UNDECLARED = {"timestamps", "coarse-clock", "uptime", "node-names", "leader-flags", "shuffled", "undeclared-expiry"}
GONE = Signature("answer-changed", "describe is gone")
QUICK = 6
SLICE = 25
STORES = int(os.environ.get("SEATRIAL_TEST_STORES", "200"))


class Outcome(Enum):
    SOUND = "a sound store has no problem"
    FOUND = "the damage is a problem"
    UNKNOWN = "the final checks were cut short, or a habit is not declared"
    ADMITTED = "the run says that it compared nothing across that restart"
    SILENT = "served damage passes silently"
    FALSE = "a sound store fails"


def outcome_of(case):
    result, has_served_damage = result_of(case)
    assert not [verdict.reason for verdict in result.verdicts if verdict.crashed]
    if result.problems.keys() - {ACCEPTED.get(case.accepted)}:
        return Outcome.FOUND if has_served_damage else Outcome.FALSE
    doubts = [doubt.text for doubt in result.doubts if doubt.subject == "operations"]
    names_habit = UNDECLARED.intersection(case.habits) and all("differ without a fault" in one for one in doubts)
    if doubts and (has_served_damage or names_habit):
        return Outcome.UNKNOWN
    if not has_served_damage:
        return Outcome.FALSE if doubts else Outcome.SOUND
    if any(doubt.kind is DoubtKind.INCOMPLETE for doubt in result.doubts):
        return Outcome.UNKNOWN
    # Only an omission that points at the damage counts, and only if a habit can have changed all known shelves.
    is_admitted = any(one.identity == (OmissionKind.RESTART, "describe") for one in result.not_tested)
    return Outcome.ADMITTED if is_admitted and SWEEPING.intersection(case.habits) else Outcome.SILENT


def complaints_about(seeds):
    outcomes = {case: outcome_of(case) for case in map(Case.drawn, seeds)}
    return [f"{one.value}: {case}" for case, one in outcomes.items() if one in (Outcome.SILENT, Outcome.FALSE)]


@pytest.mark.slow
@pytest.mark.full
def test_some_generated_stores_get_the_right_verdict():
    assert not complaints_about(range(QUICK))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("first", range(QUICK, STORES, SLICE))
@pytest.mark.sampled(1)
def test_many_generated_stores_get_the_right_verdict(first):
    assert not complaints_about(range(first, min(first + SLICE, STORES)))


def signatures_in(case):
    return set(result_of(case)[0].problems)


def omissions_in(case):
    return "\n".join(omission.text for omission in result_of(case)[0].not_tested)


ITEMS = Signature("answer-changed", "describe: items")


@pytest.mark.parametrize(
    ("case", "signatures"),
    [
        (Case("forgets", accepted="shouts", nodes=1, episode=1), {GONE, ACCEPTED["shouts"]}),
        (Case("forgets", ("compaction",), nodes=1), {GONE}),
        (Case("forgets", ("undeclared-expiry",), nodes=1), {GONE}),
        (Case("forgets", nodes=1, deadline=(0, 1)), {GONE}),
        (Case("forgets", ("trimming",), nodes=1, deadline=(0, 4)), {GONE}),
        (Case("unreadable", nodes=1), {Signature("unreadable-object", "describe")}),
        (Case("one-unreadable"), {Signature("unreadable-object", "describe")}),
        (Case("mixes-up", ("shuffled", "timestamps"), nodes=1), {ITEMS}),
        (Case("loses-item", accepted="renames", nodes=1), {ITEMS, ACCEPTED["renames"]}),
        (Case("one-garbles", nodes=2), {Signature("unstable-answer", "describe: items")}),
        (Case("mixes-up", ("leader-flags",), nodes=2), {ITEMS}),
        (Case(habits=("uptime",), nodes=2), set()),
        (Case("export-hangs", nodes=1, deadline=(1, 5)), {Signature("request-hangs", "export")}),
        (Case(habits=("compaction", "node-names")), set()),
        (Case(habits=("leader-only", "node-names")), set()),
        (Case(habits=("counter", "undeclared-expiry"), nodes=1), set()),
    ],
    ids=lambda value: "+".join((value.damage, *value.habits)) if isinstance(value, Case) else "",
)
@pytest.mark.full
def test_a_store_has_exactly_its_own_problems(case, signatures):
    assert signatures_in(case) == signatures


@pytest.mark.parametrize("damage", ["keeps-dropped", "local-add", "random-id"])
def test_a_change_that_is_not_replicated_fails(damage):
    case = Case(damage, ("node-names",), nodes=2)
    assert "unreplicated-change" in {signature.anomaly for signature in signatures_in(case)}


def test_a_run_counts_what_it_compared():
    established = result_of(Case(habits=("node-names",)))[0].established
    recalled = total(established, CountKind.ANSWERS_RECALLED, "describe")
    assert 0 < recalled <= total(established, CountKind.ANSWERS_COMPARED, "describe")
    assert total(established, CountKind.ANSWER_FIELDS, "items.*.weight of describe")
    assert not total(established, CountKind.ANSWER_FIELDS, "node-names of describe")


def test_a_run_names_the_nodes_that_gave_no_answer():
    assert "describe where nodes 1, 2, 3 gave no answer" in omissions_in(Case(habits=("leader-only",)))


@pytest.mark.slow
def test_a_node_that_still_lacks_all_objects_does_not_refute_that_it_keeps_dropped_ones():
    habits = ("resets", "lagging", "uptime", "undeclared-expiry")
    assert outcome_of(Case("keeps-dropped", habits, nodes=2, deadline=(1, 0.005), seed=2673)) is Outcome.FOUND


@pytest.mark.slow
@pytest.mark.parametrize(
    ("habit", "outcome"), [("declared-expiry", Outcome.SOUND), ("undeclared-expiry", Outcome.UNKNOWN)]
)
def test_a_deadline_that_an_early_change_has_set_must_be_declared(habit, outcome):
    assert outcome_of(Case(habits=(habit,), seed=1254, objects=8)) is outcome


@pytest.mark.slow
@pytest.mark.parametrize(("damage", "outcome"), [("", Outcome.SOUND), ("forgets", Outcome.FOUND)])
def test_an_object_that_expires_during_the_experiment_on_another_field_gets_new_twins(damage, outcome):
    habits = ("leader-flags", "undeclared-expiry", "trimming")
    assert outcome_of(Case(damage, habits, "renames", nodes=1, deadline=(0, 0.005769), seed=4272, objects=8)) is outcome
