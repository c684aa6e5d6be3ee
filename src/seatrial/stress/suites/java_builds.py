"""Lets Maven or Gradle build a project, and learns the command of each JVM in which it would have run tests.

`java/SurefireCapture.java` and `java/capture.gradle` express each such JVM as a command of `java/Launcher.java`.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Final

from seatrial.stress.reading import read
from seatrial.stress.suites import building, java_tests
from seatrial.stress.suites.java_compiling import SOURCES, jar_of
from seatrial.stress.suites.model import CannotStress, Case, Invocation
from seatrial.text.display import Display

RUNNER: Final = "SEATRIAL_RUNNER"
TOOL_OPTIONS: Final = "JAVA_TOOL_OPTIONS"
MAVEN: Final = ("mvn", "mvnw")
GRADLE: Final = ("gradle", "gradlew")
TESTING_GOAL: Final = re.compile(r"test|package|integration-test|verify|install|deploy|\S*(surefire|failsafe)\S*test")
TESTING_TASK: Final = re.compile(r"(\S*:)?((?!clean|compile)\w*[tT]est|check|build)")
# The build runs no test, so it must not release anything.
PUBLISHING: Final = re.compile(r"install|deploy|(\S*:)?(publish|upload)\w*")
# The word after one of these options is neither a goal nor a task.
MAVEN_OPTIONS: Final = ("-f", "--file", "-pl", "--projects", "-P", "--activate-profiles", "-rf", "--resume-from")
GRADLE_OPTIONS: Final = ("--tests", "-x", "--exclude-task", "-p", "--project-dir")
MAVEN_QUIET: Final = ("-q", "--quiet")
MAVEN_FLAGS: Final = (
    "--batch-mode",
    "-DforkCount=1",
    "-DfailIfNoTests=false",
    "-DfailIfNoSpecifiedTests=false",
    "-Dsurefire.failIfNoSpecifiedTests=false",
    "-Dit.failIfNoSpecifiedTests=false",
    "-Dfailsafe.failIfNoSpecifiedTests=false",
)
GRADLE_FLAGS: Final = ("--no-daemon", "-Dorg.gradle.configuration-cache=false", f"-I{SOURCES / 'capture.gradle'}")


def runs_tests(arguments: Sequence[str]) -> bool:
    """Return whether a command is one of Maven or Gradle that runs tests."""
    tool = Path(arguments[0]).name
    testing = TESTING_GOAL if tool in MAVEN else TESTING_TASK
    return tool in MAVEN + GRADLE and any(map(testing.fullmatch, _goals_in(arguments)))


def _goals_in(arguments: Sequence[str]) -> list[str]:
    options = MAVEN_OPTIONS if Path(arguments[0]).name in MAVEN else GRADLE_OPTIONS
    pairs = pairwise(arguments)
    return [word for before, word in pairs if before not in options and not word.startswith("-")]


def build(command: Invocation, scratch: Path, progress: Display) -> list[Case]:
    """Return a case for each JVM, which runs all of its tests. Raises CannotStress."""
    if goal := next(filter(PUBLISHING.fullmatch, _goals_in(command.arguments)), None):
        raise CannotStress(f"`{goal}` would publish a build whose tests have not run; use a goal such as `test`")
    is_maven = Path(command.arguments[0]).name in MAVEN
    tool = _capturing_maven(command) if is_maven else replace(command, arguments=(*command.arguments, *GRADLE_FLAGS))
    jvms: list[Invocation] = []

    def keep(jvm: Invocation) -> bytes:
        jvms.append(replace(jvm, environment=_without_capture(jvm.environment, command.environment)))
        return b""

    def with_runner(runner: str) -> Invocation:
        return replace(tool, environment={**tool.environment, RUNNER: runner})

    output = building.build(with_runner, scratch, keep, progress)
    if is_maven and read(output, 0, command.directory).ran:
        raise CannotStress("Maven has run tests in its own JVM; remove <forkCount>0</forkCount> from the POM")
    return java_tests.programs_of(jvms)


def _capturing_maven(command: Invocation) -> Invocation:
    """Maven's output must count the tests, because it shows whether any have run without a fork."""
    variables = command.environment
    search = f"{variables['JAVA_HOME']}/bin" if variables.get("JAVA_HOME") else variables.get("PATH")
    javac = shutil.which("javac", path=search)
    if javac is None:
        raise CannotStress("javac was not found; set JAVA_HOME to a JDK")
    manifest = "Premain-Class: seatrial.SurefireCapture"
    classes = ["SurefireCapture", "NoTestsAllowed"]
    agent = jar_of(classes, Path(javac), flags=["-source", "8", "-target", "8"], manifest=manifest)
    options = f'{variables.get(TOOL_OPTIONS, "")} "-javaagent:{agent}=seatrial"'.lstrip()
    arguments = [word for word in command.arguments if word not in MAVEN_QUIET]
    return replace(command, arguments=(*arguments, *MAVEN_FLAGS), environment={**variables, TOOL_OPTIONS: options})


def _without_capture(variables: Mapping[str, str], users: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of a JVM without those that only the capture needs."""
    kept = {name: value for name, value in variables.items() if name != RUNNER}
    if "=seatrial" in kept.get(TOOL_OPTIONS, ""):
        del kept[TOOL_OPTIONS]
        kept |= {name: value for name, value in users.items() if name == TOOL_OPTIONS}
    return kept
