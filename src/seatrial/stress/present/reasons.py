"""Words the doubts of the judge, and what the controls of a failure have shown."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from enum import Enum
from typing import Final

from seatrial.inputs.durations import format_ms
from seatrial.stress.evidence import (
    CONTROL_SCHEDULES,
    HOLD_ATTEMPTS,
    Cause,
    ControlResult,
    Doubt,
    FailureEvidence,
    Seen,
)
from seatrial.stress.failures import Failure
from seatrial.text.screen import clipped

QUOTED_COLUMNS: Final = 120
LISTED_MAX: Final = 3

# In each sentence, {subjects} stands for the doubt's subjects, and {0} and {1} for its times.
SENTENCES: Final = {
    Cause.REFUSED_CALL: "it failed after a call that the engine refuses: {subjects}",
    Cause.OUTSIDE_SERVICE: "it failed after it tried to reach {subjects}, which is outside its own network",
    Cause.DENIED_BY_SANDBOX: "it failed after {subjects}, which its sandbox does not allow",
    Cause.ENGINE_NOT_RULED_OUT: "it failed, and the time ended before the engine was ruled out; raise --time-limit",
    Cause.NATIVE_RUN_DID_NOT_END: "it failed, but had not ended natively after {0}",
    Cause.NATIVE_RUN_MET_LIMIT: "it failed, and could not be run without the engine: {subjects}",
    Cause.NATIVE_RUN_DID_NOT_REACH_IT: "it failed, but without the engine its program ended before it ran",
    Cause.FAILS_ONLY_UNDER_ENGINE: (
        f"it passes without the engine, and failed in all {CONTROL_SCHEDULES} schedules that paused no thread"
    ),
    Cause.WHOLE_TEST_NOT_TRIED: (
        "a subtest failed alone, and was not yet tried inside its whole test; raise --time-limit, or select only it"
    ),
    Cause.NEIGHBOURS_NOT_TRIED: (
        "it fails alone, and the time ended before it ran with the other tests; raise --time-limit, or select only it"
    ),
    Cause.NEIGHBOURS_DID_NOT_END: "it fails alone, and with the other tests its program had not ended after {0}",
    Cause.NEIGHBOURS_DID_NOT_REACH_IT: "it fails alone, and with the other tests it is skipped or never reached",
    Cause.CANNOT_START: "it cannot start: {subjects}",
    Cause.WRAPPED_BY_NEXTEST: (
        'a wrapper script has run {subjects} without Seatrial; set target-runner = "within-wrapper" in its definition'
    ),
    Cause.USAGE_ERROR: "it rejected its arguments: {subjects}",
    Cause.CACHED_RESULT: "it reported a cached result, which is no test; switch its cache off ({subjects})",
    Cause.ENGINE_LIMIT: "it met a limit of the engine: {subjects}",
    Cause.MAY_HANG: (
        "it may hang: one schedule was cut after {0} of virtual time, and the others took at most {1}; "
        "set --timeout between these"
    ),
    Cause.DEADLINE: "one schedule had not ended after {0} of CPU time; set --timeout if it hangs, or leave it out",
    Cause.OUTPUT_TOO_LONG: "it printed over 16 MiB, and the part that was not kept may report a failure",
    Cause.LINES_NOT_HELD: "its threads could not be held at their lines in {subjects}",
    Cause.CANNOT_BE_HELD: f"it is concurrent, but no thread could be held in {HOLD_ATTEMPTS} schedules",
    Cause.NO_HOLD: "it is concurrent, and {ended} before any of its threads was paused",
    Cause.NO_SCHEDULE: "{ended} before its first schedule did",
    Cause.NO_SCHEDULE_WITH_NEIGHBOURS: "it fails alone, and {ended} before its first schedule with the other tests did",
}


class End(Enum):
    """The cause of a session's end. Each value completes a sentence."""

    USUAL = "the time ended"
    FAILED_FAST = "-x ended the command"
    PROBLEM = "the command ended"


def describe_doubt(doubt: Doubt, end: End, failure: Failure | None = None) -> str:
    """Return a sentence. `failure` is the one that the doubt concerns, if any."""
    sentence = SENTENCES[doubt.cause].format(
        *map(duration, doubt.times_s), subjects=listed(doubt.subjects), ended=end.value
    )
    if doubt.cause is Cause.FAILS_ONLY_UNDER_ENGINE and doubt.subjects:
        sentence += f"; the engine lacks {listed(doubt.subjects)}"
    if doubt.cause in (Cause.NO_HOLD, Cause.NO_SCHEDULE, Cause.NO_SCHEDULE_WITH_NEIGHBOURS) and end is End.USUAL:
        sentence += "; raise or omit --time-limit"
    return f"{sentence} ({quoted(failure.message)})" if failure else sentence


def describe_controls(evidence: FailureEvidence, *, ran_alone: bool) -> Iterator[str]:
    """Say what the native runs of a failure have shown, and where they ran."""
    if evidence.contacts:
        yield f"it tried to reach {listed(evidence.contacts)}, which is outside its own network"
    if evidence.with_neighbours and evidence.with_neighbours.has_failed:
        yield _describe_native(evidence.with_neighbours, "with the other tests, in the sandbox")
    elif evidence.without_engine.seen is not Seen.NOT_RUN:
        yield _describe_native(evidence.without_engine, "alone, in the sandbox" if ran_alone else "in the sandbox")


def _describe_native(control: ControlResult, where: str) -> str:
    if control.seen is Seen.PASSED:
        return f"it passed once without the engine ({where})"
    if control.seen is Seen.FAILED_OTHERWISE:
        return f"without the engine, it failed in another way ({where})"
    if control.stopped_after_s:
        return f"without the engine, it had not ended after {duration(round(control.stopped_after_s))} ({where})"
    return f"it also fails without the engine ({where})"


def quoted(text: str) -> str:
    return clipped(" ".join(text.split()), QUOTED_COLUMNS)


def duration(time_s: float) -> str:
    return format_ms(math.ceil(time_s * 1000))


def as_option(time_s: float) -> str:
    """Return a round duration of at least this length, as one would type it."""
    return f"{math.ceil(time_s / 60)}m" if time_s > 50 else f"{math.ceil(time_s / 10) * 10}s"


def listed(texts: Sequence[str]) -> str:
    distinct = list(dict.fromkeys(texts))
    return ", ".join(distinct[:LISTED_MAX]) + (" and others" if len(distinct) > LISTED_MAX else "")
