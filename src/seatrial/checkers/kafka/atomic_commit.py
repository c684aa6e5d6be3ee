"""Checks that a transaction's records and offset commit atomically, once, and as reported to its producer.

Operations under a producer's key:
    transact      Runs one transaction. The value is {"number", "writes": [partition, …], "offsets", "end"}, where "end"
                  is "commit", "abort" or "none". Each transaction has a higher number than the last. Transaction 7
                  writes the records "7.0", "7.1", and so on. If "offsets" is true, it also commits 7 as the offset of
                  the producer's consumer group. After a fatal error, the result is {"refused", "may_be_fenced"}.
    read-offset   ok: the stable committed offset of the consumer group, or -1
    fence         Fences the producer, which ends its open transaction. The result is that of `read-offset`.
Operations under a partition's key:
    read          ok: {"from", "to", "records": [[offset, text], …], "stable", "high_watermark"} of one fetch
    final-read    ok: all committed records

A transaction with an unknown outcome may commit or not, but only as a whole.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import NamedTuple

from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.findings import Findings, successes
from seatrial.history import Op, OpType


class _Transaction(NamedTuple):
    begun: Op
    commits: bool | None  # None if the outcome is unknown
    acknowledged: int | None  # index of the `ok` completion, if any


class AtomicCommit:
    """Checks that each transaction's records and offset are committed together or not at all."""

    name = "atomic-commit"

    def check(self, evidence: Evidence) -> Verdict:
        pairs = list(evidence.history.pairs())
        transactions = {
            begun.value["number"]: _transaction(begun, over) for begun, over in pairs if begun.f == "transact"
        }
        answered = [*successes(evidence.history, "read", "final-read", "read-offset", "fence")]
        reads = [over for _, over in answered if over.f == "read"]
        finals = {_partition(over): over for _, over in answered if over.f == "final-read"}
        is_whole = all(set(one.begun.value["writes"]) <= finals.keys() for one in transactions.values())
        there = Counter(text for final in finals.values() for _, text in final.value) if is_whole else None
        found = chain(
            _aborted_reads(transactions, [*reads, *finals.values()]),
            () if there is None else _effects(transactions, there),
            _reads(reads, finals),
            *(_offset(transactions, there, *pair) for pair in answered if pair[0].f in ("read-offset", "fence")),
            _refusals([over for _, over in pairs if over is not None and over.type is not OpType.OK]),
        )
        doubt = "" if is_whole else "some partitions have no final read, so a lost transaction cannot be ruled out"
        return Findings(self.name, found, listed_max=20).verdict({}, doubt=doubt)


def _transaction(begun: Op, over: Op | None) -> _Transaction:
    if begun.value["end"] != "commit" or (over is not None and over.type is OpType.FAIL):
        return _Transaction(begun, False, None)
    if over is None or over.type is OpType.INFO:
        return _Transaction(begun, None, None)
    return _Transaction(begun, True, over.index)


def _partition(op: Op) -> int:
    return int(str(op.key).rpartition("/")[2])


def _anomaly(name: str, message: str, *ops: Op) -> Anomaly:
    last = ops[-1]
    return Anomaly(name=name, message=message, ops=tuple(op.index for op in ops), key=last.key, time_ns=last.time_ns)


def _aborted_reads(transactions: Mapping[int, _Transaction], reads: Sequence[Op]) -> Iterator[Anomaly]:
    for read in reads:
        for offset, text in read.value["records"] if read.f == "read" else read.value:
            number = int(text.partition(".")[0])
            if transactions[number].commits is False:
                message = f"transaction {number} was not committed, but was read at offset {offset} of {read.key}"
                yield _anomaly("aborted-read", message, transactions[number].begun, read)


def _effects(transactions: Mapping[int, _Transaction], there: Counter[str]) -> Iterator[Anomaly]:
    for number, (begun, commits, _) in transactions.items():
        counts = [there[f"{number}.{place}"] for place in range(len(begun.value["writes"]))]
        if any(count > 1 for count in counts):
            yield _anomaly("effect-twice", f"a record of transaction {number} appears {max(counts)} times", begun)
        elif any(counts) and not all(counts):
            message = f"only {sum(counts)} of the {len(counts)} records of transaction {number} are present"
            yield _anomaly("torn-transaction", message, begun)
        elif commits and not all(counts):
            yield _anomaly(
                "lost-transaction", f"transaction {number} was committed, but none of its records is present", begun
            )


def _reads(reads: Sequence[Op], finals: Mapping[int, Op]) -> Iterator[Anomaly]:
    """Check each fetch against the final read of its partition, which `finals` holds.

    The fetched records must match. The last stable offset that the fetch reports must not exceed the high watermark.
    """
    for read in reads:
        first, end, stable = read.value["from"], read.value["to"], read.value["stable"]
        if stable > read.value["high_watermark"]:
            message = (
                f"{read.key} reported the last stable offset {stable}, beyond its high watermark "
                f"{read.value['high_watermark']}"
            )
            yield _anomaly("stable-beyond-the-end", message, read)
        final = finals.get(_partition(read))
        if final is None:
            continue
        expected = [record for record in final.value if first <= record[0] < end]
        if read.value["records"] != expected:
            message = (
                f"offsets {first} to {end} of {read.key} were read as {read.value['records']}, but as {expected} in "
                "the final read"
            )
            yield _anomaly("inconsistent-read", message, final, read)


def _offset(
    transactions: Mapping[int, _Transaction], there: Counter[str] | None, asked: Op, read: Op
) -> Iterator[Anomaly]:
    """Check that the consumer offset returned by `read` is the one that the last committed transaction set.

    `asked` is the invocation of the read. `there` counts the records in the final log, or is None if the log was not
    read completely. A transaction with an unknown outcome counts as committed if its records are in that log.
    """
    may_be = {-1}
    for number, (begun, commits, acknowledged) in transactions.items():
        if begun.key != read.key or not begun.value["offsets"] or begun.index > read.index:
            continue
        counts = commits
        if commits is None and there is not None and begun.value["writes"]:
            counts = f"{number}.0" in there
        is_over = read.f == "fence" or (acknowledged is not None and acknowledged < asked.index)
        if counts and is_over:
            may_be = {number}
        elif counts is not False:
            may_be.add(number)
    if read.value < min(may_be):
        message = f"the stable offset of {read.key} was {read.value} after {min(may_be)} had been committed"
        yield _anomaly("stale-offset", message, read)
    elif read.value not in may_be:
        message = f"the stable offset of {read.key} was {read.value}, which no committed transaction has"
        yield _anomaly("aborted-offset", message, read)


def _refusals(failed: Sequence[Op]) -> Iterator[Anomaly]:
    """Check that a producer gets a fatal error only if a new instance replaced it or its transaction timed out.

    In particular, neither a request from an old instance (a zombie) nor the producer's own retry may fence it.
    """
    for over in failed:
        if over.value and over.value["refused"] and not over.value["may_be_fenced"]:
            message = f"{over.key} was not replaced and did not time out, but failed with: {over.error}"
            yield _anomaly("refused-without-cause", message, over)
