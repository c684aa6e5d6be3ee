"""The result of a checklist's item in one run, which is part of that run's examination."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from textwrap import shorten
from typing import Final

import msgspec

from seatrial.checkers.problems import Problem, Signature

MESSAGE_CHARACTERS: Final = 200


class ItemState(StrEnum):
    """The states of an item. If its runs differ, the later state in this order counts."""

    PENDING = "pending"
    NOT_TESTED = "not tested"
    PASSED = "passed"
    FAILED = "failed"


class Lack(StrEnum):
    """The kinds of missing evidence that decide on a further trial of an item."""

    SNAPSHOT = "snapshot"
    TRANSFER = "transfer"
    RESTART = "restart"  # Another problem ended the trial before a snapshot was loaded.
    WRITES = "writes"  # They stalled while a node was away.
    ANY_WRITE = "any write"  # The cluster has not accepted a single one.
    TIME = "time"  # No trial of the item ended before the search did.
    POWER = "power"  # Only the journals of release 0.7.0 have this.
    OWN_FAULT = "own fault"  # Its problems followed the outage of a further node, which may have been the leader.


class ItemOutcome(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result of an item in one run. `failover_s` is the longest time that the other nodes took to serve."""

    state: ItemState
    detail: str = ""
    failover_s: float = 0.0
    lack: Lack | None = None
    signatures: frozenset[Signature] = frozenset()

    @property
    def has_stalled(self) -> bool:
        return self.lack is Lack.WRITES and self.state is ItemState.NOT_TESTED

    @classmethod
    def of_problems(cls, problems: Sequence[Problem]) -> ItemOutcome:
        worst = min(problems, key=lambda problem: problem.signature.rank)
        detail = f"{worst.signature.describe()}: {shorten(worst.message, MESSAGE_CHARACTERS, placeholder=' ...')}"
        return cls(ItemState.FAILED, detail, signatures=frozenset(problem.signature for problem in problems))
