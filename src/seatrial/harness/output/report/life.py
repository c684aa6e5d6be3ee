"""The life of a value, as a story stores it."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

import msgspec

FRAMES_SHOWN: Final = 5


class Rule(StrEnum):
    """The rules of a replicated store that a fact can be about."""

    REPLICATE = "replicate-before-acknowledging"
    SYNC = "sync-before-acknowledging"
    KEEP = "keep-acknowledged-writes"
    ELECT = "elect-an-up-to-date-leader"
    ONE_LEADER = "elect-one-leader-per-term"
    COMMIT_OWN_TERM = "commit-in-the-current-term"
    REJECT_OLD_TERM = "reject-deposed-leaders"
    RECOVER = "recover-stored-state"
    APPLY = "apply-before-reading"
    CONFIRM_READ = "confirm-reads"
    SYNC_TERM = "sync-the-term"
    SAME_WRITES = "apply-the-same-writes"


class Stage(StrEnum):
    RECEIVED = "received"
    WRITTEN = "written"
    SYNCED = "synced"
    ACKNOWLEDGED = "acknowledged"
    RETURNED = "returned"  # by a read
    REMOVED = "removed"
    MISSED = "missed"  # by a read


class NoStack(StrEnum):
    """The reasons why an action of a node has no stack."""

    LIBRARY = "library"  # The thread was in none of the program's own functions.
    NO_SOURCE_LINES = "no-source-lines"


class Mark(msgspec.Struct, frozen=True, omit_defaults=True):
    """A stage that the value reached on a node."""

    time_ns: int
    node: int
    stage: Stage
    file: str = ""


class Fact(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One observation about a node.

    Attributes:
        is_breach: Whether it breaks the rule and can explain the problem. Only the first fact of a life can be one.
        onset_ns: A time shortly before the node acted, at which the debugger opens it.
        action: What the node did in `stack`, such as "answered".
        stack: The functions with their source lines, the innermost first.
        no_stack: Why `stack` is empty, if the node did something that could have one.
    """

    rule: Rule
    node: int
    time_ns: int
    text: str
    is_breach: bool = False
    onset_ns: int | None = None
    action: str = ""
    stack: tuple[str, ...] = ()
    no_stack: NoStack | None = None

    def describe_place(self) -> str:
        """Return the stack, or else the reason why there is none, or ""."""
        if self.no_stack is NoStack.LIBRARY:
            return f"no call stack, because only library code was running when node {self.node} {self.action}"
        if self.no_stack is NoStack.NO_SOURCE_LINES:
            return "no call stack, which needs C, C++, Rust or Go with debug information"
        return f"node {self.node} {self.action} in {' < '.join(self.stack[:FRAMES_SHOWN])}" if self.stack else ""


class Life(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The facts that a traced replay shows about a problem.

    Attributes:
        value: The write that was followed, such as "kv.6 = 9", if any.
        facts: The first broken rule, if one was seen, and then the other observations in order.
        limits: What could not be seen.
    """

    value: str = ""
    facts: tuple[Fact, ...] = ()
    marks: tuple[Mark, ...] = ()
    limits: tuple[str, ...] = ()

    @property
    def breach(self) -> Fact | None:
        return next((fact for fact in self.facts if fact.is_breach), None)

    def describe_breach(self) -> list[str]:
        return list(filter(None, (self.breach.text, self.breach.describe_place()))) if self.breach else []
