"""An item passes on the records of a sound run, and is not tested if any part of its evidence is missing."""

from dataclasses import replace
from itertools import combinations, product

import pytest
from msgspec import structs

from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Doubt, DoubtKind
from seatrial.harness.cluster.survival import NOT_TESTED
from seatrial.harness.faults.episodes import Scope, Setting, plan_of
from seatrial.harness.faults.plan import parse_kinds
from seatrial.harness.output.log_lines import LogLine
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.checklist import needs
from seatrial.harness.search.checklist.evidence import Records, admissible, evidence_in, receipts_in
from seatrial.harness.search.checklist.item_runs import ItemRun
from seatrial.harness.search.checklist.judging import ItemState, judge_item
from seatrial.harness.search.checklist.table import CHECKLIST
from seatrial.harness.search.findings.examination import Examination
from seatrial.harness.search.findings.item_evidence import Lack
from seatrial.harness.trial.judge.established import established_by
from seatrial.harness.trial.judge.timeline import Timeline
from seatrial.history import FaultEvent, History, Op, OpType, StatusSample

S = 10**9
NODES = (1, 2, 3)
FIRST_ITEMS = list(CHECKLIST)[:9]
# Each write is a time, a node and whether it is acknowledged. Node 3 is away from 10 to 15 s, and node 1 from 20 to 25.
BEFORE, DURING, REFUSED, LATER = (1, 1, True), (13, 1, True), (12, 3, False), (23, 2, True)


def history_of(writes, readers, forgets):
    exchanges = [(at, node, is_ok, "write", at) for at, node, is_ok in sorted(writes)]
    exchanges += [
        (40, node, True, "read", -at if forgets else at) for at, _, is_ok in writes if is_ok for node in readers
    ]
    history = History()
    for at, node, is_ok, f, value in exchanges:
        request = Op(index=len(history), time_ns=int(at * S), client=0, type=OpType.INVOKE, f=f, key=f"kv.{value}")
        history.append(replace(request, value=value if f == "write" else None))
        outcome = OpType.OK if is_ok else OpType.INFO
        history.append(replace(request, index=len(history), type=outcome, value=value, node=node))
    return history


def evidence_of(
    name,
    writes=(BEFORE, REFUSED, DURING, LATER),
    readers=NODES,
    last=9,
    bit=True,
    receipts=1,
    sign="",
    tells_leader=True,
    has_registers=True,
    is_weak=False,
    witnesses=(),
    stored=(),
    forgets=False,
    change_faults=list,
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
    evidence = Evidence(
        history=history_of(writes, readers, forgets), faults=change_faults(faults), statuses=statuses, nodes=NODES
    )
    counts = [*established_by(evidence), Count(CountKind.SNAPSHOTS_RECEIVED, "3", receipts)]
    counts += [Count(CountKind.WRITES_STORED, str(node), 1) for node in stored]
    counts = admissible(counts, is_weak=is_weak, has_registers=has_registers)
    return evidence_in(name, Records(plan, Timeline(evidence), counts, witnesses))


def outcome(name, **changes):
    return judge_item(name, {name: [ItemRun(evidence=evidence_of(name, **changes))]})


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
        ("replication", {"last": 5}, "not seen on node 3"),
        ("replication", {"last": None, "readers": [1]}, "not seen on nodes 2 and 3"),
        ("follower-down", {"writes": [BEFORE, LATER]}, "writes stalled"),
        ("follower-down", {"writes": [BEFORE, (10.1, 1, True)]}, "writes stalled"),
        ("follower-down", {"last": 8}, "nothing showed that node 3 caught up"),
        ("follower-down", {"last": None, "writes": [BEFORE, DURING]}, "nothing showed that node 3 caught up"),
        ("follower-down", {"last": None, "is_weak": True, "readers": [1, 2]}, "nothing showed that node 3 caught up"),
        ("leader-partitioned", {"writes": [BEFORE, (13, 3, True)]}, "writes stalled"),
        ("leader-killed", {"readers": []}, "no write from before"),
        ("minority", {"writes": [BEFORE, DURING]}, "no write went to node 3"),
        ("minority", {"writes": [BEFORE, (12, 3, True)], "readers": []}, "not all read back"),
        ("minority", {"writes": [(12, 3, True)], "readers": [], "has_registers": False}, "not all read back"),
        ("leader-killed", {"writes": [BEFORE, LATER]}, "set majority_serves = false"),
        ("restart", {"writes": [LATER]}, "no write from before"),
        ("snapshot", {"readers": []}, "no write from before"),
        ("snapshot", {"last": None}, "the contents of node 3 were not seen"),
        ("member-replaced", {"last": 2}, "nothing showed that node 3 caught up"),
    ],
)
def test_an_item_without_its_evidence_is_not_tested(name, change, reason):
    shown = outcome(name, **change)
    assert shown.state is ItemState.NOT_TESTED and reason in shown.detail


