"""Reads the table of suites, and the list of the long tests that CI runs.

Both select tests by patterns. A pattern is a directory, a file, a test or one of its cases, relative to `tests/`, and
`*` in it stands for any text. If several patterns match a test, the longest one decides.
"""

import functools
import re
import tomllib
from pathlib import Path

import msgspec

TESTS = Path(__file__).resolve().parents[1]
ROOT = TESTS.parent
CI = "ci"  # This name stands for the tests of ci.txt.


class Suite(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An entry of suites.toml, which describes the fields."""

    sources: list[str]
    cpu_s: int
    tests: list[str] = []
    commands: list[str] = []
    prepare: list[str] = []
    workers: int = 3


def read_suites():
    return msgspec.convert(tomllib.loads((TESTS / "suites.toml").read_text()), dict[str, Suite])


def read_ci_selection():
    """Return whether CI runs the tests of each pattern."""
    lines = (TESTS / "ci.txt").read_text().splitlines()
    entries = [line for line in lines if line and not line.startswith("#")]
    return {entry.removeprefix("!"): not entry.startswith("!") for entry in entries}


def owners_of_patterns(suites):
    """Return the name of each pattern's suite. Raises ValueError if two suites have the same pattern."""
    owners = {}
    for name, suite in suites.items():
        for pattern in suite.tests:
            if owners.setdefault(pattern, name) != name:
                raise ValueError(f"{pattern} is in two suites: {owners[pattern]} and {name}")
    return owners


def selection_of(name):
    """Return whether the tests of each pattern are part of a suite."""
    if name == CI:
        return read_ci_selection()
    return {pattern: owner == name for pattern, owner in owners_of_patterns(read_suites()).items()}


def test_files():
    return sorted(str(path.relative_to(TESTS)) for path in TESTS.rglob("test_*.py"))


def files_of(selection):
    """Return the files that have selected tests, so that pytest need not import the others."""
    named = {path_of(pattern) for pattern, is_selected in selection.items() if is_selected}
    return [file for file in test_files() if file in named or look_up(file, selection)]


def path_of(pattern):
    return pattern.partition("::")[0]


@functools.cache
def _expression(pattern):
    return re.compile(re.escape(pattern).replace(r"\*", ".*") + r"($|/|::|\[)")


def matches(pattern, test):
    return _expression(pattern).match(test) is not None


def look_up(test, by_pattern):
    """Return the value of the longest pattern that matches the test, or None."""
    matching = [pattern for pattern in by_pattern if matches(pattern, test)]
    return by_pattern[max(matching, key=len)] if matching else None


def suites_for_file(path, suites):
    """Return the names of the suites to run after a change to a file, which is relative to the checkout."""
    if path.startswith("tests/"):
        return _suites_for_test_file(path.removeprefix("tests/"), owners_of_patterns(suites))
    source = path.removeprefix("src/seatrial/")
    return {name for name, suite in suites.items() if any(matches(each, source) for each in suite.sources)}


def _suites_for_test_file(path, owners):
    """A file without tests counts for all tests below its directory, because any of them may use it."""
    scope = path if Path(path).name.startswith("test_") else path.rpartition("/")[0]
    within = {name for pattern, name in owners.items() if matches(scope, pattern)}
    return (within | {look_up(path, owners)}) - {None}
