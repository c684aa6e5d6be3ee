"""Scripted traces of a store with one mistake each name the rule that it breaks, and the node that broke it."""

import random
from collections import Counter
from contextlib import contextmanager

import pytest

from seatrial.checkers.problems import Signature
from seatrial.checkers.recovery_audit import AuditRecord, StaleRead
from seatrial.harness.output.explain.life.events import CLIENT, Event, Kind
from seatrial.harness.output.explain.life.inquiry import Inquiry
from seatrial.harness.output.explain.timing import spans_of
from seatrial.harness.output.report.life import Rule, Stage
from seatrial.harness.output.report.life_chart import lanes_of
from seatrial.harness.output.report.summary import Story
from seatrial.history import FaultEvent, History, Op, OpType, StatusSample

MS = 10**6
NODES = (1, 2, 3)


class Store:
    """Three nodes that have soundly replicated some writes. Node 1 leads term 1. Each event takes a millisecond."""

    def __init__(self, storing=NODES, encode=bytes, answer=lambda _: b"."):
        self.now, self.events, self.ops, self.statuses, self.faults = 0, [], [], [], []
        self.sizes, self.encode = Counter(), encode
        self.audit, self.answer = None, answer
        self.report(1, 1, *NODES)
        for number in range(5):
            with self.writing(1, f"kv.{number}", 20 + number):
                self.store(1)
                self.replicate(1, *storing[1:])
        self.sound_size = self.sizes[1]
        self.report(1, 1, *NODES)

    def tick(self, milliseconds=1):
        self.now += milliseconds * MS
        return self.now

    def event(self, kind, node, **more):
        self.events.append(Event(kind, self.tick(), node, **{"process": node, "channel": node, "name": "wal", **more}))

    def op(self, kind, f, key, value, node):
        self.ops.append(
            Op(index=len(self.ops), time_ns=self.tick(), client=0, type=kind, f=f, key=key, value=value, node=node)
        )

    @contextmanager
    def request(self, node, f, key, value):
        self.op(OpType.INVOKE, f, key, value, node)
        self.event(Kind.RECEIVE, node, channel=99, peer=CLIENT, data=key.encode())
        yield
        self.event(Kind.SEND, node, channel=99, peer=CLIENT, data=b"ok")
        self.op(OpType.OK, f, key, value, node)

    def writing(self, node, key="kv.9", value=42):
        self.record, self.cited = f"put {key} {value}\n".encode(), len(self.ops)
        return self.request(node, "write", key, value)

    def read(self, node, value=None, asking=None, key="kv.9"):
        with self.request(node, "read", key, value):
            if asking:
                self.send(node, asking)
                self.send(asking, node)

    def send(self, source, target, data=b"."):
        self.event(Kind.SEND, source, channel=10 * source + target, peer=target, data=data)
        self.event(Kind.RECEIVE, target, channel=10 * target + source, peer=source, data=data)

    def store(self, node, syncs=True):
        data = self.encode(self.record)
        self.event(Kind.WRITE, node, position=self.sizes[node], data=data)
        self.sizes[node] += len(data)
        if syncs:
            self.event(Kind.SYNC, node, synced_up_to_ns=self.now)

    def replicate(self, leader, *followers, syncs=True):
        for node in followers:
            self.send(leader, node, self.record)
            self.store(node, syncs)
            self.send(node, leader, self.answer(self.sizes[node]))

    def commit(self, *followers):
        with self.writing(1):
            self.store(1)
            self.replicate(1, *followers)

    def report(self, leader, term, *nodes, **more):
        for node in nodes:
            role = "leader" if node == leader else "follower"
            self.statuses.append(
                StatusSample(time_ns=self.tick(), node=node, group="", role=role, term=term, leader=leader, **more)
            )

    def elect(self, leader, term, voter):
        self.tick(300)
        self.send(leader, voter)
        self.send(voter, leader)
        self.report(leader, term, leader, voter)

    def truncate(self, node, **more):
        self.event(Kind.TRUNCATE, node, position=self.sound_size, **more)

    @contextmanager
    def fault(self, name, *nodes):
        facts = {"id": len(self.faults), "fault": name, "description": "", "targets": nodes}
        self.faults.append(FaultEvent(type="inject", time_ns=self.tick(), **facts))
        yield
        for node in nodes:
            self.event(Kind.START, node)
        self.faults.append(FaultEvent(type="heal", time_ns=self.tick(), **facts))

    def lose_power(self, *nodes):
        with self.fault("power-failure", *nodes):
            for node in nodes:
                self.truncate(node, process=0)

    def life(self, anomaly="lost-write", node=None):
        story = Story(signature=Signature(anomaly), node=node, op=None if node else self.cited, harm_ns=self.now)
        records = {"history": History(self.ops), "statuses": self.statuses, "faults": spans_of(self.faults)}
        return Inquiry(nodes=NODES, audit=self.audit, trace=lambda *_: self.events, **records).explain(story).life

    def breach(self, *arguments):
        fact = self.life(*arguments).breach
        return fact and (fact.rule, fact.node)


