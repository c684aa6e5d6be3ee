"""The verdict counts the elections and restarts of a run, and the reaction to each fault."""

import msgspec
import pytest

from seatrial.checkers.availability import Availability
from seatrial.checkers.base import Evidence
from seatrial.harness.output.report.summary import Reached
from seatrial.harness.trial.judge.reached import election_times, reached
from seatrial.history import FaultEvent, History, Op, OpType, StatusSample

SECOND = 1_000_000_000


def sample(second, node, role="leader", **more):
    return StatusSample(time_ns=second * SECOND, node=node, group="g", role=role, **more)


@pytest.mark.parametrize("terms", [(1, 2, 1, 2, 2, 3), (None,) * 6])
def test_a_deposed_leader_that_still_claims_to_lead_is_not_elected_again(terms):
    claims = [(1, "leader"), (2, "leader"), (1, "leader"), (2, "leader"), (1, "follower"), (1, "leader")]
    statuses = [sample(second, *claim, term=terms[second]) for second, claim in enumerate(claims)]
    assert election_times(statuses) == [1 * SECOND, 5 * SECOND]


def test_elections_and_errors_belong_to_the_fault_that_was_active():
    outcomes = [(second, OpType.INFO if 10 <= second < 13 else OpType.OK) for second in range(30)]
    steps = [(second, kind) for second, outcome in outcomes for kind in (OpType.INVOKE, outcome)]
    evidence = Evidence(
        history=History(
            [Op(index=n, time_ns=at * SECOND, client=at, type=kind, f="write") for n, (at, kind) in enumerate(steps)]
        ),
        faults=[
            FaultEvent(time_ns=second * SECOND, type=kind, id=number, fault="kill", description="")
            for second, kind, number in ((2, "inject", 0), (4, "heal", 0), (10, "inject", 1), (15, "heal", 1))
        ],
        statuses=[sample(0, 1, incarnation=1), sample(12, 2, incarnation=1), sample(16, 1, "follower", incarnation=2)],
        duration_ns=29 * SECOND,
    )
    summary = msgspec.convert(reached(evidence, [Availability().check(evidence)]), Reached)
    assert summary.describe() == "1 election, 1 restart, longest outage 3.0 s for writes"
    assert [one.describe() for one in summary.reactions] == ["", "1 election, 3 client errors"]
    assert summary.describe_reactions() == "kill 1/2"


def test_a_figure_that_was_not_observed_is_not_zero():
    assert msgspec.convert(reached(Evidence(history=History()), []), Reached) == Reached()


@pytest.mark.parametrize(("failing_of_ten", "reactions"), [(3, "none"), (4, "none"), (9, "latency 1/1")])
def test_only_errors_above_the_rate_without_faults_are_a_reaction(failing_of_ten, reactions):
    def outcome(tick):
        return OpType.FAIL if tick % 10 < (failing_of_ten if 400 <= tick < 600 else 3) else OpType.OK

    steps = [(tick, kind) for tick in range(1000) for kind in (OpType.INVOKE, outcome(tick))]
    ops = [Op(index=n, time_ns=at * SECOND // 100, client=0, type=kind, f="txn") for n, (at, kind) in enumerate(steps)]
    faults = [
        FaultEvent(time_ns=second * SECOND, type=kind, id=0, fault="latency", description="")
        for second, kind in ((4, "inject"), (6, "heal"))
    ]
    evidence = Evidence(history=History(ops), faults=faults, duration_ns=10 * SECOND)
    assert msgspec.convert(reached(evidence, []), Reached).describe_reactions() == reactions
