"""Asks CTest for the tests that a `ctest` command selects, and makes a case of each."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.stress.suites.model import Case, Invocation, Lister, Program, before_separator

GROUP: Final = "ctest"
# With one of these flags, CTest does something other than running each selected test once.
OTHER_MODES: Final = re.compile(
    r"-[DMTNUI]$|-SP?$|--(dashboard|script|test-model|test-action|build-and-test|show-only|repeat|rerun-failed|union)"
    r"|--(tests-information|help|version|print-labels|list-presets)"
)
# A test with only these properties is started directly. Any other needs CTest to prepare it or to judge its output.
PLAIN_PROPERTIES: Final = frozenset(
    {"WORKING_DIRECTORY", "ENVIRONMENT", "TIMEOUT", "LABELS", "COST", "PROCESSORS", "RUN_SERIAL", "RESOURCE_LOCK"}
    | {"DEPENDS", "DEF_SOURCE_LINE", "FIXTURES_SETUP"}
)
CONFIGURATIONS: Final = ("CTestConfiguration.ini", "DartConfiguration.tcl")
SECONDS: Final = re.compile(r"\d+(?:\.\d+)?")
CONFIGURED_TIMEOUT: Final = re.compile(rf"^TimeOut: *({SECONDS.pattern})", re.MULTILINE)
GOOGLETEST_SKIP: Final = ("SKIP_REGULAR_EXPRESSION", [r"\[  SKIPPED \]"])  # `reading` knows that line too.


class _Property(msgspec.Struct):
    name: str
    value: Any


class _Test(msgspec.Struct):
    name: str
    command: list[str] = []
    properties: list[_Property] = []


class _Tests(msgspec.Struct):
    tests: list[_Test]


def runs_tests(arguments: Sequence[str]) -> bool:
    return Path(arguments[0]).name == "ctest" and not any(map(OTHER_MODES.match, before_separator(arguments)))


def with_flags(command: Invocation, *flags: str) -> Invocation:
    """Add flags to a `ctest` command. It forwards the arguments after `--` to the tests."""
    own = before_separator(command.arguments)
    return replace(command, arguments=(*own, *flags, *command.arguments[len(own) :]))


def split(whole: Case, list_with: Lister) -> Program:
    """Return the tests of a command. If CTest lists none, the command runs whole, and then says why."""
    command = whole.invocation
    listing = list_with(with_flags(command, "--show-only=json-v1"))
    try:
        tests = msgspec.json.decode(listing.stdout, type=_Tests).tests
    except msgspec.DecodeError:
        tests = []
    if not tests or len({test.name for test in tests}) < len(tests):
        return Program([whole])
    timeout_s = _default_timeout_s(command)
    return Program([_case_of(test, command, timeout_s) for test in tests], replace(whole, group=GROUP))


def _value_of(flag: str, command: Invocation) -> str:
    """Return the last value of a flag, or "" if the command lacks it."""
    words = [word for argument in before_separator(command.arguments) for word in argument.split("=", 1)]
    values = [value for word, value in pairwise(words) if word == flag]
    return values[-1] if values else ""


def _default_timeout_s(command: Invocation) -> float | None:
    """Return the timeout of a test that has none of its own. CTest's listing does not show it."""
    if given := SECONDS.match(_value_of("--timeout", command)):
        return float(given[0]) or None
    for name in CONFIGURATIONS:
        path = Path(command.directory, _value_of("--test-dir", command), name)
        if path.is_file():
            configured = CONFIGURED_TIMEOUT.search(path.read_text(errors="replace"))
            return (float(configured[1]) or None) if configured else None
    return None


def _case_of(test: _Test, command: Invocation, default_timeout_s: float | None) -> Case:
    properties = {one.name: one.value for one in test.properties if (one.name, one.value) != GOOGLETEST_SKIP}
    pattern = re.sub(r"[][()\\^$.*+?|]", r"\\\g<0>", test.name)
    through_ctest = with_flags(command, "--output-on-failure", "-R", f"^{pattern}$")
    case = Case(name=test.name, group=GROUP, invocation=through_ctest, is_one_test=True)
    if properties.get("DISABLED"):
        return replace(case, skipped_by_set_up=1)
    has_preset = bool(_value_of("--preset", command))  # It may set a timeout, variables and more.
    if has_preset or not test.command or not properties.keys() <= PLAIN_PROPERTIES:
        return case
    variables = dict(setting.partition("=")[::2] for setting in properties.get("ENVIRONMENT", ()))
    invocation = Invocation(
        arguments=tuple(test.command),
        directory=str(Path(command.directory, properties.get("WORKING_DIRECTORY", ""))),
        environment={**command.environment, **variables},
    )
    return replace(case, invocation=invocation, tools_timeout_s=properties.get("TIMEOUT", default_timeout_s) or None)