@pytest.mark.parametrize(
    ("name", "change", "advice"),
    [
        ("leader-killed", {"writes": [BEFORE, LATER]}, "majority_serves"),
        ("replication", {"last": 5}, "last_applied"),
        ("snapshot", {"receipts": 0}, "log_events"),
        ("snapshot", {"last": None}, "digest"),
    ],
)
def test_missing_evidence_names_the_setting_that_would_give_it(name, change, advice):
    assert advice in outcome(name, **change).detail


def test_advice_that_has_been_followed_is_not_given():
    both = needs.SNAPSHOT_TAKEN.describe_absence("")
    assert "tunable" in both and "log_events" in both
    remaining = needs.SNAPSHOT_TAKEN.describe_absence("", followed=[needs.FORCE_SNAPSHOTS])
    assert "tunable" not in remaining and "log_events" in remaining


def test_each_of_three_leaders_needs_a_successor():
    """The kills last from 10 to 15 s, from 20 to 25 s and from 30 to 35 s."""
    during, after = [DURING, LATER, (33, 2, True)], (36, 1, True)
    assert outcome("three-leaders", writes=[BEFORE, *during, after]).state is ItemState.PASSED
    for others in combinations(during, 2):
        assert outcome("three-leaders", writes=[BEFORE, *others, after]).has_stalled


def test_a_witness_needs_no_writes_but_its_absence_shows_no_catching_up():
    assert "nodes 1 and 2 reached" in outcome("replication", last=1, witnesses=[3]).detail
    assert outcome("replication", last=1, witnesses=[2]).state is ItemState.NOT_TESTED
    assert outcome("replication", witnesses=[2, 3]).state is ItemState.NOT_TESTED
    for name in ("follower-down", "snapshot", "member-replaced"):
        assert "a follower that gets the writes" in outcome(name, witnesses=[3]).detail


def test_only_the_nodes_without_any_sign_of_the_writes_are_named():
    shown = outcome("replication", last=None, readers=[1], stored=[2])
    assert "not seen on node 3;" in shown.detail


def test_the_item_of_snapshots_says_what_it_lacks():
    assert outcome("snapshot", receipts=0).lack is Lack.SNAPSHOT
    assert outcome("snapshot", receipts=0, sign="node 1 wrote 1.snap").lack is Lack.TRANSFER
    assert outcome("snapshot", writes=[BEFORE]).lack is Lack.WRITES


def test_a_failover_lasts_until_another_node_acknowledges_a_write():
    assert evidence_of("leader-partitioned", writes=[BEFORE, (11, 3, True), DURING]).failover_s == 3


def test_the_outage_of_a_follower_is_no_failover():
    def failover_s(*writes):  # Without a status, each node has an outage in turn.
        return evidence_of("leader-killed", writes=[BEFORE, *writes], tells_leader=False).failover_s

    assert failover_s(DURING) == 0
    assert failover_s(DURING, LATER, (34, 2, True)) == 4


def test_clients_that_wait_for_a_partitioned_leader_do_not_lengthen_the_failover():
    assert evidence_of("leader-partitioned", writes=[BEFORE, (14.9, 1, True)]).failover_s == 4


