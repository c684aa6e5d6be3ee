"""Durability: every acknowledged write is present in the final reads.

Isolation levels without real time allow a read to be ordered in the past, so they cannot reveal a lost commit. This
check is independent of the level. It covers lists, registers and sets, inside or outside transactions.

Invariant: a write is lost only if every final read of its key misses it, so one lagging replica causes no report.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.findings import NEVER
from seatrial.checkers.problems import RETURNED_LATER
from seatrial.checkers.txn.ops import READ, TRANSACTION, Identity, identity, shown, shown_identity, value_of
from seatrial.history import History, Json, Op, OpType
from seatrial.text.wording import plural

LOST_WRITE: Final = "lost-write"
DURABLE_OPERATIONS: Final = frozenset({TRANSACTION, "read", "write", "cas", "delete", "add", "broadcast"})
QUIET_NS_MIN: Final = 900_000_000  # A read that follows the last write sooner is not a final read.
_EXAMPLES_MAX: Final = 5
_ACKNOWLEDGEMENTS_MAX: Final = 2000


class _Access(NamedTuple):
    """One read or write of a key. `ended` is None for a write with an unknown outcome."""

    begun: Op
    ended: Op | None
    value: Json


@dataclass(slots=True)
class _Key:
    accumulates: bool = False  # a list or a set, as opposed to a register
    writes: list[_Access] = field(default_factory=list)
    reads: list[_Access] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Durability:
    """The checker of lost writes. `initial` is the value of a register before its first write.

    For an excerpt of a history, `only_keys` are the keys whose final reads it has, and `acknowledged` counts the writes
    to check in the whole history. Unless `trusts_last_reads`, a history without a fault phase has no final reads but
    those that are marked. Without `has_invocations`, the invocations were inferred, and are too early.
    """

    initial: Json = None
    only_keys: Collection[Identity] | None = None
    acknowledged: int = 0
    trusts_last_reads: bool = True
    has_invocations: bool = True
    has_real_time: bool = True
    name = "durability"

    def check(self, evidence: Evidence) -> Verdict:
        keys = _accesses(evidence)
        if self.only_keys is not None:
            keys = {key: here for key, here in keys.items() if key in self.only_keys}
        quiet = max((one.begun.index for here in keys.values() for one in here.writes), default=-1)
        lost: list[tuple[Identity, _Access, _Access]] = []
        checked = 0
        for key, here in keys.items():
            final = _final_reads(here.reads, quiet, evidence.duration_ns)
            is_marked = any(is_marked_final(one.begun, one.ended) for one in final)
            if final and (is_marked or evidence.duration_ns or self.trusts_last_reads):
                # A read that is marked as final follows every write, even if its invocation was not recorded.
                begin = NEVER if is_marked and not self.has_invocations else final[-1].begun.index
                due = [one for one in here.writes if one.ended and one.ended.index < begin]
                checked += len(due)
                missing = _missing_elements(due, final) if here.accumulates else self._overwritten(due, here, final)
                lost += [(key, write, final[-1]) for write in missing]
        checked = self.acknowledged or checked
        stats: dict[str, Json] = {"acknowledged": checked, "anomalies": {LOST_WRITE: len(lost)} if lost else {}}
        if not checked:
            reason = "nothing to check: no acknowledged write is followed by a final read of its key"
            return Verdict(checker=self.name, validity=Validity.UNKNOWN, reason=reason, stats=stats)
        anomalies = (_anomaly(lost, checked),) if lost else ()
        stats |= {"keys": [*dict.fromkeys(key for key, _, _ in lost if type(key) is str)]} if lost else {}
        validity = Validity.INVALID if lost else Validity.VALID
        return Verdict(checker=self.name, validity=validity, anomalies=anomalies, stats=stats)

    def _overwritten(self, due: Sequence[_Access], here: _Key, final: Sequence[_Access]) -> list[_Access]:
        """Return the lost writes of a register.

        `due` holds the acknowledged writes to check, and `final` holds the final reads. A write is lost if the final
        reads return only older values. A value is older if its write was acknowledged before this write began.
        """
        values = {identity(read.value) for read in final}
        ends = [one.ended.index if one.ended else NEVER for one in here.writes if identity(one.value) in values]
        if not ends and not values <= {identity(None), identity(self.initial)}:
            return []  # a value that was never written is a different anomaly
        if ends and not self.has_real_time:
            return []  # any write may have been the last
        latest = max(ends, default=-1)
        return [one for one in due if one.begun.index > latest]


def with_lost_writes(verdict: Verdict, durability: Verdict) -> Verdict:
    """Return the verdict of another checker, with the lost writes that `Durability` found as its first anomaly.

    A key that lost a write is also not linearizable. `stats["consequences"]` counts such anomalies, so that
    `verdict_text.anomaly_count` counts each defect once, and those that are listed get `detail["caused_by"]`. A read
    that missed a value which a later read returned is no such consequence.
    """
    if not durability.anomalies:
        return verdict
    keys, counts = {*durability.stats["keys"]}, verdict.stats.get("anomalies", {})
    lost = durability.stats["anomalies"][LOST_WRITE]
    implied = {"nonlinearizable": len(keys) or 1, "lost": lost}
    others = (
        replace(one, detail={**one.detail, "caused_by": LOST_WRITE})
        if one.name in implied and (one.key is None or one.key in keys) and RETURNED_LATER not in one.detail
        else one
        for one in verdict.anomalies
    )
    implied_cycles = {"G-single-realtime": lost, "incompatible-order": len(keys)}
    consequences = sum(min(most, counts.get(name, 0)) for name, most in (implied | implied_cycles).items())
    stats = {
        **verdict.stats,
        "anomalies": {LOST_WRITE: lost, **counts},
        "consequences": max(consequences, verdict.stats.get("consequences", 0)),
    }
    return replace(verdict, validity=Validity.INVALID, anomalies=(*durability.anomalies, *others), stats=stats)


def describe_losses(
    acknowledgements: Sequence[Op], total: int | None, noun: str, fate: str = "lost"
) -> tuple[str, dict[str, Json]]:
    """Summarize how many acknowledged writes were lost, and when they were acknowledged.

    Return a sentence, and the same figures as a dict for `Anomaly.detail`. `acknowledgements` holds the `ok` events of
    the lost writes. `total` is the number of all acknowledged writes, if known. `noun` and `fate` are words for the
    sentence, such as "record" and "lost".
    """
    first, last = (pick(acknowledgements, key=lambda op: op.index) for pick in (min, max))
    count = len(acknowledgements)
    span = f"at {_moment(first)}" if _moment(first) == _moment(last) else f"at {_moment(first)} to {_moment(last)}"
    subject = plural(count if total is None else total, f"acknowledged {noun}")
    if total is not None:
        subject = f"the only acknowledged {noun}" if total == 1 else f"{count:,} of {subject}"
    detail: dict[str, Json] = {"lost": count, "first_ns": first.time_ns, "last_ns": last.time_ns}
    if isinstance(first, Op):  # Only a run has faults to which the writes can be related.
        detail["acknowledgements"] = sorted(op.index for op in acknowledgements)[:_ACKNOWLEDGEMENTS_MAX]
    text = f"{subject} {'is' if count == 1 else 'are'} {fate} (acknowledged {span})"
    return text, detail if total is None else detail | {"acknowledged": total}


def with_loss_summary(
    anomalies: Sequence[Anomaly], name: str, history: History, total: int | None = None, noun: str = "record"
) -> list[Anomaly]:
    """Return the anomalies with a summary of the lost writes at the front.

    The anomalies called `name` each report one lost write. The earliest of them is moved to the front, and its message
    gets their number and time span. See `describe_losses` for `total` and `noun`.

    In each of these anomalies, the first `ok` event must be the acknowledgement of the lost write.
    """
    losses = [
        (next(history[index] for index in sorted(one.ops) if history[index].type is OpType.OK), one)
        for one in anomalies
        if one.name == name
    ]
    if not losses:
        return [*anomalies]
    acknowledgement, first = min(losses, key=lambda loss: loss[0].index)
    text, detail = describe_losses([op for op, _ in losses], total, noun)
    summary = replace(
        first, message=f"{text}: {first.message}", time_ns=acknowledgement.time_ns, detail={**first.detail, **detail}
    )
    return [summary, *(one for one in anomalies if one is not first)]


def _accesses(evidence: Evidence) -> dict[Identity, _Key]:
    keys: dict[Identity, _Key] = defaultdict(_Key)
    ok, fail = OpType.OK, OpType.FAIL
    for begun, ended in evidence.history.pairs():
        if ended is not None and ended.type is not ok:
            if ended.type is fail:
                continue
            ended = None
        for part in reads_and_writes(begun, ended):
            if part[0] != READ:
                here = keys[identity(part[1])]
                here.accumulates |= part[0] != "w"
                here.writes.append(_Access(begun, ended, value_of(part)))
            elif ended is not None:
                keys[identity(part[1])].reads.append(_Access(begun, ended, value_of(part)))
    return keys


def reads_and_writes(begun: Op, ended: Op | None) -> Iterator[Sequence[Json]]:
    """Yield the reads and writes of an operation, treating a single operation as a transaction of one."""
    if begun.f == TRANSACTION:
        parts = begun.value if ended is None or ended.value is None else ended.value
        yield from (part for part in parts if type(part) is list and len(part) > 1) if type(parts) is list else ()
    elif begun.f == "read":
        yield READ, begun.key, ended and ended.value
    elif begun.f in ("write", "delete"):
        yield "w", begun.key, begun.value if begun.f == "write" else None
    elif begun.f == "cas" and isinstance(begun.value, list | tuple) and len(begun.value) == 2:
        yield "w", begun.key, begun.value[1]
    elif begun.f in ("add", "broadcast"):
        yield "add", begun.key, begun.value


def is_marked_final(begun: Op, ended: Op | None) -> bool:
    """Return whether an operation has Jepsen's `final?` flag, which only the events of a history file can have."""
    return bool(getattr(begun, "final", None) or getattr(ended, "final", None))


