"""Shortens the wait for a stall in the first try of an item, and once the search has established one.

Invariant: a stall that was cut short is never a finding, and its item does not pass without a run with the full wait.
"""

from __future__ import annotations

from collections import deque

from msgspec import structs

from seatrial.checkers.majority import limit_of
from seatrial.checkers.problems import Signature
from seatrial.harness.search.controls import SHORT_WAIT_S, trials_with_full_wait
from seatrial.harness.search.findings.stalls import STALLS
from seatrial.harness.search.record.campaign import examination_of
from seatrial.harness.search.state import SearchState
from seatrial.harness.search.work.purposes import Control, Item
from seatrial.harness.search.work.tasks import Phase, StandIn, Task
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.sizing import convergence_timeout


class KnownOutages:
    """The short waits of one search, and the items that still lack the full wait."""

    def __init__(self, state: SearchState) -> None:
        self._state = state
        self._postponed: deque[Task] = deque()  # the runs with the full wait, of the items that ended early
        self._has_announced = False

    def with_short_wait(self, trial: Trial, *, is_first_try: bool = False) -> Trial:
        """Return a trial that ends early at a stall, if it is a first try or the search has already reported one."""
        campaign, driver = self._state.campaign, self._state.space.driver
        has_stall = any(signature.anomaly in STALLS for signature in self._established())
        wait_s = limit_of(SHORT_WAIT_S, max(driver.failover_time or 0, campaign.facts.failover_s))
        if not (has_stall or is_first_try) or wait_s >= convergence_timeout(trial, driver):
            return trial
        if has_stall and not self._has_announced:
            self._has_announced = True
            self._state.note(f"later trials end after {wait_s:.0f} s of a stall that is already a finding")
        return structs.replace(trial, outage_wait_s=wait_s)

    def note_end(self, task: Task, run: Finished) -> None:
        """Remember an item whose run has ended early at an outage."""
        if not (isinstance(task.purpose, Item) and examination_of(run).unproven_outages):
            return
        trial, *further = trials_with_full_wait(task.trial)
        stand_ins = (StandIn(Control.WITH_FULL_WAIT, run.summary, further),)
        self._postponed.append(Task(trial, task.purpose, Phase.DECIDING, stand_ins=stand_ins))

    @property
    def unconfirmed(self) -> list[Task]:
        """The runs that would show whether a suspected outage is a finding."""
        established = self._established()
        return [task for task in self._postponed if not _suspected_by(task) <= established]

    def next_confirmation(self) -> Task | None:
        """Return a run with the full wait for an outage that is not a finding, unless another run is waiting it out."""
        awaited = {signature for task in self._state.running for signature in _suspected_by(task)}
        task = next((task for task in self.unconfirmed if awaited.isdisjoint(_suspected_by(task))), None)
        if task is not None:
            self._postponed.remove(task)
        return task

    def next_item_with_full_wait(self) -> Task | None:
        """Return the full run of an item whose kind of outage is already a finding."""
        unconfirmed = self.unconfirmed
        task = next((task for task in self._postponed if task not in unconfirmed), None)
        if task is None:
            return None
        self._postponed.remove(task)
        return Task(task.trial, task.purpose, Phase.OPENING)

    def _established(self) -> set[Signature]:
        """Return the signatures of the findings that fail the search."""
        return {one.signature for one in self._state.campaign.findings.reported() if one.entry is None}


def _suspected_by(task: Task) -> set[Signature]:
    """Return the outages that a task is to confirm."""
    stand_in = task.latest_stand_in(Control.WITH_FULL_WAIT)
    return {outage.signature for outage in stand_in.doubted.unproven_outages} if stand_in else set()
