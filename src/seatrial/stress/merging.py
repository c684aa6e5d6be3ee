"""Combines the results of the shards of one command, or of earlier merges.

Invariant: the result is VALID only if its shards have divided the same tests, and none is missing.
"""

from __future__ import annotations

import shlex
import shutil
from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

from msgspec import structs

from seatrial.findings_file import FINDINGS, encode_file
from seatrial.inputs.shards import describe_missing
from seatrial.inputs.structs import parse_struct_json
from seatrial.stress.directories import FINDING, RESULT
from seatrial.stress.entries import EntriesFile, joined, read_entries
from seatrial.stress.judging import verdict_of
from seatrial.stress.present.results import rank_of, why_unknown
from seatrial.stress.recognizing import failure_of
from seatrial.stress.result import FORMAT, CaseResult, EntryResult, Finding, State, StressResult
from seatrial.stress.storing import StoredFailure, write_finding

T = TypeVar("T")
OTHER_TESTS: Final = "the shards have listed different tests, so some may be in none; run all on the same commit"


@dataclass(frozen=True, slots=True)
class Source:
    """The directory of a result, which may have been moved since."""

    directory: Path
    result: StressResult
    file: EntriesFile

    @classmethod
    def open(cls, directory: Path) -> Source:
        """Raises ValueError."""
        try:
            result = parse_struct_json((directory / RESULT).read_bytes(), StressResult, any_text=True)
        except OSError as error:
            raise ValueError(f"{directory} is not a result of `stress`: {RESULT}: {error.strerror}") from error
        except ValueError as error:
            raise ValueError(f"{directory / RESULT}: {error}") from error
        if result.format > FORMAT:
            raise ValueError(f"{directory / RESULT} has format {result.format}; upgrade Seatrial to read it")
        has_entries = (directory / FINDINGS).exists()
        return cls(directory, result, read_entries(directory / FINDINGS) if has_entries else EntriesFile())


def sources_to_merge(directories: Sequence[Path]) -> list[Source]:
    """Return each result once, unless a merge among them contains it. Raises ValueError."""
    first, *others = sources = [Source.open(one) for one in {one.resolve(): one for one in directories}.values()]
    for other in others:
        names = f"{first.directory} and {other.directory}"
        if other.result.command != first.result.command:
            commands = "; ".join(shlex.join(one.result.command) for one in (first, other))
            raise ValueError(f"{names} ran different commands: {commands}")
        if _accepted_by(other) != _accepted_by(first):
            raise ValueError(f"{names} accepted different findings; give each shard the same --findings")
    kept: list[Source] = []
    for source in sorted(sources, key=lambda one: -len(one.result.parts)):
        parts = set(source.result.parts)
        if not parts or not parts <= {part for one in kept for part in one.result.parts}:
            kept.append(source)
    return kept


def _accepted_by(source: Source) -> set[Hashable]:
    return {entry.identity for entry in source.file.test if entry.accepted}


def merge(sources: Sequence[Source], root: Path) -> StressResult:
    """Copy the stored failures and the entries to `root`, and return the result. Raises OSError and ValueError."""
    results = [source.result for source in sources]
    failures, numbers = _failures_of(sources, root)
    renumbered = (_renumbered(case, numbers[one.directory]) for one in sources for case in one.result.cases)
    cases = [_combined(alike) for alike in _grouped((case, (case.group, case.name)) for case in renumbered)]
    problem = _shortcoming_of(sources)
    has_passed = any(case.has_passed for case in cases)
    validity = verdict_of({case.state for case in cases}, has_passed=has_passed, ended_early=bool(problem))
    entries = joined(*(source.file.test for source in sources))
    if entries:
        (root / FINDINGS).write_text(encode_file(sources[0].file.finding, entries), encoding="utf-8")
    counts = [result.least_schedules for result in results if result.least_schedules is not None]
    programs = _grouped((one, (one.group, one.name)) for result in results for one in result.programs)
    return structs.replace(
        results[0],
        format=FORMAT,
        validity=validity,
        reason=problem or (why_unknown(cases) if validity == "UNKNOWN" else ""),
        ended_early=any(result.ended_early for result in results),
        findings=tuple(failure for failure in failures if not failure.doubt),
        doubted=tuple(failure for failure in failures if failure.doubt),
        cases=tuple(sorted(cases, key=lambda case: (case.group, case.name))),
        left_out={noun: count for result in results for noun, count in result.left_out.items()},
        build_output=max((result.build_output for result in results), key=len),
        wall_s=max(result.wall_s for result in results),
        cpu_s=round(sum(result.cpu_s for result in results), 2),
        max_delay_ms=min(result.max_delay_ms for result in results),
        programs=tuple(structs.replace(one[0], schedules=sum(part.schedules for part in one)) for one in programs),
        omitted_phases=tuple(dict.fromkeys(phase for result in results for phase in result.omitted_phases)),
        notes=tuple(dict.fromkeys(note for result in results for note in result.notes)),
        least_schedules=min(counts, default=None),
        sufficient_time_limit_s=max(result.sufficient_time_limit_s for result in results),
        entries=_entries_of(results),
        findings_file=str(root / FINDINGS) if entries else "",
        parts=tuple(sorted({part for result in results for part in result.parts})),
    )