def _final_reads(reads: Sequence[_Access], quiet: int, duration_ns: int) -> Sequence[_Access]:
    """Return the reads that show a key's final state.

    These began after the last write, which has the history index `quiet`, and after the fault phase, which lasted
    `duration_ns`. If there was no fault phase, they are the reads that are marked as final, or else the last read and
    those that are concurrent with it.
    """
    if not duration_ns:
        marked = [one for one in reads if is_marked_final(one.begun, one.ended)]
        return marked or [one for one in reads if one.ended and one.ended.index > reads[-1].begun.index]
    return [one for one in reads if one.begun.index > quiet and one.begun.time_ns >= duration_ns]


def _missing_elements(due: Sequence[_Access], final: Sequence[_Access]) -> list[_Access]:
    if any(type(read.value) not in (list, type(None)) for read in final):
        return []  # a counter, whose additions cannot be identified
    present = {identity(element) for read in final for element in read.value or ()}
    return [one for one in due if identity(one.value) not in present]


def _anomaly(lost: Sequence[tuple[Identity, _Access, _Access]], checked: int) -> Anomaly:
    rows = [(write.ended or write.begun, key, write, read) for key, write, read in lost]
    rows.sort(key=lambda row: row[0].index)
    text, detail = describe_losses([row[0] for row in rows], checked, "write", "missing from the final reads")
    examples = rows[:_EXAMPLES_MAX]
    values: dict[Identity, list[str]] = {}
    for _, key, write, _ in examples:
        values.setdefault(key, []).append(shown(write.value))
    listed = "; ".join(
        f"{_subject(key)} lost the value{'s' * (len(some) > 1)} {', '.join(some)}" for key, some in values.items()
    )
    more = f"; and {len(rows) - len(examples):,} more" if len(rows) > len(examples) else ""
    ops = {op.index for _, _, write, read in examples for op in (*write[:2], *read[:2]) if op is not None}
    return Anomaly(
        name=LOST_WRITE,
        message=f"{text}: {listed}{more}",
        ops=tuple(sorted(ops)),
        time_ns=rows[0][0].time_ns,
        detail=detail | {"missed_by": sorted({read.begun.index for _, _, _, read in examples})},
    )


def _subject(key: Identity) -> str:
    return "the store" if key == identity(None) else f"key {key if type(key) is str else shown_identity(key)}"


def _moment(op: Op) -> str:
    """Format when an event happened, for a message.

    An event of a Seatrial run is given in seconds. An event from another tool's file is given by its line, because the
    unit of its time is unknown.
    """
    return f"{op.time_ns / 1e9:.3f} s" if isinstance(op, Op) else op.place
