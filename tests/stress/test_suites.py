import json
from dataclasses import replace

import pytest

from seatrial.stress.suites import ctest_tests, go_subtests, go_tests
from seatrial.stress.suites.discovery import Kind, command_here, is_for_a_test_tool, kind_of
from seatrial.stress.suites.model import Case, Invocation


def invocation(line, **environment):
    return Invocation(arguments=tuple(line.split()), directory="/", environment=environment)


@pytest.mark.parametrize(
    ("line", "environment", "kind", "is_runner"),
    [
        ("go test ./...", {}, Kind.GO_TEST, False),
        ("/usr/bin/go -C raft test", {}, Kind.GO_TEST, False),
        ("go run test", {}, Kind.OTHER, False),
        ("cargo +nightly --color never t", {}, Kind.CARGO_TEST, False),
        ("cargo nextest run --lib", {}, Kind.NEXTEST, False),
        ("cargo nextest -v -P ci --color=never r", {}, Kind.NEXTEST, False),
        ("cargo-nextest nextest run", {}, Kind.NEXTEST, False),
        ("cargo nextest -P run list", {}, Kind.OTHER, False),
        ("ctest -- --repeat", {}, Kind.CTEST, False),
        ("cargo nextest list", {}, Kind.OTHER, False),
        ("ctest --test-dir build -R raft", {}, Kind.CTEST, False),
        ("ctest -T memcheck", {}, Kind.OTHER, False),
        ("cargo run test", {}, Kind.OTHER, False),
        ("/tmp/b001/raft.test -test.paniconexit0", {}, Kind.GO_PROGRAM, True),
        ("deps/raft-0123456789abcdef", {"CARGO_MANIFEST_DIR": "/"}, Kind.CARGO_PROGRAM, True),
        ("deps/raft-0123456789abcdef --exact a", {"CARGO_MANIFEST_DIR": "/", "NEXTEST": "1"}, Kind.OTHER, True),
        ("./raft_test", {"CTEST_INTERACTIVE_DEBUG_MODE": "1"}, Kind.OTHER, True),
        ("./raft_test", {}, Kind.OTHER, False),
        (".venv/bin/pytest -x", {}, Kind.PYTHON, False),
        ("python3.13t -X dev -m unittest discover", {}, Kind.PYTHON, False),
        ("python -m coverage run -m pytest", {}, Kind.PYTHON, False),
        ("uv run --with pytest python -m pytest", {}, Kind.PYTHON, False),
        ("uv run --with pytest script.py", {}, Kind.OTHER, False),
        ("python -m tool -m pytest", {}, Kind.OTHER, False),
        ("pytest", {"CTEST_INTERACTIVE_DEBUG_MODE": "1"}, Kind.OTHER, True),
        ("node --import tsx --test", {}, Kind.NODE, False),
        ("npx vitest run", {}, Kind.NODE, False),
        ("npx jest --watch", {}, Kind.OTHER, False),
        ("node --test --test-isolation=none", {}, Kind.OTHER, False),
        ("node server.js --testing", {}, Kind.OTHER, False),
    ],
)
def test_the_kind_of_a_command(line, environment, kind, is_runner):
    command = invocation(line, **environment)
    assert (kind_of(command), is_for_a_test_tool(command)) == (kind, is_runner)


@pytest.mark.parametrize(
    ("pattern", "alternatives"),
    [
        ("", [[""]]),
        ("A|B", [["A|B"]]),
        ("A/x|B|C/y/z", [["B"], ["A", "x"], ["C", "y", "z"]]),
        (r"(A|B)/[/|]\/", [["(A|B)", r"[/|]\/"]]),
    ],
)
def test_a_pattern_is_split_as_go_splits_it(pattern, alternatives):
    assert go_tests.alternatives_of(pattern) == alternatives


def test_only_a_test_with_several_subtests_is_split_and_the_users_filter_remains():
    def patterns(selection, names):
        case = Case(name="TestA", invocation=invocation(f"a.test -test.paniconexit0 {selection}"), is_one_test=True)
        return [go_tests.flag_of(one.invocation, "run") for one in go_subtests.subtests_of(case, names)]

    names = ["TestA", "TestA/a|b#01", "TestA/with/slash", "TestA/group", *(f"TestA/group/{n}" for n in range(5))]
    assert patterns("-test.run=^TestA$", names) == [r"^TestA$/^a\|b\#01$", "^TestA$/^with$/^slash$", "^TestA$/^group$"]
    assert patterns("-test.run=^TestA$/./[0-4]", names)[-1] == "^TestA$/^group$/[0-4]"
    assert patterns("-test.run=^TestA$", names[:2]) == patterns("-test.run=^TestA$/a|^TestA$/g", names) == []


def test_only_gos_own_exec_flag_is_removed():
    arguments = ("go", "test", "-exec", "x y", "--exec=z", "-race", "-args", "-exec", "kept")
    assert go_tests.without_exec(arguments) == ("go", "test", "-race", "-args", "-exec", "kept")


def test_a_script_of_npm_is_followed_to_its_runner(tmp_path):
    scripts = {"test": "npm run lint && npm run unit", "unit": "jest --ci", "lint": "eslint .", "loop": "npm run loop"}
    (tmp_path / "package.json").write_text(json.dumps({"scripts": scripts}))
    commands = [replace(invocation(line), directory=str(tmp_path)) for line in ("npm t", "yarn lint", "npm run loop")]
    assert list(map(kind_of, commands)) == [Kind.NODE, Kind.OTHER, Kind.OTHER]


def test_a_flag_for_ctest_comes_before_the_arguments_that_it_forwards():
    assert ctest_tests.with_flags(invocation("ctest -j2 -- -x"), "-V").arguments == ("ctest", "-j2", "-V", "--", "-x")
    assert ctest_tests.with_flags(invocation("ctest -j2"), "-V").arguments == ("ctest", "-j2", "-V")


def test_the_variables_of_env_join_the_environment():
    command = command_here(["env", "SLOW=a=b", "go", "test"])
    assert (command.arguments, command.environment["SLOW"]) == (("go", "test"), "a=b")
    assert command_here(["env", "-u", "SLOW", "true"]).arguments[0] == "env"


def test_gos_cache_is_switched_off_and_the_users_flags_remain(tmp_path):
    def flags(**environment):
        return go_tests.without_result_cache(invocation("make test", **environment)).environment["GOFLAGS"]

    (tmp_path / "env").write_text("GOPROXY=off\nGOFLAGS=-mod=vendor\n")
    assert flags(GOENV=str(tmp_path / "env")) == "-mod=vendor -count=1"
    assert (flags(GOFLAGS="-race"), flags(GOFLAGS="-count=3")) == ("-race -count=1", "-count=3")
