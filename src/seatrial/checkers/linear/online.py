"""Online checking of registers. It keeps only open operations and the recent operations of recent keys.

Invariant: a reported violation holds regardless of later events. A violation that needs much older operations is left
to the check of the whole run.
"""

from __future__ import annotations

import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.linear.columns import INITIAL, OK, REGISTER_OPERATIONS, MalformedHistory, columns_of
from seatrial.checkers.linear.describe import show
from seatrial.checkers.linear.minimize import minimise
from seatrial.checkers.linear.schedule import Limits
from seatrial.checkers.linear.weakening import ANY_STATE, cut_left, refuted, relevant
from seatrial.history import Op, OpType

KEPT: Final = 24  # completed operations kept per key; trimming starts at twice this number
# The number of recent keys kept, in addition to keys with an operation that may still take effect.
KEYS_KEPT: Final = 1_000
_CONFIGURATIONS: Final = 10_000


@dataclass(slots=True)
class _Register:
    # In completion order; None if the outcome is unknown.
    over: list[tuple[Op, Op | None]] = field(default_factory=list)
    begin: int = 0  # operations that completed before this event were dropped
    open: dict[int, Op] = field(default_factory=dict)  # by client


@dataclass(slots=True)
class RecentRegisters:
    """An online linearizability checker for the registers of a growing history. Every register starts as null."""

    clock: Callable[[], float] = time.monotonic
    _registers: dict[str | None, _Register] = field(default_factory=dict)
    _used: OrderedDict[str | None, None] = field(default_factory=OrderedDict)  # recent keys, oldest first
    _has_forgotten: bool = False  # once a key was dropped, an unknown key may start with any value
    _keys: dict[int, str | None] = field(default_factory=dict)  # by client: the key of its latest invocation
    _changed: dict[str | None, None] = field(default_factory=dict)

    def __len__(self) -> int:
        """Return the number of operations kept."""
        return sum(len(one.over) + len(one.open) for one in self._registers.values())

    def add(self, op: Op) -> None:
        """Add the next event."""
        if op.f not in REGISTER_OPERATIONS:
            return
        if op.type is OpType.INVOKE:
            if op.client in self._keys:
                self._end(self._keys[op.client], op.client, None)
            self._keys[op.client] = op.key
            if op.key not in self._registers:
                self._registers[op.key] = _Register(begin=op.index if self._has_forgotten else 0)
            self._registers[op.key].open[op.client] = op
        elif op.client in self._keys:
            self._end(self._keys.pop(op.client), op.client, op)

    def _end(self, key: str | None, client: int, completed: Op | None) -> None:
        register = self._registers[key]
        invoked = register.open.pop(client)
        self._used[key] = None
        self._used.move_to_end(key)
        if completed is None or completed.type is OpType.INFO:
            if invoked.f != "read":
                register.over.append((invoked, None))
        elif completed.type is OpType.OK or completed.error == "mismatch":
            register.over.append((invoked, completed))
            self._changed[key] = None

    def violation(self) -> str:
        """Return the first violation among the keys that changed since the last call, or an empty string."""
        changed, self._changed = self._changed, {}
        for key in changed:
            register = self._registers[key]
            if found := self._judged(key, register):
                return found
            self._forget(register)
        while len(self._used) > KEYS_KEPT:
            key, _ = self._used.popitem(last=False)
            register = self._registers[key]
            if not register.open and all(end is not None for _, end in register.over):
                del self._registers[key]
                self._has_forgotten = True
        return ""

    def _judged(self, key: str | None, register: _Register) -> str:
        operations = [*register.over, *((op, None) for op in register.open.values())]
        try:
            rows = relevant(columns_of(operations)[key].rows())
        except MalformedHistory:
            return ""  # The check at the end of the run reports the malformed history.
        initial = INITIAL
        if register.begin:
            rows, initial = cut_left(rows, register.begin), ANY_STATE
        limits = Limits(configurations=_CONFIGURATIONS, deadline=self.clock() + 1, clock=self.clock)
        if not refuted(rows, initial, limits):
            return ""
        core = minimise(rows, initial, limits)
        last = max(row.end for row in (core.rows if core else rows) if row.status == OK)
        invoked, answer = next((one, end) for one, end in register.over if end is not None and end.index == last)
        value = show(answer.value if invoked.f == "read" else invoked.value)
        return f"no order of the operations allows client {invoked.client}'s {invoked.f} of {value} on key {key}"

    def _forget(self, register: _Register) -> None:
        certain = [end.index for _, end in register.over if end is not None]
        if len(certain) < 2 * KEPT:
            return
        # Keep everything since the oldest pending invocation, because that operation may depend on it.
        begin = min((certain[-KEPT], *(op.index for op in register.open.values())))
        if begin > register.begin:
            register.begin = begin
            register.over = [(one, end) for one, end in register.over if end is None or end.index >= begin]
