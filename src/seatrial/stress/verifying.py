"""Decides whether today's build has fixed a stored failure.

It runs the stored schedule on today's files, measures the rate of the failure on the stored program with today's
variables, and then runs as many new schedules of today's build as that rate calls for. Some further ones hold where the
stored one did.

It runs the stored program until it has failed seven times, and today's build about twice as long, or longer if the
finding's own counts show a lower rate. Both get the variables of the shell, except that the stored program keeps its
`PATH`, `LD_LIBRARY_PATH`, `HOME` and `TMPDIR`. If the variables have changed and the stored program passes at least 500
schedules in a row, the answer is CANNOT TELL.

A variable can also change only the build. If any has changed, it therefore builds the tests of `go test` or Cargo a
second time with the stored values, and FIXED needs both programs to be identical. If those values are missing, as on
another host, it cannot make this comparison.

It uses the finding's own counts if the bundle is missing, if the stored program never passes, or if the bundle is from
another user or host and `--allow-code` is not given. Those counts overstate the rate of a rare failure. They cannot
show that a changed variable hides it, so if the stored program cannot be run, FIXED needs unchanged variables. That
requires the private state of the user who has stored the failure.
"""

from __future__ import annotations

import math
import os
import shlex
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import msgspec
from msgspec import structs

from seatrial.engine.schedules import LOOPBACK, Planner
from seatrial.stress import rates
from seatrial.stress.delays import total_delay_ns
from seatrial.stress.focus import FOCUSED_SCHEDULES, Focus, todays_frame
from seatrial.stress.measuring import Measurement, NoStoredProgram, changed_variables
from seatrial.stress.present.reasons import as_option, listed
from seatrial.stress.present.wording import describe_delay, describe_hold, describe_rate
from seatrial.stress.recognizing import Watch
from seatrial.stress.result import Finding, Need, Rate, StressResult
from seatrial.stress.runs import list_natively
from seatrial.stress.session import Session
from seatrial.stress.settings import Settings
from seatrial.stress.storing import Store, StoredFailure
from seatrial.stress.suites import ctest_tests, go_subtests
from seatrial.stress.suites.discovery import Kind, kind_of, suite_of
from seatrial.stress.suites.model import CannotStress, Case, Invocation, Program, Suite
from seatrial.stress.tracks import Source
from seatrial.text.display import Display
from seatrial.text.preparations import preparations
from seatrial.text.wording import plural

