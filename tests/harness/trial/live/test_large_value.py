"""A large value counts as read back only if it is whole."""

import pytest
from tests.harness.trial.live.in_memory import Bench, in_virtual_time

from seatrial.api import Failed
from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import added_up
from seatrial.harness.faults.plan import LARGE_VALUE_BYTES
from seatrial.harness.trial.judge.large_values import (
    counts_of_large_values,
    large_value_events,
    verdicts_of_large_values,
)
from seatrial.harness.trial.live.large_value import measured, read_large_value, write_large_value
from seatrial.harness.workloads.base import Completion
from seatrial.history import OpType

WHOLE = "42".rjust(LARGE_VALUE_BYTES)


def read(value):
    completion = measured(Completion(type=OpType.OK, value=value))
    return completion.type, completion.value


@pytest.mark.parametrize("form", ["{}", "{}\n", '"{}"'])
def test_a_whole_value_is_its_number(form):
    assert read(form.format(WHOLE)) == (OpType.OK, 42)


@pytest.mark.parametrize(
    "damaged", [WHOLE[:65_536], WHOLE[:-2], WHOLE + " ", WHOLE[:-1] + "\0", ""], ids=lambda value: len(value)
)
def test_a_damaged_value_is_a_failed_read_that_describes_it(damaged):
    kind, value = read(damaged)
    assert kind is OpType.FAIL and f"({len(damaged):,} of 2,097,152 bytes)" in value


@pytest.mark.parametrize(
    "number", [42, "42", 42.0, "42 ", "42".ljust(255), WHOLE[1:]], ids=lambda number: len(str(number))
)
def test_a_number_without_all_its_padding_shows_nothing(number):
    assert read(number) == (OpType.FAIL, None)


def varchar(text):
    """Store a text as SQL does in a column of 255 characters."""
    if text[255:].strip():
        raise Failed("too long")
    return text[:255]


class Values(dict):
    def __init__(self, stored):
        self.stored = stored

    def __setitem__(self, key, value):
        super().__setitem__(key, self.stored(str(value)))


STORES = {
    "whole": (str, str, ["large-values-read"]),
    "number": (int, str, []),
    "second word of a line": (lambda text: f"SET {text}".split(" ")[1], str, []),
    "varchar": (varchar, str, []),
    "drops a last space": (lambda text: text.removesuffix(" "), str, ["large-values-read"]),
    "halves the spaces": (lambda text: text.replace("  ", " "), str, []),
    "truncates": (lambda text: text[:65_536], str, ["damaged-value"]),
    "trims at a failover": (str, str.strip, []),
    "truncates at a failover": (str, lambda text: text[:65_536], ["damaged-value"]),
}


@pytest.mark.parametrize("name", STORES)
@in_virtual_time
async def test_a_store_may_trim_the_padding_but_not_truncate_the_value(name):
    stored, recovered, expected = STORES[name]
    async with Bench() as bench:
        await bench.stop()
        bench.values, bench.value_bytes_max = Values(stored), LARGE_VALUE_BYTES
        await write_large_value(bench.run, bench.workload)
        bench.values = {key: recovered(value) for key, value in bench.values.items()}
        await read_large_value(bench.run, bench.workload)
    events = large_value_events(bench.recorder.history)
    anomalies = [anomaly.name for verdict in verdicts_of_large_values(events) for anomaly in verdict.anomalies]
    whole_reads = bench.run.collected.observed.whole_reads if bench.run.collected.observed else ()
    counts = counts_of_large_values(events, Evidence(history=bench.recorder.history), whole_reads)
    assert [*anomalies, *(count.kind for count in added_up(counts))] == expected
