"""The sentences about a finding that the screen, the page and the JUnit file share."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import Final

from msgspec import structs

from seatrial.inputs.durations import format_ms
from seatrial.stress.result import Finding, Need, Place, ShownHold, StressResult, StuckThreads
from seatrial.text.wording import plural

HOLDS_NAMED: Final = 4
CALLS_NAMED: Final = 5
PACKAGE: Final = re.compile(r"^(?:\S*/)?\w+\.(?=[\w(])|^(?:\w+::)+(?=\w+::)")  # of Go, or of Rust and C++


def describe_rate(finding: Finding) -> str:
    return f"failed in {finding.failed:,} of {plural(finding.schedules, 'schedule')}"


def describe_subject(finding: Finding, title: str) -> str:
    """Return the words before `describe_rate`."""
    if finding.subtest not in finding.message:
        title = f"{finding.subtest} in {title}"
    if not finding.is_after_test:
        return f"{title}, with its neighbours (the other tests)," if finding.with_neighbours else title
    return f"the tests of {title} passed, but it" if finding.with_neighbours else f"{title} passed, but its program"


def describe_need(finding: Finding) -> str:
    """Say when the test fails."""
    if finding.needs is Need.NOTHING:
        return "needs no hold: it has failed in every schedule that paused no thread"
    if finding.needs is Need.ORDER:
        return "needs no hold: it depends on the order in which threads run, or on random numbers"
    if _has_too_many_holds(finding):
        return f"fails when threads wait {len(finding.holds):,} times; the time ended before those were narrowed down"
    pauses = [hold for hold in finding.holds if not hold.is_late_delivery]
    pauses.sort(key=lambda hold: not hold.place.line)  # "In a library, at a.py:3" would read as one place.
    waits = list(dict.fromkeys(map(describe_hold, pauses)))
    more = f" and at {plural(len(waits) - HOLDS_NAMED, 'more place')}" if len(waits) > HOLDS_NAMED else ""
    who = "a thread waits" if len(pauses) == 1 else "threads wait"
    when = "needs a slow machine (--max-delay): it fails when" if finding.needs is Need.DELAY else "fails when"
    unsure = "" if finding.is_shrunk else "; the time ended before each wait was shown to be necessary"
    causes = [describe_event(hold) for hold in finding.holds if hold.is_late_delivery][:1]
    causes += [f"{who} {_listed(waits[:HOLDS_NAMED])}{more} while the others go on"] if pauses else []
    return f"{when} {' and '.join(causes)}{unsure}"


def _has_too_many_holds(finding: Finding) -> bool:
    """Most holds of such a schedule have nothing to do with its failure, so their places would mislead."""
    return not finding.is_shrunk and len(finding.holds) > HOLDS_NAMED


def describe_event(hold: ShownHold) -> str:
    if hold.is_late_delivery:
        return f"messages on loopback arrive up to {describe_delay(hold.delay_ms)} late"
    return f"a thread waits {describe_hold(hold)}"


def describe_callers(finding: Finding) -> list[str]:
    """Return a line for each hold that has callers, such as "put (store.c:12) < main (test.c:30)"."""
    if _has_too_many_holds(finding):
        return []
    holds = [hold for hold in finding.holds[:HOLDS_NAMED] if hold.callers]
    return list(dict.fromkeys(f"in {' < '.join(_brief_calls_to(hold))}" for hold in holds))


def _brief_calls_to(hold: ShownHold) -> list[str]:
    """Omit the packages and the middle of a long stack, so that the test's own line fits on the screen."""
    by_line = {(one.file, one.line): one for one in (hold.place, *hold.callers)}  # A wrapper has its caller's line.
    frames = [structs.replace(one, function=PACKAGE.sub("", one.function)) for one in by_line.values()]
    calls = list(map(_describe_call, frames))
    return calls if len(calls) <= CALLS_NAMED else [*calls[: CALLS_NAMED - 2], "…", *calls[-2:]]


def calls_to(hold: ShownHold) -> list[str]:
    return list(map(_describe_call, (hold.place, *hold.callers)))


def describe_delay(delay_ms: float) -> str:
    return format_ms(float(f"{delay_ms:.2g}"))


def describe_comparison(finding: Finding) -> str:
    """Say how much the holds matter under other seeds, or return "" if that was not measured."""
    held, unheld = finding.with_holds, finding.without_holds
    if not held.schedules:
        return ""
    noun = "delay" if finding.needs is Need.DELAY else "hold"
    holds = f"this {noun}" if len(finding.holds) == 1 else f"these {noun}s"
    seeds = plural(held.schedules, "other seed")
    if not held.failed:
        return f"none of {seeds} failed with {holds}, so the failure needs more than that"
    return f"of {seeds}, {held.failed} failed with {holds} and {unheld.failed or 'none'} without"


def describe_hold(hold: ShownHold) -> str:
    if hold.is_late_delivery:
        return "on loopback"
    delay = f"for {describe_delay(hold.delay_ms)} " if hold.delay_ms else ""
    if hold.place.line:
        return f"{delay}at {hold.place.describe()}"
    call = f"{'after' if hold.is_after_call else 'before'} a call of {hold.call}" if hold.call else ""
    within = f"in {hold.place.function}" if hold.place.function else ""
    return delay + (f"{call} {within}".strip() or "in a library")


def describe_stuck(threads: StuckThreads) -> str:
    """Return one line, such as "2 threads [a lock] in put (store.c:12) < main (test.c:30)"."""
    return f"{describe_threads(threads)} in {' < '.join(calls_of(threads)) or 'code without symbols'}"


def describe_threads(threads: StuckThreads) -> str:
    return plural(threads.count, "thread") + (f" [{threads.waits_for}]" if threads.waits_for else "")


def calls_of(threads: StuckThreads) -> list[str]:
    return list(map(_describe_call, threads.frames))


def _describe_call(frame: Place) -> str:
    function = frame.function.rpartition("/")[2] if frame.file.endswith(".go") else frame.function
    return f"{function} ({frame.describe()})" if frame.line and function else frame.describe()


def describe_shards(result: StressResult) -> str:
    """Say which part of the tests a result covers, or return "" if they were not divided."""
    if result.is_one_shard:
        return result.parts[0].shard.describe()
    return f"merged from {plural(len(result.parts), 'shard')}" if len(result.parts) > 1 else ""


def command_for(action: str, finding: Finding) -> str:
    return f"seatrial {action} {shlex.quote(finding.directory)}" if finding.directory else ""


def _listed(parts: Sequence[str]) -> str:
    return " and ".join(filter(None, [", ".join(parts[:-1]), *parts[-1:]]))
