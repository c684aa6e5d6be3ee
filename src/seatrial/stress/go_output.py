"""Reads the output of a verbose Go test program: its failures, and its dump of goroutines."""

from __future__ import annotations

import linecache
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Final

from seatrial.stress.failures import Failure
from seatrial.stress.result import Place, StuckThreads, Symptom

GO_MAIN: Final = "_testmain.go"  # Go generates this file, whose goroutine only waits for the tests.
# A test or its set-up may print text without a line end, so Go's own lines need not begin a line.
HEADING: Final = re.compile(r"=== (?:RUN|CONT|NAME) +(\S*).*\n")
RESULT: Final = re.compile(r"--- (PASS|FAIL|SKIP): (\S+) \(")
ALL_PASSED: Final = re.compile(r"^PASS\n", re.MULTILINE)
EXAMPLE_OUTPUT: Final = re.compile(
    r"^got:\n(.*?)^want(?: \(unordered\))?:\n(.*?)(?:^FAIL$|\Z)", re.MULTILINE | re.DOTALL
)
PANIC: Final = re.compile(r"^(?:panic|fatal error): .*", re.MULTILINE)
RACE: Final = re.compile(r"^WARNING: DATA RACE\n((?:(?!=====).*\n)*)", re.MULTILINE)
ACCESS: Final = re.compile(r"^(?:Previous )?([Rr]ead|[Ww]rite) at .*\n((?:.+\n)*)", re.MULTILINE)
COMPLAINT: Final = re.compile(r"leak|unexpected|error|fail|still running", re.IGNORECASE)
ENTRY: Final = re.compile(r" {4}(?P<file>[^\s:]+\.go):(?P<line>\d+): ?(?P<text>.*(?:\n {8}.*)*)", re.MULTILINE)
FAILING_CALL: Final = re.compile(r"\b(t|tb|b|f|T\(\))\.(Fatal|Error|Fail)|\b(require|assert|must)\.")
LOGGING_CALL: Final = re.compile(r"\.Logf?\(")
LOG_LINE: Final = re.compile(r"\d\d:\d\d:\d\d|\[(TRACE|DEBUG|INFO|WARN|ERR|ERROR)\]")
GOROUTINE: Final = re.compile(r"^goroutine \d+ [^\[\n]*\[(.*?)(?:\]|,| labels:).*:\n((?:.+\n?)*)", re.MULTILINE)
FRAME: Final = re.compile(r"^ *(?!created by )(\S+)\(.*\)\n\s+(.+\.(?:go|s)):(\d+)", re.MULTILINE)
STANDARD_LIBRARY: Final = re.compile(r"(?m)^\s+(.*?)(?:testing/testing|runtime/proc)\.go:\d+")
# A goroutine in one of these states is more likely to be the cause of a hang than one that waits for work.
SUSPECT_STATES: Final = re.compile(r"Mutex|semacquire|chan send|WaitGroup|Cond")


def passed_tests(output: str) -> list[str] | None:
    """Return the names of the tests and subtests that have passed, or None if the output is not verbose."""
    if not HEADING.search(output):
        return None
    return [name for result, name in RESULT.findall(output) if result == "PASS"]


def skipped_tests(output: str) -> frozenset[str]:
    return frozenset(name for result, name in RESULT.findall(output) if result == "SKIP")


def started_tests(output: str) -> list[str]:
    return list(dict.fromkeys(filter(None, HEADING.findall(output))))


def of_running_test(failure: Failure, output: str) -> Failure:
    """Attribute a failure that has ended a program to the last test and subtest that had started, and had not ended.

    Go reports the end of a subtest only together with that of its test, so that subtest may in fact have ended.
    """
    ended = {name for _, name in RESULT.findall(output)}
    running = [name for name in HEADING.findall(output) if name and name.partition("/")[0] not in ended]
    test, is_subtest, _ = running[-1].partition("/") if running else ("", "", "")
    if not is_subtest:
        return replace(failure, test=test)
    return replace(failure, test=test, subtest=running[-1], message=f"in or after {running[-1]}: {failure.message}")


def failed_tests(output: str, directory: str) -> Iterator[Failure]:
    """Yield a failure for each failed test that has no failed subtest. Its sources are in `directory`."""
    failed = list(dict.fromkeys(name for result, name in RESULT.findall(output) if result == "FAIL"))
    parents = {name[: slash.start()] for name in failed for slash in re.finditer("/", name)}
    _, *parts = HEADING.split(output) if HEADING.search(output) else re.split(r"--- FAIL: (\S+) \(", output)
    logs: dict[str, list[str]] = {}
    for name, log in zip(parts[::2], parts[1::2], strict=True):
        logs.setdefault(name, []).append(log)
    for name in failed:
        log = "".join(logs.get(name, ()))
        if name not in parents:
            yield _of_test(_failing_entry(log, directory) or _without_entry(name, log), name)


def _of_test(failure: Failure, name: str) -> Failure:
    test = name.partition("/")[0]
    if name == test:
        return replace(failure, test=test)
    return replace(failure, test=test, subtest=name, message=f"{name}: {failure.message}")


