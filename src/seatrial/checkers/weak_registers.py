"""Checkers of registers whose reads may be stale: eventual consistency, session guarantees and sequential consistency.

Each level includes the weaker ones. A session is a series of operations of one client, and ends at an error, because
the client may then lose its state. The values written to a key must be unique.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from typing import Any, Final

import msgspec

from seatrial.checkers.base import Anomaly, Checker, Evidence, Validity, Verdict
from seatrial.checkers.durability import QUIET_NS_MIN, is_marked_final
from seatrial.checkers.findings import Findings
from seatrial.checkers.interleaving import conflict
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.columns import REGISTER_OPERATIONS, MalformedHistory, columns_by_key
from seatrial.checkers.sessions import SEARCH_LIMIT, Sessions, steps_of, unordered
from seatrial.checkers.txn.checker import Transactional
from seatrial.checkers.txn.ops import TRANSACTION, Identity, identity, shown
from seatrial.checkers.txn.rw_register import RwRegister
from seatrial.checkers.txn.search import SearchTooLong
from seatrial.history import History, Json, Op, OpType

LINEARIZABLE: Final = "linearizable"
REGISTER_LEVELS: Final = (LINEARIZABLE, "sequential", "sessions", "eventual")


def register_checkers(level: str) -> Sequence[Checker]:
    """Return the checkers of one of `REGISTER_LEVELS`."""
    if level == LINEARIZABLE:
        return (Linearizability(),)
    return (
        (Convergence(),)
        if level == "eventual"
        else (Convergence(in_order=True), SessionOrder(level, ignores_deleted_keys=True))
    )


@dataclass(frozen=True, slots=True)
class WeakRegisters:
    """All checks of one weak level, for a history file. Only `eventual` requires that it ends with final reads."""

    name: str
    initial: Json = None

    def check(self, evidence: Evidence) -> Verdict:
        evidence = replace(evidence, history=evidence.history.select(lambda op: op.f in REGISTER_OPERATIONS))
        try:
            columns_by_key(evidence.history)
        except MalformedHistory as error:
            return Verdict(checker=self.name, validity=Validity.UNKNOWN, reason=str(error))
        converged = Convergence(in_order=self.name != "eventual", initial=self.initial).check(evidence)
        if self.name == "eventual":
            return converged
        ordered = SessionOrder(self.name, self.initial).check(evidence)
        return converged if converged.anomalies and not ordered.anomalies else ordered


@dataclass(slots=True)
class _Register:
    attempts: dict[Identity, Op] = field(default_factory=dict)  # the writes that may have happened, by value
    acknowledged: list[tuple[Op, Op]] = field(default_factory=list)
    reads: list[tuple[Op, Op]] = field(default_factory=list)
    # For a value, an acknowledged write whose session had read or written that value before.
    overwritten: dict[Identity, Op] = field(default_factory=dict)
    repeated: set[Identity] = field(default_factory=set)  # the values that more than one write may have put there


@dataclass(frozen=True, slots=True)
class Convergence:
    """Reads return only written values, and in the end all replicas agree and hold every key that was written.

    Any write of a key may win. With `in_order`, a write must win over the values that its session saw before.
    A deletion must win over a value that its node showed before it, and no longer showed afterwards.
    """

    in_order: bool = False
    initial: Json = None
    name = "convergence"

    def check(self, evidence: Evidence) -> Verdict:
        found = Findings(self.name)
        registers = _registers(in_sessions(evidence.history))
        quiet_ns = QUIET_NS_MIN + max((op.time_ns for op in evidence.history if op.f != "read"), default=0)
        checked = 0
        for key, here in registers.items():
            for begun, ended in here.reads:
                writer = here.attempts.get(identity(ended.value))
                if ended.value not in (None, self.initial) and (writer is None or writer.index > ended.index):
                    message = f"key {key} was read as {shown(ended.value)}, which no write had put there"
                    found.add("unexpected", message, begun, ended)
            if final := _final_reads(here.reads, quiet_ns):
                checked += bool(here.acknowledged)
                self._check_final(here, final, found)
            elif here.acknowledged:
                found.undecided.append(f"key {key} was not read after a quiet period")
        if not checked:
            found.undecided.append("nothing to check: no acknowledged write is followed by a final read of its key")
        return found.verdict({"keys": checked})

    def _check_final(self, here: _Register, final: Sequence[tuple[Op, Op]], found: Findings) -> None:
        begun, ended = final[0]
        value = identity(ended.value)
        is_initial = ended.value in (None, self.initial)
        later = None if is_initial or value in here.repeated else here.overwritten.get(value)
        if other := next((pair for pair in final if identity(pair[1].value) != value), None):
            held = " and ".join(map(_held, (ended, other[1])))
            writers = [here.attempts.get(identity(read.value)) for read in (ended, other[1])]
            acknowledgements = [done for write, done in here.acknowledged if write in writers]
            ops = [*filter(None, writers), *acknowledgements, begun, ended, *other]
            found.add("diverged", f"after the quiet period, key {ended.key} is {held}", *ops)
        elif is_initial and here.acknowledged and value not in here.attempts:
            write = here.acknowledged[-1]
            found.add("lost-write", f"key {ended.key} lost the value {shown(_new(write[0]))}", *write, begun, ended)
        elif deletion := _deletion_of(ended.value, here):
            message = f"key {ended.key} was deleted and then read as missing, but ends as {shown(ended.value)} again"
            found.add("lost-delete", message, *deletion, begun, ended)
        elif self.in_order and later:
            message = (
                f"key {ended.key} lost the value {shown(_new(later))}: it ends as {shown(ended.value)}, which the "
                "same session had seen before that write"
            )
            found.add("lost-write", message, later, begun, ended)


def _deletion_of(value: Json, here: _Register) -> Sequence[Op]:
    """Return the events of a deletion that was seen to remove this value from its node, if there is one.

    Any other deletion may have been concurrent with the write, which is then allowed to win.
    """
    deletions = [(begun, ended) for begun, ended in here.acknowledged if begun.f == "delete"]
    if value is None or identity(value) in here.repeated or not deletions:
        return ()
    deletion, acknowledgement = deletions[-1]
    if acknowledgement.node is None:  # Its reads may have gone to other replicas.
        return ()
    reads = [(begun, ended) for begun, ended in here.reads if ended.node == acknowledgement.node]
    before = [ended.value for _, ended in reads if ended.index < deletion.index]
    after = [ended.value for begun, ended in reads if begun.index > acknowledgement.index]
    return (deletion, acknowledgement) if before[-1:] == [value] and None in after else ()


def _final_reads(reads: Sequence[tuple[Op, Op]], quiet_ns: int) -> list[tuple[Op, Op]]:
    """Return the reads that are marked as final, or else the last read of each node after the quiet period."""
    if marked := [pair for pair in reads if is_marked_final(*pair)]:
        return marked
    last = {}
    for begun, ended in reads:
        if begun.time_ns >= quiet_ns:
            last[ended.node, ended.client if ended.node is None else None] = begun, ended
    return [*last.values()]


def _held(read: Op) -> str:
    return shown(read.value) + (f" for client {read.client}" if read.node is None else f" on node {read.node}")


def _new(write: Op) -> Json:
    if write.f == "delete":
        return None
    return write.value[1] if write.f == "cas" else write.value


def _registers(history: History) -> dict[str | None, _Register]:
    registers: dict[str | None, _Register] = defaultdict(_Register)
    seen: dict[tuple[int, str | None], set[Identity]] = defaultdict(set)  # by session and key, since its last write
    for begun, ended in history.pairs():
        here, is_ok = registers[begun.key], ended is not None and ended.type is OpType.OK
        if begun.f != "read" and (ended is None or ended.type is not OpType.FAIL):
            value = identity(_new(begun))
            if here.attempts.setdefault(value, begun) is not begun:
                here.repeated.add(value)
        if ended is None or not is_ok:
            continue
        if begun.f == "read":
            here.reads.append((begun, ended))
            seen[begun.client, begun.key].add(identity(ended.value))
        else:
            here.acknowledged.append((begun, ended))
            if begun.f == "cas" and begun.value[0] != begun.value[1]:
                seen[begun.client, begun.key].add(identity(begun.value[0]))
            here.overwritten |= dict.fromkeys(seen[begun.client, begun.key], begun)
            seen[begun.client, begun.key] = {identity(_new(begun))}
    return registers


@dataclass(frozen=True, slots=True)
class SessionOrder:
    """Checks the order of operations within sessions. `name` is "sessions" or "sequential".

    A read that finds a deleted key missing may precede its write or follow its deletion, so it shows no order.
    """

    name: str
    initial: Json = None
    ignores_deleted_keys: bool = False

    def check(self, evidence: Evidence) -> Verdict:
        verdict = self._check_order(evidence)
        has_reads = any(op.f in ("read", "cas") and op.type is OpType.OK for op in evidence.history)
        if verdict.validity is not Validity.UNKNOWN or not has_reads:
            return verdict
        # If values repeat or the search gives up, the strongest level can still prove this one.
        linear = Linearizability(initial=self.initial).check(evidence)
        return replace(linear, checker=self.name) if linear.validity is Validity.VALID else verdict

    def _check_order(self, evidence: Evidence) -> Verdict:
        history = in_sessions(evidence.history)
        deleted = {op.key for op in history if op.f == "delete"} if self.ignores_deleted_keys else set()
        if deleted:
            history = history.select(lambda op: op.key not in deleted)
        verdict = replace(Sessions(self.initial).check(Evidence(history=history)), checker=self.name)
        if self.name == "sessions" or verdict.validity is not Validity.VALID:
            return verdict
        registers = [*columns_by_key(history, initial=self.initial).values()]
        try:
            members = conflict(steps_of(registers, history), is_cas_atomic=True)
        except SearchTooLong:
            anomalies = self._cycles(history)
        else:
            if not members:
                return verdict
            anomalies = self._cycles(history) or (unordered(members, registers, history),)
        return Findings(self.name, anomalies).verdict(
            {**verdict.stats, "anomalies": len(anomalies)}, doubt=SEARCH_LIMIT
        )

    def _cycles(self, history: History) -> Sequence[Anomaly]:
        """Return the violations that involve no mismatch, with the explanations of the transaction checker.

        Sequential consistency is strong session serializability of transactions that have one operation each.
        """
        checker = Transactional(
            name=self.name,
            operations=RwRegister.operations,
            objects=partial(RwRegister, initial=self.initial),
            consistency="strong-session-serializable",
        )
        return checker.check(Evidence(history=_rewritten(history, _as_transaction))).anomalies


def _as_transaction(op: Op, request: Op) -> dict[str, Json]:
    steps = [] if op.f == "read" else [["w", request.key, _new(request)]]
    if op.f in ("read", "cas"):
        observed = op.value if op.f == "read" else request.value[0]
        steps.insert(0, ["r", request.key, observed if op.type is OpType.OK else None])
    return {"f": TRANSACTION, "value": steps}


def in_sessions(history: History) -> History:
    """Return the history with a new client for each client after each of its errors."""
    errors = Counter[int]()
    unused = 1 + max((op.client for op in history if type(op.client) is int), default=0)
    successors: dict[tuple[int, int], int] = defaultdict(count(unused).__next__)

    def session(op: Op, _: Op) -> dict[str, Json]:
        client = successors[op.client, errors[op.client]] if errors[op.client] else op.client
        errors[op.client] += op.type is OpType.FAIL and op.error != "mismatch"
        return {"client": client}

    return _rewritten(history, session)


def _rewritten(history: History, changes: Callable[[Op, Op], dict[str, Json]]) -> History:
    """Return a copy of a history. `changes` takes each event and its invocation, and returns the fields to replace."""
    ops = []
    requests: list[int] = []
    for op, request in history.answered():
        copy: Any = replace if isinstance(op, Op) else msgspec.structs.replace  # the events of a file are structs
        ops.append(copy(op, **changes(op, request or op)))
        requests += [-1] * (op.index - len(requests))
        requests.append(-1 if request is None else request.index)
    return History.paired(ops, requests)
