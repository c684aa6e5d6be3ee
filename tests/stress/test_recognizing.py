"""Recognizes a stored failure in the output of a later build."""

import tempfile
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs
from tests.stress.test_reports import event

from seatrial.stress.directories import FINDING
from seatrial.stress.failures import as_failure_of
from seatrial.stress.go_output import started_tests
from seatrial.stress.reading import read
from seatrial.stress.recognizing import Watch
from seatrial.stress.result import Finding, Need, Place, Symptom
from seatrial.stress.runs import Rules
from seatrial.stress.storing import FindingFile, Recipe, StoredFailure
from seatrial.text.surrogates import encode_json

GO_STARTED = "=== RUN   TestA\n=== RUN   TestA/one\n=== RUN   TestA/two\n"
GO_PANIC = f"{GO_STARTED}panic: lost\n\ngoroutine 9 [running]:\nexample.test/a.f()\n\t/a/a.go:3 +0x1\n"
PYTEST_FAILED = "____ TestA.test_b[x y] ____\nE   assert 0\n\na.py:9: AssertionError\n1 failed, 1 passed in 0.1s\n"


def watch_for(output, directory, *, source="", is_old=False, one_test="", **changes):
    reading = read(output, 1, directory)
    (failure,) = reading.failures
    failure = as_failure_of(one_test, failure) if one_test else failure
    finding = Finding(
        number=1,
        test=failure.test or "program",
        group="",
        symptom=failure.symptom,
        message=failure.message,
        failed=1,
        schedules=9,
        needs=Need.ORDER,
        output=output,
        subtest=failure.subtest,
        place=failure.location,
        source=source,
    )
    recipe = Recipe(arguments=(), directory="", together=False, slow=False, rules=Rules(), case="program")
    recipe = structs.replace(recipe, tests=reading.ran or 1, case=one_test or "program", is_one_test=bool(one_test))
    if is_old:
        with tempfile.TemporaryDirectory() as stored:
            finding = structs.replace(finding, subtest="", place=Place())
            Path(stored, FINDING).write_bytes(encode_json(FindingFile(format=1, finding=finding, recipe=recipe)))
            opened = StoredFailure.open(Path(stored))
        return Watch(opened.finding, opened.recipe, directory)
    recipe = structs.replace(recipe, skipped=0, started=tuple(started_tests(output)), **changes)
    return Watch(finding, recipe, directory)


def go_results(**subtests):
    lines = [f"    --- {result}: TestA/{name} (0.00s)\n" for name, result in subtests.items()]
    return read(f"{GO_STARTED}--- PASS: TestA (0.00s)\n{''.join(lines)}PASS\n", 0, ".")


@pytest.mark.parametrize("is_old", [False, True])
def test_a_crash_in_a_subtest_has_not_passed_if_that_is_skipped_or_removed(is_old):
    watch = watch_for(GO_PANIC, ".", is_old=is_old)
    assert watch.count(go_results(one="PASS", two="PASS"))
    assert not watch.count(go_results(one="PASS", two="SKIP"))
    assert not watch.count(go_results(one="PASS"))


def test_a_subtest_that_may_have_run_beside_it_must_not_be_skipped_either():
    assert not watch_for(GO_PANIC, ".").count(go_results(one="SKIP", two="PASS"))


@pytest.mark.parametrize(
    ("output", "has_passed"),
    [
        (event("passed", "a.py::test_b") + event("passed", "a.py::test_c"), True),
        (event("passed", "other.py::test_b") + event("passed", "a.py::test_c"), False),
        (event("expected", "a.py::test_b") + event("passed", "a.py::test_c"), False),
        (event("skipped", "a.py::test_b") + event("passed", "a.py::test_c"), False),
    ],
)
def test_a_reported_test_must_pass_by_name(output, has_passed):
    assert watch_for(event("failed", "a.py::test_b"), ".").count(read(output, 0, ".")) is has_passed


