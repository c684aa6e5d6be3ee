"""Lets a command go on although one of its threads loops without a system call until another thread acts.

`native/threads/spin.c` lets time pass for a thread whose state repeats. A loop that counts its rounds, or works in
each, cannot be interrupted at a point that a replay would find again. So a long turn ends the run, which is repeated:

1. with a *spin place*, a block at which the thread sleeps after a few rounds (`native/holds/spin_places.c`);
2. if that does not help and a thread was held, without that hold, which is the same as to release it at once;
   the holds that a ranking has drawn until then are kept, but it draws no more;
3. otherwise as it was, because the thread is probably computing.

Invariant: every outcome replays exactly from its holds and its spin places. CPU time only starts the search for them,
and a computation that the test waits for gives the same run whether or not the engine has interrupted it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Final, NamedTuple

from seatrial.engine.coverage import Block
from seatrial.engine.execution import Execution
from seatrial.engine.schedules import Hold, Ranking, Schedule

LONG_TURN_NS: Final = 200_000_000  # of CPU time, as in `native/threads/spin.c`
POLLING_FACTOR: Final = 4  # A turn polls for a hold if it computes this many times as much as the run does without it.
TRIAL_FACTOR: Final = 4  # The first trial of a spin place may work this many times as much as the run that proposed it.
SPIN_PLACES_MAX: Final = 4
USELESS_PLACES_MAX: Final = 2  # After this many, a test is taken to compute, and is not interrupted for further ones.


class Plan(NamedTuple):
    """The settings in which the attempts of one run differ. See `execution.Settings`."""

    holds: tuple[Hold, ...]
    ranking: Ranking | None = None
    spin_places: tuple[Block, ...] = ()
    finds_spins: bool = False
    polling_max_ns: int | None = None
    work_max_ns: int | None = None
    released: tuple[Hold, ...] = ()  # the holds that earlier attempts have dropped


class Attempt(NamedTuple):
    plan: Plan
    execution: Execution
    output: bytes

    @property
    def has_exited(self) -> bool:
        return self.execution.ending == "exited"

    @property
    def has_exceeded_its_plan(self) -> bool:
        work_max_ns = self.plan.work_max_ns
        return work_max_ns is not None and self.execution.work_ns > work_max_ns

    @property
    def was_cut_by_caller(self) -> bool:
        return self.execution.ending in ("interrupted", "costly") and not self.has_exceeded_its_plan

    @property
    def confirms_spin_places(self) -> bool:
        """Whether the threads only waited at them.

        A sleep in a computation could make a timer expire. So a failure counts only if the sleeps have lasted no longer
        than the loop is known to run.
        """
        if not self.has_exited or self.execution.has_used_up_spins:
            return False
        return self.execution.status == 0 or self.execution.spun_ns <= LONG_TURN_NS


Attempting = Callable[[Plan], Attempt]


class Loops:
    """The known long turns of one test, with which its later runs need fewer attempts."""

    def __init__(self) -> None:
        self._spin_places: tuple[Block, ...] = ()
        self._useless_places = 0
        self._least_computing_ns: int | None = None

    def run(self, attempt: Attempting, given: Plan) -> Attempt:
        """Return the attempt that counts."""
        places = tuple(dict.fromkeys([*given.spin_places, *self._spin_places]))
        longest_turn_ns = max(LONG_TURN_NS, POLLING_FACTOR * (self._least_computing_ns or 0))
        plan = Plan(given.holds, given.ranking, places, self._useless_places < USELESS_PLACES_MAX, longest_turn_ns)
        made = attempt(plan)
        if made.execution.spin_place:
            made = self._with_further_places(attempt, made)
        made = self._without_polled_holds(attempt, made)
        if made.has_exited:
            computing_ns = made.execution.computing_ns
            self._least_computing_ns = min(computing_ns, self._least_computing_ns or computing_ns)
        return made

    def _with_further_places(self, attempt: Attempting, first: Attempt) -> Attempt:
        """Beside a computation that sleeps, a thread that polls the clock works without end. So a trial has a bound."""
        trial = _trial_of_places(attempt, first, TRIAL_FACTOR * max(LONG_TURN_NS, first.execution.work_ns))
        if trial.was_cut_by_caller or trial.confirms_spin_places:
            return self._adopt(trial)
        computed = attempt(first.plan._replace(finds_spins=False))
        if trial.has_exceeded_its_plan and computed.execution.ending == "failed":  # The thread does wait.
            trial = _trial_of_places(attempt, first, None)
            if trial.was_cut_by_caller or trial.confirms_spin_places:
                return self._adopt(trial)
        self._useless_places += 1
        return computed

    def _adopt(self, trial: Attempt) -> Attempt:
        if trial.confirms_spin_places:
            self._spin_places = trial.plan.spin_places
        return trial

    def _without_polled_holds(self, attempt: Attempting, held: Attempt) -> Attempt:
        if not held.execution.polled_for:
            return held
        plan = held.plan._replace(finds_spins=False, work_max_ns=None)
        holds = Schedule(0, plan.holds).holds_in(held.execution)
        polled = tuple(holds[number] for number in held.execution.polled_for)
        others = tuple(hold for hold in holds if hold not in polled)
        without = plan._replace(holds=others, ranking=None, released=plan.released + polled)
        released = self._without_polled_holds(attempt, attempt(without))
        longest_turn_ns = POLLING_FACTOR * released.execution.computing_ns
        if not released.has_exited or longest_turn_ns <= (plan.polling_max_ns or 0):
            return released
        patient = attempt(plan._replace(polling_max_ns=longest_turn_ns))  # The test computes much anyway.
        return released if patient.execution.ending in ("polling", "failed") else patient


def _trial_of_places(attempt: Attempting, made: Attempt, work_max_ns: int | None) -> Attempt:
    """Repeat a run with each further spin place that the engine proposes."""
    while (place := made.execution.spin_place) and len(made.plan.spin_places) < SPIN_PLACES_MAX:
        made = attempt(made.plan._replace(spin_places=(*made.plan.spin_places, place), work_max_ns=work_max_ns))
    return made


@cache
def loops_of(_directory: str, _arguments: tuple[str, ...]) -> Loops:
    """Return what this process has learned about a command."""
    return Loops()
