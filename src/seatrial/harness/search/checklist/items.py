"""The state of the checklist with which a search opens.

Invariant: it follows from the items that the journal begins with, and from the runs that test them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec
from msgspec import structs

from seatrial.checkers.answers.rules import ANSWER_CHANGED
from seatrial.checkers.problems import LOSSES, OF_STATUSES, Harm, Signature
from seatrial.harness.search.checklist.table import ItemName
from seatrial.harness.search.findings.effects import is_less
from seatrial.harness.search.findings.item_outcome import ItemOutcome, ItemState, Lack

ELSEWHERE: Final = "which does not need this item's fault"
NO_WRITE: Final = "the cluster accepted no write even without a fault; `seatrial doctor` shows its responses"
OUT_OF_TIME: Final = "its trial did not run in time; use `seatrial search` with a longer --budget or --time-limit"


@dataclass(frozen=True, slots=True, kw_only=True)
class ItemRun:
    """One run of an item.

    Attributes:
        outcome_without: Returns its outcome if the problems with these signatures do not count.
        signatures: Those of all its problems.
        effects: Those of the faults that it injected.
        ended_by: The problems that have kept it from some of its checks.
    """

    outcome_without: Callable[[Collection[Signature]], ItemOutcome]
    signatures: frozenset[Signature] = frozenset()
    effects: frozenset[str] = frozenset()
    ended_by: frozenset[Signature] = frozenset()

    @property
    def failover_s(self) -> float:
        return self.outcome_without(()).failover_s


class PlannedItem(msgspec.Struct, frozen=True, kw_only=True):
    """An item at the start of a search. Its trials have `seed`, unless there is an `obstacle` to any.

    If it `is_required`, a search that has had no time for it is not VALID.
    """

    name: str
    title: str
    seed: int
    obstacle: str = ""
    is_required: bool = False


class ShownItem(msgspec.Struct, frozen=True, kw_only=True):
    """An item as search.json lists it. `detail` is its evidence, its problem, or the reason why it was not tested."""

    name: str
    title: str
    state: ItemState
    detail: str
    is_accepted: bool = False  # whether it has failed only with accepted findings
    has_stalled: bool = False  # whether writes stopped while a node was away, which the system may intend
    had_no_time: bool = False
    replay: str = ""  # of the finding that has failed it, or else of one that it refers to
    cpu_s: float = 0.0


class Checklist:
    """The items of one search, or of several that are merged."""

    def __init__(self, items: Iterable[PlannedItem] = ()) -> None:
        self.items = list(items)
        self._runs: defaultdict[str, list[ItemRun]] = defaultdict(list)
        self._faultless: set[Signature] = set()
        self.cpu_s: defaultdict[str, float] = defaultdict(float)

    def outcome_of(self, name: str) -> ItemOutcome:
        obstacles = [item.obstacle for item in self.items if item.name == name]
        is_prevented = bool(obstacles) and all(obstacles)
        outcome = ItemOutcome(ItemState.NOT_TESTED, obstacles[0]) if is_prevented else ItemOutcome(ItemState.PENDING)
        for run in self._runs.get(name, ()):
            outcome = _combined(name, outcome, self._judged(name, run))
        return outcome

    @property
    def accepts_no_write(self) -> bool:
        """Whether the cluster has accepted no write even without a fault, so that no other item could show anything."""
        return self.outcome_of(ItemName.REPLICATION).lack is Lack.ANY_WRITE

    def add(self, name: str, run: ItemRun, cpu_s: float = 0.0) -> None:
        self.cpu_s[name] += cpu_s
        self._runs[name].append(run)
        if not run.effects:
            self.add_faultless(run.signatures)

    def add_faultless(self, signatures: Iterable[Signature]) -> None:
        """Note the problems of a run without faults. The time of a problem is too vague to clear a run's faults."""
        self._faultless.update(signatures)

    def _judged(self, name: str, run: ItemRun) -> ItemOutcome:
        """Judge a run on its item's own claim, without the problems that also occur without its fault."""
        foreign = sorted(signature for signature in run.signatures if self._is_foreign(signature, name, run))
        outcome = run.outcome_without(foreign)
        if not foreign or outcome.state is ItemState.FAILED:
            return outcome
        if obstacles := [signature for signature in foreign if signature in run.ended_by or _is_loss(signature)]:
            reason = f"its evidence is incomplete because of {_listed(obstacles)}, {ELSEWHERE}"
            return structs.replace(outcome, state=ItemState.NOT_TESTED, detail=reason)
        return structs.replace(
            outcome, detail=f"{outcome.detail}; the trial also showed {_listed(foreign)}, {ELSEWHERE}"
        )

    def _is_foreign(self, signature: Signature, name: str, run: ItemRun) -> bool:
        """Return whether another item answers for a problem.

        Those that need no fault and resemble each other fail only the first item that shows any. One that another item
        shows with fewer or milder faults fails only that item, unless clients saw wrong data: an item's own claim has
        then not held.
        """
        runs = [(item.name, other) for item in self.items for other in self._runs.get(item.name, ())]
        if signature in self._faultless:
            alike = set(filter(signature.resembles, self._faultless))
            return name != next(item for item, other in runs if not alike.isdisjoint(other.signatures))
        if signature.harm is Harm.DATA and signature.anomaly not in OF_STATUSES:
            return False
        return any(signature in other.signatures and is_less(other.effects, run.effects) for _, other in runs)

    def exclude(self, reasons: Mapping[str, str]) -> None:
        """Note the items that have turned out not to apply, each with the reason."""
        for name, reason in reasons.items():
            self._settle(name, ItemOutcome(ItemState.NOT_TESTED, reason))

    def end(self, problem: str = "") -> None:
        """Note that no more runs follow. `problem` is the reason why the search ended early, if it did."""
        if self.accepts_no_write:
            outcome = ItemOutcome(ItemState.NOT_TESTED, NO_WRITE)
        elif problem:
            outcome = ItemOutcome(ItemState.NOT_TESTED, f"the search ended before its trial did: {problem}")
        else:
            outcome = ItemOutcome(ItemState.NOT_TESTED, OUT_OF_TIME, lack=Lack.TIME)
        for name in self.pending:
            self._settle(name, outcome)

    def _settle(self, name: str, outcome: ItemOutcome) -> None:
        self.add(name, ItemRun(outcome_without=lambda _: outcome))

    @property
    def pending(self) -> list[str]:
        names = dict.fromkeys(item.name for item in self.items)
        return [name for name in names if self.outcome_of(name).state is ItemState.PENDING]

    @property
    def missed(self) -> set[str]:
        """The required items for which there was no time."""
        return {item.name for item in self.items if item.is_required and self.outcome_of(item.name).lack is Lack.TIME}

    def shown(self, replays: Mapping[str, Mapping[Signature, str]]) -> list[ShownItem]:
        """Return each item once. `replays` has its problems that are not accepted, each with its finding's command."""
        shown = []
        for name, title in {item.name: item.title for item in self.items}.items():
            outcome = self.outcome_of(name)
            reported = replays.get(name, {})
            own = outcome.signatures.intersection(reported)
            worst = min(own or reported, key=lambda signature: (signature.rank, signature), default=None)
            shown.append(
                ShownItem(
                    name=name,
                    title=title,
                    state=outcome.state,
                    detail=outcome.detail,
                    is_accepted=outcome.state is ItemState.FAILED and not own,
                    has_stalled=outcome.has_stalled,
                    had_no_time=outcome.lack is Lack.TIME,
                    replay=reported[worst] if worst else "",
                    cpu_s=round(self.cpu_s[name], 1),
                )
            )
        return shown


def _combined(name: str, known: ItemOutcome, outcome: ItemOutcome) -> ItemOutcome:
    """Return the outcome of an item after a further run."""
    if known.signatures - outcome.signatures and outcome.signatures:
        both = known.signatures | outcome.signatures
        outcome = structs.replace(outcome, detail=f"{outcome.detail} Also {known.detail}", signatures=both)
    if known.has_stalled and name == ItemName.LEADER_KILLED and outcome.state is not ItemState.FAILED:
        return known  # A second trial must not hide that the first one stalled.
    return max(outcome, known, key=lambda one: list(ItemState).index(one.state))


def _is_loss(signature: Signature) -> bool:
    """Return whether it means that data has not survived, which every item claims."""
    return signature.anomaly in (*LOSSES, ANSWER_CHANGED)


def _listed(signatures: Iterable[Signature]) -> str:
    return " and ".join(dict.fromkeys(signature.describe() for signature in signatures))
