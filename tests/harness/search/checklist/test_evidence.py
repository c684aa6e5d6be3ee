"""An item passes on the records of a sound run, and is not tested if any part of its evidence is missing."""

from dataclasses import replace
from itertools import product

import pytest
from msgspec import structs

from seatrial.checkers.base import Evidence
from seatrial.checkers.problems import Doubt, DoubtKind
from seatrial.harness.faults.catalogue import CHECKLIST, ItemName
from seatrial.harness.faults.episodes import Scope, Setting, plan_of
from seatrial.harness.faults.plan import parse_kinds
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.checklist.evidence import outcome_of, shown_by
from seatrial.harness.search.checklist.item_records import Records
from seatrial.harness.search.findings.examination import Examination
from seatrial.harness.search.findings.item_outcome import ItemState, Lack
from seatrial.harness.trial.judge.established import established_by
from seatrial.harness.workloads.generators import LARGE_KEY
from seatrial.history import FaultEvent, History, Op, OpType, StatusSample

S = 10**9
NODES = (1, 2, 3)
FIRST_ITEMS = list(CHECKLIST)[:9]  # The later ones need edition 0.8.
# Each write is a time, a node and whether it is acknowledged. Node 3 is away from 10 to 15 s, and node 1 from 20 to 25.
BEFORE, DURING, REFUSED, LATER = (1, 1, True), (13, 1, True), (12, 3, False), (23, 2, True)


def history_of(writes, readers):
    exchanges = [(at, node, is_ok, "write", at) for at, node, is_ok in sorted(writes)]
    exchanges += [(40, node, True, "read", at) for at, _, is_ok in writes if is_ok for node in readers]
    history = History()
    for at, node, is_ok, f, value in exchanges:
        request = Op(index=len(history), time_ns=int(at * S), client=0, type=OpType.INVOKE, f=f, key=f"kv.{value}")
        history.append(replace(request, value=value if f == "write" else None))
        outcome = OpType.OK if is_ok else OpType.INFO
        history.append(replace(request, index=len(history), type=outcome, value=value, node=node))
    return history


def outcome(
    name,
    writes=(BEFORE, REFUSED, DURING, LATER),
    readers=NODES,
    last=9,
    bit=True,
    receipt="got it",
    sign="",
    tells_leader=True,
    **fields_of_records,
):
    """`last` is the final index of node 3, or None if the nodes report none."""
    setting = Setting(
        nodes=3, duration_range_us=(200_000, 3_000_000), tells_state=last is not None, tells_leader=tells_leader
    )
    plan = plan_of(CHECKLIST[name].generate(Scope(parse_kinds("kill,isolate,power-failure,replace-node"), setting)))
    faults = []
    for number, fault in enumerate(plan.faults):
        targets = NODES if fault.target == "all" else (1 if number else 3,)
        fields = {"id": number, "fault": fault.kind, "description": "", "targets": targets}
        at_ns = (10 + 10 * number) * S
        faults.append(FaultEvent(time_ns=at_ns, type="inject", **fields))
        faults.append(FaultEvent(time_ns=at_ns + 5 * S, type="heal", bit=bit, evidence={"snapshot": sign}, **fields))
    indexes = [(0, 1, 1), (0, 2, 1), (0, 3, 1), (14, 1, 9), (14, 2, 9), (30, 3, last)] if last else []
    statuses = [StatusSample(time_ns=at * S, node=node, group="", last_applied=index) for at, node, index in indexes]
    statuses = [replace(sample, digest=str(sample.last_applied)) for sample in statuses]
    statuses = [replace(sample, role="leader" if sample.node == 1 else "follower") for sample in statuses]
    evidence = Evidence(history=history_of(writes, readers), faults=faults, statuses=statuses, nodes=NODES)
    return shown_by(
        name, Records(plan, evidence, lambda node: receipt, counts=[*established_by(evidence)], **fields_of_records)
    )


@pytest.mark.parametrize(
    ("name", "last"), [one for one in product(FIRST_ITEMS, [9, None]) if one != ("snapshot", None)]
)
def test_a_sound_run_passes_but_not_without_writes(name, last):
    assert outcome(name, last=last).state is ItemState.PASSED
    assert outcome(name, last=last, writes=[REFUSED]).state is ItemState.NOT_TESTED


