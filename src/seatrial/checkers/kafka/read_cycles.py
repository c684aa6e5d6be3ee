"""Finds the transactions in a Jepsen Kafka history that read each other's records (Adya's G1c).

The loader has already split each transaction into appends and polls. Their completions keep the event number of the
original transaction, which is used here to group them again.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from seatrial.checkers.base import Anomaly, Validity, Verdict
from seatrial.checkers.findings import LISTED_MAX
from seatrial.checkers.formats.records import StoredOp
from seatrial.checkers.notation import whole
from seatrial.checkers.txn.cycles import cycles
from seatrial.checkers.txn.graph import WR, Dependencies, Edge
from seatrial.history import Json, OpType


def with_read_cycles(verdict: Verdict, ops: Sequence[StoredOp]) -> Verdict:
    """Return the verdict of the log checker, extended by the cycles of reads between transactions."""
    numbers: dict[Json, int] = {}
    done = [(numbers.setdefault(op.number, len(numbers)), op) for op in ops if op.type is OpType.OK]
    writers = {(op.key, repr(op.value[1])): number for number, op in done if op.f == "append" and _is_record(op.value)}
    reads: dict[tuple[int, int], tuple[StoredOp, Json]] = {}
    for number, op in done:
        for record in op.value if op.f == "poll" and type(op.value) is list else ():
            if _is_record(record) and (writer := writers.get((op.key, repr(record[1])))) is not None:
                reads.setdefault((writer, number), (op, record[1]))
    graph = Dependencies(len(numbers))
    for writer, reader in reads:
        graph.add(writer, reader, WR)
    found = [cycle for _, cycle in cycles(graph, graph.tangled())]
    if not found:
        return verdict
    return replace(
        verdict,
        validity=Validity.INVALID,
        anomalies=(*(_anomaly(cycle, reads) for cycle in found[:LISTED_MAX]), *verdict.anomalies),
        stats={**verdict.stats, "anomalies": {**verdict.stats.get("anomalies", {}), "G1c": len(found)}},
    )


def _is_record(value: Json) -> bool:
    return type(value) is list and len(value) == 2


def _anomaly(cycle: Sequence[Edge], reads: dict[tuple[int, int], tuple[StoredOp, Json]]) -> Anomaly:
    names = {edge.source: f"T{place}" for place, edge in enumerate(cycle, 1)}
    polls, edges = [], []
    for edge in cycle:
        poll, value = reads[edge.source, edge.target]
        source, target = names[edge.source], names[edge.target]
        why = (
            f"{target} (client {poll.client}, {poll.place}) polled {whole(value)} from {poll.key}, which {source} sent"
        )
        polls.append(poll)
        edges.append({"from": source, "to": target, "kind": "wr", "why": why})
    because = [f"{edge['from']} comes before {edge['to']}: {edge['why']}" for edge in edges]
    return Anomaly(
        name="G1c",
        message="; ".join(because),
        ops=tuple(sorted(poll.index for poll in polls)),
        time_ns=max(poll.time_ns for poll in polls),
        detail={"known_as": "circular information flow", "because": because, "edges": edges},
    )