@pytest.fixture
def store():
    return Store()


def test_a_legal_vote_after_a_wrong_commit_is_only_a_fact(store):
    store.commit()
    store.elect(2, 2, voter=3)
    store.truncate(1)
    store.read(2, asking=3)
    life = store.life()
    assert [(fact.text, fact.is_breach) for fact in life.facts] == [
        ("node 1 acknowledged kv.9 = 42 when only node 1 of 3 had synced it", True),
        ("node 2 became the leader of term 2 without a copy of kv.9 = 42; node 3 answered it and had none", False),
        ("node 1 removed its last copy of kv.9 = 42 by truncating wal", False),
    ]
    assert " ".join(mark.stage for mark in life.marks) == "received written synced acknowledged removed missed"
    states = [cell.after for cell in lanes_of(life, NODES)[1]]
    assert states == [None, Stage.WRITTEN, Stage.SYNCED, Stage.SYNCED, None, None]


@pytest.mark.parametrize("lazy", [1, 2])
def test_the_node_that_did_not_sync_is_named(store, lazy):
    with store.writing(1):
        store.store(1, syncs=lazy != 1)
        store.replicate(1, 2, syncs=lazy != 2)
    store.lose_power(lazy)
    store.elect(3, 2, voter=lazy)
    store.read(3, asking=lazy)
    assert store.breach() == (Rule.SYNC, lazy)


@pytest.mark.parametrize(
    ("answer", "term", "blamed"),
    [
        (b'{"ok": true, "index": 106}', 1, (Rule.SYNC, 2)),
        (b'{"ok": false, "index": 99}', 1, (Rule.REPLICATE, 1)),
        (b'{"no": true, "index": 106}', 1, (Rule.REPLICATE, 1)),
        (b'{"ok": true, "index": 106}', 2, (Rule.REPLICATE, 1)),
    ],
)
def test_a_follower_that_answers_without_storing_is_named_unless_it_has_refused(answer, term, blamed):
    store = Store(answer=lambda number: b'{"ok": true, "index": %d}' % number)
    store.report(1, term, 2)
    with store.writing(1):
        store.store(1)
        store.send(1, 2, store.record)
        store.send(2, 1, answer)
    store.elect(3, 3, voter=2)
    store.read(3, asking=2)
    assert store.breach() == blamed
    assert store.life().breach.text.startswith(f"node {blamed[1]} ")


def test_a_later_term_is_a_refusal_even_if_the_leader_has_stepped_down():
    store = Store(answer=lambda _: b"yes")
    with store.writing(1):
        store.store(1)
        store.report(None, 1, 1)
        store.report(3, 2, 2)
        store.send(1, 2, store.record)
        store.send(2, 1, b"yes")
    store.elect(3, 3, voter=2)
    store.read(3, asking=2)
    assert store.breach() == (Rule.REPLICATE, 1)


@pytest.mark.parametrize(("is_resent", "blamed"), [(True, (Rule.SYNC, 2)), (False, (Rule.REPLICATE, 1))])
def test_an_answer_after_a_refusal_counts_only_if_the_write_was_sent_again(is_resent, blamed):
    store = Store(answer=lambda _: b"yes")
    with store.writing(1):
        store.store(1)
        store.send(1, 2, store.record)
        store.send(2, 1, b"no")
        store.send(1, 2, store.record if is_resent else b"heartbeat")
        store.send(2, 1, b"yes")
    store.elect(3, 2, voter=2)
    store.read(3, asking=2)
    assert store.breach() == blamed


@pytest.mark.parametrize("syncs", [True, False])
def test_a_voter_with_the_write_is_named_even_if_the_store_never_syncs(store, syncs):
    with store.writing(1):
        store.store(1, syncs)
        store.replicate(1, 2, syncs=syncs)
    store.elect(3, 2, voter=2)
    store.truncate(2)
    store.read(3, asking=2)
    assert store.breach() == (Rule.ELECT, 2)


