"""A majority must keep serving, unless the system says that it need not."""

import pytest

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


def writes(begin_s, outcomes, node, error=None):
    for second, outcome in enumerate(outcomes, begin_s):
        for delay_ns, kind in enumerate((OpType.INVOKE, outcome), 1):
            event = {"time_ns": second * S + delay_ns, "client": second, "type": kind, "f": "write", "node": node}
            yield event | {"error": error if kind is OpType.INFO else None}


def judged(
    *,
    declared=True,
    second=("kill", (1,)),
    down_s=33,
    sending_s=33,
    required=(1,),
    ok=(),
    asked=5,
    error=None,
    replicas=NODES,
    more_faults=(),
):
    """Return the result of a run that serves in its first outage, and stalls in the `second`.

    One write begins in each second of an outage. Those of the seconds in `ok` succeed anyway.
    """
    faults = [*outage(0, "kill", (1,), 1, 2), *outage(1, *second, 10, down_s), *more_faults]
    outcomes = [OpType.OK if at_s in ok else OpType.INFO for at_s in range(sending_s)]
    events = [*writes(1, [OpType.OK], asked), *writes(10, outcomes, asked, error)]
    history = History(Op(index=index, **event) for index, event in enumerate(events))
    statuses = [StatusSample(time_ns=0, node=node, group="g") for node in replicas]
    evidence = Evidence(history=history, faults=faults, statuses=statuses, nodes=NODES)
    checker = MajorityServes(MajorityRecord(faults=required, limit_s=30, declared=declared))
    verdict, omissions = check_if_assumed(checker, evidence)
    return "fails" if verdict.anomalies else "omitted" if omissions else "undecided" if verdict.reason else "passes"


@pytest.mark.parametrize(
    "run",
    [
        {},
        {"ok": (0, 1)},
        {"second": ("pause", (1,))},
        {"second": ("isolate", (1,))},
        {"second": ("pause", (1,)), "asked": None, "error": "node 2: HTTP 503"},
        {"required": (), "asked": None},
        {"second": ("kill", (1, 2))},
        pytest.param({"required": ()}, id="in a handwritten plan"),
        pytest.param({"required": (), "more_faults": outage(2, "latency", (2,), 11, 1)}, id="after another fault"),
        pytest.param({"required": (), "more_faults": outage(2, "latency", (2,), 42, 5)}, id="before another fault"),
    ],
)
def test_a_stall_without_a_minority_fails(run):
    assert judged(**run) == "fails"


@pytest.mark.parametrize(
    "run",
    [
        pytest.param({"declared": None}, id="a stored run does not say"),
        {"declared": False},
        {"second": ("kill", (1, 2)), "replicas": (1, 2, 3)},
    ],
)
def test_a_stall_that_may_be_right_is_only_listed_as_not_tested(run):
    assert judged(**run) == "omitted"


@pytest.mark.parametrize(
    "run",
    [
        {"ok": range(33)},
        {"ok": range(33), "declared": None},
        {"ok": (0, 20)},
        {"down_s": 29},
        {"second": ("kill", (1, 2, 3))},
        {"required": (), "sending_s": 10},
        {"required": (), "more_faults": outage(2, "disk-full", (2,), 5, 30)},
        {"required": (), "more_faults": outage(2, "latency", (2,), 20, 1)},
        {"required": (), "more_faults": outage(2, "wipe", (2,), 4, 1)},
    ],
)
def test_progress_or_an_outage_that_requires_none_passes(run):
    assert judged(**run) == "passes"


@pytest.mark.parametrize("error", [None, "node 1: ReadTimeout"])
def test_a_stall_of_a_client_that_may_have_waited_for_the_absent_node_is_no_pass(error):
    assert judged(second=("pause", (1,)), asked=None, error=error) == "undecided"


@pytest.mark.parametrize(("nodes", "expected"), [((2,), "fails"), ((2, 3), "passes")])
def test_the_time_in_which_another_outage_left_no_majority_does_not_count(nodes, expected):
    assert judged(more_faults=outage(2, "kill", nodes, 11, 20)) == expected


@pytest.mark.parametrize(("lengths_s", "limit_s"), [([29], None), ([30], 30), ([31, 40], 30), ([2, 32], 31.5)])
def test_the_time_for_holds_never_leaves_a_long_outage_unjudged(lengths_s, limit_s):
    faults = [event for n, length_s in enumerate(lengths_s) for event in outage(n, "kill", (1,), 100 * n, length_s)]
    assert limit_for_outages(Evidence(history=History(), faults=faults), 30, 1.5) == limit_s
