"""Recognizes a stored failure in the output of a later build."""

import pytest
from msgspec import structs

from seatrial.stress.go_output import started_tests
from seatrial.stress.reading import read
from seatrial.stress.recognizing import Watch
from seatrial.stress.result import Finding, Need, Place
from seatrial.stress.runs import Rules
from seatrial.stress.storing import Recipe

GO_STARTED = "=== RUN   TestA\n=== RUN   TestA/one\n=== RUN   TestA/two\n"
GO_PANIC = f"{GO_STARTED}panic: lost\n\ngoroutine 9 [running]:\nexample.test/a.f()\n\t/a/a.go:3 +0x1\n"
PYTEST_FAILED = "____ TestA.test_b[x y] ____\nE   assert 0\n\na.py:9: AssertionError\n1 failed, 1 passed in 0.1s\n"


def watch_for(output, directory, *, source="", is_old=False):
    reading = read(output, 1, directory)
    (failure,) = reading.failures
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
    recipe = structs.replace(recipe, tests=reading.ran or 1)
    if is_old:
        return Watch(structs.replace(finding, subtest="", place=Place()), recipe, directory)
    return Watch(finding, structs.replace(recipe, skipped=0, started=tuple(started_tests(output))), directory)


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
        ("PASSED a.py::TestA::test_b[x y]\nPASSED a.py::test_c\n2 passed in 0.1s\n", True),
        ("PASSED a.py::test_new\nPASSED a.py::test_c\n2 passed in 0.1s\n", False),
        ("2 passed in 0.1s\n", True),
        ("1 passed, 1 xfailed in 0.1s\n", False),
        ("2 passed, 1 skipped in 0.1s\n", False),
        ("1 passed in 0.1s\n", False),
    ],
)
def test_a_test_of_pytest_must_pass_by_name_or_else_by_the_counts(output, has_passed):
    assert watch_for(PYTEST_FAILED, ".").count(read(output, 0, ".")) is has_passed


def test_a_line_is_recognized_after_it_has_moved(tmp_path):
    def matches(watch, line):
        return watch.matches(read(f"a.c:{line}: check failed\n", 1, ".").failures[0])

    (tmp_path / "a.c").write_text("\nCHECK(first);\nCHECK(second);\n")
    moved = watch_for("a.c:2: check failed\n", str(tmp_path), source="CHECK(second);")
    assert (matches(moved, 3), matches(moved, 2)) == (True, False)
    assert matches(watch_for("a.c:2: check failed\n", str(tmp_path), source="CHECK(edited);"), 3)
    assert matches(watch_for("a.c:2: check failed\n", str(tmp_path), is_old=True), 2)
