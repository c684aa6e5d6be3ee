"""Shortens the wait for a stall that the search has already established.

Invariant: only a finding that fails the search shortens a wait, and a stall that was cut short is never a finding.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from msgspec import structs

from seatrial.checkers.majority import limit_of
from seatrial.harness.search.findings.stalls import STALLS
from seatrial.harness.search.record.campaign import examination_of
from seatrial.harness.search.state import SearchState
from seatrial.harness.search.work.purposes import Item
from seatrial.harness.search.work.tasks import Phase, Task
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.sizing import convergence_timeout

SHORT_WAIT_S: Final = 4.0  # or a few failovers, if that is more


class KnownOutages:
    """The short waits of one search, and the items that still lack the full wait."""

    def __init__(self, state: SearchState) -> None:
        self._state = state
        self._postponed: deque[Task] = deque()
        self._has_announced = False

    def with_short_wait(self, trial: Trial) -> Trial:
        """Return a trial that ends early at a stall, if the search has already reported one."""
        campaign, driver = self._state.campaign, self._state.space.driver
        stalls = [one for one in campaign.findings.reported() if one.signature.anomaly in STALLS and one.entry is None]
        wait_s = limit_of(SHORT_WAIT_S, max(driver.failover_time or 0, campaign.facts.failover_s))
        if not stalls or wait_s >= convergence_timeout(trial, driver):
            return trial
        if not self._has_announced:
            self._has_announced = True
            self._state.note(f"later trials end after {wait_s:.0f} s of a stall that is already a finding")
        return structs.replace(trial, outage_wait_s=wait_s)

    def note_end(self, task: Task, run: Finished) -> None:
        """Remember an item whose run counts, but has ended early."""
        if isinstance(task.purpose, Item) and examination_of(run).unproven_outages:
            self._postponed.append(Task(structs.replace(task.trial, outage_wait_s=None), task.purpose, Phase.OPENING))

    def next_item_with_full_wait(self) -> Task | None:
        return self._postponed.popleft() if self._postponed else None
