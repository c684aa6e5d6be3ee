"""Two leaders in one term are reported only if statuses that may be torn or lagging still prove it."""

import random

import pytest

from seatrial.checkers.assumed import check_if_assumed
from seatrial.checkers.base import Evidence, Validity
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.history import History, Op, OpType, StatusSample


def leading(node, term, begin, *applied, **fields):
    common = {"node": node, "group": "g", "role": "leader", "term": term, "incarnation": 1, **fields}
    return [StatusSample(time_ns=begin + 10 * n, last_applied=index, **common) for n, index in enumerate(applied)]


def check(statuses, ops=(), **declared):
    evidence = Evidence(history=History(ops), statuses=sorted(statuses, key=lambda one: one.time_ns))
    return check_if_assumed(RaftInvariants(atomic=False, **declared), evidence).verdict


EARLIER = leading(3, 1, 0, 1, 2, 2)
FIRST = leading(1, 2, 100, 5, 6, 6)


@pytest.mark.parametrize(
    ("statuses", "is_reported"),
    [
        (FIRST + leading(2, 2, 105, 5, 6, 6), True),
        (EARLIER + FIRST + leading(2, 2, 200, 7, 8, 8), True),
        (FIRST + leading(2, 2, 200, 7, 8, 8), False),
        (EARLIER + FIRST + leading(2, 3, 105, 5, 6, 6), False),
        (EARLIER + FIRST + leading(2, 2, 105, 5, 6, 6, group="other"), False),
        (EARLIER + FIRST + leading(2, 2, 105, 5, 5, 5, 5), False),
        (EARLIER + FIRST + leading(2, 2, 105, 5, 5, 6), False),
        (EARLIER + FIRST + leading(2, 2, 105, 4, 6, 6, commit_index=6), False),
        (EARLIER + FIRST + leading(1, 2, 200, 7, 8, 8, incarnation=2), False),
        (leading(1, 2, 100, 0, 1, 1, 1) + leading(2, 2, 125, 0, 1, 1), True),
        (EARLIER + FIRST + leading(2, 2, 105, 5, 6, 6, role="follower"), False),
    ],
)
def test_both_leaders_must_have_made_progress_in_the_term(statuses, is_reported):
    assert [one.name for one in check(statuses).anomalies] == ["two-leaders-in-one-term"] * is_reported


@pytest.mark.parametrize(
    ("f", "outcome", "node", "invoked", "answered", "is_reported"),
    [
        ("write", OpType.OK, 2, 106, 107, True),
        ("read", OpType.OK, 2, 106, 107, False),
        ("write", OpType.INFO, 2, 106, 107, False),
        ("write", OpType.OK, 1, 106, 107, False),
        ("write", OpType.OK, 2, 104, 107, False),
        ("write", OpType.OK, 2, 106, 116, False),
    ],
)
def test_without_indexes_an_acknowledged_write_is_progress(f, outcome, node, invoked, answered, is_reported):
    events = enumerate([(OpType.INVOKE, invoked), (outcome, answered)])
    ops = [Op(index=n, time_ns=time_ns, client=0, type=kind, f=f, node=node) for n, (kind, time_ns) in events]
    assert bool(check(FIRST + leading(2, 2, 105, None, None, None), ops).anomalies) is is_reported


def test_a_term_is_reported_once():
    assert len(check(FIRST + leading(2, 2, 105, 5, 6, 6) + leading(3, 2, 106, 5, 6, 6)).anomalies) == 1


def test_a_check_that_could_not_be_made_is_named():
    assert "notes" not in check(EARLIER + FIRST).stats
    for verdict, reason in [
        (check(leading(1, None, 0, 1, 2, 2) + leading(2, None, 50, 3)), "no leader reported a term"),
        (check(leading(1, 1, 0, 1) + leading(2, 1, 50, 1)), "no leader was seen to make progress"),
        (check(FIRST + leading(2, 2, 105, 5, 6, 6), rolls_back=True), "rolls back"),
        (check(FIRST + leading(2, 2, 105, 5, 6, 6), leaders_share_terms=True), "allows several"),
    ]:
        assert verdict.validity is Validity.VALID
        assert reason in verdict.stats["notes"][0]