def test_a_heartbeat_of_the_former_leader_is_no_answer_to_a_candidate(store):
    store.send(2, 1)
    store.send(1, 2)
    store.commit()
    store.elect(2, 2, voter=3)
    store.read(2, asking=3)
    assert store.life().facts[1].text.endswith("; node 3 answered it and had none")


@pytest.mark.parametrize("keeps_bytes", [True, False])
def test_a_follower_that_drops_the_write_is_named(store, keeps_bytes):
    store.commit(2)
    store.report(1, 1, 2, last_index=6)
    if not keeps_bytes:
        store.truncate(2)
    store.report(1, 1, 2, last_index=5)
    store.elect(3, 2, voter=2)
    store.read(3, asking=2)
    assert store.breach() == (Rule.KEEP, 2)


def test_a_commit_of_an_earlier_term_is_not_blamed_on_the_voter(store):
    with store.writing(1):
        store.store(1)
        store.elect(3, 2, voter=2)
        store.elect(1, 3, voter=2)
        store.replicate(1, 2)
    store.elect(3, 4, voter=2)
    store.read(3, asking=2)
    assert store.breach() == (Rule.COMMIT_OWN_TERM, 1)


def test_a_follower_that_obeys_a_deposed_leader_is_named(store):
    store.elect(3, 2, voter=2)
    store.commit(2)
    store.report(1, 1, 1)
    store.read(3, asking=2)
    assert store.breach() == (Rule.REJECT_OLD_TERM, 2)


def test_a_forwarding_follower_is_not_blamed(store):
    with store.writing(2):
        store.send(2, 1, store.record)
        store.store(1)
        store.send(1, 2)
    store.elect(3, 2, voter=2)
    store.read(3, asking=2)
    assert store.breach() == (Rule.REPLICATE, 1)
    assert store.life().breach.text.startswith("node 2, after an exchange about the key with node 1, ack")


@pytest.mark.parametrize(
    ("reader", "asking", "rule"), [(3, None, Rule.CONFIRM_READ), (3, 1, Rule.APPLY), (1, 2, Rule.APPLY)]
)
def test_a_stale_read_names_the_reader(store, reader, asking, rule):
    store.commit(2)
    store.read(reader, asking=asking)
    store.read(1, 42)
    assert store.breach("nonlinearizable") == (rule, reader)


def test_a_write_that_a_restart_ignores_opens_that_restart(store):
    store.commit(2, 3)
    store.event(Kind.START, 1)
    started_ns = store.now
    store.read(1, asking=2)
    assert store.breach() == (Rule.RECOVER, 1)
    assert store.life().breach.onset_ns == started_ns


@pytest.mark.parametrize("hidden_by", ["nothing", "compression", "an unknown format"])
def test_a_compaction_is_blamed_only_if_the_snapshot_cannot_hide_the_write(store, hidden_by):
    store.commit(2, 3)
    if hidden_by == "compression":
        store.event(Kind.WRITE, 1, channel=7, data=random.Random(0).randbytes(100))
    store.event(Kind.DELETE, 1)
    store.read(1, asking=2)
    store.read(1, 20 if hidden_by == "an unknown format" else None, key="kv.0")
    assert store.breach() == ((Rule.KEEP, 1) if hidden_by == "nothing" else None)
    assert bool(store.life().limits) == (hidden_by != "nothing")


@pytest.mark.parametrize(("file", "rule"), [(1, Rule.SYNC), (7, Rule.RECOVER)])
def test_an_undone_rename_counts_only_for_the_file_with_the_write(store, file, rule):
    store.commit(2)
    with store.fault("power-failure", 1):
        store.event(Kind.UNDO_RENAME, 1, channel=file, process=0)
    store.read(1, asking=2)
    assert store.breach() == (rule, 1)


def test_values_that_the_history_lacks_do_not_hide_the_layout(store):
    store.commit(2, 3)
    store.read(1, asking=2)
    for number in range(5):
        store.record = f"put kv.{number} {24 - number}7\n".encode()
        store.store(1)
    assert store.breach() == (Rule.APPLY, 1)


@pytest.mark.parametrize("record", [b"put k\0\7\1v.9 42\n", b"put 8f3a 42\n", random.Random(0).randbytes(40)])
def test_one_record_in_disguise_is_not_said_to_be_absent(store, record):
    with store.writing(1):
        store.store(1)
        store.encode = lambda _: record
        store.replicate(1, 2)
    store.read(1, asking=2)
    life = store.life()
    assert not any("had synced" in fact.text for fact in life.facts)
    assert life.limits[0].startswith("node 2 may also have stored")