def _failing_entry(log: str, directory: str) -> Failure | None:
    """Return the entry with which a test has probably failed.

    Go prints `t.Log` and `t.Error` alike, so the line of source decides.
    """
    certain, likely, others = [], [], []
    for entry in ENTRY.finditer(log):
        source = linecache.getline(str(Path(directory, entry["file"])), int(entry["line"]))
        if FAILING_CALL.search(source) or "Error Trace:" in entry["text"]:
            certain.append(entry)
        elif LOGGING_CALL.search(source) or LOG_LINE.search(entry["text"]):
            others.append(entry)
        else:
            likely.append(entry)
    candidates = [*certain, *reversed(likely), *reversed(others)]
    if not candidates:
        return None
    entry = candidates[0]
    text = re.sub(r"(?s)Error Trace:.*?Error:|\n\s*Test: +\t\S+", "", entry["text"])  # Testify adds these.
    location = Place(entry["file"], int(entry["line"]))
    return Failure(message=f"{location.describe()}: {text.strip()}", location=location)


def _without_entry(test: str, log: str) -> Failure:
    example = EXAMPLE_OUTPUT.search(log) if test.startswith("Example") else None
    if example is None:
        return Failure(message="the test failed")
    return Failure(message=f"got: {example[1].strip()}\nwant: {example[2].strip()}")


def failure_after_tests(output: str) -> Failure | None:
    """Return the complaint of a `TestMain` that has failed after all tests had passed, such as a leak check."""
    *before, after = ALL_PASSED.split(output)
    if not before:
        return None
    before_stacks = re.split(r"(?m)^\W*[Gg]oroutine \d+ ", after)[0]
    lines = [line.strip() for line in before_stacks.splitlines() if line.strip() and not line.startswith("coverage: ")]
    complaints = [line for line in lines if COMPLAINT.search(line)]
    candidates = [*complaints, *reversed(lines), "the program exited with an error"]
    return Failure(message=candidates[0], is_after_test=True)


def panic_in(output: str) -> Failure | None:
    """Return the panic that has ended a program, for the test that was running."""
    panic = PANIC.search(output)
    dump = output[panic.start() :] if panic else ""
    if not panic or not (first := GOROUTINE.search(dump)):
        return None
    before = output[: panic.start()]
    message = re.sub(r" \[recovered.*\]$", "", panic[0])
    is_timeout = message.startswith("panic: test timed out")
    if is_timeout or "all goroutines are asleep" in message:
        symptom = Symptom.TIMEOUT if is_timeout else Symptom.DEADLOCK
        hang = Failure(symptom=symptom, message=message.partition(": ")[2], stuck=stuck_goroutines(dump))
        return of_running_test(hang, before)
    location = next(iter(own_frames(first[2], dump)), Place())
    crash = Failure(
        symptom=Symptom.CRASH,
        message=": ".join(filter(None, [location.describe(), message])),
        location=location,
        is_after_test=ALL_PASSED.search(before) is not None,
    )
    # If the test's own goroutine has panicked, Go first reports that test as failed.
    failed = [name for result, name in RESULT.findall(before) if result == "FAIL"]
    return _of_test(crash, failed[-1]) if failed and "[recovered" in panic[0] else of_running_test(crash, before)


def race_in(output: str) -> Failure | None:
    """Return the first report of the race detector. Its place does not depend on which access was first."""
    race = RACE.search(output)
    if race is None:
        return None
    accesses = [(kind.lower(), own_frames(trace, output)) for kind, trace in ACCESS.findall(race[1])]
    parts = [f"a {kind} at {frames[0].describe()}" for kind, frames in accesses if frames]
    message = f"data race between {' and '.join(parts)}" if len(parts) > 1 else ": ".join(["data race", *parts])
    location = min((frames[0] for _, frames in accesses if frames), default=Place())
    return Failure(symptom=Symptom.RACE, message=message, location=location)


def own_frames(trace: str, output: str) -> tuple[Place, ...]:
    """Return the frames of a trace that are outside the standard library, whose directory `output` shows."""
    return tuple(_own_frames(trace, _library_in(output)))


def _library_in(output: str) -> str:
    return match[1] if (match := STANDARD_LIBRARY.search(output)) else ""


def _own_frames(trace: str, library: str) -> Iterator[Place]:
    for function, file, line in FRAME.findall(trace):
        # With -trimpath, the standard library's paths begin with a name that has no dot.
        is_standard = file.startswith(library) if library else re.match(r"[a-z0-9]+/", file) is not None
        if not is_standard and not file.endswith(GO_MAIN):
            yield Place(file, int(line), function.rpartition("/")[2])


def stuck_goroutines(output: str) -> tuple[StuckThreads, ...]:
    """Group the goroutines of a dump. The tests' own goroutines are first, and those that wait for work last."""
    groups, library = Counter[tuple[int, str, tuple[Place, ...]]](), _library_in(output)
    for state, trace in GOROUTINE.findall(output):
        if frames := tuple(_own_frames(trace, library)):
            rank = 0 if "testing.tRunner(" in trace else 1 if SUSPECT_STATES.search(state) else 2
            groups[rank, state, frames] += 1
    return tuple(
        StuckThreads(count=count, waits_for=state, frames=frames)
        for (_, state, frames), count in sorted(groups.items())
    )
