"""Follows whether each workload has had a read and a write acknowledged since the last fault.

A run uses this to keep the load going until the system has recovered, and the judge to confirm that it did.

Many systems accept writes only at their leader. But if several nodes accepted every write before the first fault, each
of them must accept writes again. That is only a heuristic, for the workloads that `audit` does not support.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, NamedTuple

from seatrial.checkers.access import Access, access_of
from seatrial.history import Op, OpType

LONGER_WAIT: Final = "raise --convergence-timeout if the system is only slow"
_INVOKE, _OK = OpType.INVOKE, OpType.OK  # Looking up a member of an enum would dominate the loop.
_PARTITION: Final = re.compile(r".+/\d+")
_WORKLOAD_END: Final = re.compile(r"[./]")


def next_steps(advice: str) -> str:
    """Return what the user can do about a wait that was in vain. `advice` is on waiting longer, and may be empty."""
    return f"see the system's logs, and {advice}" if advice else "see the system's logs"


class Part(NamedTuple):
    """The reads or the writes of a workload or of a topic's partition, at one node or at any."""

    service: str
    access: Access
    node: int | None = None


@dataclass(slots=True)
class Progress:
    """The latest starts of a part's acknowledged and of its other operations, and the last error."""

    acknowledged_ns: int = -1
    failed_ns: int = -1
    error: str = ""


class Recovery:
    """Counts only operations that start at or after `since_ns`. The first fault began at `first_fault_ns`.

    A run in progress updates both times. Single nodes are not followed for the workloads named in `audited`.
    """

    def __init__(self, since_ns: int = 0, first_fault_ns: int | None = None, audited: Collection[str] = ()) -> None:
        self.audited = audited
        self.outsiders: Collection[int] = ()  # the nodes that are no longer voters, and need not accept writes
        self.since_ns = since_ns
        self.first_fault_ns = first_fault_ns
        self.parts: defaultdict[Part, Progress] = defaultdict(Progress)
        self._open: dict[int, tuple[Part, Op]] = {}  # by client
        self._accepted_all: dict[Part, bool] = {}  # for the writes at each node before the first fault

    def add(self, op: Op) -> None:
        """Take the next event of the history."""
        if op.type is _INVOKE:
            if (access := access_of(op)) is not None:
                part = _part_of(op.f, op.key, access)
                self._open[op.client] = part, op
                if part not in self.parts:
                    self.parts[part] = Progress()
            return
        if op.client not in self._open:
            return
        part, request = self._open.pop(op.client)
        self._complete(part, request, op)
        if part.access == "write" and "/" not in part.service and op.error != "mismatch":
            for at_node in _at_nodes(part, request.node, op.node):
                self._complete(at_node, request, op)
                if self.first_fault_ns is None or op.time_ns < self.first_fault_ns:
                    self._accepted_all[at_node] = self._accepted_all.get(at_node, True) and op.type is _OK

    def _complete(self, part: Part, request: Op, response: Op) -> None:
        progress = self.parts[part]
        if response.type is _OK:
            progress.acknowledged_ns = max(progress.acknowledged_ns, request.time_ns)
            return
        # The error of an operation that the end of the run cut off says less than an earlier one.
        if progress.failed_ns < self.since_ns or not (response.error or "").startswith("cut off"):
            progress.error = response.error or "none"
        progress.failed_ns = max(progress.failed_ns, request.time_ns)

    def missing(self, *, only_writes: bool = False) -> dict[Part, str | None]:
        """Return the parts without an acknowledgement, each with its last error, or None if no request was sent.

        The single nodes of a service are listed only if the service as a whole has recovered. With `only_writes`,
        neither they nor reads are listed.
        """
        behind = [part for part, progress in self.parts.items() if progress.acknowledged_ns < self.since_ns]
        services = [part for part in behind if part.node is None]
        if only_writes:
            return {part: self._last_error(part) for part in services if part.access == "write"}
        nodes = [part for part in behind if self._must_accept(part) and part._replace(node=None) not in services]
        return {part: self._last_error(part) for part in (*services, *nodes)}

    def _must_accept(self, part: Part) -> bool:
        """Return whether this node and another one accepted every write of the service before the first fault."""
        if part.service in self.audited or part.node in self.outsiders:
            return False
        writers = [one for one, accepted in self._accepted_all.items() if accepted and one.service == part.service]
        return part in writers and len(writers) > 1

    def _last_error(self, part: Part) -> str | None:
        progress = self.parts[part]
        if progress.failed_ns >= self.since_ns:
            return " ".join(progress.error.split())[:120]
        is_waiting = any(waiting == part for waiting, _ in self._open.values())
        return "no response" if is_waiting else None


@lru_cache(maxsize=4096)
def _at_nodes(part: Part, *nodes: int | None) -> tuple[Part, ...]:
    return tuple(part._replace(node=node) for node in set(nodes) - {None})


@lru_cache(maxsize=4096)
def _part_of(f: str, key: str | None, access: Access) -> Part:
    name = key or f
    is_partition = f == "append" and _PARTITION.fullmatch(name)
    return Part(name if is_partition else _WORKLOAD_END.split(name, maxsplit=1)[0], access)
