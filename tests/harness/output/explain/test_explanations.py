"""The sentence on a failure, from real checkers on generated histories whose culprit is known."""

import random
from dataclasses import replace

import pytest

from seatrial.checkers.base import Evidence, run_checkers
from seatrial.checkers.durability import Durability
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.checkers.weak_registers import Convergence
from seatrial.harness.output.explain.sentence import explanations
from seatrial.harness.output.explain.timing import crashes_between_states, kinds_at
from seatrial.history import FaultEvent, History, Op, OpType, StatusSample

NODES = (1, 2, 3)
SECOND = 10**9


def fault(number, kind, node, begin_s, **observed):
    others = tuple(other for other in NODES if other != node)
    text = f"{kind} node {node}"
    injected = FaultEvent(
        time_ns=begin_s * SECOND, type="inject", id=number, fault=kind, description=text, targets=(node,)
    )
    healed = replace(injected, type="heal", time_ns=(begin_s + 2) * SECOND, evidence=observed)
    return [replace(injected, majority=others), healed]


def evidence_of(operations, faults, statuses=()):
    history = History()
    for time_s, node, f, key, value in sorted(operations, key=lambda one: one[0]):
        response = Op(index=0, time_ns=int(time_s * SECOND), client=0, type=OpType.OK, f=f, key=key, node=node)
        history.append(replace(response, index=len(history), type=OpType.INVOKE, value=None if f == "read" else value))
        history.append(replace(response, index=len(history), value=value))
    return Evidence(history=history, faults=faults, statuses=statuses, nodes=NODES, duration_ns=50 * SECOND)


def with_missing_writes(is_missing, faults, statuses=()):
    """Each node writes one key a second. `is_missing` takes the write's time, its node and the node that reads."""
    operations = []
    for second in range(40):
        for node in NODES:
            key, time_s = f"set.{second}-{node}", second + node / 4
            operations.append((time_s, node, "write", key, 1))
            operations += [(60, at, "read", key, None if is_missing(time_s, node, at) else 1) for at in NODES]
    return evidence_of(operations, faults, statuses)


def with_lost_writes(writes, faults, statuses=()):
    """Each of the writes is a time and a node."""
    operations = [(time_s, node, "write", f"k{time_s}", 1) for time_s, node in writes]
    operations += [(60, at, "read", f"k{time_s}", None) for time_s, _ in writes for at in NODES]
    return evidence_of(operations, faults, statuses)


def explain(checker, evidence):
    verdicts = run_checkers([checker], evidence)
    assert verdicts[0].anomalies
    return explanations(verdicts, evidence)


def test_lost_writes_name_the_node_its_role_and_the_power_failure():
    statuses = [StatusSample(time_ns=second * SECOND, node=2, group="g", role="leader") for second in range(10)]
    faults = fault(0, "power-failure", 2, 10, writes_lost=7)
    (one,) = explain(Durability(), with_missing_writes(lambda at, node, _: node == 2 and 7 < at < 10, faults, statuses))
    assert one.sentence == (
        "node 2, as leader, acknowledged all 3 lost writes in the 2.5 s before it lost power at 10.0 s; "
        "this discarded 7 file writes that had not been synced"
    )


def leading(node, term, seconds):
    sample = StatusSample(time_ns=0, node=node, group="g", role="leader", term=term)
    return [replace(sample, time_ns=int(second * SECOND)) for second in seconds]


@pytest.mark.parametrize("terms", [(1, 2, 3), (None, None, None)])
@pytest.mark.parametrize(("successor_s", "role"), [(20.5, "a deposed leader"), (23, "leader")])
def test_several_nodes_are_described_by_the_role_that_they_share(terms, successor_s, role):
    statuses = leading(1, terms[0], range(12)) + leading(2, terms[1], [10.5, *range(11, 22)])
    statuses += leading(3, terms[2], [successor_s])
    faults = fault(0, "partition", 1, 10) + fault(1, "partition", 2, 20)
    statuses.sort(key=lambda sample: sample.time_ns)
    evidence = with_lost_writes([(11.2, 1), (11.25, 1), (21.5, 2)], faults, statuses)
    (one,) = explain(Durability(), evidence)
    assert one.sentence.startswith(f"nodes 1 and 2, each as {role}, acknowledged all 3 lost writes during ")