PASSES_MAX: Final = 500  # If the stored program passes so often with other variables, it no longer fails.
MEASURING_SHARE: Final = 0.35  # Today's build needs about twice as many schedules as the stored program.
SPARE_TIME_FACTOR: Final = 1.5
BUILDING_KINDS: Final = (Kind.GO_TEST, Kind.CARGO_TEST, Kind.NEXTEST)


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
        measured: The failures of the stored program in new schedules. It has none if the stored counts were used.
        sufficient_budget_s: An estimate of the time that an answer needs, or 0 if time was not lacking.
        max_delay_ms: The longest delay that was tried, or 0 if the failure was found without one.
    """

    title: str
    answer: Answer
    evidence: str
    tested: str = ""
    schedules: int = 0
    held: int = 0
    failures: tuple[Finding, ...] = ()
    measured: Rate = Rate()
    sufficient_budget_s: float = 0
    max_delay_ms: float = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Baseline:
    """How often the failure has occurred before.

    Attributes:
        needed: The number of drawn schedules that must pass, or None if the stored program has not failed in time.
        unmeasured: Why the stored program could not be run, or "" if `rate` was measured on it.
        changed: The names of the variables that differ from the stored ones.
        no_longer_fails: Whether the stored program has passed so often with those that more time would not help.
        doubt: Why today's variables may hide the failure, if the stored program could not be run with them.
    """

    rate: Rate
    needed: int | None
    wall_s: float = 0
    unmeasured: str = ""
    changed: Sequence[str] = ()
    no_longer_fails: bool = False
    doubt: str = ""

    def describe(self) -> str:
        counts = f"{self.rate.failed:,} of {plural(self.rate.schedules, 'schedule')}"
        if self.unmeasured:
            return f"before, it failed in {counts}. These stored counts may overstate its rate, but {self.unmeasured}"
        variables = f" and today's values of {listed(self.changed)}" if self.changed and not self.rate.failed else ""
        return f"the stored program failed in {counts} with new seeds{variables}"


class Verifier:
    """The verification of one failure. `command` builds today's tests. Its methods raise ValueError."""

    def __init__(
        self, failure: StoredFailure, command: Invocation, settings: Settings, store: Store, progress: Display
    ) -> None:
        self._failure = failure
        self._command = command
        is_slow = failure.recipe.slow or failure.finding.needs is Need.DELAY
        max_delay_ns = max(failure.recipe.max_delay_ns, total_delay_ns(failure.schedule())) if is_slow else 0
        self._settings = replace(
            settings,
            slow=is_slow,
            max_delay_ns=max_delay_ns,
            delays_loopback=any(hold.place == LOOPBACK for hold in failure.schedule().holds),
            fails_fast=True,
            keeps_coverage=False,
        )
        self._store = store
        self._progress = progress
        self._end_s = math.inf

    def run(self, scratch: Path, *, allow_code: bool) -> tuple[Verification, StressResult | None]:
        """Return the answer, and the result if the test ran. Raises CannotStress or ValueError."""
        finding, schedule = self._failure.finding, self._failure.schedule()
        built = self._build(self._command, scratch)
        if built is None:
            where = f" in {finding.group}" if finding.group else ""
            return self._answer(Answer.CANNOT_TELL, f"the command no longer has a test of this name{where}"), None
        case, program = built
        # Only the stored test runs. The others of its program are its neighbours, which a control may need.
        case = _naming_passed_tests(case, finding)
        case = go_subtests.narrowed(case, self._failure.recipe.subtest) if self._failure.recipe.subtest else case
        program = replace(program, cases=[case], neighbours=len(program.cases) - 1)
        self._end_s = preparations.clock_s() + self._settings.time_limit_s
        watch = Watch(finding, self._failure.recipe, case.invocation.directory)
        first, session = self._stress(program, watch, 1, lambda planner: Focus(planner, first=schedule))
        if early := self._answer_of_stored_schedule(first, session, watch):
            return early, first
        baseline = self._baseline(allow_code=allow_code)
        frames = [todays_frame(shown.place, shown.source, case.invocation.directory) for shown in finding.holds]
        places = list(zip(frames, schedule.holds, strict=False))
        needed = baseline.needed and baseline.needed + (FOCUSED_SCHEDULES if places else 0)
        if needed and not baseline.doubt:
            self._progress.note(f"{finding.test}: {baseline.describe()}, so {needed:,} must pass")
        watch = Watch(finding, self._failure.recipe, case.invocation.directory)
        runs = needed or (rates.SCHEDULES_MIN if baseline.no_longer_fails else rates.schedules_in_all(baseline.rate))
        result, session = self._stress(program, watch, runs, lambda planner: Focus(planner, scripts=[places]))
        source = session.programs[0].tracks[0].source
        held = source.held if isinstance(source, Focus) else 0
        verification = self._answer_of_new_schedules(result, watch, baseline, needed, held)
        if verification.answer is Answer.FIXED and (doubt := self._doubt_about_build(case, scratch)):
            verification = self._answer(Answer.CANNOT_TELL, f"it did not recur, but {doubt}")
        measured = Rate() if baseline.unmeasured else baseline.rate
        verification = structs.replace(verification, schedules=result.schedules, held=held, measured=measured)
        return verification, first if first.findings and not result.findings else result

    def _build(self, command: Invocation, scratch: Path) -> tuple[Case, Program] | None:
        """Build the command, and return the case of the failure."""
        recipe = self._failure.recipe
        directory = os.path.realpath(Path(self._command.directory, recipe.test_directory))

        def wants(program: Case) -> bool:
            return not program.group or os.path.realpath(program.invocation.directory) == directory

        together = not (recipe.is_one_test or recipe.is_part)
        suite = suite_of(
            command, scratch, together=together, list_with=list_natively, progress=self._progress, wants=wants
        )
        cases = [(case, program) for program in suite.programs for case in program.cases]
        group = self._todays_group(suite)
        named = [(case, program) for case, program in cases if case.name == recipe.case and case.group in (group, "")]
        if not named and suite.build_output:
            raise CannotStress("the build failed", suite.build_output)
        if not named:  # If the program cannot start or has not listed its tests, it is the only case.
            named = [(case, program) for case, program in cases if case.obstacle]
        return next(iter(named), None)

    def _doubt_about_build(self, case: Case, scratch: Path) -> str:
        """Return why today's variables may have changed the build, which the stored program cannot show.

        Any variable can affect a build, so today's sources are also built with the stored values.
        """
        stored, today = self._failure.build_environment(), self._command.environment
        changed = changed_variables(self._failure, today)
        if not (stored and changed and kind_of(self._command) in BUILDING_KINDS):
            return ""
        restored = {name: value for name, value in today.items() if name not in changed}
        restored |= {name: stored[name] for name in changed if name in stored}
        program = _program_of(case)
        with suppress(CannotStress), TemporaryDirectory(dir=scratch) as directory:
            built = self._build(replace(self._command, environment=restored), Path(directory))
            if built and _program_of(built[0]) == program:
                return ""
        return f"today's values of {listed(sorted(changed))} change its build; unset those variables"

    def _todays_group(self, suite: Suite) -> str:
        """Below a runner, a program had another group. Cargo's groups also change with the programs that it builds."""
        name = Path(self._failure.record().command.arguments[0]).name
        if kind_of(self._command) in (Kind.GO_TEST, Kind.CARGO_TEST):
            for case in (program.whole or program.cases[0] for program in suite.programs):
                if Path(case.invocation.arguments[0]).name == name:
                    return case.group
        return self._failure.finding.group

    def _stress(
        self, program: Program, watch: Watch, runs: int, source_for: Callable[[Planner], Source]
    ) -> tuple[StressResult, Session]:
        settings = replace(self._settings, runs=runs, sought=watch, time_limit_s=self._end_s - preparations.clock_s())
        session = Session(Suite(programs=[program]), settings, self._store, self._progress, source_for)
        return session.run(self._command.arguments), session

    def _baseline(self, *, allow_code: bool) -> Baseline:
        finding, began_s = self._failure.finding, preparations.clock_s()
        # The two programs must not share their seeds, or their results would not be independent.
        limit_s = MEASURING_SHARE * (self._end_s - began_s)
        settings = replace(self._settings, seed=self._settings.seed + 1, time_limit_s=limit_s)
        discovered = Rate(finding.failed, finding.schedules)
        needed_by_counts = rates.schedules_needed_by_counts(discovered)
        variables = changed_variables(self._failure, self._command.environment)
        passes_max = max(PASSES_MAX, needed_by_counts) if variables else math.inf
        try:
            measurement = Measurement(self._failure, variables, settings, self._progress, allow_code=allow_code)
            rate = measurement.run(passes_max)
        except NoStoredProgram as reason:
            doubt = _doubt_about_variables(self._failure, variables)
            return Baseline(rate=discovered, needed=needed_by_counts, unmeasured=str(reason), doubt=doubt)
        # A file that the bundle lacks can make the stored program fail more often than the real one did.
        if rate.failed == rate.schedules > 0 and discovered.failed < discovered.schedules:
            return Baseline(rate=discovered, needed=needed_by_counts, unmeasured="the stored program never passes")
        needed = rates.schedules_needed(rate)
        wall_s = preparations.clock_s() - began_s
        return Baseline(
            rate=rate,
            needed=needed and max(needed, needed_by_counts),
            wall_s=wall_s,
            changed=sorted(variables),
            no_longer_fails=not rate.failed and rate.schedules >= passes_max,
        )

    def _answer(self, answer: Answer, evidence: str) -> Verification:
        tested = f"{shlex.join(self._failure.recipe.arguments)} in {self._command.directory}"
        return Verification(
            title=self._failure.finding.test,
            answer=answer,
            evidence=evidence,
            tested=tested,
            max_delay_ms=self._settings.max_delay_ns / 1e6,
        )

    def _answer_of_stored_schedule(self, result: StressResult, session: Session, watch: Watch) -> Verification | None:
        track = session.programs[0].tracks[0]
        if recurred := next(filter(watch.matches_finding, result.findings), None):
            is_first = any(map(watch.matches, track.first.failures))  # After another failure, further schedules run.
            evidence = "the stored schedule still fails" if is_first else f"it {describe_rate(recurred)}"
            evidence += self._change_of_delay(recurred)
            return structs.replace(self._answer(Answer.STILL_FAILS, evidence), schedules=result.schedules)
        if watch.has_recurred or result.ended_early or (track.cannot_be_tested and not track.ran_no_test):
            return self._answer(Answer.CANNOT_TELL, _reason_in(result))
        if not track.schedules:
            return self._answer(Answer.CANNOT_TELL, "the time ended before one schedule did; raise --budget")
        if not track.suspects and not watch.passes:
            return self._answer(Answer.CANNOT_TELL, f"{watch.name} may no longer run: a test is skipped or was removed")
        return None

    def _answer_of_new_schedules(
        self, result: StressResult, watch: Watch, baseline: Baseline, needed: int | None, held: int
    ) -> Verification:
        if recurred := next(filter(watch.matches_finding, result.findings), None):
            return self._answer(Answer.STILL_FAILS, f"it {describe_rate(recurred)}{self._change_of_delay(recurred)}")
        if watch.has_recurred or result.ended_early or (result.validity == "UNKNOWN" and result.schedules):
            return self._answer(Answer.CANNOT_TELL, _reason_in(result))
        others = [one for one in result.findings if one.test == self._failure.finding.test]
        remains = f"; only another failure of this test remains{self._change_of_delay(others[0])}" if others else ""
        if baseline.doubt:
            evidence = f"it did not recur, but {baseline.unmeasured}, and {baseline.doubt}"
            return self._answer(Answer.CANNOT_TELL, f"{evidence}{remains}")
        if needed and watch.passes >= needed:
            passed = f"{plural(watch.passes, 'schedule')} passed{self._describe_holds(held)}"
            unseen = "" if watch.was_seen_by_name else "; the output does not show by name that this test has run"
            return self._answer(Answer.FIXED, f"{passed}; {baseline.describe()}{unseen}{remains}")
        if result.findings and watch.passes < result.schedules / 2:
            evidence = "it did not recur, but another failure has ended most schedules, and may hide it"
            return self._answer(Answer.CANNOT_TELL, evidence)
        if baseline.no_longer_fails:
            evidence = f"{baseline.describe()}, so a pass shows nothing; restore the variables with which it has failed"
            return self._answer(Answer.CANNOT_TELL, evidence)
        budget_s = _sufficient_budget_s(baseline, needed or 0, watch.passes, result.wall_s)
        passed = f"{watch.passes:,} of the {needed:,} schedules needed" if needed else plural(watch.passes, "schedule")
        time_needed = f"an answer needs {'about' if needed else 'at least'} --budget {as_option(budget_s)}"
        evidence = f"{passed} have passed; {baseline.describe()}; {time_needed}{remains}"
        return structs.replace(self._answer(Answer.CANNOT_TELL, evidence), sufficient_budget_s=math.ceil(budget_s))

    def _describe_holds(self, held: int) -> str:
        holds = self._failure.finding.holds
        if not holds:
            return ""
        if held:
            return f", {held} of them with a thread paused at the same {'places' if len(holds) > 1 else 'place'}"
        return f"; a thread had waited {describe_hold(holds[0])}, which is no longer reached"

    def _change_of_delay(self, now: Finding) -> str:
        before_ms = self._failure.finding.delay_ms
        if not before_ms:
            return ""
        needed_now = f"a delay of {describe_delay(now.delay_ms)}" if now.delay_ms else "no delay"
        return f"; the failure needs {needed_now} now, and needed {describe_delay(before_ms)} before"


