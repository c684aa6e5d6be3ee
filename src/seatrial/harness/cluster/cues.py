"""Cues are the events of a running cluster to which a storm reacts, such as an election or a rare log line."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from seatrial.harness.cluster.status import NodeStatus

RARE_SHARE: Final = 0.1  # The rare log lines together make up at most this share of the cues from logs.
LINES_MAX: Final = 1000
_JSON_MESSAGE: Final = re.compile(r'"(?:msg|message)": ?"([^"]+)')  # A template can end before the closing quote.
_LEADING_TIME: Final = re.compile(r"^[-*/:.,+ ]+(?=.*[A-Za-z])")


class CueKind(StrEnum):
    """The sources of cues. Those of a node's activity count only the first occurrence after a silence."""

    LOG = "log"
    RARE_LOG = "rare-log"  # one of the lines that have been logged least often, such as that of a snapshot
    MESSAGE = "message"  # only under the engine
    SYNC = "sync"  # only under the engine
    ELECTION = "election"  # A node's status names a leader in a new term.
    COMMIT = "commit"  # A write has been acknowledged.
    OPERATION = "operation"  # A client sends a declared operation that changes state, or a fault a change of members.
    RECOVERY = "recovery"  # One of the storm's faults has ended.
    CLOCK = "clock"  # The storm's own timer has expired.
    START = "start"  # The storm begins.


@dataclass(frozen=True, slots=True)
class Cue:
    """An event on a node. `what` is equal for events of the same sort: a log line's template, or else a predicate."""

    kind: CueKind
    node: int | None = None
    what: str = ""
    peer: int | None = None  # the receiver of a message

    @property
    def sentence(self) -> str:
        """The event in words, such as "node 2 became the leader"."""
        if self.kind in (CueKind.LOG, CueKind.RARE_LOG):
            return f"node {self.node} logged: {_message_in(self.what)}"
        return f"node {self.node} {self.what}"


def _message_in(template: str) -> str:
    """Return a log line's template without its masked time, and without the other fields if it is JSON."""
    found = _JSON_MESSAGE.search(template) if template.startswith("{") else None
    return found[1] if found else _LEADING_TIME.sub("", template)


class Cues:
    """Passes the cues of one cluster to its listeners."""

    def __init__(self) -> None:
        self.leader: int | None = None  # the node of the last election
        self._elected: dict[str, tuple[int, int | None]] = {}  # the latest leader of each group, and its term
        self._lines: Counter[str] = Counter()
        self._listeners: list[Callable[[Cue], None]] = []

    def emit(self, cue: Cue) -> None:
        """Pass a cue (an event that can trigger a fault) to every listener, and remember the winner of an election.

        The cue of a rare log line is then emitted a second time, as RARE_LOG.
        """
        if cue.kind is CueKind.ELECTION:
            self.leader = cue.node
        for listener in tuple(self._listeners):
            listener(cue)
        if cue.kind is CueKind.LOG and self._counts_as_rare(cue.what):
            self.emit(replace(cue, kind=CueKind.RARE_LOG))

    def _counts_as_rare(self, line: str) -> bool:
        """Count one occurrence of a log line, and return whether the line is rare.

        It is rare if the lines that are no more frequent than it make up at most RARE_SHARE of all occurrences.
        """
        # So many distinct lines mean that they contain text that always differs. A new one is then not rare.
        if line not in self._lines and len(self._lines) >= LINES_MAX:
            return False
        self._lines[line] += 1
        rare_occurrences = sum(count for count in self._lines.values() if count <= self._lines[line])
        return rare_occurrences <= RARE_SHARE * self._lines.total()

    def observe_status(self, status: NodeStatus) -> None:
        """Emit a cue if the status shows a leader that is newer than the last one."""
        leader = status.node if status.role == "leader" else status.leader
        last_leader, last_term = self._elected.get(status.group, (None, None))
        if status.term is not None and last_term is not None:
            is_new = status.term > last_term
        else:
            # Without terms, a follower's view may be out of date, so only a node's claim to lead counts.
            is_new = status.role == "leader" and leader != last_leader
        if leader is not None and is_new:
            self._elected[status.group] = leader, status.term
            self.emit(Cue(CueKind.ELECTION, leader, "became the leader"))

    def observe_write(self, node: int | None) -> None:
        self.emit(Cue(CueKind.COMMIT, node, "acknowledged a write"))

    @contextmanager
    def listening(self, listener: Callable[[Cue], None]) -> Iterator[None]:
        self._listeners.append(listener)
        try:
            yield
        finally:
            self._listeners.remove(listener)
