"""Stores a failure with what `run`, `debug` and `verify` need, and opens it again.

A stored failure is a directory of the engine (`engine/stored`) with two more files: `stress-finding.json` and
`output.txt`.

Invariant: the values of inherited variables are kept only in the user's private state.
"""

from __future__ import annotations

import itertools
import json
import os
import re
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import msgspec
from msgspec import structs

from seatrial.engine.bundle import replay_warning, uncontrolled_instruction
from seatrial.engine.explanation import Explanation, HeldAt
from seatrial.engine.schedules import Schedule, Where
from seatrial.engine.stored import RECORD, Record, Stored, keep_variables, kept_variables
from seatrial.errors import CannotRunHere
from seatrial.exit_status import explain
from seatrial.inputs.files import read_settings
from seatrial.stress import hangs
from seatrial.stress.directories import FINDING, RESULT
from seatrial.stress.failures import as_failure_of
from seatrial.stress.go_output import started_tests
from seatrial.stress.judging import Standing
from seatrial.stress.reading import plain, read
from seatrial.stress.reports import without_events
from seatrial.stress.result import FORMAT, Finding, Phase, Place, ShownHold, StressResult
from seatrial.stress.runs import Reader, Rules
from seatrial.stress.sources import JVM_SUFFIXES, path_of, source_at
from seatrial.stress.stuck import place_at, stuck_in
from seatrial.stress.suites.discovery import command_in, prepared
from seatrial.stress.suites.model import Invocation
from seatrial.stress.tracks import Inquiry, Kept
from seatrial.text.surrogates import decode_json, encode_json

OUTPUT: Final = "output.txt"
STORED_MAX: Final = 20  # Each one holds a copy of its program. As many doubted failures are stored besides.


class Recipe(msgspec.Struct, frozen=True, kw_only=True):
    """How to build and run a test again.

    Attributes:
        arguments: The user's command, with a leading `env NAME=VALUE`.
        slow: Whether the failure was found in a schedule with delays, even if it needs none.
        case: The name of the case, which differs from the test's if several tests ran together.
        subtest: The subtest to which the case was narrowed, if any.
        tests: The number of tests that the case has run, as its output counts them.
        skipped: The number of those that it has skipped or expected to fail, if that is known.
        namesakes: The number of the passing tests of the case that its output has given the failing test's name.
        started: The tests and subtests of Go that had started in the failing run, and do not skip themselves.
        variables: The keyed digest of the variables of the user's command.
    """

    arguments: tuple[str, ...]
    directory: str
    together: bool
    slow: bool
    rules: Rules
    case: str = ""
    is_one_test: bool = False
    is_part: bool = False
    test_directory: str = ""
    tests: int = 1
    skipped: int | None = None
    started: tuple[str, ...] = ()
    subtest: str = ""
    namesakes: int = 0
    max_delay_ns: int = 0
    variables: str = ""


class FindingFile(msgspec.Struct, frozen=True, kw_only=True):
    format: int = FORMAT
    finding: Finding
    recipe: Recipe


