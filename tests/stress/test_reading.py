"""The outputs here have the forms that the test frameworks print."""

import re

import pytest

from seatrial.stress.reading import Sanitizer, read
from seatrial.stress.result import Place, Symptom

GO_FAILURE = """\
=== RUN   TestQuiet
--- PASS: TestQuiet (0.00s)
=== RUN   TestElection
    raft_test.go:3: starting
=== RUN   TestElection/three
    raft_test.go:4: two leaders
    raft_test.go:5: shutting down
--- FAIL: TestElection (1.20s)
    --- FAIL: TestElection/three (1.20s)
=== RUN   TestLater
--- SKIP: TestLater (0.00s)
FAIL
"""
GO_TIMEOUT = """\
=== RUN   TestStuck
panic: test timed out after 10m0s
\trunning tests:
\t\tTestStuck (10m0s)

goroutine 17 [running]:
testing.(*M).startAlarm.func1()
\t/usr/local/go/src/testing/testing.go:2484 +0x394

goroutine 8 [select, 10 minutes]:
example.test/raft.(*Node).run(0xc0000)
\t/home/me/raft/node.go:30 +0x10

goroutine 9 [select, 10 minutes]:
example.test/raft.(*Node).run(0xc0001)
\t/home/me/raft/node.go:30 +0x10

goroutine 7 [sync.Mutex.Lock, 10 minutes]:
sync.(*Mutex).Lock(...)
\t/usr/local/go/src/sync/mutex.go:46
example.test/raft.TestStuck(0xc000003a40)
\t/home/me/raft/raft_test.go:12 +0x2e
testing.tRunner(0xc000003a40, 0x5a1)
\t/usr/local/go/src/testing/testing.go:1792 +0xf4
created by testing.(*T).Run in goroutine 1
\t/usr/local/go/src/testing/testing.go:1851 +0x413
"""
GO_RACE = """\
==================
WARNING: DATA RACE
Write at 0x00c000012345 by goroutine 8:
  example.test/raft.(*Node).step()
      /home/me/raft/node.go:41 +0x44

Previous read at 0x00c000012345 by goroutine 7:
  example.test/raft.TestTerm()
      /home/me/raft/raft_test.go:20 +0x30
  testing.tRunner()
      /usr/local/go/src/testing/testing.go:1792 +0x225
==================
"""
RUST = """\
running 2 tests
test votes ... FAILED
test slow ... ignored

failures:

---- votes stdout ----

thread 'votes' (7) panicked at tests/election.rs:14:5:
two votes
note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace

test result: FAILED. 0 passed; 1 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.00s
"""
PYTEST = """\
=================================== FAILURES ===================================
__________________________________ test_votes __________________________________

    def test_votes():
>       assert votes == 1
E       assert 2 == 1

tests/test_a.py:9: AssertionError
==================== 1 failed, 2 passed, 3 skipped in 0.12s ====================
"""
UNITTEST = f"""\
{"=" * 70}
FAIL: test_votes (__main__.Cluster.test_votes)
{"-" * 70}
Traceback (most recent call last):
  File "/home/me/a.py", line 7, in test_votes
    self.fail("two votes")
AssertionError: two votes

{"-" * 70}
Ran 3 tests in 0.001s

FAILED (failures=1, skipped=1)
"""
GOOGLETEST = """\
[ RUN      ] Raft.Starts
[       OK ] Raft.Starts (0 ms)
[ RUN      ] Raft.Votes
/home/me/raft_test.cc:8: Failure
two votes
[  FAILED  ] Raft.Votes (0 ms)
[==========] 2 tests from 1 test suite ran. (0 ms total)
[  PASSED  ] 1 test.
[  FAILED  ] 1 test, listed below:
[  FAILED  ] Raft.Votes
"""
JUNIT = """\
There was 1 failure:
1) votes(raft.ElectionTest)
java.lang.AssertionError: two votes
\tat org.junit.Assert.fail(Assert.java:89)
\tat raft.ElectionTest.votes(ElectionTest.java:21)
"""


@pytest.mark.parametrize(
    ("output", "test", "message", "ran", "skipped"),
    [
        (RUST, "votes", "election.rs:14: two votes", 1, 1),
        (PYTEST, "", "test_a.py:9: assert 2 == 1", 3, 3),
        (UNITTEST, "", "a.py:7: AssertionError: two votes", 2, 1),
        (GOOGLETEST, "Raft.Votes", "raft_test.cc:8: two votes", 2, 0),
        (JUNIT, "votes(raft.ElectionTest)", "ElectionTest.java:21: java.lang.AssertionError: two votes", None, 0),
        ("t: t.c:5: main: Assertion `votes == 1' failed.\n", "", "t.c:5: Assertion `votes == 1' failed.", None, 0),
        ("one\n\x1b[31mtwo\x1b[0m\r\nthree\n", "", "two\nthree (exit status 1)", None, 0),
    ],
    ids=["rust", "pytest", "unittest", "googletest", "junit", "assert", "unknown"],
)
def test_a_failure_has_its_tests_name_and_message(output, test, message, ran, skipped):
    reading = read(output, 1, ".")
    assert [(one.test, one.message) for one in reading.failures] == [(test, message)]
    assert (reading.ran, reading.skipped) == (ran, skipped)
    assert read(output, 0, ".").failures == ()


