"""The durability checker, and the expectations that a crash position produces."""

import pytest

from seatrial.checkers.base import Evidence
from seatrial.harness.environments.local.persistence import Operation
from seatrial.harness.explore.conversation import history_of
from seatrial.harness.explore.plan import NodePlan
from seatrial.harness.explore.records import Incarnation, Step
from seatrial.harness.explore.registers import Abilities, Durability, Registers
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import OpType


def write(value, outcome=OpType.OK, sent=0, answered=0):
    return Step(Request("delete" if value is None else "write", "k", value), Completion(type=outcome), sent, answered)


def anomalies(writes, found):
    read = Step(Request("read", "k"), Completion(type=OpType.OK, value=found))
    return [one.name for one in Durability().check(Evidence(history=history_of([*writes, read]))).anomalies]


@pytest.mark.parametrize(
    ("writes", "found", "expected"),
    [
        ([write(1), write(2)], 2, []),
        ([write(1), write(2)], 1, ["lost-write"]),
        ([write(1)], None, ["lost-write"]),
        ([write(1), write(2, OpType.INFO)], 1, []),
        ([write(1), write(2, OpType.FAIL)], 2, []),
        ([write(1), write(2, OpType.INFO)], None, ["lost-write"]),
        ([write(1), write(None, OpType.INFO)], None, []),
        ([write(1), write(None)], 1, ["resurrected"]),
        ([write(1), write(2), write(None, OpType.INFO)], 1, ["resurrected"]),
        ([write(1)], 7, ["corrupt-value"]),
        ([], 7, ["corrupt-value"]),
    ],
)
def test_a_read_must_return_the_last_acknowledged_write_or_an_unacknowledged_one(writes, found, expected):
    assert anomalies(writes, found) == expected


def test_a_write_must_survive_only_crashes_after_its_acknowledgement():
    run = Incarnation(configuration={}, operations=[Operation("sync")] * 3, steps=[write(1, sent=1, answered=2)])
    assert [anomalies(run.crash(position, "kill").steps, None) for position in (0, 1, 2)] == [[], [], ["lost-write"]]
    assert [anomalies(run.crash(position, "kill").steps, 1) for position in (0, 1, 2)] == [["corrupt-value"], [], []]


@pytest.mark.parametrize(("times", "states"), [((1.0, 1.0), 1), ((1.0, 2.0), 2)])
def test_no_kill_falls_between_stores_to_a_mapping_whose_order_is_unknown(times, states):
    create = Operation("create", "f", 1, new=(0, "f"), external=True)
    store = Operation("write", "f", 1, data=b"x", phase="steady state", mapped=True)
    operations = [create, store._replace(time=times[0]), store._replace(time=times[1], offset=8192)]
    assert len(NodePlan(Incarnation(configuration={}, operations=operations), ["kill"], {}).entries) == states


def test_the_crash_states_of_a_large_recording_are_built_on_demand_and_are_the_same():
    def experiments(reads):
        operations = [Operation("read", external=True)] * reads
        for file in (1, 2):
            create = Operation("create", "fg"[file - 1], file, new=(0, str(file)), phase="steady state")
            operations += [
                create,
                *(create._replace(kind=kind, new=None, data=b"x" * 9000) for kind in ("write", "sync")),
            ]
        plan = NodePlan(Incarnation(configuration={}, operations=operations), ["kill", "power", "torn", "hole"], {})
        deferred = sum(entry.expand is not None for entry in plan.entries)
        trails = {entry.experiment.trail for entry in iter(plan.pop, None)}
        return deferred, trails, {cell for entry in plan.entries for cell in entry.cells}

    (_, *eager), (deferred, *lazy) = experiments(0), experiments(5000)
    assert (deferred, lazy) == (16, eager)  # One for each site and each mode that may apply there.


def test_a_damaged_long_value_is_not_taken_for_the_original():
    registers = Registers(None, Abilities(long_values=True), seed=0)
    text = str(registers.pad(12))
    assert registers.unpad(text) == 12
    assert all(registers.unpad(bad) != 12 for bad in (text[:-1], text + "0", text[:9] + "\0" + text[10:], ""))
