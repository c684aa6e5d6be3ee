"""Recordings of small imaginary stores, for testing the plan and the grouping without processes."""

from seatrial.harness.environments.local.persistence import Operation
from seatrial.harness.explore.records import Incarnation, Phase, Step
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import OpType

LOG, SNAPSHOT, RECORD_BYTES = 1, 2, 5000


def log_store(*, syncs=True, writes=6):
    """Return the recording of a store that appends each write to a log, and then saves a snapshot."""
    operations = [Operation("create", "log", LOG, new=(0, "log"), phase=Phase.FIRST_BOOT.value)]
    steps = []
    for number in range(writes):
        sent = len(operations)
        data = bytes([number % 255 + 1]) * RECORD_BYTES
        operations.append(
            Operation("write", "log", LOG, offset=number * RECORD_BYTES, data=data, phase=Phase.STEADY.value)
        )
        operations += [Operation("sync", "log", LOG, phase=Phase.STEADY.value)] * syncs
        steps.append(Step(Request("write", f"k{number}", number), Completion(type=OpType.OK), sent, len(operations)))
    snapshot = [
        Operation("create", "new", SNAPSHOT, new=(0, "new")),
        Operation("write", "new", SNAPSHOT, data=b"snapshot"),
        *[Operation("sync", "new", SNAPSHOT)] * syncs,
        Operation("rename", "new", SNAPSHOT, old=(0, "new"), new=(0, "snapshot"), target="snapshot"),
    ]
    operations += [one._replace(phase="maintenance: snapshot") for one in snapshot]
    return Incarnation(configuration={}, operations=operations, steps=steps, set_up_at=0)


def recovery_from(state):
    """Return the recording of a start that only reads the files of a state."""
    reads = [Operation(kind, "log", LOG, phase=Phase.RECOVERY.value) for kind in ("stat", "open", "read")]
    operations = [*state.operations, *reads]
    return Incarnation(configuration={}, operations=operations, first=len(state.operations), steps=list(state.steps))