@pytest.mark.parametrize(("next_term", "subject"), [(1, "node 1, as a deposed leader,"), (3, "node 1")])
def test_a_leader_that_may_have_been_elected_again_is_not_called_deposed(next_term, subject):
    statuses = leading(1, 1, range(11)) + leading(2, 2, [10.5]) + leading(1, next_term, [11.3])
    evidence = with_lost_writes([(11.1, 1), (11.2, 1), (11.25, 1)], fault(0, "partition", 1, 10), statuses)
    (one,) = explain(Durability(), evidence)
    assert one.sentence.startswith(f"{subject} acknowledged ")


@pytest.mark.parametrize("seed", range(20))
def test_the_culprit_is_found_among_other_faults(seed):
    rng = random.Random(seed)
    plan = [(n, rng.choice(["kill", "isolate", "power-failure"]), rng.choice(NODES), 4 + 4 * n) for n in range(8)]
    number, kind, victim, begin_s = rng.choice(plan)
    first_s = begin_s if kind == "isolate" else begin_s - 2
    faults = [event for planned in plan for event in fault(*planned)]
    evidence = with_lost_writes([(first_s + delay_s, victim) for delay_s in (0.5, 1, 1.5)], faults)
    (one,) = explain(Durability(), evidence)
    assert (one.nodes, one.faults) == ((victim,), (number,))


@pytest.mark.parametrize("faults", [[], fault(0, "kill", 2, 10), fault(0, "isolate", 1, 10)])
def test_losses_throughout_the_run_have_no_pattern(faults):
    assert explain(Durability(), with_missing_writes(lambda at, node, _: node == 2, faults)) == []


def test_diverged_writes_name_the_node_that_lacks_them():
    evidence = with_missing_writes(
        lambda at, node, reader: reader == 1 != node and 10 < at < 12, fault(0, "kill", 1, 10)
    )
    (one,) = explain(Convergence(), evidence)
    assert one.sentence == (
        'nodes 2 and 3 acknowledged all 4 diverged writes during "kill node 1" at 10.0 s; they are missing on node 1'
    )


def with_stale_reads(count, faults):
    steps = [(1, 1, "write", 1), (10.5, 2, "write", 2), (11, 1, "read", 1), (30, 1, "read", 2), (60, 1, "read", 2)]
    return evidence_of(
        [(at, node, f, f"k{key}", value) for key in range(count) for at, node, f, value in steps], faults
    )


def test_stale_reads_are_related_only_to_a_fault_on_their_node():
    (one,) = explain(Linearizability(), with_stale_reads(3, fault(0, "isolate", 1, 10)))
    assert one.sentence == 'node 1 answered all 3 stale reads during "isolate node 1" at 10.0 s'
    assert explain(Linearizability(), with_stale_reads(3, fault(0, "isolate", 3, 10))) == []


@pytest.mark.parametrize("count", [1, 2])
def test_one_or_two_operations_are_not_explained(count):
    cut = fault(0, "isolate", 1, 10)
    assert explain(Linearizability(), with_stale_reads(count, cut)) == []
    assert explain(Durability(), with_lost_writes([(11 + n / 10, 1) for n in range(count)], cut)) == []


@pytest.mark.parametrize(("power_s", "counts"), [(3, False), (11, True), (30, False)])
def test_only_a_fault_at_the_time_of_a_loss_can_make_it_documented(power_s, counts):
    evidence = with_missing_writes(lambda at, *_: 10 < at < 11, fault(0, "power-failure", 2, power_s))
    (anomaly,) = Durability().check(evidence).anomalies
    assert ("power-failure" in kinds_at(anomaly, evidence)) is counts


