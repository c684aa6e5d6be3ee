"""The rule for elections is compared with generated clusters, in which it is known whether a majority had no leader.

A cluster is simulated second by second. The checker sees only its writes, its faults and some of its statuses.
"""

import random

import pytest
from tests.checkers.test_majority import NODES, S, outage, word_for, writes

from seatrial.assumptions import Edition
from seatrial.checkers.assumed import check_if_assumed
from seatrial.checkers.base import Evidence
from seatrial.checkers.majority import MajorityRecord, MajorityServes
from seatrial.history import History, Op, OpType, StatusSample

LIMIT_S = 8
SEEDS = range(25)
# These have no automatic failover, so they rightly stall without their primary.
FIXED = ("one term", "counts own starts", "primary counts starts", "hands over at a stop", "hands over at a start")


class Cluster:
    def __init__(self, design, seed):
        self.design, self.rng = design, random.Random(seed)
        self.leader, self.terms, self.starts = 1, dict.fromkeys(NODES, 1), dict.fromkeys(NODES, 1)
        self.now_s, self.leaderless_s = 0, 0
        self.events, self.faults, self.statuses = [], [], []
        self.wins_left = self.rng.randint(0, 2) if design == "stops winning" else 99
        self.missed_share = self.rng.choice([0, 0.5]) if design in FIXED else 0
        for number in range(3):
            for _ in range(self.rng.randint(1, 2)):
                self.tick(away=None)
            self.suffer(number)

    def suffer(self, number):
        kind = self.rng.choice(["kill", "pause", "isolate", *["terminate"] * (self.design in FIXED)])
        node, seconds = self.rng.choice([self.leader, 1, 2]), self.rng.choice([3, LIMIT_S + 5])
        self.faults += outage(number, kind, (node,), self.now_s, seconds)
        if (self.design, kind, node) == ("hands over at a stop", "terminate", self.leader):
            self.promote(3 - node)
        election_s = self.rng.randint(1, 4)
        for second in range(seconds):
            if node == self.leader and self.design not in FIXED:
                self.leaderless_s = max(self.leaderless_s, second)
                if second >= election_s:
                    self.campaign(3 - node)
            self.tick(away=node, is_reachable=kind == "isolate")
        if self.design not in FIXED:
            self.promote(self.leader)
        elif kind in ("kill", "terminate"):
            self.restart(node)

    def campaign(self, node):
        self.terms[node] += 1
        if self.wins_left:
            self.wins_left -= 1
            self.promote(node)

    def promote(self, node):
        self.leader, self.terms = node, dict.fromkeys(NODES, max(self.terms.values()) + 1)

    def restart(self, node):
        self.starts[node] += 1
        if self.design == "counts own starts":
            self.terms[node] += 1
        elif (self.design, node) == ("primary counts starts", self.leader):
            self.promote(node)
        elif (self.design, node) == ("hands over at a start", self.leader):
            self.promote(3 - node)

    def tick(self, away, is_reachable=False):
        self.events += writes(self.now_s, [OpType.INFO if away == self.leader else OpType.OK], 3)
        for node in (1, 2, 3):
            if (node != away or is_reachable) and self.rng.random() >= self.missed_share:
                role = "leader" if node == self.leader else "follower"
                view = {"role": role, "term": self.terms[node], "incarnation": self.starts[node]}
                self.statuses.append(StatusSample(time_ns=self.now_s * S + node, node=node, group="g", **view))
        self.now_s += 1

    def judged(self, edition):
        history = History(Op(index=index, **event) for index, event in enumerate(self.events))
        evidence = Evidence(history=history, faults=self.faults, statuses=self.statuses, nodes=NODES)
        checker = MajorityServes(MajorityRecord(faults=range(3), limit_s=LIMIT_S))
        return word_for(check_if_assumed(checker, evidence, edition))


@pytest.mark.parametrize("design", FIXED)
def test_a_system_without_elections_never_fails(design):
    results = {seed: Cluster(design, seed).judged(Edition.V0_7) for seed in SEEDS}
    assert [seed for seed, result in results.items() if result == "fails"] == []
    assert set(results.values()) == {"passes", "omitted"}


@pytest.mark.parametrize("design", ["always wins", "stops winning"])
def test_a_system_with_elections_fails_exactly_if_a_majority_had_no_leader_for_too_long(design):
    clusters = {seed: Cluster(design, seed) for seed in SEEDS}
    stalled = {seed for seed, cluster in clusters.items() if cluster.leaderless_s >= LIMIT_S}
    assert bool(stalled) == (design == "stops winning")
    for seed, cluster in clusters.items():
        expected = ["warns", "fails", "fails", "fails"] if seed in stalled else ["passes"] * 4
        assert [*map(cluster.judged, Edition)] == expected, seed
