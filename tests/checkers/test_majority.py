"""A majority must keep serving, in a system that claims or has shown that it can, or whose edition implies it."""

import pytest

from seatrial.assumptions import Edition
from seatrial.checkers.assumed import check_if_assumed
from seatrial.checkers.base import Evidence
from seatrial.checkers.majority import MajorityRecord, MajorityServes, limit_for_outages
from seatrial.history import FaultEvent, History, Op, OpType, StatusSample

S = 1_000_000_000
NODES = (1, 2, 3, 4, 5)


def outage(number, kind, nodes, begin_s, seconds):
    common = {"id": number, "fault": kind, "description": kind, "targets": nodes}
    end_ns = (begin_s + seconds) * S
    halted = {"halted_nodes": list(nodes), "halted_until_ns": end_ns} if kind in ("kill", "terminate", "pause") else {}
    return [
        FaultEvent(time_ns=begin_s * S, type="inject", majority=(3, 4, 5), **common),
        FaultEvent(time_ns=end_ns, type="heal", evidence=halted, **common),
    ]


def writes(begin_s, outcomes, node):
    for second, outcome in enumerate(outcomes, begin_s):
        for delay_ns, kind in enumerate((OpType.INVOKE, outcome), 1):
            yield {"time_ns": second * S + delay_ns, "client": second, "type": kind, "f": "write", "node": node}


def judged(
    *,
    declared=None,
    first=("kill", (1,)),
    second=("kill", (1,)),
    leaders=((0, 1),),
    commit_index=7,
    down_s=33,
    sending_s=33,
    required=(1,),
    ok=(),
    asked=5,
    replicas=NODES,
    more_faults=(),
    views=(),
):
    """Return the result in each edition of a run that serves in its `first` outage, and stalls in the `second`.

    One write begins in each second of an outage. Those of the seconds in `ok` succeed anyway.
    `leaders` has the seconds at which a node reported that it leads, each with that node.
    Each of the `views` is a second, a node, its term and its leader.
    """
    faults = [*outage(0, *first, 1, 2), *outage(1, *second, 10, down_s), *more_faults]
    outcomes = [OpType.OK if at_s in ok else OpType.INFO for at_s in range(sending_s)]
    events = [*writes(1, [OpType.OK], asked), *writes(10, outcomes, asked)]
    history = History(Op(index=index, **event) for index, event in enumerate(events))
    statuses = [StatusSample(time_ns=0, node=node, group="g", term=1, commit_index=commit_index) for node in replicas]
    statuses += [StatusSample(time_ns=at_s * S, node=node, group="g", role="leader") for at_s, node in leaders]
    for at_s, node, term, leader in views:
        role = "leader" if leader == node else "follower"
        statuses.append(StatusSample(time_ns=at_s * S, node=node, group="h", term=term, leader=leader, role=role))
    evidence = Evidence(history=history, faults=faults, statuses=statuses, nodes=NODES)
    checker = MajorityServes(MajorityRecord(faults=required, limit_s=30, declared=declared))
    return [word_for(check_if_assumed(checker, evidence, edition)) for edition in (Edition.BASE, Edition.V0_7)]


def word_for(checked):
    parts = {"fails": checked.verdict.anomalies, "warns": checked.warnings, "omitted": checked.omissions}
    return " ".join(word for word, found in parts.items() if found) or "passes"


@pytest.mark.parametrize(
    "run",
    [
        {},
        {"ok": (0, 1)},
        {"leaders": [(0, 2), (20, 2)]},
        {"declared": True, "first": ("kill", (2,)), "commit_index": None},
    ],
)
def test_a_stall_needs_no_edition_if_the_assumption_is_observed_or_declared(run):
    assert judged(**run) == ["fails", "fails"]


@pytest.mark.parametrize(
    "run",
    [
        pytest.param({"first": ("kill", (2,))}, id="never without this node"),
        pytest.param({"leaders": [(0, 2), (8, 1)]}, id="never without a leader"),
        pytest.param({"first": ("terminate", (1,))}, id="only after a handover"),
        {"second": ("pause", (1,))},
        {"second": ("pause", (1,)), "declared": True},
        {"second": ("isolate", (1,))},
        {"second": ("kill", (1, 2))},
        pytest.param({"required": ()}, id="in a handwritten plan"),
    ],
)
def test_any_other_stall_of_a_consensus_protocol_needs_the_edition(run):
    assert judged(**run) == ["warns", "fails"]


@pytest.mark.parametrize(
    "run",
    [
        {"commit_index": None},
        {"declared": False},
        {"second": ("pause", (1,)), "asked": None},
        {"second": ("kill", (1, 2)), "replicas": (1, 2, 3)},
    ],
)
def test_a_stall_that_may_be_right_is_only_listed_as_not_tested(run):
    assert judged(**run) == ["omitted", "omitted"]


@pytest.mark.parametrize(
    "run",
    [
        {"ok": range(33)},
        {"ok": (0, 20)},
        {"down_s": 29},
        {"second": ("kill", (1, 2, 3))},
        {"required": (), "sending_s": 10},
        {"required": (), "more_faults": outage(2, "disk-full", (2,), 5, 30)},
    ],
)
def test_progress_or_an_outage_that_requires_none_passes(run):
    assert judged(**run) == ["passes", "passes"]


@pytest.mark.parametrize(
    ("views", "is_election"),
    [
        pytest.param([(2, 2, 2, 2)], True, id="another node won during an earlier outage"),
        pytest.param([(8, 1, 1, 1), (20, 2, 2, None), (21, 2, 3, None)], True, id="a follower campaigns in vain"),
        pytest.param([(8, 1, 1, 1), (20, 2, 2, None)], False, id="a backup counts its own starts"),
        pytest.param([(8, 1, 1, 1), (20, 2, 1, None)], False, id="a backup misses its primary"),
        pytest.param([(50, 1, 1, None), (51, 1, 2, 1)], False, id="a fixed primary counts its starts"),
        pytest.param([(20, 2, 2, None)], False, id="only a backup was seen with that count"),
        pytest.param([(50, 2, 2, 2)], False, id="a standby is promoted at the restart"),
    ],
)
def test_an_election_implies_a_quorum_under_the_edition(views, is_election):
    run = {"commit_index": None, "views": [(0, 1, 1, 1), *views]}
    assert judged(**run) == (["warns", "fails"] if is_election else ["omitted", "omitted"])
    assert judged(**run, declared=False) == ["omitted", "omitted"]


@pytest.mark.parametrize(("nodes", "expected"), [((2,), "fails"), ((2, 3), "passes")])
def test_the_time_in_which_another_outage_left_no_majority_does_not_count(nodes, expected):
    assert judged(declared=True, more_faults=outage(2, "kill", nodes, 11, 20)) == [expected, expected]


@pytest.mark.parametrize(("lengths_s", "limit_s"), [([29], None), ([30], 30), ([31, 40], 30), ([2, 32], 31.5)])
def test_the_time_for_holds_never_leaves_a_long_outage_unjudged(lengths_s, limit_s):
    faults = [event for n, length_s in enumerate(lengths_s) for event in outage(n, "kill", (1,), 100 * n, length_s)]
    assert limit_for_outages(Evidence(history=History(), faults=faults), 30, 1.5) == limit_s