@pytest.mark.parametrize(
    ("name", "change", "reason"),
    [
        *((name, {"bit": False}, "had no effect") for name in FIRST_ITEMS[1:]),
        ("replication", {"last": 5}, "none was seen on node 3"),
        ("replication", {"last": None, "readers": [1]}, "none was seen on nodes 2 and 3"),
        ("follower-down", {"writes": [BEFORE, LATER]}, "writes stalled"),
        ("follower-down", {"writes": [BEFORE, (10.1, 1, True)]}, "writes stalled"),
        ("follower-down", {"last": 8}, "nothing showed that node 3 caught up"),
        ("follower-down", {"last": None, "writes": [BEFORE, DURING]}, "nothing showed that node 3 caught up"),
        ("leader-partitioned", {"writes": [BEFORE, (13, 3, True)]}, "writes stalled"),
        ("leader-killed", {"readers": []}, "no write from before"),
        ("minority", {"writes": [BEFORE, DURING]}, "no write went to node 3"),
        ("minority", {"writes": [BEFORE, (12, 3, True)], "readers": []}, "only 0 were read later"),
        ("minority", {"writes": [(12, 3, True)], "readers": [], "has_registers": False}, "this workload does not show"),
        ("leader-killed", {"writes": [BEFORE, LATER]}, "or false if it is intended"),
        ("restart", {"writes": [LATER]}, "no write from before"),
        ("snapshot", {"readers": []}, "no write from before"),
        ("snapshot", {"last": None}, "the contents of node 3 were not seen"),
        ("member-replaced", {"last": 2}, "nothing showed that node 3 caught up"),
    ],
)
def test_an_item_without_its_evidence_is_not_tested(name, change, reason):
    shown = outcome(name, **change)
    assert shown.state is ItemState.NOT_TESTED and reason in shown.detail


def test_a_witness_needs_no_writes_but_its_absence_shows_no_catching_up():
    assert "every node except node 3 reached" in outcome("replication", last=1, witnesses=[3]).detail
    assert outcome("replication", last=1, witnesses=[2]).state is ItemState.NOT_TESTED
    assert outcome("replication", witnesses=[2, 3]).state is ItemState.NOT_TESTED
    for name in ("follower-down", "snapshot", "member-replaced"):
        assert "nothing to catch up on" in outcome(name, witnesses=[3]).detail


def test_only_the_nodes_without_any_sign_of_the_writes_are_named():
    shown = outcome("replication", last=None, readers=[1], has_stored=lambda node, writes: node == 2)
    assert "none was seen on node 3;" in shown.detail


def test_the_item_of_snapshots_says_what_it_lacks():
    assert outcome("snapshot", receipt="").lack is Lack.SNAPSHOT
    assert outcome("snapshot", receipt="", sign="node 1 wrote 1.snap").lack is Lack.TRANSFER
    assert outcome("snapshot", writes=[BEFORE]).lack is Lack.WRITES


def test_a_failover_lasts_until_another_node_acknowledges_a_write():
    assert outcome("leader-partitioned", writes=[BEFORE, (11, 3, True), DURING]).failover_s == 3


def test_the_outage_of_a_follower_is_no_failover():
    def failover_s(*writes):  # Without a status, each node has an outage in turn.
        return outcome("leader-killed", writes=[BEFORE, *writes], tells_leader=False).failover_s

    assert failover_s(DURING) == 0
    assert failover_s(DURING, LATER, (34, 2, True)) == 4


def test_clients_that_wait_for_a_partitioned_leader_do_not_lengthen_the_failover():
    assert outcome("leader-partitioned", writes=[BEFORE, (14.9, 1, True)]).failover_s == 4


def test_a_trial_without_a_verdict_neither_passes_nor_shows_a_stall():
    def doubted(kind, shown):
        summary = structs.replace(RunSummary.not_run("doubt"), doubts=[Doubt(text="doubt", kind=kind)])
        return outcome_of(summary, Examination(item=shown))

    assert doubted(DoubtKind.FAULT_WITHOUT_EFFECT, outcome("snapshot")).state is ItemState.NOT_TESTED
    stalled = outcome("leader-killed", writes=[BEFORE])
    assert stalled.lack is Lack.WRITES
    assert doubted(DoubtKind.CONDITION, stalled).lack is not Lack.WRITES


@pytest.mark.parametrize(
    ("value", "state", "detail"),
    [
        (7, ItemState.PASSED, "read back whole"),
        ("7... (9 of 2,097,152 bytes)", ItemState.NOT_TESTED, "came back damaged"),
    ],
)
def test_a_damaged_large_value_is_no_evidence_even_if_another_finding_has_its_anomaly(value, state, detail):
    history = History()
    for f, sent, returned in [("write", 7, 7), ("read", None, 7), ("read", None, value)]:
        request = Op(index=len(history), time_ns=len(history), client=0, type=OpType.INVOKE, f=f, key=f"kv.{LARGE_KEY}")
        history.append(replace(request, value=sent))
        history.append(replace(request, index=len(history), type=OpType.OK, value=returned, node=1))
    records = Records(plan_of([]), Evidence(history=history, nodes=NODES), lambda node: "")
    shown = shown_by(ItemName.LARGE_VALUE, records)
    assert shown.state is state and detail in shown.detail
