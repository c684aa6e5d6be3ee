"""The state of the checklist with which a search opens.

Invariant: it follows from the items that the journal begins with, and from the runs that test them.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from seatrial.checkers.problems import Signature
from seatrial.harness.search.checklist.item_runs import Gap, ItemRun
from seatrial.harness.search.checklist.judging import ItemResult, ItemState, judge_item
from seatrial.harness.search.checklist.table import ItemName
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Lack, Needs

NO_WRITE: Final = "the cluster accepted no write even without a fault; `seatrial doctor` shows its responses"
EARLIER: Final = " (in an earlier search)"
OUT_OF_TIME: Final = "its trial did not run in time; use `seatrial search` with a longer --time-limit"


class PlannedItem(msgspec.Struct, frozen=True, kw_only=True):
    """An item at the start of a search. Its trials have `seed`, unless there is an `obstacle` to any."""

    name: str
    title: str
    seed: int
    obstacle: str = ""
    lack: Lack | None = None  # of an item that applies despite its obstacle


class ShownItem(msgspec.Struct, frozen=True, kw_only=True):
    """An item as search.json lists it. `detail` is its evidence, its problem, or the reason why it was not tested."""

    name: str
    title: str
    state: ItemState
    detail: str
    is_accepted: bool = False  # whether it has failed only with accepted findings
    has_stalled: bool = False  # whether writes stopped while a node was away, but too briefly for a finding
    had_no_time: bool = False
    has_met_finding: bool = False  # whether its trial ended early at an outage that was already a finding
    replay: str = ""  # of the finding that has failed it, or else of one that it refers to
    run_directory: str = ""  # of its last trial, which is kept if the item was not tested
    cpu_s: float = 0.0


class Checklist:
    """The items of one search, or of several that are merged."""

    def __init__(self, items: Iterable[PlannedItem] = ()) -> None:
        self.items = list(items)
        self._runs: dict[str, list[ItemRun | Gap]] = {item.name: [] for item in self.items}
        self._faultless: set[Signature] = set()
        self._is_resumed = False
        self.cpu_s: defaultdict[str, float] = defaultdict(float)
        for name, records in self._runs.items():
            alike = [item for item in self.items if item.name == name]  # Merged searches have the item once each.
            if all(item.obstacle for item in alike):
                records.append(Gap(alike[0].obstacle, alike[0].lack))

    def result_of(self, name: str) -> ItemResult:
        return judge_item(name, self._runs, self._faultless)

    @property
    def accepts_no_write(self) -> bool:
        """Whether the cluster has accepted no write even without a fault, so that no other item could show anything."""
        return not self._is_resumed and self.result_of(ItemName.REPLICATION).lack is Lack.ANY_WRITE

    def resume(self) -> None:
        """Note that another run has had a write acknowledged."""
        self._is_resumed = True

    def add(self, name: str, run: ItemRun, cpu_s: float = 0.0) -> None:
        self.cpu_s[name] += cpu_s
        self._runs.setdefault(name, []).append(run)
        if not run.effects:
            self.add_faultless(run.signatures)

    def keep(self, name: str, detail: str) -> None:
        """Note that an item has passed in an earlier search."""
        evidence = ItemEvidence(Needs.MET, detail.removesuffix(EARLIER) + EARLIER)
        self._runs.setdefault(name, []).append(ItemRun(evidence=evidence))

    def add_faultless(self, signatures: Iterable[Signature]) -> None:
        """Note the problems of a run without faults. The time of a problem is too vague to clear a run's faults."""
        self._faultless.update(signatures)

    def exclude(self, reasons: Mapping[str, str], lack: Lack | None = None) -> None:
        """Note the items that can have no trial, each with the reason. Without a `lack`, they do not apply."""
        for name, reason in reasons.items():
            self._runs.setdefault(name, []).append(Gap(reason, lack))

    def end(self, problem: str = "", put_off: Iterable[str] = ()) -> None:
        """Note that no more runs follow, not even for the items that were `put_off`.

        `problem` is the reason why the search ended early, if it did.
        """
        if self.accepts_no_write:
            gap = Gap(NO_WRITE)
        elif problem:
            gap = Gap(f"the search ended before its trial did: {problem}")
        else:
            gap = Gap(OUT_OF_TIME, Lack.TIME)
        for name in dict.fromkeys([*self.pending, *put_off]):
            self._runs[name].append(gap)

    @property
    def pending(self) -> list[str]:
        names = dict.fromkeys(item.name for item in self.items)
        return [name for name in names if self.result_of(name).state is ItemState.PENDING]

    @property
    def missed(self) -> set[str]:
        """The items for which there was no time. They prevent VALID."""
        return {item.name for item in self.items if self.result_of(item.name).lack is Lack.TIME}

    def shortcoming(self) -> str:
        """Return the first item that prevents VALID although it had time, with the reason and the remedy, or "".

        Its fault cannot work, or writes have stalled in its trial. Any other item that is not tested has either met no
        such situation as it waits for, or could not see it.
        """
        lacks = (Lack.WORKING_FAULT, Lack.WRITES)
        return self.first_untested(item.name for item in self.items if self.result_of(item.name).lack in lacks)

    def first_untested(self, names: Iterable[str]) -> str:
        """Return a clause on the first of these items that was not tested, or ""."""
        for name in names:
            if (result := self.result_of(name)).state is ItemState.NOT_TESTED:
                return f"the item {name} was not tested: {result.detail}"
        return ""

    def shown(self, replays: Mapping[str, Mapping[Signature, str]]) -> list[ShownItem]:
        """Return each item once. `replays` has its problems that are not accepted, each with its finding's command."""
        shown = []
        for name, title in {item.name: item.title for item in self.items}.items():
            result = self.result_of(name)
            reported = replays.get(name, {})
            own = result.signatures.intersection(reported)
            worst = min(own or reported, key=lambda signature: (signature.rank, signature), default=None)
            shown.append(
                ShownItem(
                    name=name,
                    title=title,
                    state=result.state,
                    detail=result.detail,
                    is_accepted=result.state is ItemState.FAILED and not own,
                    has_stalled=result.has_stalled,
                    had_no_time=result.lack is Lack.TIME,
                    has_met_finding=result.has_met_finding,
                    replay=reported[worst] if worst else "",
                    cpu_s=round(self.cpu_s[name], 1),
                )
            )
        return shown
