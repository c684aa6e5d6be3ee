"""Compares the tests that Seatrial takes from Maven and Gradle with those that the tools run themselves."""

import os
import shutil
import subprocess

import pytest
from tests.stress import java_projects

from seatrial.stress.reading import read
from seatrial.stress.runs import list_natively
from seatrial.stress.suites import discovery, java_builds
from seatrial.stress.suites.model import CannotStress
from seatrial.text.display import Display

QUICK = {"MAVEN_OPTS": "-XX:TieredStopAtLevel=1", "GRADLE_OPTS": "-XX:TieredStopAtLevel=1"}
MAVEN = ["mvn", "test", "-Dmaven.test.failure.ignore"]
GRADLE = ["gradle", "--no-daemon", "test"]


def needs(tool):
    if not shutil.which(tool):
        pytest.skip(f"there is no {tool} here")


@pytest.mark.parametrize(
    ("command", "runs_tests"),
    [
        ("mvn -q clean test", True),
        ("./mvnw -pl core verify", True),
        ("mvn surefire:test", True),
        ("mvn -P test exec:java", False),
        ("mvn test-compile", False),
        ("./gradlew :core:integrationTest --tests Cache", True),
        ("gradle check", True),
        ("gradle run -x test", False),
        ("gradle cleanTest", False),
        ("make test", False),
    ],
)
def test_only_a_command_that_runs_tests_is_split(command, runs_tests):
    assert java_builds.runs_tests(command.split()) is runs_tests


@pytest.mark.parametrize("command", ["mvn install", "mvn test deploy", "gradle test :core:publishToMavenLocal"])
def test_a_build_without_its_tests_is_not_published(command, tmp_path):
    with pytest.raises(CannotStress, match="would publish"):
        java_builds.build(discovery.command_in(str(tmp_path), command.split(), {}), tmp_path, Display(None))


def suite_of(project, arguments):
    command = discovery.command_in(str(project.root), arguments, os.environ | QUICK)
    return discovery.suite_of(
        command, project.root.parent, together=False, list_with=list_natively, progress=Display(None)
    )


def reading_of(case):
    jvm = case.invocation
    done = subprocess.run(jvm.arguments, cwd=jvm.directory, env=jvm.environment, capture_output=True, timeout=120)
    return read(done.stdout.decode(), done.returncode, jvm.directory)


def states_of(case):
    reading = reading_of(case)
    assert all(failure.location.file.endswith("Test.java") for failure in reading.failures), reading
    assert bool(reading.failures) == ("failed" in reading.states.values()), reading
    return dict(reading.states)


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("seed", "command"),
    [
        (1, MAVEN),
        (2, [*MAVEN, "-Dtest=First*#check0+check1,SecondTest,!SecondTest#check5"]),
        (5, [*MAVEN, "-Dsurefire=3.6.1", "-DreuseForks=false"]),
        (6, [*MAVEN, "-Dsurefire=2.22.2", "-pl", "jupiter,vintage"]),
        (7, [*MAVEN, "-Dsurefire=2.12.4", "-pl", "vintage,testng", "-Dtest=FirstTest#check*"]),
        (3, GRADLE),
        (4, [*GRADLE, "--tests", "FirstTest.check0", "--tests", "*.FirstTest.*1", "--tests", "*.SecondTest"]),
    ],
    ids=["maven", "maven-selected", "surefire-3.6", "surefire-2.22", "surefire-2.12", "gradle", "gradle-selected"],
)
def test_the_tests_and_outcomes_are_those_of_the_build_tool(project, seed, command):
    needs(command[0])
    java_projects.generate(project, seed)
    suite = suite_of(project, command)
    subprocess.run(command, cwd=project.root, env=os.environ | QUICK, check=True, timeout=500)
    expected = java_projects.reported_states(project.root)
    assert sorted(case.name for case in suite.cases) == sorted(expected)
    together = {test: state for program in suite.programs for test, state in states_of(program.whole).items()}
    assert together == expected
    for case in suite.cases[seed % 2 :: 4]:
        assert states_of(case) == {case.name: expected[case.name]}
        assert "hunter22" not in " ".join(case.invocation.arguments)
        assert "hunter22" in case.invocation.environment.values()


RACES = """
static int count;
@Test void loses() throws Exception {
    Thread other = new Thread(() -> count++);
    other.start();
    count++;
    other.join();
    Assertions.assertEquals(2, count);
}
@Test void exits() { System.exit(0); }
@Test void passes() { Assertions.assertTrue(getClass().getModule().isNamed()); }
@Disabled @Test void skipped() {}
"""


@pytest.mark.slow
@pytest.mark.external
def test_a_race_in_a_maven_module_is_named_and_replayed(project):
    needs("mvn")
    java_projects.write_builds(project, ["jupiter"])
    java_projects.write_class(project, "jupiter", "CountTest", RACES)
    project.write("jupiter/src/main/java/module-info.java", "module example {}")
    project.write("jupiter/src/main/java/jupiter/Empty.java", "package jupiter; class Empty {}")
    command = ["mvn", "test", "-Dtest=CountTest#loses"]
    result = project.stress(*command, runs=100, options=["-x", "--out=found"], **QUICK)
    (finding,) = result["findings"]
    assert (finding["test"], finding["place"]["line"]) == ("jupiter.CountTest#loses", 11)
    assert all("count++" in hold["source"] for hold in finding["holds"])
    assert "replayed exactly" in project.seatrial("run", "found/1").stdout
    suite = suite_of(project, ["mvn", "test", "-Dforks=2"])
    assert len(suite.cases) == 4
    readings = {case.name.partition("#")[2]: reading_of(case) for case in suite.cases}
    assert readings["exits"].failures and readings["passes"].passes and readings["skipped"].skipped
    with pytest.raises(CannotStress, match="forkCount"):
        suite_of(project, ["mvn", "-q", "test", "-Dforks=0", "-Dtest=CountTest#skipped+loses", *MAVEN[2:]])
