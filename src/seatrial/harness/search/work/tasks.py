"""A task is one run that a search wants. An inquiry asks for several, and chooses each by the results so far."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.work.purposes import Control, Purpose
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Steps
from seatrial.text.surrogates import encode_json


class Phase(Enum):
    """The accounts that a run's time can be charged to."""

    DECIDING = auto()  # the runs that every search makes, which only `--time-limit` bounds
    OPENING = auto()  # the further trials of items, which the verdict does not need
    DRAWING = auto()  # the random trials
    FOLLOWING_UP = auto()  # the runs that explain a finding


@dataclass(frozen=True, slots=True)
class StandIn:
    """The reason why a run takes the place of a `doubted` one, and the trials that follow if it passes."""

    control: Control
    doubted: RunSummary
    further: Sequence[Trial] = ()


@dataclass(slots=True, eq=False)
class Task:
    """A trial and its purpose.

    Attributes:
        share_s: The time after which it is put off, if it is the first try of an item.
        inquiry: The inquiry that waits for its result, with its place in that inquiry's batch.
        stand_ins: The controls through which it has come to replace earlier runs, in their order.
        charged_s: The time that the account of its phase has paid for it.
    """

    trial: Trial
    purpose: Purpose
    phase: Phase
    share_s: float = math.inf
    inquiry: tuple[Inquiry, int] | None = None
    stand_ins: tuple[StandIn, ...] = ()
    began_s: float = 0.0
    charged_s: float = 0.0

    def latest_stand_in(self, control: Control) -> StandIn | None:
        return next((one for one in reversed(self.stand_ins) if one.control is control), None)

    def answer(self, attempt: Attempt, cpu_s: float) -> None:
        """Pass its result to the inquiry that waits for it, if there is one."""
        if self.inquiry is not None:
            inquiry, place = self.inquiry
            inquiry.take(place, attempt, cpu_s)


@dataclass(slots=True, eq=False)
class Effort:
    """The runs of an inquiry that have ended, their CPU time, and the time for which any was in progress."""

    runs: int = 0
    cpu_s: float = 0.0
    seconds: float = 0.0


@dataclass(slots=True, eq=False)
class Inquiry:
    """Turns steps into tasks. A trial that is among the `known` ones, by its encoding, does not run again."""

    steps: Steps[None]
    purpose: Purpose
    phase: Phase
    effort: Effort = field(default_factory=Effort)
    known: dict[bytes, Attempt] | None = None
    is_finished: bool = False
    _batch: Sequence[Trial] = ()
    _attempts: dict[int, Attempt] = field(default_factory=dict)
    _waiting: deque[int] = field(default_factory=deque)

    def next_task(self) -> Task | None:
        """Return the next run, or None if it has finished or waits for a result."""
        if not (self._batch or self.is_finished):
            self._advance(None)
        if not self._waiting:
            return None
        place = self._waiting.popleft()
        return Task(self._batch[place], self.purpose, self.phase, inquiry=(self, place))

    def take(self, place: int, attempt: Attempt, cpu_s: float) -> None:
        self.effort.runs += 1
        self.effort.cpu_s += cpu_s
        self._attempts[place] = attempt
        if self.known is not None:
            self.known[encode_json(self._batch[place])] = attempt
        if len(self._attempts) == len(self._batch):
            self._advance(self._results)

    @property
    def _results(self) -> list[Attempt]:
        return [self._attempts[place] for place in range(len(self._batch))]

    def _advance(self, results: Sequence[Attempt] | None) -> None:
        """Continue the steps until they need a new run."""
        while not self._waiting:
            try:
                self._batch = next(self.steps) if results is None else self.steps.send(results)
            except StopIteration:
                self.is_finished = True
                return
            known = self.known or {}
            keys = enumerate(map(encode_json, self._batch))
            self._attempts = {place: known[key] for place, key in keys if key in known}
            self._waiting.extend(place for place in range(len(self._batch)) if place not in self._attempts)
            results = None if self._waiting else self._results
