"""The state of the checklist with which a search opens.

Invariant: it follows from the items that the journal begins with, and from the runs that test them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from textwrap import shorten
from typing import Final

import msgspec
from msgspec import structs

from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.faults.catalogue import ItemName

MESSAGE_CHARACTERS: Final = 200
WITHOUT_RINGS: Final = ", but only under the engine, which offers no io_uring"
OUT_OF_TIME: Final = "its trial did not run in time; use `seatrial search` with a longer --budget or --time-limit"


class State(StrEnum):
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
    POWER = "power"  # The power failure was skipped, as on real processes that use io_uring.


class Outcome(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result of an item in one run. `failover_s` is the longest time that the other nodes took to serve."""

    state: State
    detail: str = ""
    failover_s: float = 0.0
    lack: Lack | None = None
    signatures: frozenset[Signature] = frozenset()

    @property
    def has_stalled(self) -> bool:
        return self.lack is Lack.WRITES and self.state is State.NOT_TESTED

    @classmethod
    def of_problems(cls, problems: Sequence[Problem]) -> Outcome:
        worst = min(problems, key=lambda problem: problem.signature.rank)
        detail = f"{worst.signature.describe()}: {shorten(worst.message, MESSAGE_CHARACTERS, placeholder=' ...')}"
        return cls(State.FAILED, detail, signatures=frozenset(problem.signature for problem in problems))


class PlannedItem(msgspec.Struct, frozen=True, kw_only=True):
    """An item at the start of a search. Its trials have `seed`, unless there is an `obstacle` to any."""

    name: str
    title: str
    seed: int
    obstacle: str = ""


class ShownItem(msgspec.Struct, frozen=True, kw_only=True):
    """An item as search.json lists it. `detail` is its evidence, its problem, or the reason why it was not tested."""

    name: str
    title: str
    state: State
    detail: str
    is_accepted: bool = False  # whether it has failed only with accepted findings
    has_stalled: bool = False  # whether writes stopped while a node was away, which the system may intend
    replay: str = ""  # of its finding
    cpu_s: float = 0.0


class Checklist:
    """The items of one search, or of several that are merged."""

    def __init__(self, items: Iterable[PlannedItem] = ()) -> None:
        self.items = list(items)
        self._outcomes: dict[str, Outcome] = {}
        self.cpu_s: defaultdict[str, float] = defaultdict(float)

    def outcome_of(self, name: str) -> Outcome:
        obstacles = [item.obstacle for item in self.items if item.name == name]
        is_prevented = bool(obstacles) and all(obstacles)
        without_run = Outcome(State.NOT_TESTED, obstacles[0]) if is_prevented else Outcome(State.PENDING)
        return self._outcomes.get(name, without_run)

    def add(self, name: str, outcome: Outcome, cpu_s: float = 0.0) -> None:
        self.cpu_s[name] += cpu_s
        known = self.outcome_of(name)
        if known.signatures - outcome.signatures and outcome.signatures:
            both = known.signatures | outcome.signatures
            outcome = structs.replace(outcome, detail=f"{outcome.detail} Also {known.detail}", signatures=both)
        if known.lack is Lack.POWER and outcome.state is State.PASSED:
            outcome = structs.replace(outcome, detail=outcome.detail + WITHOUT_RINGS)
        if known.has_stalled and name == ItemName.LEADER_KILLED and outcome.state is not State.FAILED:
            return  # A second trial must not hide that the first one stalled.
        self._outcomes[name] = max(outcome, known, key=lambda one: list(State).index(one.state))

    def end(self, problem: str = "") -> None:
        """Note that no more runs follow. `problem` is the reason why the search ended early, if it did."""
        reason = f"the search ended before its trial did: {problem}" if problem else OUT_OF_TIME
        for item in self.items:
            if self.outcome_of(item.name).state is State.PENDING:
                self.add(item.name, Outcome(State.NOT_TESTED, reason))

    def shown(self, replays: Mapping[Signature, str]) -> list[ShownItem]:
        """Return each item once. `replays` has the command of each finding that is not accepted."""
        shown = []
        for name, title in {item.name: item.title for item in self.items}.items():
            outcome = self.outcome_of(name)
            reported = [replay for signature, replay in replays.items() if signature in outcome.signatures]
            shown.append(
                ShownItem(
                    name=name,
                    title=title,
                    state=outcome.state,
                    detail=outcome.detail,
                    is_accepted=outcome.state is State.FAILED and not reported,
                    has_stalled=outcome.has_stalled,
                    replay=next(iter(reported), ""),
                    cpu_s=round(self.cpu_s[name], 1),
                )
            )
        return shown
