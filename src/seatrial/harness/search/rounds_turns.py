"""Decides when a search runs a trial of rounds. They share the time for random trials equally with the others."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from seatrial.harness.search.draw.rounds import may_have_rounds, obstacle_to_rounds
from seatrial.harness.search.record.rounds_tally import avoided_by_rounds
from seatrial.harness.search.state import SearchState
from seatrial.harness.search.work.purposes import Drawn, DrawnRounds
from seatrial.harness.search.work.tasks import Task

TRIALS_IN_VAIN_MAX: Final = 4


@dataclass(slots=True)
class _Ended:
    """The runs of one purpose that have ended."""

    runs: int = 0
    seconds: float = 0.0

    def projected_s(self, running: int) -> float:
        """Count the running ones at the usual cost. Until one has ended, each counts as a second."""
        usual_s = self.seconds / self.runs if self.runs else 1.0
        return self.seconds + running * usual_s


class RoundsTurns:
    """The turns of one search. With `counts_trials`, the user has limited the number of trials and not their time."""

    def __init__(self, state: SearchState, *, counts_trials: bool) -> None:
        self._state = state
        self._counts_trials = counts_trials
        self._ended: dict[type, _Ended] = {Drawn: _Ended(), DrawnRounds: _Ended()}

    def note_end(self, task: Task, seconds: float) -> None:
        if ended := self._ended.get(type(task.purpose)):
            ended.runs += 1
            ended.seconds += 1.0 if self._counts_trials else seconds

    @property
    def is_due(self) -> bool:
        """Whether the trials of rounds have had less than their half. None replaces a counted one that VALID needs."""
        if self._counts_trials and self._state.campaign.shortcoming():
            return False
        return self._projected_s(DrawnRounds) < self._projected_s(Drawn) and self._is_possible

    @property
    def _is_possible(self) -> bool:
        return may_have_rounds(self._state.space) and not self._obstacle()

    def _obstacle(self) -> str:
        campaign = self._state.campaign
        if campaign.rounds.trials >= TRIALS_IN_VAIN_MAX and not campaign.rounds.taken:
            return "none took place in their first trials"
        return obstacle_to_rounds(self._state.space, campaign.facts, avoided_by_rounds(campaign.findings.stored))

    def why_none(self) -> str:
        """Return why a system that may have rounds has had none, as a clause that can follow "because", or ""."""
        if not may_have_rounds(self._state.space):
            return ""
        if obstacle := self._obstacle():
            return obstacle
        return "" if self._state.campaign.rounds.trials else "the search ended before their first trial did"

    def _running(self, purpose: type) -> int:
        return sum(isinstance(task.purpose, purpose) for task in self._state.running)

    def _projected_s(self, purpose: type) -> float:
        return self._ended[purpose].projected_s(self._running(purpose))
