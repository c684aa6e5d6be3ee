"""Judges the requests that a run sent to the healed cluster outside its history: fresh values and late retries."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.base import Anomaly, Verdict
from seatrial.checkers.findings import Findings
from seatrial.history import Json, Op

AUDIT: Final = "recovery-audit"
INVISIBLE_WRITE: Final = "invisible-write"
READ_ONLY_NODES: Final = "read_only_nodes"  # a key of the verdict's statistics
UNCHECKED_WRITES: Final = "unchecked_writes"  # another one
ACKNOWLEDGED_BY: Final = "acknowledged_by"  # another one, if every node was sent writes and all keys were written


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleRead:
    """A read that did not return a fresh value. If reads may be stale, it was repeated for `waited_s`."""

    key: str | None
    written: Json
    writer: int | None
    read: Json
    reader: int | None
    waited_s: float = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LateRetry:
    """A session's write of `first`, which was sent again after `second` had replaced it, and the value read then.

    `after` names the last fault.
    """

    key: str | None
    first: Json
    second: Json
    read: Json
    after: str
    time_ns: int

    @property
    def was_applied_again(self) -> bool:
        return bool(self.read == self.first)


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditRecord:
    """The observations of an audit.

    Attributes:
        unchecked_writes: The failed writes whose keys were not checked for a lock, because of a limit or a quota.
        refusals: A sentence for each step at which requests failed until the timeout.
        acknowledged_by: The nodes that acknowledged a write themselves, instead of refusing or redirecting it.
        retries: The late retries, or None if the system has no sessions.
        advice: The words that tell the user how to raise the timeout, if that could help.
        events: If a read was stale, the operations of the audit. They serve only to explain it.
    """

    keys: int = 0
    requests: int = 0
    unchecked_writes: int = 0
    stale_reads: Sequence[StaleRead] = ()
    refusals: Sequence[str] = ()
    read_only_nodes: Sequence[int] = ()
    acknowledged_by: Sequence[int] = ()
    retries: Sequence[LateRetry] | None = None
    advice: str = ""
    events: Sequence[Op] = ()


def verdict_of_audit(record: AuditRecord) -> Verdict:
    """Return UNKNOWN for a refusal, and INVALID for a value that stayed invisible or was applied twice."""
    found = Findings(AUDIT, [_invisible_write(read, record.advice) for read in record.stale_reads])
    stats: dict[str, Json] = {"keys": record.keys, "requests": record.requests}
    if record.unchecked_writes:
        stats[UNCHECKED_WRITES] = record.unchecked_writes
    if record.read_only_nodes:
        stats[READ_ONLY_NODES] = list(record.read_only_nodes)
    if record.acknowledged_by and not record.refusals:
        stats[ACKNOWLEDGED_BY] = list(record.acknowledged_by)
    if record.retries is not None:
        found.extend(_applied_twice(retry) for retry in record.retries if retry.was_applied_again)
        stats["retries"] = len(record.retries)
    return found.verdict(stats, doubt="; ".join(record.refusals))


def _invisible_write(stale: StaleRead, advice: str) -> Anomaly:
    seen = "no value" if stale.read is None else repr(stale.read)
    remark = f" ({advice})" if advice else ""
    when = f"{stale.waited_s:g} s later{remark}" if stale.waited_s else "afterwards"
    return Anomaly(
        name=INVISIBLE_WRITE,
        message=f"while no fault was active, {_named(stale.writer)} acknowledged the value {stale.written} for key "
        f"{stale.key}, but {_named(stale.reader)} returned {seen} {when}",
        key=stale.key,
        node=stale.reader,
        detail={"written": stale.written, "written_through": stale.writer, "read": stale.read},
    )


def _applied_twice(retry: LateRetry) -> Anomaly:
    message = (
        f"after {retry.after}, a write of {retry.first} to key {retry.key} was sent again with the same session and "
        f"sequence number; it was applied a second time, and replaced the later value {retry.second}"
    )
    return Anomaly(name="retry-applied-twice", message=message, key=retry.key, time_ns=retry.time_ns)


def _named(node: int | None) -> str:
    return "the system" if node is None else f"node {node}"
