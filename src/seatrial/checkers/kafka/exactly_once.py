"""Checks exactly-once processing: each input has its whole effect once, and no aborted output is read.

A transaction consumes records from an input topic, writes each to two partitions of an output topic with the
transaction's name attached ("7:name"), and commits its input offsets. The operations are:

    append      ok: [offset, value]
    transform   {"name", "inputs", "commits"}; ok: committed or aborted as requested; fail: not committed
    poll        the records that a `read_committed` consumer received
    finish      ok: the whole output after all inputs were processed, {partition: [[offset, "value:name"], …]}

A transaction with an unknown outcome may be present or not, but only as a whole.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, TypedDict

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.durability import with_loss_summary
from seatrial.checkers.findings import Findings, successes
from seatrial.checkers.linear.columns import MalformedHistory
from seatrial.checkers.schemas import APPENDED, RECORDS, RECORDS_BY_PARTITION, Shape, require_answers
from seatrial.history import History, Json, OpType
from seatrial.text.wording import plural

TRANSACTION_OPERATIONS: Final = frozenset({"append", "transform", "poll", "assign", "finish"})
COPIES: Final = 2  # outputs per input, each in a different partition


class _Transform(TypedDict):
    name: Any
    inputs: list[Any]
    commits: Any


_TRANSFORM: Final = Shape(_Transform, '{"name": …, "inputs": […], "commits": …}')
_TRANSFORM_OF_NOTHING: Final = _TRANSFORM._replace(kind=dict)
_ANSWERS: Final = {"append": APPENDED, "poll": RECORDS, "finish": RECORDS_BY_PARTITION}


class _Seen(NamedTuple):
    """An output record and the operation that observed it."""

    partition: str
    offset: int
    value: str
    transaction: str
    op: int


class _Transaction(NamedTuple):
    inputs: tuple[str, ...]
    commits: bool | None  # None if the outcome is unknown
    op: int


class ExactlyOnce:
    """Checks that each input record has its outputs exactly once."""

    name = "exactly-once"

    def check(self, evidence: Evidence) -> Verdict:
        history = evidence.history
        try:
            require_answers(history, _ANSWERS)
            transactions = _transactions(history)
        except MalformedHistory as error:
            return Verdict(checker=self.name, validity=Validity.UNKNOWN, reason=str(error))
        polled, finished = _outputs(history)
        found = [*_uncommitted(transactions, [*polled, *(finished or ())])]
        if finished is not None:
            found += [*_gone(polled, finished), *_effects(history, finished), *_torn(transactions, finished)]
        stats: dict[str, Json] = {
            "transactions": len(transactions),
            "aborted": sum(one.commits is False for one in transactions.values()),
            "outputs": len(finished or ()),
        }
        doubt = "the remaining input was not processed and read back at the end, so a lost output cannot be ruled out"
        findings = Findings(self.name, with_loss_summary(found, "lost-effect", history, noun="input"), listed_max=20)
        return findings.verdict(stats, doubt=doubt if finished is None else "")


def _transactions(history: History) -> Mapping[str, _Transaction]:
    """Return the transactions by name. Raises MalformedHistory, also for one that did not succeed."""
    found: dict[str, _Transaction] = {}
    for begun, over in history.pairs():
        if begun.f != "transform":
            continue
        latest = begun if over is None or over.value is None else over
        inputs = isinstance(latest.value, dict) and latest.value.get("inputs")
        (_TRANSFORM if inputs else _TRANSFORM_OF_NOTHING).parse(latest)
        if latest is not over or not inputs:
            continue
        commits: bool | None = bool(latest.value["commits"]) and latest.type is not OpType.FAIL
        if commits and latest.type is OpType.INFO:
            commits = None
        found[str(latest.value["name"])] = _Transaction(tuple(map(str, inputs)), commits, latest.index)
    return found


def _outputs(history: History) -> tuple[list[_Seen], list[_Seen] | None]:
    """Return the output records that consumers polled during the run, and those of the final read.

    The second item is None if no final read succeeded.
    """
    polled: list[_Seen] = []
    finished: list[_Seen] | None = None
    for begun, over in successes(history, "poll", "finish"):
        if begun.f == "poll":
            polled += _seen((begun.key or "").rpartition("/")[2], over.value, over.index)
        else:
            finished = [one for part, records in over.value.items() for one in _seen(str(part), records, over.index)]
    return polled, finished


def _seen(partition: str, records: Iterable[tuple[int, Json]], op: int) -> Iterator[_Seen]:
    for offset, text in records:
        value, _, name = str(text).partition(":")
        yield _Seen(partition, offset, value, name, op)


def _uncommitted(transactions: Mapping[str, _Transaction], seen: Iterable[_Seen]) -> Iterator[Anomaly]:
    reported: set[str] = set()
    for one in seen:
        known = transactions.get(one.transaction)
        if known is not None and known.commits is False and one.transaction not in reported:
            reported.add(one.transaction)
            message = (
                f"transaction {one.transaction} was not committed, but its record {one.value} was read at offset "
                f"{one.offset} of partition {one.partition}"
            )
            yield Anomaly(name="aborted-read", message=message, ops=(known.op, one.op))


def _gone(polled: Iterable[_Seen], finished: Iterable[_Seen]) -> Iterator[Anomaly]:
    """Check that every record that was read as committed is in the final output."""
    there = {(one.partition, one.offset): one for one in finished}
    for one in polled:
        last = there.get((one.partition, one.offset))
        if last is None or (last.value, last.transaction) != (one.value, one.transaction):
            instead = "nothing" if last is None else f"{last.value}:{last.transaction}"
            message = (
                f"{one.value}:{one.transaction} was read as committed at offset {one.offset} of partition "
                f"{one.partition}, but the final read returned {instead}"
            )
            yield Anomaly(name="committed-read-gone", message=message, ops=(one.op,))


def _effects(history: History, finished: Iterable[_Seen]) -> Iterator[Anomaly]:
    """Check that each acknowledged input record appears exactly once in each of its output partitions.

    `finished` holds the records of the output topic at the end of the run.
    """
    there: dict[str, list[_Seen]] = {}
    for one in finished:
        there.setdefault(one.value, []).append(one)
    for begun, over in successes(history, "append"):
        if str(over.value[1]) not in there:
            message = f"input {over.value[1]} was acknowledged at offset {over.value[0]}, but has no output"
            yield Anomaly(name="lost-effect", message=message, ops=(begun.index, over.index), key=begun.key)
    sends = [(str(begun.value), over) for begun, over in history.pairs() if begun.f == "append"]
    possible = {value for value, over in sends if over is None or over.type is not OpType.FAIL}
    for value, failure in sends:
        if failure and value in there and value not in possible:
            message = f"input {value} has an output, although its append had definitely failed"
            yield Anomaly(name="aborted-read", message=message, ops=(failure.index, there[value][0].op))
    for value, places in there.items():
        names = sorted({one.transaction for one in places})
        if len(names) > 1 or len(places) > COPIES:
            message = (
                f"input {value} has {plural(len(places), 'output')} instead of {COPIES}, from the transactions "
                f"{', '.join(names)}"
            )
            yield Anomaly(name="effect-twice", message=message, ops=(places[0].op,))


def _torn(transactions: Mapping[str, _Transaction], finished: Iterable[_Seen]) -> Iterator[Anomaly]:
    """Check that each transaction's output is either complete or absent."""
    there: dict[str, dict[str, set[str]]] = {}
    for one in finished:
        there.setdefault(one.transaction, {}).setdefault(one.value, set()).add(one.partition)
    for name, known in transactions.items():
        if known.commits and name not in there:
            message = f"transaction {name} was committed, but none of its outputs is present: {', '.join(known.inputs)}"
            yield Anomaly(name="lost-transaction", message=message, ops=(known.op,))
    for name, values in there.items():
        inputs = transactions[name].inputs if name in transactions else tuple(values)
        missing = [value for value in inputs if len(values.get(value, ())) < COPIES]
        if missing:
            ops = (transactions[name].op,) if name in transactions else ()
            message = f"transaction {name} is only partly present: some partitions lack {', '.join(missing)}"
            yield Anomaly(name="torn-transaction", message=message, ops=ops)
