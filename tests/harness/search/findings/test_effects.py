"""An accepted finding covers the faults with the same effect, and no others."""

import pytest
from msgspec import structs
from tests.harness.search.made_up import accepting, failure, finished, searched

from seatrial.checkers.problems import Harm, Signature
from seatrial.harness.faults.registry import FAULTS
from seatrial.harness.search.findings.effects import (
    DEPOSING,
    SAME_EFFECT,
    has_deposed_leader,
    is_less,
    like,
    majority_stops,
    milder_faults,
)
from seatrial.harness.search.findings.examination import with_effects
from seatrial.harness.search.findings.identity import Cause, Fit, explains
from seatrial.harness.search.findings.stored_findings import StoredCause, StoredFinding
from seatrial.history import FaultEvent, StatusSample


def test_the_table_names_only_faults_that_exist():
    assert {kind for row in (*SAME_EFFECT, DEPOSING) for kind in row} <= set(FAULTS)


@pytest.mark.parametrize(
    ("accepted", "seen", "fit"),
    [
        (("isolate", 3), ("cut partition", 5), Fit.YES),
        (("isolate", 3), ("cut kill", 3), Fit.FURTHER_FAULTS),
        (("isolate", 3), ("pause", 3), Fit.NO),
        (("kill", 1), ("kill-all", 1), Fit.YES),
        (("kill-all", 1), ("kill-all", 3), Fit.YES),
        (("kill", 3), ("kill-all", 3), Fit.HARSHER_FAULTS),
        (("kill", 1), ("power-failure", 1), Fit.HARSHER_FAULTS),
        (("kill", 1), ("terminate", 1), Fit.NO),
    ],
)
def test_faults_are_compared_by_their_effect_on_a_cluster_of_that_size(accepted, seen, fit):
    cause = StoredCause(harm=Harm.DATA, anomaly="lost", faults=accepted[:1], is_minimal=True)
    entry = StoredFinding(title="", accepted="known", cause=cause, trial={"nodes": accepted[1]})
    assert explains(entry.known, Cause(signature=Signature("lost"), faults=seen[0].split(), nodes=seen[1])) is fit


@pytest.mark.parametrize(
    ("accepted", "seen", "validity"),
    [
        (("isolate", True), ("pause slow-disk", True), "VALID"),
        (("pause", True), ("cut", True), "VALID"),
        (("isolate", True), ("pause", False), "INVALID"),
        (("isolate", False), ("pause", True), "INVALID"),
        (("isolate", True), ("kill", True), "INVALID"),
        (("kill", True), ("pause", True), "INVALID"),
        (("cut reorder", True), ("pause latency", True), "VALID"),
        (("cut reorder", True), ("pause cut", True), "INVALID"),
    ],
)
def test_faults_that_were_seen_to_depose_a_leader_stand_in_for_each_other(accepted, seen, validity):
    known, new = (structs.replace(failure(kinds), has_deposed_leader=deposed) for kinds, deposed in (accepted, seen))
    assert searched(finished(known), finished(new), stored=accepting(known)).result().validity == validity


@pytest.mark.parametrize(
    ("role", "term", "incarnation", "is_deposed"),
    [
        ("follower", 2, 1, True),
        ("leader", 3, 1, True),
        ("leader", 1, 1, False),
        ("follower", 2, 2, False),
        (None, None, 1, False),
    ],
)
def test_a_leader_that_restarts_or_is_silent_was_not_deposed(role, term, incarnation, is_deposed):
    first = StatusSample(time_ns=0, node=1, group="g", role="leader", term=1, incarnation=1)
    later = StatusSample(time_ns=1, node=1, group="g", role=role, term=term, incarnation=incarnation)
    assert has_deposed_leader([first, later]) is is_deposed


def after(kind, targets=(1,), status=None, **evidence):
    """Return a failure of three nodes after one fault, whose processes ended with `status`."""
    evidence |= {"processes": [{"exit_status": status}]}
    event = FaultEvent(time_ns=0, type="inject", id=0, fault=kind, description="", targets=targets, evidence=evidence)
    return with_effects(structs.replace(failure(kind), events=[[event]]), 3, [event], [])


@pytest.mark.parametrize(
    ("known", "new", "outcome"),
    [
        (after("kill"), after("power-failure"), "undecided"),
        (after("kill"), after("terminate", status=-15), "undecided"),
        (after("kill"), after("terminate", status=0), "new"),
        (after("kill"), after("disk-error", restarted_after_exit=[1]), "undecided"),
        (after("kill"), after("disk-error"), "new"),
        (after("restart"), after("kill"), "undecided"),
        (after("power-failure"), after("kill"), "new"),
        (after("kill"), after("kill-all", (1, 2, 3)), "undecided"),
        (after("kill", (1, 2)), after("kill-all", (1, 2, 3)), "accepted"),
        (after("kill-all", (1, 2, 3)), after("kill", (1, 2)), "accepted"),
        (after("kill-all", (1, 2, 3)), after("power-failure", (1, 2, 3)), "undecided"),
        (after("kill-all", (1, 2, 3)), after("power-failure"), "new"),
        (after("kill-all", (1, 2, 3)), after("kill"), "new"),
    ],
)
def test_only_a_stop_that_includes_the_accepted_effect_can_be_excused(known, new, outcome):
    findings = searched(finished(known), finished(new), stored=accepting(known)).findings
    assert (bool(findings.undecided()), bool(findings.reported())) == (outcome == "undecided", outcome != "accepted")


def test_the_kill_of_one_node_stays_in_the_repeat_of_a_run_that_also_killed_all():
    known = after("kill-all", (1, 2, 3))
    both = with_effects(structs.replace(known, events=[*known.events, *after("kill").events]), 3, [], [])
    assert searched(stored=accepting(known)).findings.accepted_faults_of(both, both.kinds, 3) == {"kill-all"}


@pytest.mark.parametrize(
    ("effects", "others", "expected"),
    [
        ("kill", "kill pause", True),
        ("kill", "power-failure", True),
        ("", "pause", True),
        ("kill", "kill", False),
        ("kill", "pause", False),
        ("power-failure", "kill", False),
        ("kill terminate", "kill", False),
    ],
)
def test_effects_are_less_only_than_those_that_include_them_and_do_more(effects, others, expected):
    assert is_less(frozenset(effects.split()), frozenset(others.split())) is expected


def test_a_fault_is_like_any_of_several_and_is_replaced_by_the_nearest_milder_one():
    assert like(["isolate", "kill"], ["cut", "kill", "pause"], 3) == {"cut", "kill"}
    assert milder_faults({"kill", "terminate"}, ())["power-failure"] == "kill"


@pytest.mark.parametrize(("status", "fatal"), [(0, ()), (1, ()), (-9, ("terminate",)), (-15, ("terminate",))])
def test_a_graceful_stop_was_fatal_only_if_a_signal_ended_the_process(status, fatal):
    assert after("terminate", status=status).fatal_kinds == fatal


@pytest.mark.parametrize(("stopped", "nodes", "stops"), [(2, 3, ("kill",)), (2, 4, ()), (2, 5, ()), (3, 5, ("kill",))])
def test_a_stop_of_half_of_the_nodes_is_no_majority(stopped, nodes, stops):
    assert majority_stops(after("kill", tuple(range(stopped))).faults, nodes) == stops


def test_a_follower_is_never_deposed():
    samples = [StatusSample(time_ns=term, node=1, group="g", role="follower", term=term) for term in (1, 2)]
    assert not has_deposed_leader(samples)
