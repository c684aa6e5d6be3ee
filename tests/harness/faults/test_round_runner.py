import asyncio
from itertools import combinations, product
from types import SimpleNamespace

import pytest

from seatrial.harness.cluster.connectivity import Cuts
from seatrial.harness.cluster.standings import Standings
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.faults.round_runner import ActiveFault, RoundRunner
from seatrial.harness.faults.rounds import Pivot, Restarted, Round, RoundOutcome, Rounds, Shape
from seatrial.sim import simulate

SPLIT = Round(shape=Shape.SPLIT)


class World(Standings):
    """Nodes of which the lowest with a majority takes over from a leader without one. It logs what it is asked."""

    has_links = True
    starts_alone = elects = converges = True
    accepted = 10**6

    def __init__(self, nodes=3, *, tells_leader=True):
        self.nodes = tuple(range(1, nodes + 1))
        self.driver = SimpleNamespace(tells_leader=tells_leader)
        self.links = SimpleNamespace(cuts=Cuts())
        self.applied = dict.fromkeys(self.nodes, 1)
        self.down, self.claims, self.log, self.connections = set(), [1], [], []

    def running(self):
        return tuple(node for node in self.nodes if node not in self.down)

    def working(self):
        return {pair for pair in combinations(self.nodes, 2) if self.links.cuts.connected(*pair)}

    async def begin(self, number, fault, targets):
        pairs = list(product(targets, getattr(fault, "peers", ())))
        killed = set(targets) if fault.name == "kill" else set()
        over = asyncio.Event()
        self.links.cuts.add(pairs)
        self.down |= killed
        self.log.append((fault.name, *targets))

        async def undo():
            await over.wait()
            while killed and not self.starts_alone and self.links.cuts.links():
                await asyncio.sleep(0.1)
            self.links.cuts.remove(pairs)
            self.down -= killed
            self.log.append((f"end of {fault.name}", *targets))

        return ActiveFault(over, asyncio.ensure_future(undo()))

    def status(self, node):
        role = "leader" if node in self.claims and self.driver.tells_leader else None
        return NodeStatus(node=node, group="g", role=role, last_applied=self.applied[node])

    async def statuses(self, nodes):
        return {node: self.status(node) for node in nodes}

    async def serving_leader(self, among):
        self.connections.append(self.working())
        if self.claims[0] not in among:
            if not self.elects:
                return None
            self.claims = [among[0]]
        return self.status(self.claims[0])

    async def strand(self, sent, count):
        sent.count = count
        self.log.append(("strand", sent.node, count))

    async def write(self, sent, count, writers, gap_s):
        sent.count, sent.acknowledged = count, min(count, self.accepted)
        for node in self.nodes:
            self.applied[node] += sent.acknowledged * self.links.cuts.connected(node, sent.node)
        self.log += [("write", sent.node, count)] if count else []

    async def settle(self):
        self.log.append(("settle",))
        return self.converges

    async def silence(self):
        pass

    async def close(self):
        pass

    def play(self, *rounds, duration_s=100, cancel_after_s=None, objection=lambda fault: "", **settings):
        played = []

        async def run(_):
            now = asyncio.get_running_loop().time
            planned = Rounds(rounds=rounds, snapshot_every=10, **settings)
            runner = RoundRunner(planned, self, self, self.begin, lambda: int(now() * 1e9), objection)
            played.extend(runner.played)
            try:
                await asyncio.wait_for(runner.run(duration_s), cancel_after_s)
            except TimeoutError:
                assert cancel_after_s

        simulate(run, seed=1)
        assert not self.links.cuts.links()
        assert not self.down
        return played


def outcomes(played):
    return [one.outcome for one in played]


@pytest.mark.parametrize("tells_leader", [True, False])
def test_each_side_gets_its_writes_and_a_new_cut_begins_before_the_old_one_ends(tells_leader):
    world = World(tells_leader=tells_leader)
    played = world.play(Round(shape=Shape.SPLIT, stranded=2, served=3), Round(shape=Shape.SPLIT, stranded=1))
    assert world.log == [
        *[("partition", 1), ("strand", 1, 2), ("write", 2, 3)],
        *[("partition", 2), ("end of partition", 1), ("strand", 2, 1)],
        *[("end of partition", 2), ("settle",)],
    ]
    assert outcomes(played) == [RoundOutcome.TOOK_PLACE] * 2


@pytest.mark.parametrize(
    ("one", "links"),
    [
        (Round(shape=Shape.STAR), {(1, 2), (1, 3), (1, 4), (1, 5)}),
        (Round(shape=Shape.BRIDGE), {(1, 2), (1, 3), (1, 4), (1, 5), (2, 3), (4, 5)}),
        (Round(shape=Shape.SPLIT, companions=1, order=(3,)), {(1, 4), (2, 3), (2, 5), (3, 5)}),
        (Round(shape=Shape.SPLIT, companions=9), {(1, 2), (3, 4), (3, 5), (4, 5)}),
    ],
)
def test_a_shape_leaves_exactly_its_links(one, links):
    world = World(5)
    world.play(one)
    assert world.connections[-1] == links


