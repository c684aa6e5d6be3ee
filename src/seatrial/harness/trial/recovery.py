"""Follows whether each workload has had a read and a write acknowledged since a point in time.

A run uses this to keep the load going until the system has recovered, and the judge to confirm that it did.
"""

from __future__ import annotations

import re
from typing import Final

from seatrial.checkers.access import Access, access_of
from seatrial.history import Op, OpType

_PARTITION: Final = re.compile(r".+/\d+")
_WORKLOAD: Final = re.compile(r"[^./]*")

Part = tuple[str, Access]  # a workload or a partition of a topic, and the kind of access to it


class Recovery:
    """Counts only the operations that start at or after `since_ns`. That time may be moved forward."""

    def __init__(self, since_ns: int = 0) -> None:
        self.since_ns = since_ns
        self._open: dict[int, tuple[Part, int]] = {}  # by client
        self._acknowledged_ns: dict[Part, int] = {}  # the latest start of an acknowledged operation, or -1
        self._errors: dict[Part, tuple[int, str]] = {}  # the latest start of any other operation, and its error

    def add(self, op: Op) -> None:
        """Take the next event of the history."""
        if op.type is OpType.INVOKE:
            if (access := access_of(op)) is not None:
                part = _service_of(op, access), access
                self._open[op.client] = part, op.time_ns
                self._acknowledged_ns.setdefault(part, -1)
        elif op.client in self._open:
            part, began_ns = self._open.pop(op.client)
            if op.type is OpType.OK:
                self._acknowledged_ns[part] = max(self._acknowledged_ns[part], began_ns)
            elif began_ns >= self.since_ns and (part not in self._errors or not _is_cut_off(op)):
                self._errors[part] = began_ns, " ".join((op.error or "none").split())[:120]

    def missing(self) -> dict[Part, str | None]:
        """Return the parts without an acknowledgement, each with its last error, or None if no request was sent."""
        found: dict[Part, str | None] = {}
        waiting = {part for part, _ in self._open.values()}
        for part, acknowledged_ns in self._acknowledged_ns.items():
            if acknowledged_ns < self.since_ns:
                began_ns, error = self._errors.get(part, (-1, ""))
                found[part] = error if began_ns >= self.since_ns else "no response" if part in waiting else None
        return found


def _is_cut_off(op: Op) -> bool:
    return (op.error or "").startswith("cut off")


def _service_of(request: Op, access: Access) -> str:
    key = request.key or request.f
    if access == "write" and request.f == "append" and _PARTITION.fullmatch(key):
        return key
    workload = _WORKLOAD.match(key)
    return workload[0] if workload else key