def test_a_trial_without_a_verdict_neither_passes_nor_shows_a_stall():
    def doubted(kind, shown):
        summary = structs.replace(RunSummary.not_run("doubt"), doubts=[Doubt(text="doubt", kind=kind)])
        return judge_item("item", {"item": [ItemRun.of(summary, Examination(item=shown), nodes=3)]})

    assert doubted(DoubtKind.FAULT_WITHOUT_EFFECT, evidence_of("snapshot")).state is ItemState.NOT_TESTED
    stalled = evidence_of("leader-killed", writes=[BEFORE])
    assert stalled.lack is Lack.WRITES
    assert doubted(DoubtKind.CONDITION, stalled).lack is not Lack.WRITES


def test_a_weak_system_catches_up_by_its_own_reads():
    assert "node 3 returned 1 missed write" in outcome("follower-down", last=None, is_weak=True).detail


@pytest.mark.parametrize("name", ["restart", "replication"])
def test_a_response_without_a_written_value_is_evidence_only_without_registers(name):
    def state(has_registers):
        return outcome(name, last=None, has_registers=has_registers, forgets=True).state

    assert (state(True), state(False)) == (ItemState.NOT_TESTED, ItemState.PASSED)


@pytest.mark.parametrize(("facts", "state"), [({"halted_until_ns": 25 * S}, "passed"), ({}, "not tested")])
def test_the_second_node_need_not_have_served_clients_but_must_have_been_down(facts, state):
    def without_clients(events):
        return [*events[:-1], replace(events[-1], bit=False, evidence=facts)]

    assert outcome("follower-down", last=None, change_faults=without_clients).state == state


def test_a_snapshot_that_no_restart_followed_asks_for_another_trial_unless_the_restart_was_spared():
    def lack(*ending):
        return outcome("snapshot", receipts=0, change_faults=lambda events: [*events[:2], *ending]).lack

    spared = FaultEvent(time_ns=20 * S, type="skip", id=1, fault="kill", description="", evidence={NOT_TESTED: "why"})
    assert (lack(), lack(spared)) == (Lack.RESTART, Lack.SNAPSHOT)


UNUSED = {"unused": "no write", "note": "no write"}


@pytest.mark.parametrize(
    ("ending", "cannot_work"),
    [
        ({"type": "heal", "bit": True}, False),
        ({"type": "heal", "bit": True, "evidence": UNUSED}, True),
        ({"type": "heal", "bit": False}, True),
        ({"type": "skip", "reason": "the node uses io_uring"}, True),
        ({"type": "skip", "reason": "the run had no time for it", "out_of_time": True}, False),
        ({"type": "skip", "evidence": {NOT_TESTED: "a checker may assume a majority"}}, False),
    ],
)
def test_a_disk_fault_that_was_tried_must_have_reached_the_data(ending, cannot_work):
    def change(events):
        last = replace(events[1], **{"bit": None, **ending})
        return [last] if last.type == "skip" else [events[0], last]

    result = outcome("power-failure", change_faults=change)
    assert (result.lack is Lack.WORKING_FAULT, "--faults all,-power-failure" in result.detail) == (cannot_work,) * 2


def test_a_line_of_every_start_shows_no_snapshot():
    starts = [LogLine(at, "3", "", "serving InstallSnapshot") for at in (0, 20)]
    assert not receipts_in(starts, "", node=3, since_ns=10)
    assert receipts_in(starts[1:], "", node=3, since_ns=10)
    assert not receipts_in(starts[:1], "serving", node=3, since_ns=10)


def test_the_second_power_failure_comes_while_slow_syncs_are_under_way():
    setting = Setting(nodes=3, duration_range_us=(200_000, 3_000_000))
    _, episode = CHECKLIST["power-failure"].generate(Scope(parse_kinds("power-failure,slow-disk"), setting))
    slow, crash = episode.faults
    assert (slow.kind, crash.kind) == ("slow-disk", "power-failure")
    assert slow.at_us < crash.at_us < slow.at_us + min(slow.duration_us, 1000 * slow.settings["delay_ms"])
