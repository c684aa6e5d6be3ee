"""Reads what one run of a test program has reported: its failures, and how many tests it ran and skipped.

Invariant: a run has failed only by its exit status, a sanitizer's report or the user's pattern. The formats of test
frameworks merely name and describe such a failure.
"""

from __future__ import annotations

import linecache
import re
import signal
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from seatrial.stress import go_output
from seatrial.stress.result import StuckThreads, Symptom
from seatrial.text.terminal import without_colors

MESSAGE_CHARACTERS_MAX: Final = 1000
LAST_LINES: Final = 2
FOUND_NO_TESTS: Final = (4, 5)  # the statuses of pytest for a missing file, and for an empty selection


def _lines(pattern: str) -> re.Pattern[str]:
    return re.compile(pattern, re.MULTILINE)


GO_RACE: Final = _lines(r"^WARNING: DATA RACE\n((?:(?!=====).*\n)*)")
GO_ACCESS: Final = _lines(r"^(?:Previous )?([Rr]ead|[Ww]rite) at .*\n((?:.+\n)*)")
GO_PANIC: Final = _lines(r"^(?:panic|fatal error): .*")
SANITIZER: Final = _lines(r"^(?:==\d+==)? ?(?:WARNING|ERROR): (\w+Sanitizer: .*)|^(\S+:\d+:\d+: runtime error: .*)")
SANITIZER_SUMMARY: Final = _lines(r"^SUMMARY: (\w+Sanitizer: .*)")
# Each match begins the report on a failed test, which reaches to the next match.
FAILED_TESTS: Final = (
    _lines(r"^---- (\S+) stdout ----$"),  # Rust
    _lines(r"^_+ (?:ERROR at \w+ of )?([^_\s]\S*(?:\[.*\])?) _+$"),  # pytest
    _lines(r"^={70}\n(?:FAIL|ERROR): (\S+)"),  # unittest
    _lines(r"^\[ RUN      \] (\S+)$(?=(?:\n(?!\[ RUN|\[       OK|\[  SKIPPED).*)*?\n\[  FAILED  \] \1)"),  # GoogleTest
    _lines(r"^\d+\) (\w+(?:\[.*\])?\([\w.$]+\))$"),  # JUnit 4
    _lines(r"^(?:\[ERROR\] )?(?!Tests run)(\S+) .*Time elapsed.*<<< (?:FAILURE|ERROR)!$"),  # Maven
)
# The first of these that matches gives the message, and the place if it has those groups.
MESSAGES: Final = (
    _lines(r"panicked at (?P<file>\S+):(?P<line>\d+):\d+:\n(?P<text>(?:(?!note: |stack backtrace).+\n?)*)"),
    _lines(r"^E {3}\s*(?P<text>.+)\n(?:E.*\n)*\n(?P<file>\S+\.py):(?P<line>\d+): "),
    _lines(r"^E {3}\s*(?P<text>.+)"),
    _lines(r'^  File "(?P<file>.+)", line (?P<line>\d+).*\n(?:    .*\n)*(?P<text>\w.*)'),
    _lines(r"^(?P<file>\S+):(?P<line>\d+): Failure\n(?P<text>(?:(?!\[).+\n?){1,6})"),
    _lines(r"^\S+: (?P<file>\S+):(?P<line>\d+): .*: (?P<text>Assertion .* failed\.)$"),
    _lines(
        r'^(?:Exception in thread ".*" )?(?P<text>[\w.$]+(?:Error|Exception|Failure)\b.*)\n(?:.*\n){0,8}?'
        r"\s+at (?!org\.(?:junit|assertj|hamcrest|opentest4j)|java\.)\S+\((?P<file>\w+\.\w+):(?P<line>\d+)\)"
    ),
)
# The lines that count tests. `all` includes the skipped tests, and `ran` does not.
TALLIES: Final = (
    _lines(r"^test result: \w+\. (?P<ran>\d+) passed; (?P<failed>\d+) failed; (?P<skipped>\d+) ignored"),
    _lines(r"^Ran (?P<all>\d+) tests? in .*\n\n[A-Z ]+(?:\(.*?skipped=(?P<skipped>\d+))?"),
    _lines(
        r"^(?:=+ )?(?=\d+ (?:failed|passed|skipped|deselected)|no tests ran)(?:(?P<failed>\d+) failed,? )?"
        r"(?:(?P<ran>\d+) passed,? )?(?:(?P<skipped>\d+) skipped,? )?(?:\d+ deselected,? )?"
        r"(?:(?P<expected>\d+) x(?:failed|passed))?.*\bin [\d.]+s"
    ),
    _lines(r"^\[=+\] (?P<all>\d+) tests? from .* ran\..*\n.*\n(?:\[  SKIPPED \] (?P<skipped>\d+) test)?"),
    _lines(r"^(?:\[\w+\] )?Tests run: (?P<all>\d+), Failures: \d+, Errors: \d+, Skipped: (?P<skipped>\d+)$"),
    _lines(r"^OK \((?P<ran>\d+) tests?\)$"),
    _lines(r"^\[ +(?P<ran>\d+) tests successful +\]\n\[ +(?P<failed>\d+) tests failed"),  # JUnit 5
    _lines(r"^\[doctest\] test cases: +(?P<ran>\d+) "),
    _lines(r"^[#ℹ] pass (?P<ran>\d+)\n. fail (?P<failed>\d+)\n.*\n. skipped (?P<skipped>\d+)"),  # Node.js
    _lines(r"^\d+% tests passed(?:, \d+ tests failed)? out of (?P<ran>\d+)$|^No tests were found!!!$"),  # CTest
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """One failure in a run. `test` is "" if the output names none, and `place` is FILE:LINE or ""."""

    test: str = ""
    symptom: Symptom = Symptom.FAILURE
    message: str
    place: str = ""
    stuck: tuple[StuckThreads, ...] = ()

    @property
    def is_unnamed_timeout(self) -> bool:
        """Whether a run that the engine stops early fails alike."""
        return self.symptom is Symptom.TIMEOUT and not self.test

    def is_like(self, other: Failure) -> bool:
        """Return whether this is the same failure. Messages often differ in their numbers, so they do not count."""
        return (self.test, self.symptom, self.place) == (other.test, other.symptom, other.place)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """The report of a run. `ran` omits the skipped tests, and is None if the program does not count its tests."""

    failures: tuple[Failure, ...] = ()
    ran: int | None = None
    skipped: int = 0


def read(output: str, status: int, directory: str, pattern: re.Pattern[str] | None = None) -> Reading:
    """Read a run that has ended by itself. A negative `status` is a signal, and `pattern` matches a failure."""
    output = plain(output)
    ran, skipped = _tally(output)
    has_no_tests = status in FOUND_NO_TESTS and ran == 0
    named = list(_failed_tests(output, directory)) if status else []
    if report := _sanitizer_report(output):
        failures = [replace(report, test=named[0].test if len(named) == 1 else "")]
    elif status and not has_no_tests:
        failures = [*{one.test: one for one in (*named, *_go_panic(output))}.values()] or [_unnamed(output, status)]
    elif pattern and (match := pattern.search(output)):
        start, end = output.rfind("\n", 0, match.start()) + 1, output.find("\n", match.end())
        failures = [Failure(message=output[start : end if end >= 0 else None])]
    else:
        failures = []
    shortened = (replace(one, message=one.message.strip()[:MESSAGE_CHARACTERS_MAX]) for one in failures)
    return Reading(failures=tuple(shortened), ran=ran, skipped=skipped)


def plain(output: str) -> str:
    """Remove colors, carriage returns, and the bytes with which Go marks its lines for `go test -json`."""
    return re.sub(r"[\x16\x0e\x0f]|\r(?=\n)", "", without_colors(output))


def last_lines(output: str, count: int) -> list[str]:
    return [line.strip() for line in plain(output[-MESSAGE_CHARACTERS_MAX:]).splitlines() if line.strip()][-count:]


def _tally(output: str) -> tuple[int | None, int]:
    if go_results := re.findall(r"(?m)--- (PASS|FAIL|SKIP): [^/\s]+ \(", output):
        return len(go_results) - go_results.count("SKIP"), go_results.count("SKIP")
    if "testing: warning: no tests to run\n" in output:
        return 0, 0
    ran, skipped = None, 0
    for match in (match for tally in TALLIES for match in tally.finditer(output)):
        counts = {name: int(count) for name, count in match.groupdict().items() if count}
        left_out = counts.pop("skipped", 0)
        ran = (ran or 0) + (max(0, counts["all"] - left_out) if "all" in counts else sum(counts.values()))
        skipped += left_out
    return ran, skipped


def _sanitizer_report(output: str) -> Failure | None:
    if race := GO_RACE.search(output):
        accesses = [(kind.lower(), go_output.own_frames(trace, output)) for kind, trace in GO_ACCESS.findall(race[1])]
        parts = [f"a {kind} at {frames[0].describe()}" for kind, frames in accesses if frames]
        message = "data race" + (
            f" between {' and '.join(parts)}" if len(parts) > 1 else f": {parts[0]}" if parts else ""
        )
        return Failure(symptom=Symptom.RACE, message=message)
    if report := SANITIZER.search(output):
        summary = SANITIZER_SUMMARY.search(output)
        message = summary[1] if summary else report[1] or report[2]
        is_race = message.startswith("ThreadSanitizer: data race")
        return Failure(symptom=Symptom.RACE if is_race else Symptom.SANITIZER, message=message)
    return None


def _failed_tests(output: str, directory: str) -> Iterator[Failure]:
    logs = go_output.logs_by_test(output)
    for name in re.findall(r"(?m)--- FAIL: ([^/\s]+) \(", output):
        entry = go_output.failing_entry(
            logs.get(name, output), lambda file, line: linecache.getline(str(Path(directory, file)), line)
        )
        yield Failure(test=name, message=": ".join(entry or ["the test failed"]), place=entry[0] if entry else "")
    for heading in FAILED_TESTS:
        _, *parts = heading.split(output)
        for name, report in zip(parts[::2], parts[1::2], strict=True):
            first_line = next(filter(None, map(str.strip, report.splitlines())), "the test failed")
            yield replace(_described(report) or Failure(message=first_line), test=name)


def _go_panic(output: str) -> Iterator[Failure]:
    """Yield the panic that has ended a Go program, for the test that had started last."""
    panic = GO_PANIC.search(output)
    dump = output[panic.start() :] if panic else ""
    if not panic or not (first := go_output.GOROUTINE.search(dump)):
        return
    test = next(reversed(go_output.HEADING.findall(output, 0, panic.start())), "")
    message = re.sub(r" \[recovered.*\]$", "", panic[0])
    is_timeout = message.startswith("panic: test timed out")
    if is_timeout or "all goroutines are asleep" in message:
        symptom = Symptom.TIMEOUT if is_timeout else Symptom.DEADLOCK
        stuck = go_output.stuck_goroutines(dump)
        yield Failure(test=test, symptom=symptom, message=message.partition(": ")[2], stuck=stuck)
    else:
        place = next((frame.describe() for frame in go_output.own_frames(first[2], dump)), "")
        yield Failure(test=test, symptom=Symptom.CRASH, message=f"{place}: {message}".lstrip(": "), place=place)


def _described(report: str) -> Failure | None:
    for pattern in MESSAGES:
        if match := pattern.search(report):
            place = f"{Path(match['file']).name}:{match['line']}" if "file" in pattern.groupindex else ""
            return Failure(message=f"{place}: {match['text']}" if place else match["text"], place=place)
    return None


def _unnamed(output: str, status: int) -> Failure:
    if described := _described(output):
        return described
    ending = f"exit status {status}" if status > 0 else f"ended by {_name_of_signal(-status)}"
    printed = "\n".join(last_lines(output, LAST_LINES))
    symptom = Symptom.FAILURE if status > 0 else Symptom.CRASH
    return Failure(symptom=symptom, message=f"{printed} ({ending})" if printed else ending)


def _name_of_signal(number: int) -> str:
    return next((one.name for one in signal.Signals if one == number), f"signal {number}")
