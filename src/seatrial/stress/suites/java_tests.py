"""Makes a case of each test method in a JVM of Maven or Gradle. `java/Launcher.java` runs it without that tool."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from seatrial.secret_names import is_secret_variable, secrets_in
from seatrial.stress.evidence import Cause, Doubt
from seatrial.stress.reports import Kind, events_in
from seatrial.stress.suites.java_compiling import jar_of
from seatrial.stress.suites.model import Case, Invocation, Lister, Program, Suite
from seatrial.stress.suites.unlisted import add_unlisted

MAIN: Final = "seatrial.Launcher"
WHOLE: Final = "all tests"
COMMON_CLASSES: Final = ("Launcher", "Settings", "Selection", "Reporter")
FRAMEWORKS: Final = ("JunitPlatform", "Junit4", "TestNg")
FRAMEWORK_LIBRARY: Final = re.compile(r"[^:=]*/(?:junit|testng|opentest4j|apiguardian|hamcrest|jspecify)[^/:]*\.jar")
PROPERTY: Final = re.compile(r"(?:-D|property=)([^=]+)=(.*)", re.DOTALL)
PROPERTY_VARIABLE: Final = "SEATRIAL_PROPERTY_"
# A test's JVM is too short-lived for the second compiler. The project's own arguments come later, and prevail.
QUICK_START: Final = ("-XX:TieredStopAtLevel=1", "-XX:-UsePerfData")
# JaCoCo makes a schedule several times as costly, and its file would be discarded.
COVERAGE_AGENT: Final = re.compile(r"-javaagent:[^=]*jacoco[^=/]*\.jar")


def programs_of(jvms: Sequence[Invocation]) -> list[Case]:
    """Return the case of each captured JVM. Surefire gives the same classes to each of its parallel forks."""
    distinct = {(jvm.directory, *_settings_of(jvm, "group", "class", "suite", "tag")): jvm for jvm in jvms}
    return [_whole(distinct[key]) for key in sorted(distinct)]


def _settings_of(jvm: Invocation, *names: str) -> list[str]:
    settings = (word.partition("=") for word in jvm.arguments[jvm.arguments.index(MAIN) + 1 :])
    return [value for name, _, value in settings if name in names]


def _whole(jvm: Invocation) -> Case:
    case = Case(name=WHOLE, group=_settings_of(jvm, "group")[0], invocation=jvm)
    frameworks = _settings_of(jvm, "framework")
    if unknown := [name for name in frameworks if name not in FRAMEWORKS]:
        reason = f"its tests use {unknown[0]}, and Seatrial needs JUnit 4 or later, or TestNG"
        return replace(case, obstacle=Doubt(Cause.CANNOT_START, (reason,)))
    main = jvm.arguments.index(MAIN)
    java, *options, class_path = jvm.arguments[:main]
    options = [option for option in options if not COVERAGE_AGENT.match(option)]
    libraries = [library for word in (*options, class_path) for library in FRAMEWORK_LIBRARY.findall(word)]
    launcher = jar_of([*COMMON_CLASSES, *frameworks], Path(java).with_name("javac"), libraries=libraries)
    arguments = (java, *QUICK_START, *options, f"{class_path}{os.pathsep}{launcher}", *jvm.arguments[main:])
    return replace(case, invocation=_with_secrets_in_variables(replace(jvm, arguments=arguments)))


def _with_secrets_in_variables(jvm: Invocation) -> Invocation:
    """A stored failure shows its arguments, but not its variables. The launcher makes properties of these again."""
    secrets = secrets_in(jvm.environment)
    arguments, variables = [], dict(jvm.environment)
    for word in jvm.arguments:
        setting = PROPERTY.fullmatch(word)
        if setting and (_is_secret_property(setting[1], setting[2]) or any(secret in word for secret in secrets)):
            variables[PROPERTY_VARIABLE + setting[1]] = setting[2]
        else:
            arguments.append(word)
    return replace(jvm, arguments=tuple(arguments), environment=variables)


def _is_secret_property(name: str, value: str) -> bool:
    name = name.replace(".", "_")
    return is_secret_variable(name) or bool(secrets_in({name: value}))


def add_tests(program: Case, suite: Suite, list_with: Lister) -> None:
    """Add a case for each test method that the tool would have run in a JVM."""
    jvm = program.invocation
    listing = list_with(replace(jvm, arguments=(*jvm.arguments, "list=true")))
    events = events_in(listing.stdout)
    if listing.problem:
        reasons = "".join(f"{event.message}\n" for event in events if event.event is Kind.FAILED)
        add_unlisted(program, listing._replace(stdout=reasons, stderr="") if reasons else listing, suite)
        return
    classes: dict[str, str] = {}  # for each test, the first class through which it runs
    for event in events:
        if event.event is Kind.LISTED:
            classes.setdefault(event.test, event.file)
    if classes:
        suite.programs.append(Program([_alone(program, test, classes[test]) for test in sorted(classes)], program))


def _alone(program: Case, test: str, class_name: str) -> Case:
    """Without `class_name`, the test keeps all classes, because TestNG lets any of them prepare the suite."""
    jvm = program.invocation
    others = [word for word in jvm.arguments if not (class_name and word.startswith("class="))]
    selected = [f"class={class_name}"] if class_name else []
    invocation = replace(jvm, arguments=(*others, *selected, f"only={test}"))
    return replace(program, name=test, invocation=invocation, is_one_test=True)
