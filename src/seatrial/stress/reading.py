"""Reads what one run of a test program has reported: its failures, and how many tests it ran and skipped.

Invariant: a run has failed only by its exit status, a sanitizer's report or the user's pattern. The formats of test
frameworks, and the events of `reports`, merely name and describe such a failure.
"""

from __future__ import annotations

import re
import signal
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Final

from seatrial.stress import go_output, reports, rust_output
from seatrial.stress.failures import Failure, distinct
from seatrial.stress.result import Place, State, Symptom
from seatrial.text.terminal import without_colors

MESSAGE_CHARACTERS_MAX: Final = 1000
LAST_LINES: Final = 2
SEARCHED_LINES: Final = 20  # A framework may print its totals after the check that has failed.
THREAD_DEATH: Final = "Exception in thread"  # as Python, pytest and Java print it
FOUND_NO_TESTS: Final = (4, 5)  # the statuses of pytest for a missing file, and for an empty selection


class Sanitizer(Enum):
    ADDRESS = auto()  # It includes LeakSanitizer.
    MEMORY = auto()
    THREAD = auto()
    UNDEFINED_BEHAVIOR = auto()
    GO_RACE = auto()


def _lines(pattern: str) -> re.Pattern[str]:
    return re.compile(pattern, re.MULTILINE)


