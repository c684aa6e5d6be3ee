"""Compares the failures of one case with the entries of `--findings`, and sets aside those that need no follow-up."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final

from seatrial.engine.schedules import Planner
from seatrial.stress.entries import Entry, Site
from seatrial.stress.failures import Failure
from seatrial.stress.focus import Focus
from seatrial.stress.runs import Run
from seatrial.stress.suites.model import Case

RETRY_SCHEDULES: Final = 24  # for each entry. Half of them hold at its places, where most seeds fail.


class Lookout:
    """The entries of one case. The failures of the tests in `foreign` are left to other shards.

    Attributes:
        retried: The entries whose failures have occurred in this case.
        recurred: The number of its schedules in which each entry's failure has occurred.
    """

    def __init__(self, case: Case, entries: Sequence[Entry] = (), foreign: Collection[str] = ()) -> None:
        self._case = case
        self._entries = [entry for entry in entries if entry.group == case.group]
        self._foreign = foreign
        self.retried = [entry for entry in self._entries if entry.is_run_by(case)]
        self.recurred = Counter[Entry]()

    @property
    def accepted(self) -> list[Entry]:
        """The accepted entries that have recurred."""
        return [entry for entry in self.recurred if entry.accepted]

    @property
    def schedules_due(self) -> int:
        """The number of the schedules that precede all other work. A test's first one lists its subtests."""
        if any(entry not in self.recurred for entry in self.retried):
            return RETRY_SCHEDULES * len(self.retried)
        return int(any(entry.case == self._case.name and not self._case.subtest for entry in self._entries))

    def focus(self, planner: Planner) -> Focus:
        scripts = [entry.script_in(self._case.invocation.directory) for entry in self.retried if entry.holds]
        return Focus(planner, repeats=[entry.schedule for entry in self.retried], scripts=scripts)

    def entry_of(self, failure: Failure, run: Run) -> Entry | None:
        """Return the entry of a failure. If several describe it, one that is not accepted decides."""
        candidates = [entry for entry in self._entries if entry.may_have(failure, self._case)]
        if not candidates:
            return None
        site = Site.of(failure, run, self._case.invocation.directory)
        covering = (entry for entry in candidates if entry.place.covers(site))
        return min(covering, key=lambda entry: bool(entry.accepted), default=None)

    def sift(self, run: Run) -> list[Failure]:
        """Count the entries that have recurred in a drawn schedule, and return the failures that still matter."""
        pairs = [(one, self.entry_of(one, run)) for one in run.reading.failures if one.test not in self._foreign]
        self.recurred.update({entry for _, entry in pairs if entry})
        return [failure for failure, entry in pairs if not (entry and entry.accepted)]
