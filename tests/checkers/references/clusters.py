"""The checkers of the nodes' statuses and of outages."""

from dataclasses import replace
from itertools import permutations

from tests.checkers.references.calls import Call, Reference, evidence_of

from seatrial.checkers.base import Evidence
from seatrial.history import FaultEvent, History, StatusSample

SECOND = 10**9
GAP_MAX_S = 3.5
_FIELDS = ("term", "last_applied", "commit_index", "last_index")


def of_statuses(samples):
    return Evidence(history=History(), statuses=samples)


def statuses(rng):
    samples, term, index, starts = [], 1, 2, {1: 1, 2: 1}
    for time in range(rng.randint(2, 8)):
        node = rng.randint(1, 2)
        term += rng.random() < 0.2
        index += rng.random() < 0.2
        starts[node] += rng.random() < 0.2
        fields = dict(zip(_FIELDS, (term, index, index, index + 1), strict=True))
        role = "leader" if node == 1 + term % 2 else "follower"
        if rng.random() < 0.2:
            fields[rng.choice(_FIELDS)] += rng.choice((-2, -1, 1))
        fields |= {"role": role, "digest": str(index), "incarnation": starts[node]}
        if rng.random() < 0.1:
            fields = {"error": "no response"}
        samples.append(StatusSample(time_ns=time, node=node, group=rng.choice("ggggh"), **fields))
    return samples


def _pairs(samples):
    return [(a, b) for a, b in permutations([one for one in samples if one.role], 2) if a.group == b.group]


def obeys_raft(samples):
    """Figures 2 and 3 of the Raft paper."""
    rules = [one.last_applied <= one.commit_index <= one.last_index for one in samples if one.role]
    for a, b in _pairs(samples):
        is_one_reign = a.role == b.role == "leader" and a.term == b.term
        if is_one_reign:
            rules.append(a.node == b.node)
        if b.role == "leader" and a.term < b.term:
            rules.append(a.commit_index <= b.last_index)
        if a.node == b.node and a.time_ns < b.time_ns:
            rules.append(a.term <= b.term)
            if a.incarnation == b.incarnation:
                rules += [a.commit_index <= b.commit_index, a.last_applied <= b.last_applied]
                rules.append(not is_one_reign or a.last_index <= b.last_index)
    return all(rules)


def has_equal_states(samples):
    return all(a.digest == b.digest for a, b in _pairs(samples) if a.last_applied == b.last_applied)


def replicas(rng):
    """Return the statuses of a leader and a follower, ten seconds apart."""
    samples, ahead, behind, starts = [], rng.randint(0, 2), 0, 1
    for time in range(rng.randint(2, 7)):
        ahead += rng.random() < 0.2
        behind = rng.randint(behind, ahead) if rng.random() < 0.4 else behind
        starts += rng.random() < 0.1
        leader = StatusSample(time_ns=time * 10 * SECOND, node=1, group="g", role="leader", last_applied=ahead)
        samples += [leader, replace(leader, node=2, role="follower", last_applied=behind, incarnation=starts)]
    return samples


def catches_up(samples):
    """The follower was not seen behind the leader and without progress for the last 25 s, or four samples."""
    leader, follower = samples[::2][-4:], samples[1::2][-4:]
    stands = len(follower) == 4 and len({(one.last_applied, one.incarnation) for one in follower}) == 1
    return not (stands and all(one.last_applied > follower[0].last_applied for one in leader))


def outages(rng):
    """Return, for each second, the outcome of the write that fills it and whether a majority is connected."""
    outcomes = ["ok", *rng.choices(("ok", "fail", "info"), k=rng.randint(3, 10)), "ok"]
    return [(outcome, rng.random() < 0.9) for outcome in outcomes]


def of_outages(seconds):
    calls = [Call(at, 10 * at + 0.01, 10 * at + 9.99, "write", "x", at, at, one[0]) for at, one in enumerate(seconds)]
    fault = FaultEvent(time_ns=0, type="inject", id=0, fault="partition", description="")
    faults = [
        replace(fault, time_ns=at * SECOND, id=at, majority=(1, 2) if is_connected else None)
        for at, (_, is_connected) in enumerate(seconds)
    ]
    return replace(evidence_of(calls), faults=faults, duration_ns=len(seconds) * SECOND)


def is_available(seconds):
    waited = 0
    for outcome, is_connected in seconds:
        waited = waited + 1 if is_connected else 0
        if waited > GAP_MAX_S:
            return False
        if outcome == "ok":
            waited = 0
    return True


MODELS = {
    "raft-invariants": Reference(statuses, obeys_raft, evidence=of_statuses),
    "replica-equality": Reference(statuses, has_equal_states, evidence=of_statuses),
    "catch-up": Reference(replicas, catches_up, evidence=of_statuses),
    "availability": Reference(outages, is_available, evidence=of_outages),
}
