"""A replica that stays behind its leader after the faults is reported, and a slow one is not."""

import pytest

from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.catch_up import CatchUp
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.harness.trial.judge.checking import node_checkers
from seatrial.harness.trial.judge.run_record import StatusTraits
from seatrial.history import FaultEvent, History, Op, OpType, Standstill, StatusSample

SECOND = 1_000_000_000


def check(
    leader,
    follower,
    *,
    rolls_back=False,
    field="last_applied",
    seconds=40,
    healed=0,
    incarnation=lambda second: 1,
    **more,
):
    statuses = [
        StatusSample(
            time_ns=second * SECOND,
            node=node,
            group="g",
            role=role,
            incarnation=incarnation(second),
            **{field: position(second)},
        )
        for second in range(seconds + 1)
        for node, role, position in ((1, "leader", leader), (2, "follower", follower))
    ]
    evidence = Evidence(history=History(), statuses=statuses, duration_ns=healed * SECOND, **more)
    return CatchUp(rolls_back=rolls_back).check(evidence)


@pytest.mark.parametrize(("field", "ahead", "behind"), [("last_applied", 9, 5), ("digest", "new", "old")])
def test_a_replica_without_progress_is_stuck_unless_it_catches_up_in_the_end(field, ahead, behind):
    verdict = check(lambda second: ahead, lambda second: behind, field=field)
    assert verdict.validity is Validity.INVALID
    assert [(anomaly.name, anomaly.node) for anomaly in verdict.anomalies] == [("replica-stuck", 2)]
    verdict = check(lambda second: ahead, lambda second: ahead if second == 40 else behind, field=field)
    assert verdict.validity is Validity.VALID and not verdict.not_checked


@pytest.mark.parametrize(
    "case",
    [
        {"follower": lambda second: second},
        {"seconds": 20},
        {"healed": 30},
        {"leader": lambda second: 5 if second < 30 else 99},
        {"incarnation": lambda second: 1 + (second > 30)},
        {"standstills": [Standstill(time_ns=5 * SECOND, end_ns=30 * SECOND)]},
    ],
    ids=["advancing", "short wait", "late heal", "late write", "restart", "stalled harness"],
)
def test_a_replica_that_may_still_catch_up_is_unknown(case):
    verdict = check(**{"leader": lambda second: 99, "follower": lambda second: 5, **case})
    assert verdict.validity is Validity.UNKNOWN and "node 2 ended with the applied index" in verdict.reason


def test_only_a_stall_of_the_harness_during_the_wait_excuses_a_replica():
    around = [Standstill(time_ns=-60 * SECOND, end_ns=SECOND), Standstill(time_ns=39 * SECOND, end_ns=99 * SECOND)]
    verdict = check(lambda second: 99, lambda second: 5, standstills=around)
    assert verdict.validity is Validity.INVALID and "no progress for 38 s" in verdict.anomalies[0].message


def restarted_together(applied_before, commit_index, rolls_back=False):
    statuses = [
        StatusSample(
            time_ns=second * SECOND,
            node=node,
            group="g",
            role=role,
            incarnation=1 + bool(second),
            last_applied=1 if second else applied_before,
            commit_index=commit_index(second),
        )
        for second in range(41)
        for node, role in ((1, "leader"), (2, "follower"))
    ]
    return CatchUp(rolls_back=rolls_back).check(Evidence(history=History(), statuses=statuses, duration_ns=SECOND))


def test_replicas_that_all_fail_to_apply_their_committed_entries_again_are_stuck():
    verdict = restarted_together(90, lambda second: 99)
    assert [(anomaly.name, anomaly.node) for anomaly in verdict.anomalies] == [("replica-stuck", 1)]
    assert "although 90 had been applied before" in verdict.anomalies[0].message


@pytest.mark.parametrize(
    "case",
    [(1, lambda second: 99), (90, lambda second: 99 if second > 38 else 1), (90, lambda second: 99, True)],
    ids=["entries that do not count as applied", "commit at the next request", "rollback"],
)
def test_replicas_may_all_end_below_the_commit_index(case):
    assert restarted_together(*case).validity is Validity.VALID


def test_a_replica_may_trail_a_leader_that_keeps_writing():
    assert check(lambda second: second + 1, lambda second: second).validity is Validity.VALID


def test_a_leader_behind_its_follower_is_stuck_unless_the_follower_may_roll_back():
    verdict = check(lambda second: 1, lambda second: 99)
    assert [(anomaly.name, anomaly.node) for anomaly in verdict.anomalies] == [("replica-stuck", 1)]
    assert "and node 2 with 99" in verdict.anomalies[0].message
    assert check(lambda second: 1, lambda second: 99, rolls_back=True).validity is Validity.VALID