def _shortcoming_of(sources: Sequence[Source]) -> str:
    """A merge has only the reason of a shard that has ended early. Its other reasons may no longer hold."""
    parts = [part for source in sources for part in source.result.parts]
    reasons = [f"shard {part.shard}: {part.problem}" for part in parts if part.problem]
    reasons += [one.result.reason for one in sources if one.result.ended_early and not one.result.parts]
    if len({part.tests for part in parts if not part.problem}) > 1:
        reasons.append(OTHER_TESTS)
    return "; ".join(filter(None, [describe_missing(part.shard for part in parts), *dict.fromkeys(reasons)]))


def _grouped(pairs: Iterable[tuple[T, Hashable]]) -> list[list[T]]:
    groups = defaultdict(list)
    for value, key in pairs:
        groups[key].append(value)
    return list(groups.values())


def _failures_of(sources: Sequence[Source], root: Path) -> tuple[list[Finding], dict[Path, dict[int, int]]]:
    """Return one failure of each identity, and the new numbers of each source's failures.

    Each shard also runs its programs whole, so several may report a failure that is not that of a single test.
    """
    found = [(source, one) for source in sources for one in (*source.result.findings, *source.result.doubted)]
    found.sort(key=lambda pair: rank_of(pair[1]))
    groups = _grouped((pair, _identity_of(pair[1])) for pair in found)
    numbers: dict[Path, dict[int, int]] = {source.directory: {} for source in sources}
    failures = []
    for number, alike in enumerate(groups, 1):
        for source, failure in alike:
            numbers[source.directory][failure.number] = number
        failures.append(_copied(*alike[0], number, root))
    return failures, numbers


def _identity_of(failure: Finding) -> Hashable:
    return failure.group, failure_of(failure).identity, bool(failure.doubt)


def _copied(source: Source, failure: Finding, number: int, root: Path) -> Finding:
    stored, copy = source.directory / str(failure.number), root / str(number)
    if not (stored / FINDING).exists():
        return structs.replace(failure, number=number, directory="")
    recipe = StoredFailure.open(stored).recipe
    shutil.copytree(stored, copy, symlinks=True, ignore=shutil.ignore_patterns(FINDING))
    return write_finding(structs.replace(failure, number=number), recipe, copy)


def _renumbered(case: CaseResult, numbers: dict[int, int]) -> CaseResult:
    findings, doubted = (tuple(numbers[one] for one in old) for old in (case.findings, case.doubted))
    return structs.replace(case, findings=findings, doubted=doubted)


def _combined(alike: Sequence[CaseResult]) -> CaseResult:
    """Return the worst result of a case, with the schedules and the failures of all."""
    return structs.replace(
        min(alike, key=lambda case: list(State).index(case.state)),
        schedules=sum(case.schedules for case in alike),
        held=sum(case.held for case in alike),
        findings=tuple(sorted({number for case in alike for number in case.findings})),
        doubted=tuple(sorted({number for case in alike for number in case.doubted})),
    )


def _entries_of(results: Sequence[StressResult]) -> tuple[EntryResult, ...]:
    numbered = ((entry, (place, entry.title)) for result in results for place, entry in enumerate(result.entries))
    return tuple(
        structs.replace(
            alike[0], failed=sum(one.failed for one in alike), schedules=sum(one.schedules for one in alike)
        )
        for alike in _grouped(numbered)
    )