def test_pivots_are_chosen_by_role():
    behind = Round(shape=Shape.SPLIT, pivot=Pivot.BEHIND, order=(2, 1), served=5)
    played = World().play(behind, Round(pivot=Pivot.BEHIND, order=(1, 2)), SPLIT, Round(pivot=Pivot.PREVIOUS), Round())
    assert [one.pivot for one in played] == [3, 3, 1, 1, 2]


def test_writes_end_at_a_snapshot_or_just_past_it():
    played = World().play(Round(served="to-snapshot"), Round(served="past-snapshot"), Round(served="to-snapshot"))
    assert [one.served.count for one in played] == [9, 11, 9]
    played = World().play(Round(served="before-snapshot"), Round(served=1), Round(served="before-snapshot"))
    assert [one.served.count for one in played] == [4, 1, 0]


def test_a_round_without_its_leader_or_its_writes_is_counted_as_such():
    world = World()
    world.elects, world.accepted = False, 2
    played = world.play(Round(shape=Shape.SPLIT, served=1), Round(served=3), Round(served=2))
    assert outcomes(played) == [RoundOutcome.NO_LEADER, RoundOutcome.WRITES_MISSING, RoundOutcome.TOOK_PLACE]


def test_no_write_follows_a_heal_after_which_the_replicas_differ():
    world = World()
    world.converges = False
    played = world.play(SPLIT, Round(served=5), Round(served=5))
    assert world.log == [("partition", 1), ("end of partition", 1), ("settle",)]
    assert outcomes(played) == [RoundOutcome.TOOK_PLACE, RoundOutcome.CUT_SHORT, RoundOutcome.NOT_REACHED]


def test_a_killed_leader_returns_only_after_its_successor_has_served():
    world = World()
    world.play(Round(served=2, reorder_ms=50, kills_leader=True), Round(served=1))
    assert world.log == [
        *[("settle",), ("reorder", 1), ("write", 1, 2), ("kill", 1), ("end of reorder", 1)],
        *[("write", 2, 1), ("end of kill", 1), ("settle",)],
    ]


@pytest.mark.parametrize(("starts_alone", "outcome"), [(True, "took-place"), (False, "fault-missing")])
def test_a_node_that_starts_only_with_a_majority_gets_one(starts_alone, outcome):
    world = World()
    world.starts_alone = starts_alone
    (played,) = world.play(Round(shape=Shape.SPLIT, restart=Restarted.PIVOT))
    assert played.outcome == outcome
    assert ((1, 2) in world.connections[-1]) is not starts_alone


def test_a_fault_that_the_system_need_not_survive_is_omitted_and_reported():
    world = World()
    (played,) = world.play(Round(restart=Restarted.ALL), objection=lambda fault: "it stores nothing")
    assert ("kill", 1, 2, 3) not in world.log
    assert (played.outcome, played.obstacle) == ("fault-missing", "kill was not injected: it stores nothing")


def test_the_duration_and_a_cancellation_end_the_rounds_and_undo_their_faults():
    assert outcomes(World().play(SPLIT, SPLIT, duration_s=0.1)) == ["took-place", "not-reached"]
    dying = Round(shape=Shape.SPLIT, kills_leader=True)
    assert outcomes(World().play(dying, SPLIT, cancel_after_s=0.3)) == ["cut-short", "not-reached"]


def test_a_round_lacks_its_writes_if_it_has_no_leader_to_strand():
    played = World().play(Round(stranded=5), Round(shape=Shape.SPLIT, stranded=5, kills_leader=True), Round())
    assert outcomes(played)[:2] == [RoundOutcome.WRITES_MISSING, RoundOutcome.TOOK_PLACE]
    assert [one.is_faultless for one in played] == [True, False, False]


def test_a_leader_that_answers_no_read_proves_itself_by_its_election_or_its_writes():
    class WithoutReads(World):
        async def serving_leader(self, among):
            await super().serving_leader(among)

    played = WithoutReads().play(Round(shape=Shape.SPLIT), Round(), Round(served=2))
    assert outcomes(played) == [RoundOutcome.TOOK_PLACE, RoundOutcome.NO_LEADER, RoundOutcome.TOOK_PLACE]
    assert [one.pivot for one in played] == [1, 2, 2]


def test_rounds_end_after_so_many_in_a_row_have_had_no_leader():
    world = World()
    world.elects = False
    played = world.play(SPLIT, Round(), SPLIT, SPLIT, Round(), leaderless_max=2)
    assert outcomes(played) == ["no-leader", "took-place", "no-leader", "no-leader", "not-reached"]
    assert world.log[-1] == ("settle",)