def _program_of(case: Case) -> bytes:
    """Return the content of a case's executable, or nothing if it was not built."""
    path = Path(case.invocation.directory, case.invocation.arguments[0])
    return path.read_bytes() if path.is_file() else b""


def _naming_passed_tests(case: Case, finding: Finding) -> Case:
    """Make CTest show the output that names the tests inside one of its own."""
    if finding.subtest and ctest_tests.runs_tests(case.invocation.arguments):
        return replace(case, invocation=ctest_tests.with_flags(case.invocation, "-V"))
    return case


def _doubt_about_variables(failure: StoredFailure, changed: Collection[str]) -> str:
    if not failure.build_environment():
        return "the stored variables are missing; let `seatrial stress` find the failure here before you fix it"
    return f"today's values of {listed(sorted(changed))} may hide it; unset those variables" if changed else ""


def _reason_in(result: StressResult) -> str:
    reasons = [case.reason for case in result.cases if case.reason and not result.ended_early]
    return next(iter(reasons), result.reason or "it failed again, but only when it ran without the other tests")


def _sufficient_budget_s(baseline: Baseline, needed: int, passes: int, wall_s: float) -> float:
    measured = 0 if baseline.unmeasured else baseline.rate.schedules
    schedule_s = (baseline.wall_s + wall_s) / max(1, measured + passes)
    schedules = needed if baseline.unmeasured else rates.schedules_in_all(baseline.rate) + FOCUSED_SCHEDULES
    schedules = max(schedules, math.ceil(needed / (1 - MEASURING_SHARE)))
    return SPARE_TIME_FACTOR * max(schedules * schedule_s, baseline.wall_s + wall_s)
