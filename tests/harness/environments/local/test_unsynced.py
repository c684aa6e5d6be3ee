"""A power failure leaves the same bytes in a real file as the surviving operations leave in memory."""

import os
import random

from seatrial.harness.environments.local.persistence import PAGE, Operation, read_file
from seatrial.harness.environments.local.unsynced import UnsyncedFile, writable

OFFSETS = (0, 2, PAGE - 6, PAGE, 2 * PAGE + 9, 5 * PAGE)


def generated(rng, time):
    if rng.random() < 0.4:
        return Operation("truncate", file=1, offset=rng.choice(OFFSETS), time=time)
    data = bytes([rng.choice(b"\0xyz")]) * rng.choice((1, 10, 5000))
    return Operation("write", file=1, offset=rng.choice(OFFSETS), data=data, time=time)


def perform(operations, descriptor):
    for operation in operations:
        if operation.kind == "truncate":
            os.ftruncate(descriptor, operation.offset)
        else:
            os.pwrite(descriptor, operation.data, operation.offset)


def test_reverting_generated_operations_restores_the_file_as_it_was_written_back(tmp_path):
    path = tmp_path / "file"
    for seed in range(300):
        rng = random.Random(seed)
        operations = [generated(rng, time) for time in range(1, rng.randint(4, 10))]
        synced = rng.randrange(len(operations))
        written_back = rng.randrange(synced, len(operations))
        path.write_bytes(b"old")
        with writable(str(path)) as descriptor:
            perform(operations[:synced], descriptor)
            file = UnsyncedFile(read_file(descriptor), operations[synced:])
            perform(operations[synced:written_back], descriptor)
            expected = path.read_bytes()
            perform(operations[written_back:], descriptor)
            file.revert(descriptor, last_sync=0, written_back_at=written_back + 0.5)
        assert path.read_bytes() == expected, seed