class Store:
    """Keeps failures in a scratch directory, because a new directory in the project would change the other runs."""

    def __init__(self, scratch: Path, recipe: Recipe, environment: Mapping[str, str]) -> None:
        self._scratch = scratch
        self._recipe = recipe
        self._environment = environment
        self._numbers = itertools.count(1)
        self._numbers_by_standing = {standing: itertools.count(1) for standing in Standing}
        self._unpublished: dict[str, Recipe] = {}

    def keep(self, inquiry: Inquiry, standing: Standing) -> Kept:
        """Name the places of a failure, and store its run. This may be called from several threads."""
        kept = _explained(inquiry)
        if next(self._numbers_by_standing[standing]) > STORED_MAX:
            note = f"only {STORED_MAX} failures are stored; to replay this one, select it with a filter"
            return replace(kept, notes=(note,))
        _, track, suspect = inquiry
        run = suspect.simplest.run
        directory = self._scratch / f"failure-{next(self._numbers)}"
        try:
            command = track.runner.command_until(hangs.limit_to_store(track.runner, run, track.durations))
            # `verify` runs the stored program under new schedules, so it also needs the files of one that passes.
            also = track.passing.schedule if track.passing else None
            stored = Stored.create(
                directory, command, run.schedule, also, public=self._public_among(command.environment)
            )
            if track.runner.read(stored.schedule, stored.outcome).failure_of(suspect.identity) is None:
                note = "it did not fail again when it was stored; a file that it reads may have changed"
                return replace(kept, notes=(note,))
            (directory / OUTPUT).write_bytes(without_events(stored.outcome.output))
            variables = keep_variables(self._environment)
        except (OSError, ValueError, CannotRunHere) as error:
            return replace(kept, notes=(f"it could not be stored: {error}",))
        self._unpublished[str(directory)] = structs.replace(self._recipe_of(inquiry), variables=variables)
        warning = replay_warning(stored.outcome.execution.coverage.interpreters, uncontrolled_instruction())
        return replace(kept, directory=directory, notes=(warning,) if warning else ())

    def _public_among(self, variables: Mapping[str, str]) -> list[str]:
        """Return the names of the variables whose values come from the command line, or from Seatrial itself."""
        uninherited = prepared(command_in(self._recipe.directory, self._recipe.arguments, {}))
        return [name for name, value in uninherited.environment.items() if variables.get(name) == value]

    def _recipe_of(self, inquiry: Inquiry) -> Recipe:
        _, track, suspect = inquiry
        case, failure = track.case, suspect.simplest.failure
        usual = track.passing.reading if track.passing else track.first  # A failure may keep later tests from running.
        return structs.replace(
            self._recipe,
            slow=suspect.phase is Phase.DELAYS,
            rules=track.runner.rules,
            case=case.name,
            is_one_test=case.is_one_test,
            is_part=case.is_part,
            subtest=case.subtest,
            test_directory=os.path.relpath(case.invocation.directory, self._recipe.directory),
            tests=usual.ran or 1,
            skipped=usual.skipped + usual.expected_failures,
            namesakes=usual.passes.count(failure.subtest or failure.test),
            started=_started_tests(inquiry),
        )

    def publish(self, result: StressResult, root: Path) -> StressResult:
        """Move the stored failures to `root`, write the result there, and return it with the new paths."""
        result = _with_each_failure(result, lambda finding: self._publish(finding, root / str(finding.number)))
        return write_result(result, root)

    def _publish(self, finding: Finding, directory: Path) -> Finding:
        if not finding.directory:
            return finding
        recipe = self._unpublished[finding.directory]
        shutil.move(finding.directory, directory)
        return write_finding(finding, recipe, directory)


def write_result(result: StressResult, root: Path) -> StressResult:
    """Write a result, and return it with its new directory. Raises OSError."""
    result = structs.replace(result, directory=str(root))
    (root / RESULT).write_bytes(encode_json(result) + b"\n")
    return result


def write_finding(finding: Finding, recipe: Recipe, directory: Path) -> Finding:
    """Write the description of a stored failure, and return the finding with its new directory. Raises OSError."""
    moved = structs.replace(finding, directory=str(directory))
    (directory / FINDING).write_bytes(encode_json(FindingFile(finding=moved, recipe=recipe)) + b"\n")
    return moved


def unstored(result: StressResult, error: OSError) -> StressResult:
    """Return a result whose failures could not be published. Its verdict stands."""
    # A move between file systems collects the error of each file as text, such as "[Errno 28] REASON: PATHS".
    reason = (
        error.args[0][0][-1].partition("] ")[2].partition(":")[0] if isinstance(error, shutil.Error) else explain(error)
    )
    note = f"it could not be stored: {reason}; choose a directory with --out"
    result = _with_each_failure(result, lambda one: structs.replace(one, directory="", notes=(*one.notes, note)))
    notes = result.notes if result.findings or result.doubted else (note, *result.notes)
    return structs.replace(result, directory="", findings_file="", notes=notes)


def _with_each_failure(result: StressResult, change: Callable[[Finding], Finding]) -> StressResult:
    findings, doubted = tuple(map(change, result.findings)), tuple(map(change, result.doubted))
    return structs.replace(result, findings=findings, doubted=doubted)


def _started_tests(inquiry: Inquiry) -> tuple[str, ...]:
    """A run that has hung or crashed has not reported its skipped subtests, but the other runs have."""
    failure, run = inquiry.suspect.simplest
    skipped = run.reading.skipped_names.union(*(reading.skipped_names for reading in inquiry.track.unheld))
    started = started_tests(plain(run.outcome.output.decode(errors="replace")))
    return tuple(name for name in started if name not in skipped and failure.test in ("", name.partition("/")[0]))


def _explained(inquiry: Inquiry) -> Kept:
    explanation = Explanation(inquiry.suspect.simplest.run.outcome)
    holds = tuple(_shown(held, inquiry.track.case.invocation.directory) for held in explanation.holds)
    return Kept(holds=holds, stuck=stuck_in(explanation))


def _shown(held: HeldAt, directory: str) -> ShownHold:
    place = place_at(held.frame) if held.frame else Place()
    if place.file.endswith(JVM_SUFFIXES):
        place = structs.replace(place, file=path_of(place.file, directory) or place.file)
    where = held.hold.place.where
    return ShownHold(
        place=place,
        call=held.call,
        is_after_call=where is Where.AFTER_CALL,
        source=source_at(place, directory),
        delay_ms=held.hold.duration_ns / 1e6 if held.hold.is_slow else 0,
        callers=tuple(place_at(frame) for frame in held.frames[1:] if frame.line),
        is_late_delivery=where is Where.LOOPBACK,
    )