@pytest.mark.parametrize("seed", range(20))
def test_leaders_that_report_the_term_of_their_last_applied_entry_pass(seed):
    rng, statuses, entry_terms = random.Random(seed), [], [0]
    for term in range(1, 30):
        node, applied = 1 + term % 3, len(entry_terms) - 1
        for _ in range(rng.randrange(1, 6)):
            entry_terms += [term] * rng.choice([0, 0, 1])
            applied = rng.randint(applied, len(entry_terms) - 1)
            statuses += leading(node, entry_terms[applied], len(statuses), applied, commit_index=len(entry_terms) - 1)
    assert check(statuses).validity is Validity.VALID


@pytest.mark.parametrize("seed", range(50))
def test_leaders_pass_whose_lagging_term_is_torn_from_their_index(seed):
    """Like etcd, a new leader commits what it has inherited, and sets its applied index before its term."""
    rng, statuses, entry_terms = random.Random(seed), [], [0]
    for term in range(1, 30):
        node, applied = 1 + term % 3, len(entry_terms) - 1
        committed, reported = applied, 0
        entry_terms += [term - 1] * rng.randrange(3) + [term]
        for _ in range(rng.randrange(1, 8)):
            reported = max(reported, entry_terms[max(0, applied - rng.randrange(2))])
            statuses += leading(node, reported, len(statuses), applied, commit_index=committed)
            entry_terms += [term] * rng.randrange(2)
            committed = rng.choice([committed, len(entry_terms) - 1])
            applied = min(committed, applied + rng.randrange(3))
    assert check(statuses).validity is Validity.VALID


def test_two_steps_of_progress_count_although_terms_lag():
    lagging = leading(3, 0, -10, 0) + EARLIER
    both = leading(1, 2, 100, 5, 6, 7, 7) + leading(2, 2, 105, 5, 6, 7, 7)
    assert check(lagging + both).validity is Validity.INVALID


def following(term, time_ns, applied, **fields):
    return leading(2, term, time_ns, applied, role="follower", **fields)


@pytest.mark.parametrize(
    ("before", "is_reported"),
    [
        (following(1, 50, 4) + following(2, 60, 4), True),
        (following(1, 50, 4) + following(2, 60, 4) + following(2, 70, 4), True),
        (following(1, 50, 4), False),
        (following(2, 60, 4), False),
        (following(1, 50, 3) + following(2, 60, 4), False),  # The term may be that of an applied entry.
        (following(1, 50, None) + following(2, 60, None), False),
        (following(1, 50, 4) + following(2, 60, 4, leader=1) + following(2, 70, 4), False),
        (following(1, 50, 4, incarnation=0) + following(2, 60, 4), False),
    ],
)
def test_a_leader_without_progress_counts_if_its_campaign_was_seen(before, is_reported):
    verdict = check(EARLIER + FIRST + before + leading(2, 2, 105, 4))
    assert [one.name for one in verdict.anomalies] == ["two-leaders-in-one-term"] * is_reported


def writes(*timings):
    """Return the acknowledged writes (node, time of the invocation), each of which takes 1 ns."""
    events = sorted(
        (begin + step, node, kind) for node, begin in timings for step, kind in enumerate([OpType.INVOKE, OpType.OK])
    )
    return [
        Op(index=n, time_ns=time_ns, client=node, type=kind, f="write", node=node)
        for n, (time_ns, node, kind) in enumerate(events)
    ]


BUSY = leading(1, 2, 100, 5, 6, 7, 8, 9, 9)
BOTH_WRITE = writes((1, 111), (1, 114), (2, 106), (2, 116))


@pytest.mark.parametrize(
    ("statuses", "ops", "is_reported"),
    [
        (BUSY + leading(2, 2, 105, 5, 6, 7, 8, 9), BOTH_WRITE, True),
        (BUSY + leading(2, 2, 200, 10, 11, 11), writes((1, 111), (1, 114), (2, 201), (2, 204)), False),
        (BUSY + leading(2, 2, 105, 5, 6, 7, 8, 9), writes((1, 101), (1, 111), (2, 106), (2, 116)), False),
        (leading(1, 2, 100, 5, 6, 6, 6, 6, 6) + leading(2, 2, 105, 6, 7, 8, 9, 9), BOTH_WRITE, False),
    ],
    ids=["concurrent", "successive", "in flight", "forwarded"],
)
def test_without_a_declaration_only_leaders_that_commit_concurrently_are_reported(statuses, ops, is_reported):
    assert check(EARLIER + statuses, ops, leaders_share_terms=False).validity is Validity.INVALID
    verdict = check(EARLIER + statuses, ops, leaders_share_terms=None)
    assert (verdict.validity is Validity.INVALID) is is_reported
    assert ("leaders_share_terms = false" in str(verdict.stats)) is not is_reported