def test_the_source_tells_a_go_error_from_a_log_line(tmp_path):
    (tmp_path / "raft_test.go").write_text('\n\nt.Log("starting")\nt.Errorf("two leaders")\nlog(t, "shutting down")\n')
    reading = read(GO_FAILURE, 1, str(tmp_path))
    (failure,) = reading.failures
    assert (failure.identity, failure.subtest) == (("TestElection", "raft_test.go:4"), "TestElection/three")
    assert failure.message == "TestElection/three: raft_test.go:4: two leaders"
    assert reading.passed == {"TestQuiet"}
    assert (reading.ran, reading.skipped) == (2, 1)


@pytest.mark.parametrize("labels", ["]:", '] {node: a, role: "[x]"}:', ' labels:{"node": "a"}]:'])
def test_a_go_timeout_has_the_stacks_with_the_tests_own_first(labels):
    (failure,) = read(GO_TIMEOUT.replace("]:", labels).replace("select, 10 minutes", "select"), 2, ".").failures
    assert (failure.test, failure.symptom) == ("TestStuck", Symptom.TIMEOUT)
    assert [(one.count, one.waits_for, one.frames) for one in failure.stuck] == [
        (1, "sync.Mutex.Lock", (Place("/home/me/raft/raft_test.go", 12, "raft.TestStuck"),)),
        (2, "select", (Place("/home/me/raft/node.go", 30, "raft.(*Node).run"),)),
    ]


@pytest.mark.parametrize(
    ("output", "symptom", "message"),
    [
        (GO_RACE, Symptom.RACE, "data race between a write at node.go:41 and a read at raft_test.go:20"),
        ("WARNING: ThreadSanitizer: data race (pid=3)\n", Symptom.RACE, "ThreadSanitizer: data race (pid=3)"),
        ("==3==ERROR: AddressSanitizer: heap-use-after-free\n", Symptom.SANITIZER, "AddressSanitizer: heap-use"),
        ("a.c:3:5: runtime error: signed integer overflow\n", Symptom.SANITIZER, "a.c:3:5: runtime error"),
    ],
)
def test_a_sanitizers_report_fails_whatever_the_status(output, symptom, message):
    (failure,) = read(output, 0, ".").failures
    assert failure.symptom is symptom
    assert failure.message.startswith(message)
    assert read(output, 0, ".", has_sanitizer=lambda sanitizer: False).failures == ()
    assert len([one for one in Sanitizer if read(output, 0, ".", has_sanitizer={one}.__contains__).failures]) == 1


def test_the_users_pattern_fails_a_run_with_its_line():
    pattern = re.compile(r"[1-9]\d* failed")
    assert read("a\n3 passed, 1 failed.\nb", 0, ".", pattern).failures[0].message == "3 passed, 1 failed."
    assert read("4 passed, 0 failed.\n", 0, ".", pattern).failures == ()


@pytest.mark.parametrize(
    ("output", "status", "skipped"),
    [
        ("testing: warning: no tests to run\nPASS\n", 0, 0),
        ("============ no tests ran in 0.01s ============\n", 5, 0),
        ("ERROR: file or directory not found: a.py\n\nno tests ran in 0.01s\n", 4, 0),
        ("Test project /b\nNo tests were found!!!\n", 0, 0),
        ("[doctest] test cases: 0 | 0 passed | 0 failed | 3 skipped\n", 0, 0),
        ("[         0 tests successful      ]\n[         0 tests failed          ]\n", 0, 0),
        ("# tests 2\n# pass 0\n# fail 0\n# cancelled 0\n# skipped 2\n", 0, 2),
        ("2 deselected in 0.01s\n", 5, 0),
        ("ss\n2 skipped in 0.01s\n", 0, 2),
        ("Ran 1 test in 0.000s\n\nOK (skipped=1)\n", 0, 1),
        ("[==========] 0 tests from 0 test suites ran. (0 ms total)\n[  PASSED  ] 0 tests.\n", 0, 0),
        ("[WARNING] Tests run: 2, Failures: 0, Errors: 0, Skipped: 2\n", 0, 2),
    ],
)
def test_a_run_without_tests_is_recognized(output, status, skipped):
    reading = read(output, status, ".")
    assert (reading.failures, reading.ran, reading.skipped) == ((), 0, skipped)