def test_a_long_series_of_losses_is_related_to_the_crash_that_ends_it():
    faults = fault(0, "isolate", 1, 4) + fault(1, "kill", 2, 30)
    (one,) = explain(Durability(), with_missing_writes(lambda at, node, _: node == 2 and at < 30, faults))
    assert one.sentence == 'node 2 acknowledged all 30 lost writes in the 29.5 s before "kill node 2" at 30.0 s'


def test_a_node_without_a_role_gets_none():
    statuses = [StatusSample(time_ns=second * SECOND, node=2, group="g", role="up") for second in range(10)]
    evidence = with_missing_writes(lambda at, node, _: node == 2 and 7 < at < 10, fault(0, "kill", 2, 10), statuses)
    assert explain(Durability(), evidence)[0].sentence.startswith("node 2 acknowledged")


@pytest.mark.parametrize("later", [[], fault(1, "kill", 1, 14)])
def test_losses_during_the_outage_of_another_node_are_related_to_it(later):
    evidence = with_missing_writes(lambda at, node, _: node != 2 and 10 < at < 12, fault(0, "isolate", 2, 10) + later)
    (one,) = explain(Durability(), evidence)
    assert one.sentence == 'nodes 1 and 3 acknowledged all 4 lost writes during "isolate node 2" at 10.0 s'


def registers_with(is_stale, writers=NODES):
    """Each write is read from a random node. `is_stale` takes the writer and the reader."""
    rng = random.Random(1)
    operations = []
    for value in range(1, 50):
        writer, reader = rng.choice(writers), rng.choice(NODES)
        seen = value - 1 if is_stale(writer, reader) else value
        operations += [(value, writer, "write", "k", value), (value + 0.5, reader, "read", "k", seen or None)]
    operations += [(55, 1, "write", "k", 99), (60, 1, "read", "k", 99)]
    return evidence_of(operations, [])


def test_a_faulty_reader_is_told_from_a_faulty_writer_without_any_fault():
    (reader,) = explain(Linearizability(), registers_with(lambda _, reader: reader == 2))
    (writer,) = explain(Linearizability(), registers_with(lambda writer, _: writer == 3))
    assert reader.sentence.startswith("node 2 answered all ")
    assert writer.sentence.startswith("node 3 acknowledged all ")


@pytest.mark.parametrize("writers", [NODES, (1,)])
def test_a_node_is_not_named_for_its_usual_share(writers):
    assert explain(Linearizability(), registers_with(lambda *_: True, writers)) == []


def test_losses_that_end_well_before_a_crash_are_not_related_to_it():
    assert explain(Durability(), with_missing_writes(lambda at, *_: 6 < at < 7, fault(0, "kill", 2, 10))) == []


def test_a_long_series_of_losses_is_related_to_the_partition_that_begins_it():
    evidence = with_missing_writes(lambda at, node, _: node == 2 and 10 < at < 35, fault(0, "isolate", 2, 10))
    (one,) = explain(Durability(), evidence)
    assert one.sentence == 'node 2 acknowledged all 25 lost writes in the 24.5 s after "isolate node 2" at 10.0 s'


@pytest.mark.parametrize(("crashed", "at_s", "kinds"), [((1, 2), 10, {"kill"}), ((1,), 10, set()), (NODES, 1, set())])
def test_a_divergence_may_follow_from_a_loss_only_if_a_majority_crashed_between_the_states(crashed, at_s, kinds):
    statuses = [StatusSample(time_ns=s * SECOND, node=1, group="g", last_applied=4, digest=str(s)) for s in (5, 40)]
    evidence = evidence_of([], [event for node in crashed for event in fault(node, "kill", node, at_s)], statuses)
    (anomaly,) = ReplicaEquality().check(evidence).anomalies
    assert crashes_between_states(anomaly, evidence) == kinds
