"""Decides the state of each case, and the verdict.

Invariant: a failure that the engine may have caused is UNKNOWN, and so is a case that was not tested.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final

from seatrial.engine.command import Ending
from seatrial.inputs.durations import format_ms
from seatrial.stress.follow_up import CONTROL_SCHEDULES, is_conclusive, native_timeout_s
from seatrial.stress.reading import plain
from seatrial.stress.result import CaseResult, Finding, Need, Rate, State, Validity
from seatrial.stress.tracks import Suspect, Track
from seatrial.text.screen import clipped
from seatrial.text.wording import plural

OUTPUT_BYTES: Final = 16_000
QUOTED_COLUMNS: Final = 120
LISTED_MAX: Final = 3


def doubt_about(track: Track, suspect: Suspect) -> str:
    """Return why a failure may not be the test's own, or "" if it counts."""
    outcome, native = suspect.run.outcome, suspect.native
    if is_conclusive(suspect):
        return ""
    if track.passes_without_holds(suspect):
        refused = [call for call in outcome.refused if call not in track.harmless]
        return f"it failed after a call that the engine refuses: {_listed(refused)}" if refused else ""
    if outcome.contacts:
        return f"it failed after it tried to reach {_listed(outcome.contacts)}, which is outside its own network"
    if outcome.denials.calls:
        return f"it failed after {_listed(outcome.denials.calls)}, which its sandbox does not allow"
    if suspect.fails_natively:
        return ""
    if native is None or not suspect.fails_always:
        return "it failed without holds, and the time ended before the engine was ruled out; raise --time-limit"
    if native.outcome.ending is Ending.TIMEOUT:
        waited = format_ms(round(native_timeout_s(suspect)) * 1000)
        return f"it failed, but had not ended natively after {waited}"
    if native.met_limit:
        return f"it failed, and could not be run without the engine: {native.outcome.limit}"
    lacking = f"; the engine lacks {_listed(lacks)}" if (lacks := [*outcome.refused, *outcome.absent]) else ""
    return f"it passes without the engine, and failed in all {CONTROL_SCHEDULES} schedules without holds{lacking}"


def confirmed(track: Track) -> list[Suspect]:
    return [suspect for suspect in track.suspects.values() if not doubt_about(track, suspect)]


def judge(tracks: Sequence[Track], why_unscheduled: str) -> tuple[list[CaseResult], list[Finding]]:
    """Return the results of the cases, and their findings. A case whose filters have selected no test is omitted."""
    flaky_first = sorted(
        ((track, suspect) for track in tracks for suspect in confirmed(track)), key=lambda pair: pair[1].fails_always
    )
    findings, numbers = [], {id(track): list[int]() for track in tracks}
    for number, (track, suspect) in enumerate(flaky_first, 1):
        findings.append(_finding_of(number, track, suspect))
        numbers[id(track)].append(number)
    cases = [_result_of(track, numbers[id(track)], why_unscheduled) for track in tracks]
    return [case for case in cases if case.state is not State.SKIPPED or case.skipped], findings


def verdict_on(cases: Sequence[CaseResult], problem: str) -> tuple[Validity, str]:
    """Return the validity and its reason. `problem` is what has ended the command early, if anything."""
    states = {case.state for case in cases}
    if State.FAILED in states:
        return "INVALID", problem
    if problem:
        return "UNKNOWN", problem
    if unknown := [case for case in cases if case.state is State.UNKNOWN]:
        return "UNKNOWN", f"{plural(len(unknown), 'test')} had no verdict; {unknown[0].name}: {unknown[0].reason}"
    if State.PASSED not in states:
        return "UNKNOWN", "all tests were skipped" if cases else "the command selects no test"
    return "VALID", ""


def _result_of(track: Track, findings: Sequence[int], why_unscheduled: str) -> CaseResult:
    reason = next(_doubts(track, why_unscheduled), "")
    if findings:
        state = State.FAILED
    else:
        state = State.UNKNOWN if reason else State.SKIPPED if track.first.ran == 0 else State.PASSED
    return CaseResult(
        name=track.case.name,
        group=track.case.group,
        state=state,
        schedules=track.schedules,
        tests=0 if track.first.ran == 0 else track.tests,
        skipped=min(1, track.first.skipped) if track.case.is_one_test else track.first.skipped,
        wall_s=round(track.wall_s, 3),
        virtual_s=round(track.virtual_s, 3),
        reason=reason,
        findings=tuple(findings),
        last_line=track.last_line,
    )


def _doubts(track: Track, why_unscheduled: str) -> Iterator[str]:
    if track.limit:
        yield f"it met a limit of the engine: {track.limit}"
    for suspect in track.suspects.values():
        if doubt := doubt_about(track, suspect):
            message = clipped(" ".join(f"{suspect.failure.test} {suspect.failure.message}".split()), QUOTED_COLUMNS)
            yield f"{doubt} ({message})"
    if not track.schedules:
        hint = f", or set --timeout if it should end within {_duration(track.cut_s)} of virtual time"
        yield why_unscheduled + (hint if track.cut_s >= 1 else "")
    if track.may_hang and not track.suspects:
        yield (
            f"it may hang: one schedule was cut after {_duration(track.cut_s)} of virtual time, and the others took "
            f"at most {_duration(track.durations.longest_s)}; set --timeout between these"
        )


def _finding_of(number: int, track: Track, suspect: Suspect) -> Finding:
    holds = suspect.run.schedule.holds
    if holds:
        needs = Need.DELAY if any(hold.is_slow for hold in holds) else Need.HOLDS
    else:
        needs = Need.ORDER if track.passes_without_holds(suspect) else Need.NOTHING
    return Finding(
        number=number,
        test=suspect.failure.test or track.case.name,
        group=track.case.group,
        symptom=suspect.failure.symptom,
        message=suspect.failure.message,
        failed=suspect.failed,
        schedules=track.schedules,
        needs=needs,
        holds=suspect.holds,
        is_shrunk=suspect.is_shrunk,
        with_holds=suspect.with_holds if holds else Rate(),
        without_holds=suspect.without_holds if holds else Rate(),
        stuck=suspect.failure.stuck or suspect.stuck,
        notes=(*_notes(track, suspect), *suspect.notes),
        output=plain(suspect.run.outcome.output[-OUTPUT_BYTES:].decode(errors="replace")),
        directory=str(suspect.stored or ""),
    )


def _notes(track: Track, suspect: Suspect) -> Iterator[str]:
    if suspect.first.outcome.ending is Ending.TIMEOUT and suspect.first.limit_s < track.runner.command.limit_s:
        usual = _duration(track.durations.longest_s)
        yield f"the schedules that ended took at most {usual}; if it can need so much longer, set --timeout"
    if contacts := suspect.run.outcome.contacts:
        yield f"it tried to reach {_listed(contacts)}, which is outside its own network"
    if suspect.native and suspect.native.outcome.ending is Ending.TIMEOUT:
        yield f"without the engine, it had not ended after {format_ms(round(native_timeout_s(suspect)) * 1000)}"
    elif suspect.native:
        yield "it also fails without the engine"


def _duration(time_s: float) -> str:
    return format_ms(math.ceil(time_s * 1000))


def _listed(texts: Sequence[str]) -> str:
    distinct = list(dict.fromkeys(texts))
    return ", ".join(distinct[:LISTED_MAX]) + (" and others" if len(distinct) > LISTED_MAX else "")