def rust_report(text):
    return f"running 1 test\ntest t ... FAILED\n\nfailures:\n\n---- t stdout ----\n{text}\n\n{RUST_END}"


def rust_panic(thread, line, text):
    return f"\nthread '{thread}' (7) panicked at src/lib.rs:{line}:5:\n{text}\n"


RUST_END = "failures:\n    t\n\ntest result: FAILED. 0 passed; 1 failed; 0 ignored; 0 measured\n"
GO_PASSED = "=== RUN   TestA\n--- PASS: TestA (0.00s)\nPASS\n"


@pytest.mark.parametrize(
    ("output", "message"),
    [
        (rust_report('Error: retrying\nconnecting\nError: "refused"'), 'Error: "refused"'),
        (rust_report(rust_panic("<unnamed>", 2, "expected") + 'Error: "refused"'), 'Error: "refused"'),
        (rust_report(rust_panic("<unnamed>", 2, "expected") + rust_panic("t", 3, "real")), "lib.rs:3: real"),
        (rust_report("Error: logged\n" + rust_panic("t", 3, "real") + rust_panic("w", 2, "later")), "lib.rs:3: real"),
        (
            rust_report(rust_panic("w", 2, "real") + rust_panic("t", 3, "on an `Err` value: Any { .. }")),
            "lib.rs:2: real",
        ),
        (rust_report(rust_panic("w", 2, "real") + rust_panic("t", 3, "`Err` value: RecvError")), "lib.rs:2: real"),
        (rust_report("note: test did not panic as expected"), "test did not panic as expected"),
        (f"running 1 test\ntest t ... {rust_panic('t', 3, 'real')}FAILED\n\nfailures:\n\n{RUST_END}", "lib.rs:3: real"),
        ("=== RUN   ExampleSum\n--- FAIL: ExampleSum (0.00s)\ngot:\n4\nwant:\n5\nFAIL\n", "got: 4\nwant: 5"),
        (f"{GO_PASSED}closing\nleak check: 1 janitor\ngoroutine 9 [select]:\nmain.f()\n", "leak check: 1 janitor"),
        (f"{GO_PASSED}closing\n2 files are open\n", "2 files are open"),
    ],
)
def test_the_message_is_the_cause(output, message):
    (failure,) = read(output, 1, ".").failures
    assert (failure.message, failure.is_after_test) == (message, output.startswith(GO_PASSED))


def test_numbers_and_addresses_make_no_new_failure_but_another_line_does():
    def identity(output):
        return read(output, 1, ".").failures[0].identity

    assert identity("7 items at 0xc0ffee in /tmp/abc\n") == identity("start\n12 items at 0x7f00 in /tmp/xyz\n")
    assert identity("a.c:11: check failed\n1 of 2 passed\n") == ("", "a.c:11")
    assert identity("Assertion failed in /b/a.c on line 13: `n == 2`\n") == ("", "a.c:13")
    assert identity("7 items are lost\n") != identity("7 items are doubled\n")
    assert identity("t: t.c:5: main: Assertion `x' failed.\n") != identity("t: t.c:6: main: Assertion `x' failed.\n")


@pytest.mark.parametrize(
    ("output", "message"),
    [
        ("ERROR: usage: pytest [options]\npytest: error: unrecognized: -q\n", "pytest: error: unrecognized: -q"),
        ("flag provided but not defined: -x\nUsage of a.test:\n", "flag provided but not defined: -x"),
        ("error: Unrecognized option: 'x'\n", "error: Unrecognized option: 'x'"),
        ("/usr/bin/python3: No module named pytest\n", "/usr/bin/python3: No module named pytest"),
        (f"flag provided but not defined: -x\n{GO_FAILURE}", ""),
        ("make: *** No rule to make target 'tset'.  Stop.\n", "make: *** No rule to make target 'tset'.  Stop."),
    ],
)
def test_a_usage_error_counts_only_if_no_test_ran(output, message):
    assert read(output, 2, ".").usage_error == message
    assert read(output, 0, ".").usage_error == ""


def test_subtests_that_fail_at_different_lines_are_different_failures():
    entries = {"a": 17, "b": 18, "c": 18}
    output = "=== RUN   TestT\n"
    output += "".join(f"=== RUN   TestT/{name}\n    a_test.go:{line}: wrong\n" for name, line in entries.items())
    output += "--- FAIL: TestT (0.00s)\n" + "".join(f"    --- FAIL: TestT/{name} (0.00s)\n" for name in entries)
    assert [failure.subtest for failure in read(output, 1, ".").failures] == ["TestT/a", "TestT/b"]