SANITIZER_REPORTS: Final = {
    Sanitizer.ADDRESS: _lines(r"^(?:==\d+==)? ?(?:WARNING|ERROR): ((?:Address|HWAddress|Leak)Sanitizer: .*)"),
    Sanitizer.MEMORY: _lines(r"^(?:==\d+==)? ?(?:WARNING|ERROR): (MemorySanitizer: .*)"),
    Sanitizer.THREAD: _lines(r"^(?:==\d+==)? ?(?:WARNING|ERROR): (ThreadSanitizer: .*)"),
    Sanitizer.UNDEFINED_BEHAVIOR: _lines(r"^(?:==\d+==ERROR: )?((?:\S+:\d+:\d+: runtime error|Undefined\w+izer): .*)"),
}
SANITIZER_SUMMARY: Final = _lines(r"^SUMMARY: (\w+Sanitizer: .*)")
SANITIZER_LOCATION: Final = re.compile(r"(?P<file>[^\s:]+):(?P<line>\d+)")
# The lines with which a runner rejects its arguments. Each pattern's first group is the message.
USAGE_ERRORS: Final = (
    _lines(r"^(?:ERROR: )?usage: .*\n(?: .*\n)*(\S.*: error: .*)"),  # pytest and unittest
    _lines(r"^(\S*python[\d.]*: (?:No module named|can't open file) .*)"),
    _lines(
        r'^((?:flag provided but not defined|flag needs an argument|invalid .*value ".*" for (?:flag )?)[: ]*-.*)'
    ),  # Go
    _lines(r"^(testing: invalid regexp .*|go \S+: unknown command)"),
    _lines(r"^(error: (?:Unrecognized option|Argument to option|unexpected argument|no such command).*)"),  # Rust
    _lines(r"^(CMake Error: Unknown argument.*)"),
    _lines(r"^(g?make: \*\*\* No (?:rule to make target '[^']*'\.|targets specified).*)"),
    _lines(r"^(\S*node: bad option.*|npm (?:ERR!|error) Missing script.*)"),
    _lines(r"^Error\(s\) in input:\n\s*(.*)"),  # Catch2
    _lines(r"^(?:\[ERROR\] )?(Unknown lifecycle phase .*|Unable to parse command line options.*)"),  # Maven
)
# The lines with which a tool reports a result that it has stored, in place of running the tests.
CACHED_RESULT: Final = _lines(
    r"ok  +(?:\t|\\t)\S+?(?:\t|\\t)\(cached\)"  # Go, also inside its JSON
    r"|^\S+ +\(cached\) PASSED"  # Bazel
    r"|^> Task \S*:\w*[tT]est (?:UP-TO-DATE|FROM-CACHE)$"  # Gradle
)
# Each match begins the report on a failed test, which reaches to the next match.
FAILED_TESTS: Final = (
    _lines(r"^\[ RUN      \] (\S+)$(?=(?:\n(?!\[ RUN|\[       OK|\[  SKIPPED).*)*?\n\[  FAILED  \] \1)"),  # GoogleTest
    _lines(r"^\d+\) (\w+(?:\[.*\])?\([\w.$]+\))$"),  # JUnit 4
    _lines(r"^ *\d+/\d+ Test +#\d+: (.+?) \.* *(?:\*\*\*(?!Skipped|Not Run \(Disabled)|(?=Subprocess))"),  # CTest
)
# The first of these that matches gives the message, and the place if it has those groups.
MESSAGES: Final = (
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
# For each further runner that names the tests which have passed: a text that it always prints, and their pattern.
NAMED_RESULTS: Final = (
    ("[ RUN      ] ", _lines(r"\[       OK \] (\S+)")),  # GoogleTest
    ("Test project ", _lines(r"^ *\d+/\d+ Test +#\d+: (.+?) \.* +Passed ")),  # CTest
)
CTEST_PREFIX: Final = _lines(r"^\d+: ")  # With -V, CTest puts the test's number before each line of its output.
EXPECTED_FAILURES: Final = re.compile(r"(?:expected failures=|(?=\d+ x(?:failed|passed)))\b(\d+)")
# A line of source, as a program's own macro for checks prints it.
PRINTED_LOCATION: Final = re.compile(
    r"(?<![^\s(\['\"])(?P<file>[\w./+-]+\.(?:c|cc|cpp|cxx|h|hh|hpp|go|rs|py|java|js|ts|sh|zig))"
    r"(?::|\(|,? (?:on |at )?line )(?P<line>\d+)"
)
FAILED_CHECK: Final = re.compile(r"fail|assert|expect|error", re.IGNORECASE)
CTEST_SKIP: Final = _lines(r"^ *\d+/\d+ Test +#\d+: .*\*\*\*Skipped")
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
class Reading:
    """The report of a run.

    Attributes:
        ran: The number of tests without the skipped ones, or None if the program does not count its tests.
        passed: The tests and subtests that have passed, or None if the program does not name them.
        passes: The same names in order, with repetitions.
        skipped_names: The tests and subtests of Go that have skipped themselves.
        states: The state of each test, if the hooks of a runner have reported them.
        running: The last test that has started and not ended, according to those hooks.
        expected_failures: The number of the tests in `ran` whose failure would not count.
        usage_error: The message of a runner that has rejected its arguments.
        cached_result: The line in which a tool has reported a stored result.
        has_unnoticed_death: Whether a thread has died of an exception, although nothing has failed.
        is_incomplete: Whether a failure may have been reported in a part of the output that was not kept.
    """

    failures: tuple[Failure, ...] = ()
    ran: int | None = None
    skipped: int = 0
    passed: frozenset[str] | None = None
    passes: tuple[str, ...] = ()
    skipped_names: frozenset[str] = frozenset()
    states: Mapping[str, State] = field(default_factory=dict)
    running: str = ""
    expected_failures: int = 0
    usage_error: str = ""
    cached_result: str = ""
    has_unnoticed_death: bool = False
    is_incomplete: bool = False


def read(
    output: str,
    status: int,
    directory: str,
    pattern: re.Pattern[str] | None = None,
    has_sanitizer: Callable[[Sanitizer], bool] = lambda sanitizer: True,
) -> Reading:
    """Read a run that has ended by itself. A negative `status` is a signal, and `pattern` matches a failure."""
    events = reports.events_in(output)
    reported = reports.report_of(events)
    output = CTEST_PREFIX.sub("", plain(output)) if "Test project " in output else plain(output)
    ran, skipped = (reported.ran, reported.skipped) if events else _tally(output)
    has_no_tests = status in FOUND_NO_TESTS and ran == 0
    named = _named_failures(reported, output, status, directory) if status else []
    if report := _sanitizer_report(output, has_sanitizer):
        failures = [replace(report, test=named[0].test)] if len({one.test for one in named}) == 1 else [report]
    elif status and not has_no_tests:
        failures = distinct(named) or [_unnamed(output, status)]
    elif pattern and (match := pattern.search(output)):
        start, end = output.rfind("\n", 0, match.start()) + 1, output.find("\n", match.end())
        failures = [Failure(message=output[start : end if end >= 0 else None])]
    else:
        failures = []
    shortened = (replace(one, message=one.message.strip()[:MESSAGE_CHARACTERS_MAX]) for one in failures)
    cached = CACHED_RESULT.search(output) if "cached)" in output or "> Task" in output else None
    passes = _passed_tests(output)
    if events:
        passes = [*(passes or ()), *reported.passes]
    has_failed_before_tests = status > 0 and not named and not ran
    usage_error = (reported.usage_error or usage_error_in(output)) if has_failed_before_tests else ""
    return Reading(
        failures=tuple(shortened),
        ran=ran,
        skipped=skipped,
        passed=None if passes is None else frozenset(passes),
        passes=tuple(passes or ()),
        skipped_names=go_output.skipped_tests(output),
        states=reported.states,
        running=reported.running[-1] if reported.running else "",
        expected_failures=reported.expected_failures if events else _expected_failures_in(output),
        usage_error=usage_error,
        cached_result=" ".join(cached[0].replace("\\t", " ").split()) if cached else "",
        has_unnoticed_death=not failures and THREAD_DEATH in output,
    )


def _named_failures(reported: reports.Report, output: str, status: int, directory: str) -> list[Failure]:
    """A test that is still running has ended the program, unless the runner has stopped at another failure."""
    failures = reported.failures
    if reported.running and (status < 0 or not failures):
        failures = [*failures, replace(_unnamed(output, status), test=reported.running[-1])]
    if failures:
        return failures
    last_of_each_test = {(one.test, one.subtest): one for one in _failed_tests(output, directory)}
    return list(last_of_each_test.values())


def _expected_failures_in(output: str) -> int:
    return sum(map(int, EXPECTED_FAILURES.findall(output[-MESSAGE_CHARACTERS_MAX:])))


def usage_error_in(output: str) -> str:
    for pattern in USAGE_ERRORS:
        if match := pattern.search(output):
            return match[1]
    return ""


def plain(output: str) -> str:
    """Remove events, colors, carriage returns, and the bytes with which Go marks its lines for `go test -json`."""
    return re.sub(r"[\x16\x0e\x0f]|\r(?=\n)", "", without_colors(reports.ADDED.sub("", output)))


def last_lines(output: str, count: int) -> list[str]:
    end = reports.ADDED.sub("", output)[-MESSAGE_CHARACTERS_MAX:]
    return [line.strip() for line in plain(end).splitlines() if line.strip()][-count:]


def _tally(output: str) -> tuple[int | None, int]:
    if go_results := [result for result, name in go_output.RESULT.findall(output) if "/" not in name]:
        return len(go_results) - go_results.count("SKIP"), go_results.count("SKIP")
    if "testing: warning: no tests to run\n" in output:
        return 0, 0
    ran, skipped = None, 0
    for match in (match for tally in TALLIES for match in tally.finditer(output)):
        counts = {name: int(count) for name, count in match.groupdict().items() if count}
        left_out = counts.pop("skipped", 0)
        ran = (ran or 0) + (max(0, counts["all"] - left_out) if "all" in counts else sum(counts.values()))
        skipped += left_out
    skipped_by_ctest = len(CTEST_SKIP.findall(output)) if ran else 0  # Its own count includes these.
    return (max(0, ran - skipped_by_ctest) if ran else ran), skipped + skipped_by_ctest


def _passed_tests(output: str) -> list[str] | None:
    """One command may run several frameworks, as CTest does."""
    named = [go_output.passed_tests(output), rust_output.passed_tests(output)]
    named += [passed_test.findall(output) for start, passed_test in NAMED_RESULTS if start in output]
    if all(names is None for names in named):
        return None
    return [name for names in named for name in names or ()]


def _sanitizer_report(output: str, has_sanitizer: Callable[[Sanitizer], bool]) -> Failure | None:
    if (race := go_output.race_in(output)) and has_sanitizer(Sanitizer.GO_RACE):
        return race
    if "Sanitizer" not in output and "runtime error" not in output:  # Most runs end here, which saves the searches.
        return None
    for sanitizer, pattern in SANITIZER_REPORTS.items():
        if not (report := pattern.search(output)) or not has_sanitizer(sanitizer):
            continue
        summary = SANITIZER_SUMMARY.search(output, report.start())
        message = summary[1] if summary else report[1]
        symptom = Symptom.RACE if message.startswith("ThreadSanitizer: data race") else Symptom.SANITIZER
        return Failure(symptom=symptom, message=message, location=_location_in(SANITIZER_LOCATION.search(message)))
    return None


def _failed_tests(output: str, directory: str) -> Iterator[Failure]:
    """Yield the failures that a framework has reported. Of several for one test, the last has ended it."""
    yield from go_output.failed_tests(output, directory)
    yield from rust_output.failed_tests(output)
    for heading in FAILED_TESTS:
        _, *parts = heading.split(output)
        for name, report in zip(parts[::2], parts[1::2], strict=True):
            first_line = next(filter(None, map(str.strip, report.splitlines())), "the test failed")
            yield replace(_described(report) or Failure(message=first_line), test=name)
    if panic := go_output.panic_in(output):
        yield panic


def _described(report: str) -> Failure | None:
    for pattern in MESSAGES:
        if match := pattern.search(report):
            location = _location_in(match if "file" in pattern.groupindex else None)
            return Failure(message=": ".join(filter(None, [location.describe(), match["text"]])), location=location)
    return None


def _location_in(match: re.Match[str] | None) -> Place:
    return Place(match["file"], int(match["line"])) if match else Place()


def _unnamed(output: str, status: int) -> Failure:
    """Return the failure of a program whose framework, if it has one, has named no failed test."""
    if go_output.HEADING.search(output) and (after_tests := go_output.failure_after_tests(output)):
        return after_tests
    cause = rust_output.cause_in(output) if rust_output.PANIC.search(output) else None
    failure = cause or _described(output) or _by_last_lines(output, status)
    return go_output.of_running_test(failure, output)


def _by_last_lines(output: str, status: int) -> Failure:
    ending = f"exit status {status}" if status > 0 else f"ended by {_name_of_signal(-status)}"
    symptom = Symptom.FAILURE if status > 0 else Symptom.CRASH
    lines = last_lines(output, SEARCHED_LINES)
    checks = [line for line in lines if FAILED_CHECK.search(line)]
    has_ended_itself = status > 0 or status == -signal.SIGABRT  # Before a crash, it may print any line of its log.
    for line in reversed([*lines[-1:], *checks]) if has_ended_itself else ():
        if location := PRINTED_LOCATION.search(line):
            return Failure(symptom=symptom, message=f"{line} ({ending})", location=_location_in(location))
    printed = "\n".join(lines[-LAST_LINES:])
    return Failure(symptom=symptom, message=f"{printed} ({ending})" if printed else ending)


def _name_of_signal(number: int) -> str:
    return next((one.name for one in signal.Signals if one == number), f"signal {number}")