@pytest.mark.parametrize(
    ("output", "has_passed"),
    [
        ("2 passed in 0.1s\n", True),
        ("1 passed, 1 xfailed in 0.1s\n", False),
        ("2 passed, 1 skipped in 0.1s\n", False),
        ("1 passed in 0.1s\n", False),
    ],
)
def test_a_test_of_a_runner_without_hooks_must_pass_by_the_counts(output, has_passed):
    assert watch_for(PYTEST_FAILED, ".").count(read(output, 0, ".")) is has_passed


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize(
    ("output", "test", "test_file", "full_name"),
    [
        (PYTEST_FAILED, "TestA.test_b[x y]", "a.py", "a.py::TestA::test_b[x y]"),
        ("b.py:1: \nFAILED t/a.py::A::test_b[0.5] - lost\n", "A.test_b[0.5]", "t/a.py", "t/a.py::A::test_b[0.5]"),
        ("FAIL: test_b (a.A.test_b)\n", "test_b", "a.A.test_b", "a.A.test_b"),
        ("FAIL: test_b (a.A)\n", "test_b", "a.A", "a.A.test_b"),
    ],
)
def test_an_earlier_failure_of_python_gets_the_id_of_its_test(tmp_path, version, output, test, test_file, full_name):
    counts = {"number": 1, "failed": 1, "schedules": 9}
    finding = Finding(test=test, group="", symptom=Symptom.FAILURE, message="", needs=Need.ORDER, **counts)
    finding = structs.replace(finding, output=output, test_file=test_file if version == 2 else "")
    recipe = Recipe(arguments=(), directory="", together=False, slow=False, rules=Rules())
    (tmp_path / FINDING).write_bytes(encode_json(FindingFile(format=version, finding=finding, recipe=recipe)))
    assert StoredFailure.open(tmp_path).finding.test == full_name


def test_a_test_of_the_same_name_in_another_package_does_not_stand_in():
    watch = watch_for("=== RUN   TestA\n--- FAIL: TestA (0.00s)\n", ".", namesakes=2)
    package = "=== RUN   TestA\n--- PASS: TestA (0.00s)\n"
    assert [watch.count(read(package * count, 0, ".")) for count in (2, 1)] == [True, False]


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("prefix", ["", "1: "], ids=["directly", "through-ctest"])
def test_the_test_inside_a_test_of_ctest_must_pass(prefix, is_old):
    def passing(*names):
        lines = [f"{prefix}[ RUN      ] {name}\n{prefix}[       OK ] {name} (0 ms)\n" for name in names]
        reading = read("Test project /b\n" * bool(prefix) + "".join(lines), 0, ".")
        return replace(reading, passed=reading.passed | {"unit"})

    failed = "[ RUN      ] A.Two\na.cc:8: Failure\nlost\n[  FAILED  ] A.Two (0 ms)\n"
    watch = watch_for(failed, ".", one_test="unit", is_old=is_old)
    assert [watch.count(passing("A.One", name)) for name in ("A.Two", "A.Three")] == [True, False]


def test_a_test_of_ctest_that_names_no_inner_test_must_run_as_many():
    watch = watch_for("a.cc:8: check failed\n[doctest] test cases: 2 | 1 passed\n", ".", one_test="unit")
    readings = [read(f"[doctest] test cases: {count} | \n", 0, ".") for count in (2, 1)]
    assert [watch.count(replace(reading, passed=frozenset({"unit"}))) for reading in readings] == [True, False]


def test_a_line_is_recognized_after_it_has_moved(tmp_path):
    def matches(watch, line):
        return watch.matches(read(f"a.c:{line}: check failed\n", 1, ".").failures[0])

    (tmp_path / "a.c").write_text("\nCHECK(first);\nCHECK(second);\n")
    moved = watch_for("a.c:2: check failed\n", str(tmp_path), source="CHECK(second);")
    assert (matches(moved, 3), matches(moved, 2)) == (True, False)
    assert matches(watch_for("a.c:2: check failed\n", str(tmp_path), source="CHECK(edited);"), 3)
    assert matches(watch_for("a.c:2: check failed\n", str(tmp_path), is_old=True), 2)
