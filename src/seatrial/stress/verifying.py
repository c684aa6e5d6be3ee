"""Decides whether today's build has fixed a stored failure.

Half of the schedules are drawn as usual, and half hold where the stored one did.
"""

from __future__ import annotations

import linecache
import math
import os
import shlex
from collections.abc import Sequence
from dataclasses import replace
from enum import StrEnum
from pathlib import Path
from typing import Final

import msgspec

from seatrial.engine.command import Outcome
from seatrial.engine.schedules import Hold, Planner, Schedule
from seatrial.engine.stored import Stored
from seatrial.frames import Frame
from seatrial.stress.present.progress import Progress
from seatrial.stress.present.wording import describe_hold, describe_rate
from seatrial.stress.result import Finding, Need, ShownHold, State, StressResult
from seatrial.stress.runs import list_natively
from seatrial.stress.session import Session, Settings
from seatrial.stress.storing import Store, StoredFailure
from seatrial.stress.suites.discovery import suite_of
from seatrial.stress.suites.model import Case, Invocation, Suite
from seatrial.text.wording import plural

SCHEDULES_MIN: Final = 30
CHANCE: Final = 0.01  # that a test passes all schedules although it still fails at half of the measured rate


class Answer(StrEnum):
    """The worst is first."""

    STILL_FAILS = "still fails"
    CANNOT_TELL = "cannot tell"
    FIXED = "fixed"


class Verification(msgspec.Struct, frozen=True, kw_only=True):
    """The answer for one stored failure.

    Attributes:
        tested: The command that was built and run.
        held: The number of the passing `schedules` that held at the stored places.
        failures: The failures of today's build, including those of other tests that ran together with this one.
    """

    title: str
    answer: Answer
    evidence: str
    tested: str = ""
    schedules: int = 0
    held: int = 0
    failures: tuple[Finding, ...] = ()


def schedules_needed(finding: Finding) -> int:
    """Return how many drawn schedules must pass."""
    rate = max(1, finding.failed) / max(1, finding.failed, finding.schedules) / 2
    return max(SCHEDULES_MIN, math.ceil(math.log(CHANCE) / math.log1p(-rate)))


class Focus:
    """A source of schedules in which every other one holds at the given places, until `count` have done so."""

    def __init__(self, planner: Planner, places: Sequence[tuple[Frame | None, Hold]], count: int) -> None:
        self._planner = planner
        self._places = places
        self._left = count
        self._is_focused: list[bool] = []
        self._learned = 0
        self.held = 0

    def next(self) -> Schedule:
        is_due = self._left > 0 and len(self._is_focused) % 2 == 1
        near = [one for frame, hold in self._places if is_due and (one := self._planner.near(frame, hold))]
        self._is_focused.append(bool(near))
        if not near:
            return self._planner.next()
        self._left -= 1
        return Schedule(seed=near[0].seed, holds=tuple(hold for one in near for hold in one.holds))

    def learn(self, outcome: Outcome) -> None:
        self.held += self._is_focused[self._learned] and bool(outcome.holds)
        self._learned += 1
        self._planner.learn(outcome)


def verify(
    failure: StoredFailure, command: Invocation, settings: Settings, store: Store, scratch: Path, progress: Progress
) -> tuple[Verification, StressResult | None]:
    """Rebuild and run a failure's test. Return the answer, and the result if it ran. Raises CannotStress."""
    finding = failure.finding
    tested = f"{shlex.join(command.arguments)} in {command.directory}"
    case = _case_of(failure, command, scratch)
    if case is None:
        evidence = "the command no longer has a test of this name"
        return Verification(title=finding.test, answer=Answer.CANNOT_TELL, evidence=evidence, tested=tested), None
    holds = Stored.open(failure.directory).schedule.holds
    places = [(_frame_of(shown, case), hold) for shown, hold in zip(finding.holds, holds, strict=False)]
    focused = SCHEDULES_MIN if places else 0
    needed = schedules_needed(finding) + focused
    settings = replace(settings, runs=needed, fails_fast=True, keeps_coverage=False)
    progress.note(f"{finding.test} {describe_rate(finding)}, so {needed:,} must pass")
    session = Session(Suite(cases=[case]), settings, store, progress, lambda planner: Focus(planner, places, focused))
    result = session.run(command.arguments)
    source = session.tracks[0].source
    held = source.held if isinstance(source, Focus) else 0
    answer, evidence = _answer(failure, result, needed, held)
    verification = Verification(
        title=finding.test, answer=answer, evidence=evidence, tested=tested, schedules=result.schedules, held=held
    )
    return verification, result


def _case_of(failure: StoredFailure, command: Invocation, scratch: Path) -> Case | None:
    """Build the command, and return the case of the failure. A runner has known its program by another group."""
    recipe = failure.recipe
    directory = os.path.realpath(Path(command.directory, recipe.test_directory))

    def wants(program: Case) -> bool:
        return os.path.realpath(program.invocation.directory) == directory

    suite = suite_of(command, scratch, together=recipe.together, list_with=list_natively, wants=wants)
    named = [case for case in suite.cases if case.name == recipe.case]
    return min(named, key=lambda case: case.group != failure.finding.group, default=None)


def _frame_of(hold: ShownHold, case: Case) -> Frame | None:
    """Return today's place of a hold: the nearest line that has its text, or else the line that has its number."""
    place = hold.place
    if not place.function and not place.line:
        return None
    lines = linecache.getlines(str(Path(case.invocation.directory, place.file))) if hold.source else []
    same = [number for number, text in enumerate(lines, 1) if text.strip() == hold.source]
    line = min(same, key=lambda number: abs(number - place.line), default=place.line)
    return Frame(place.function, place.file, str(line or ""))


def _answer(failure: StoredFailure, result: StressResult, needed: int, held: int) -> tuple[Answer, str]:
    before = failure.finding
    for finding in result.findings:
        if failure.recipe.case in (finding.test, before.test) or finding.test == before.test:
            other = "" if finding.symptom is before.symptom else ", but in another way than before"
            return Answer.STILL_FAILS, f"it {describe_rate(finding)}{other}"
    if result.findings:
        return Answer.CANNOT_TELL, f"{result.findings[0].test} failed in the same program; select {before.test} alone"
    case = next(iter(result.cases), None)
    if case is None or case.state is not State.PASSED or result.reason:
        return Answer.CANNOT_TELL, (case and case.reason) or result.reason
    if case.tests < failure.recipe.tests:
        return Answer.CANNOT_TELL, f"the command ran {plural(case.tests, 'test')}, and {failure.recipe.tests} before"
    if case.schedules < needed:
        return Answer.CANNOT_TELL, f"{case.schedules:,} of the {needed:,} schedules needed have passed; raise --budget"
    evidence = f"{plural(case.schedules, 'schedule')} passed"
    if before.needs in (Need.HOLDS, Need.DELAY):
        where = "the same places" if len(before.holds) > 1 else "the same place"
        was = ", ".join(dict.fromkeys(map(describe_hold, before.holds[:1])))
        evidence += f", {held} of them with a hold at {where}" if held else f"; the hold {was} is no longer reached"
    return Answer.FIXED, f"{evidence}; before, it {describe_rate(before)}"