@dataclass(frozen=True, slots=True)
class StoredFailure:
    directory: Path
    finding: Finding
    recipe: Recipe

    @classmethod
    def open(cls, directory: Path) -> StoredFailure:
        """Raises ValueError."""
        path = directory / FINDING
        try:
            data = read_settings(path)
            if decode_json(data, _Header).format > FORMAT:
                raise ValueError("it has a later format; upgrade Seatrial to read it")
            content = _upgraded(decode_json(data, FindingFile))
        except (OSError, ValueError, msgspec.DecodeError) as error:
            raise ValueError(f"cannot read {path}: {error}") from error
        return cls(directory, structs.replace(content.finding, directory=str(directory)), content.recipe)

    def record(self) -> Record:
        """Return the stored command and schedule, for which the stored program is not needed. Raises ValueError."""
        path = self.directory / RECORD
        try:
            return msgspec.convert(json.loads(path.read_bytes()), Record)
        except (OSError, ValueError, RecursionError, msgspec.ValidationError) as error:
            raise ValueError(f"cannot read {path}: {error}") from error

    def schedule(self) -> Schedule:
        """Raises ValueError."""
        recorded = self.record().schedule
        return Schedule(recorded.seed, recorded.holds)

    def reader_for(self, stored: Stored) -> Reader:
        """Return the reader of the stored program's runs."""
        test = self.recipe.case if self.recipe.is_one_test else ""
        return Reader(stored.command, self.recipe.rules.fail_on, test=test, find_file=stored.bundle.file)

    def rebuilding(self, environment: Mapping[str, str]) -> Invocation:
        """Return the command that has found the failure. The variables that `environment` lacks get their old values.

        If its directory does not exist, as on another host, the command runs in the current one. Raises ValueError.
        """
        directory = self.recipe.directory if Path(self.recipe.directory).is_dir() else str(Path.cwd())
        variables = {**self.build_environment(), **environment, "PWD": directory}
        return command_in(directory, self.recipe.arguments, variables)

    def build_environment(self) -> dict[str, str]:
        """Return the variables of the user's command, or none if they were not kept here. Raises ValueError."""
        return kept_variables(self.recipe.variables, self.directory / "build-environment.json") or {}


def _upgraded(content: FindingFile) -> FindingFile:
    """Return a file of any format in today's.

    Format 1 tried delays of up to 500 ms each, and has the file and the inner name of its test only in its output.
    Release 0.9.0 did not store the place and the subtest either, nor the number of skipped tests.
    """
    finding, recipe = content.finding, content.recipe
    if content.format == FORMAT:
        return structs.replace(content, finding=_with_full_name(finding, finding.test_file))
    finding = _with_full_name(finding, _test_file_in_output(finding))
    failures = read(finding.output, 1, str(Path(recipe.directory, recipe.test_directory))).failures
    if recipe.is_one_test:
        failures = tuple(as_failure_of(recipe.case, failure) for failure in failures)
    alike = [one for one in failures if one.symptom is finding.symptom or finding.symptom.is_hang]
    alike.sort(key=lambda failure: failure.location != finding.place)
    if failure := next((one for one in alike if one.test in ("", finding.test)), None):
        lacks_place = recipe.skipped is None and not finding.symptom.is_hang
        finding = structs.replace(
            finding,
            subtest=finding.subtest or failure.subtest,
            place=failure.location if lacks_place else finding.place,
        )
    return FindingFile(finding=finding, recipe=structs.replace(recipe, max_delay_ns=500_000_000))


def _with_full_name(finding: Finding, test_file: str) -> Finding:
    """Return a failure of pytest or unittest with the ID of its test, in place of a short name beside a file."""
    if not test_file:
        return finding
    name, bracket, parameters = (finding.subtest or finding.test).partition("[")
    if test_file.endswith(".py"):
        full_name = f"{test_file}::{name.replace('.', '::')}{bracket}{parameters}"
    else:
        full_name = f"{test_file.removesuffix(f'.{name}')}.{name}"
    return structs.replace(finding, test_file="", **{"subtest" if finding.subtest else "test": full_name})


def _test_file_in_output(finding: Finding) -> str:
    """Return the file in pytest's summary, the first in its traceback, or the module in unittest's heading."""
    name, node = re.escape(finding.test), re.escape(finding.test).replace(r"\.", r"(?:\.|::)")
    patterns = (
        rf"^FAILED (\S+\.py)::{node}( |$)",
        rf"_ {name} _+$[\s\S]*?^(\S+\.py):\d+: ",
        rf"^(?:FAIL|ERROR): {name} \(([\w.]+)\)",
    )
    matches = (re.search(pattern, finding.output, re.MULTILINE) for pattern in patterns)
    return next((match[1] for match in matches if match), "")


class _Header(msgspec.Struct):
    format: int
