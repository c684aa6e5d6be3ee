"""Checkers of registers whose reads may be stale: eventual consistency, session guarantees and sequential consistency.

Each level includes the weaker ones. A session is a series of operations of one client, and ends at an error, because
the client then connects to another node. The values written to a key must be unique.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from seatrial.checkers.base import Checker, Evidence, Verdict
from seatrial.checkers.findings import Findings
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.sessions import Sessions
from seatrial.checkers.txn.checker import Transactional
from seatrial.checkers.txn.ops import TRANSACTION, Identity, identity, shown
from seatrial.checkers.txn.rw_register import RwRegister
from seatrial.history import History, Json, Op, OpType

LINEARIZABLE: Final = "linearizable"
REGISTER_LEVELS: Final = (LINEARIZABLE, "sequential", "sessions", "eventual")
QUIET_NS_MIN: Final = 900_000_000  # A read that follows the last write sooner is not a final read.


def register_checkers(level: str) -> Sequence[Checker]:
    """Return the checkers of one of `REGISTER_LEVELS`."""
    if level == LINEARIZABLE:
        return (Linearizability(),)
    return (Convergence(),) if level == "eventual" else (Convergence(in_order=True), SessionOrder(level))


@dataclass(slots=True)
class _Register:
    attempts: dict[Identity, Op] = field(default_factory=dict)  # the writes that may have happened, by value
    acknowledged: list[tuple[Op, Op]] = field(default_factory=list)
    reads: list[tuple[Op, Op]] = field(default_factory=list)
    # For a value, an acknowledged write whose session had read or written that value before.
    overwritten: dict[Identity, Op] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Convergence:
    """Reads return only written values, and in the end all replicas agree and hold every key that was written.

    Any write of a key may win. With `in_order`, a write must win over the values that its session saw before.
    """

    in_order: bool = False
    name = "convergence"

    def check(self, evidence: Evidence) -> Verdict:
        found, registers = Findings(self.name), _registers(in_sessions(evidence.history))
        quiet_ns = QUIET_NS_MIN + max((op.time_ns for op in evidence.history if op.f != "read"), default=0)
        checked = 0
        for key, here in registers.items():
            for begun, ended in here.reads:
                writer = here.attempts.get(identity(ended.value))
                if ended.value is not None and (writer is None or writer.index > ended.index):
                    message = f"key {key} was read as {shown(ended.value)}, which no write had put there"
                    found.add("unexpected", message, begun, ended)
            final = {ended.node: (begun, ended) for begun, ended in here.reads if begun.time_ns >= quiet_ns}
            if final:
                checked += bool(here.acknowledged)
                self._check_final(here, list(final.values()), found)
            elif here.acknowledged:
                found.undecided.append(f"key {key} was not read after a quiet period")
        if not checked:
            found.undecided.append("nothing to check: no acknowledged write is followed by a final read of its key")
        return found.verdict({"keys": checked})

    def _check_final(self, here: _Register, final: Sequence[tuple[Op, Op]], found: Findings) -> None:
        begun, ended = final[0]
        if other := next((pair for pair in final if identity(pair[1].value) != identity(ended.value)), None):
            held = " and ".join(f"{shown(op.value)} on node {op.node}" for op in (ended, other[1]))
            found.add("diverged", f"after the quiet period, key {ended.key} is {held}", begun, ended, *other)
        elif ended.value is None and here.acknowledged:
            write = here.acknowledged[-1]
            found.add("lost-write", f"key {ended.key} lost the value {shown(_new(write[0]))}", *write, begun, ended)
        elif self.in_order and (later := here.overwritten.get(identity(ended.value))):
            message = (
                f"key {ended.key} lost the value {shown(_new(later))}: it ends as {shown(ended.value)}, which the "
                "same session had seen before that write"
            )
            found.add("lost-write", message, later, begun, ended)


def _new(write: Op) -> Json:
    return write.value[1] if write.f == "cas" else write.value


def _registers(history: History) -> dict[str | None, _Register]:
    registers: dict[str | None, _Register] = defaultdict(_Register)
    seen: dict[tuple[int, str | None], set[Identity]] = defaultdict(set)  # by session and key, since its last write
    for begun, ended in history.pairs():
        here, is_ok = registers[begun.key], ended is not None and ended.type is OpType.OK
        if begun.f != "read" and (ended is None or ended.type is not OpType.FAIL):
            here.attempts[identity(_new(begun))] = begun
        if ended is None or not is_ok:
            continue
        if begun.f == "read":
            here.reads.append((begun, ended))
            seen[begun.client, begun.key].add(identity(ended.value))
        else:
            here.acknowledged.append((begun, ended))
            here.overwritten |= dict.fromkeys(seen[begun.client, begun.key], begun)
            seen[begun.client, begun.key] = {identity(_new(begun))}
    return registers


@dataclass(frozen=True, slots=True)
class SessionOrder:
    """Checks the order of operations within sessions. `name` is "sessions" or "sequential".

    Sequential consistency is strong session serializability of transactions that have one operation each.
    """

    name: str

    def check(self, evidence: Evidence) -> Verdict:
        history = in_sessions(evidence.history)
        if self.name == "sessions":
            return Sessions().check(replace(evidence, history=history))
        checker = Transactional(
            name=self.name,
            operations=RwRegister.operations,
            objects=RwRegister,
            consistency="strong-session-serializable",
        )
        transactions = History.paired([_as_transaction(op, request or op) for op, request in history.answered()], None)
        verdict = checker.check(replace(evidence, history=transactions))
        return replace(verdict, stats={**verdict.stats, "consistency": self.name})


def _as_transaction(op: Op, request: Op) -> Op:
    is_ok = op.type is OpType.OK
    steps = [] if op.f == "read" else [["w", op.key, _new(request)]]
    if op.f != "write":
        steps.insert(0, ["r", op.key, None if not is_ok else op.value if op.f == "read" else request.value[0]])
    return replace(op, f=TRANSACTION, value=steps)


def in_sessions(history: History) -> History:
    """Return the history with a new client number for each client after each of its errors."""
    errors, unused = Counter[int](), 1 + max((op.client for op in history), default=0)
    ops = []
    for op in history:
        ops.append(replace(op, client=op.client + unused * errors[op.client]))
        errors[op.client] += op.type is OpType.FAIL and op.error != "mismatch"
    return History.paired(ops, None)
