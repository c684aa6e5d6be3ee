"""Lets the engine hold the nodes' threads only while writes succeed, because a thread that is held is a fault too.

The engine gets a permit that lasts for a short time, and that the clients' progress renews. Holds that a fault of the
plan has asked for do not need it.

Invariant: while writes stall, a hold begins only within `permit_s` of the first stalled write, or of a node's return.
The timeouts are counted from those moments too.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from seatrial.checkers.access import DECLARED_CHANGE, access_of, is_particular
from seatrial.fault_traits import Trait
from seatrial.history import FaultEvent, Op, OpType

# The permit lasts for this share of the convergence timeout. The faults that test an outage last a tenth longer than
# that timeout, so a whole timeout without holds fits into them.
PERMIT_SHARE: Final = 0.05
RENEWALS_PER_PERMIT: Final = 6


class HoldGate:
    """Follows a history. `allow_holds` gives the engine a permit for some seconds."""

    def __init__(self, allow_holds: Callable[[float], None], timeout_s: float) -> None:
        self.permit_s = PERMIT_SHARE * timeout_s
        self._allow_holds = allow_holds
        self._permit_ns = self.permit_s * 1e9
        self._writers: set[int] = set()  # the clients that have a write in flight
        self._has_sent_write = False
        self._has_written = False
        self._waiting_since_ns: int | None = None  # the start of the first write after the latest acknowledged one
        self._has_new_fault = False  # since the latest acknowledged write
        self._next_renewal_ns = 0.0
        self._rest_ns = self._permit_ns

    def on_op(self, op: Op) -> None:
        """Take the next event of the history."""
        if op.type is OpType.INVOKE:
            self._on_request(op)
            return
        is_write = op.client in self._writers
        self._writers.discard(op.client)
        if op.type is not OpType.OK:
            return
        if is_write:
            self._on_acknowledged_write(op.time_ns)
        self._renew_unless_stalled(op.time_ns)

    def on_fault(self, event: FaultEvent) -> None:
        self._has_new_fault = True
        if event.type == "heal" and event.has(Trait.OUTAGE):
            self.on_return(event.time_ns)
        else:
            self._renew_unless_stalled(event.time_ns)

    def on_return(self, now_ns: int) -> None:
        """Allow holds while a node starts or rejoins, even during a stall, because recovery has races of its own."""
        self._renew(now_ns)

    def _on_request(self, op: Op) -> None:
        """Until a write is sent, a request of unknown meaning stands for one. It may hand out a token, for example."""
        is_write = access_of(op) == "write" or op.f.startswith(DECLARED_CHANGE)
        self._has_sent_write |= is_write
        stands_for_write = is_particular(op) and not self._has_sent_write
        if not (is_write or stands_for_write):
            return
        self._writers.add(op.client)
        if self._waiting_since_ns is None:
            self._waiting_since_ns = op.time_ns

    def _on_acknowledged_write(self, now_ns: int) -> None:
        """After a stall that no fault explains, the holds rest for a time that doubles with each such stall.

        A system that fails under them would otherwise get only one write through after each permit.
        """
        waited_ns = 0 if self._waiting_since_ns is None else now_ns - self._waiting_since_ns
        if self._has_written and not self._has_new_fault and waited_ns >= self._permit_ns / 2:
            self._next_renewal_ns = now_ns + self._rest_ns
            self._rest_ns *= 2
        self._has_written = True
        self._has_new_fault = False
        self._waiting_since_ns = None

    def _renew_unless_stalled(self, now_ns: int) -> None:
        if self._waiting_since_ns is None:
            self._renew(now_ns)

    def _renew(self, now_ns: int) -> None:
        if not self._has_written or now_ns < self._next_renewal_ns:
            return
        self._allow_holds(self.permit_s)
        self._next_renewal_ns = now_ns + self._permit_ns / RENEWALS_PER_PERMIT