def test_a_follower_that_is_polled_after_its_leader_may_be_ahead():
    assert check(lambda second: second, lambda second: second + 1).validity is Validity.VALID


@pytest.mark.parametrize(("first_role", "validity"), [("follower", Validity.INVALID), ("leader", Validity.VALID)])
def test_replicas_are_compared_in_a_system_without_leaders_but_not_after_a_leader_is_lost(first_role, validity):
    statuses = [
        StatusSample(
            time_ns=second * SECOND,
            node=node,
            group="g",
            role=first_role if (second, node) == (0, 1) else "follower",
            incarnation=1,
            last_applied=node,
        )
        for second in range(40)
        for node in (1, 2)
    ]
    verdict = CatchUp().check(Evidence(history=History(), statuses=statuses))
    assert (verdict.validity, bool(verdict.not_checked)) == (validity, first_role == "leader")


def test_nothing_is_checked_without_positions():
    assert check(lambda second: None, lambda second: None).not_checked


@pytest.mark.parametrize(
    ("field", "rolls_back", "fault", "validity"),
    [
        ("term", True, "kill", Validity.INVALID),
        ("term", False, "replace-node", Validity.VALID),
        ("last_applied", False, "kill", Validity.INVALID),
        ("last_applied", True, "kill", Validity.VALID),
    ],
)
def test_only_a_replaced_node_may_forget_its_term(field, rolls_back, fault, validity):
    statuses = [
        StatusSample(time_ns=time_ns, node=1, group="g", role="follower", incarnation=1, **{field: value})
        for time_ns, value in ((0, 7), (2, 3))
    ]
    faults = [FaultEvent(time_ns=1, type="inject", id=0, fault=fault, description="", targets=(1,))]
    evidence = Evidence(history=History(), statuses=statuses, faults=faults)
    assert RaftInvariants(atomic=False, rolls_back=rolls_back).check(evidence).validity is validity


@pytest.mark.parametrize("applied", [(3, 9), (9, 9), (20, 9), (None, None)])
@pytest.mark.parametrize(
    ("old", "elected_at", "stuck"),
    [
        (lambda second: ("leader", 1), 0, True),
        (lambda second: ("leader", 1), 30, False),
        (lambda second: ("leader", 2), 0, False),
        (lambda second: ("leader", None), 0, False),
        (lambda second: ("leader" if second > 30 else "candidate", 1), 0, False),
    ],
    ids=["deaf", "recently deposed", "same term", "no term", "recent claim"],
)
def test_a_deposed_leader_that_never_rejoins_is_stuck_at_any_position(applied, old, elected_at, stuck):
    statuses = []
    for second in range(40):
        claims = old(second), ("leader" if second >= elected_at else "candidate", 2)
        for node, (role, term), index in zip((1, 2), claims, applied, strict=True):
            place = {"time_ns": second * SECOND, "node": node, "group": "g", "incarnation": 1}
            statuses.append(StatusSample(**place, role=role, term=term, last_applied=index))
    evidence = Evidence(history=History(), statuses=statuses)
    anomalies = [
        one for checker in node_checkers(StatusTraits(), statuses) for one in checker.check(evidence).anomalies
    ]
    assert [(one.name, one.node) for one in anomalies] == [("replica-stuck", 1)] * stuck


@pytest.mark.parametrize(
    ("leader", "follower", "request_s", "stuck"),
    [
        pytest.param({}, 10, 0, [], id="a request before the election"),
        pytest.param({}, 10, 41, [], id="a request after the last status"),
        pytest.param({}, 10, 5, [1, 2], id="a request to the new leader"),
        pytest.param({}, 9, 0, [2], id="a follower behind the leader"),
        pytest.param({"commit_index": 11}, 10, 0, [1, 2], id="a known commit"),
        pytest.param({"last_index": 10}, 10, 0, [1, 2], id="a log without the entry"),
    ],
)
def test_a_new_leader_without_a_commit_index_is_stuck_only_after_a_request(leader, follower, request_s, stuck):
    statuses = [
        StatusSample(time_ns=second * SECOND, node=node, group="g", role=role, last_applied=index, **more)
        for second in range(41)
        for node, role, index, more in (
            (1, "leader" if second > 1 else "follower", 10, leader),
            (2, "follower", follower, {}),
            (3, "follower", 11, {}),
        )
    ]
    history = History([Op(index=0, time_ns=request_s * SECOND, client=1, type=OpType.INVOKE, f="read", key="k")])
    verdict = CatchUp().check(Evidence(history=history, statuses=statuses))
    assert verdict.validity is (Validity.INVALID if stuck else Validity.UNKNOWN)
    assert sorted(anomaly.node for anomaly in verdict.anomalies) == stuck