@pytest.mark.parametrize(("on_leader", "blamed"), [(42, 2), (None, 1)])
def test_a_leader_that_was_asked_is_blamed_only_if_it_lacks_the_value_too(store, on_leader, blamed):
    store.commit(2, 3)
    with store.request(2, "read", "kv.9", None):
        store.send(2, 1, b"kv.9?")
        store.send(1, 2)
    store.read(1, on_leader)
    assert store.breach() == (Rule.APPLY, blamed)


def test_a_round_trip_is_not_demanded_if_every_node_misses_the_value(store):
    store.commit(2)
    for node in (3, 2, 1):
        store.read(node)
    assert store.breach() is None


def test_a_quorum_of_one_explains_a_stale_read_although_the_copies_follow(store):
    store.commit()
    store.replicate(1, 2, 3)
    store.read(2, asking=1)
    store.read(2, 42)
    assert store.breach("nonlinearizable") == (Rule.REPLICATE, 1)


def test_a_write_of_the_audit_is_followed_although_the_history_lacks_it(store):
    history, store.ops = store.ops, []
    store.commit()
    store.read(1, asking=2)
    stale = StaleRead(key="kv.9", written=42, writer=1, read=None, reader=1)
    store.audit, store.ops = AuditRecord(stale_reads=[stale], events=store.ops), history
    assert store.breach("invisible-write", 1) == (Rule.REPLICATE, 1)


def test_a_read_too_soon_after_a_restart_is_no_faulty_recovery(store):
    store.commit(2)
    cited = store.cited
    with store.writing(1, value=43):
        store.store(1)
        store.replicate(1, 2)
    store.cited = cited
    store.event(Kind.START, 1)
    store.read(1, asking=2)
    store.read(1, 43)
    assert store.breach("nonlinearizable") == (Rule.APPLY, 1)


def test_a_follower_that_skips_a_write_is_named_instead_of_its_voter(store):
    store.commit(2)
    store.send(1, 3, store.record)
    cited = store.cited
    with store.writing(1, "kv.10", 43):
        store.store(1)
        store.replicate(1, 2, 3)
    store.cited = cited
    store.elect(3, 2, voter=2)
    store.read(3, asking=2)
    assert store.breach() == (Rule.SAME_WRITES, 3)


def test_a_wrong_vote_counts_although_the_former_leader_still_returns_the_write(store):
    store.commit(2)
    store.elect(3, 2, voter=2)
    store.read(3, asking=2)
    store.read(1, 42)
    assert store.breach("nonlinearizable") == (Rule.ELECT, 2)


def test_an_encrypted_log_gives_only_the_facts_that_need_no_bytes():
    store = Store(encode=lambda record: random.Random(record).randbytes(30))
    with store.writing(1):
        store.store(1, syncs=False)
    store.lose_power(1)
    store.read(1, asking=2)
    life = store.life()
    assert life.breach.text.endswith("before it had synced a write to wal, which a power failure then undid")
    assert "0 of 6 acknowledged writes were recognized" in life.limits[0]


def test_no_majority_is_demanded_beside_a_witness():
    store = Store(storing=(1, 2))
    store.commit()
    store.elect(2, 2, voter=3)
    store.read(2, asking=3)
    assert store.breach() is None
    assert store.life().limits[0].startswith("node 3 stored no recognized value")


def test_no_majority_is_demanded_while_a_member_is_replaced(store):
    with store.fault("replace-node", 3):
        store.commit()
    store.elect(2, 2, voter=3)
    store.read(2, asking=3)
    assert store.breach() is None


@pytest.mark.parametrize(
    ("writes", "words"), [(True, "before it had synced a write to wal"), (False, "before it wrote")]
)
def test_a_term_that_goes_back_was_not_synced_or_not_written(store, writes, words):
    if writes:
        store.event(Kind.WRITE, 2, position=store.sound_size, data=b"term 2")
    store.elect(3, 2, voter=2)
    store.lose_power(2)
    store.report(None, 1, 2)
    assert store.life("term-went-back", 2).breach.text.startswith(f"node 2 reported term 2 {words}")


def test_two_leaders_name_the_node_that_answered_both(store):
    store.elect(3, 2, voter=2)
    store.event(Kind.START, 2)
    store.elect(1, 2, voter=2)
    assert store.breach("two-leaders-in-one-term", 1) == (Rule.ONE_LEADER, 2)


def test_a_replica_that_differs_has_removed_a_write(store):
    store.commit(2, 3)
    store.truncate(3)
    assert store.breach("replica-divergence", 3) == (Rule.SAME_WRITES, 3)
