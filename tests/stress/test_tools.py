"""`seatrial stress` above and below the real `go test`, Cargo and CTest."""

import json
import os
import re
import shlex
import shutil
import subprocess
import threading

import pytest
from tests import warm

from seatrial.engine.schedules import Schedule
from seatrial.stress import hangs
from seatrial.stress.runs import Rules, Runner, list_natively
from seatrial.stress.suites import ctest_tests
from seatrial.stress.suites.model import Case, Invocation

pytestmark = pytest.mark.external

GO_TESTS = """package quorum

import (
	"os"
	"sync"
	"testing"
)

func TestQuorum(t *testing.T) {
	if Quorum(5) != 3 {
		t.Fatal("wrong quorum")
	}
}

func TestOptIn(t *testing.T) {
	if os.Getenv("OPT_IN") == "" {
		t.Skip()
	}
	t.Log("starting")
	t.Run("good", func(t *testing.T) {})
	t.Run("bad", func(t *testing.T) { t.Error("it ran") })
}

func TestStuck(t *testing.T) {
	if os.Getenv("STUCK") != "" {
		var lock sync.Mutex
		lock.Lock()
		lock.Lock()
	}
}

func BenchmarkQuorum(b *testing.B) {}
"""
GO_HEADER = 'package quorum\n\nimport "testing"\n'
GO_NEIGHBOURS = """import ("math/rand"; "os")

var isOpen bool

func TestOpen(t *testing.T) { isOpen = true }

func TestGet(t *testing.T) {
	if !isOpen {
		t.Fatal("not open")
	}
	// The engine has no such directory. So this stands for a race that no native run has.
	if _, err := os.Stat("/sys/kernel"); err != nil && rand.Intn(2) == 0 {
		t.Fatal("unlucky")
	}
}
"""
# The race is in code that all subtests share, and only the last one can see it. Another one needs the first.
GO_SUBTESTS = """import "sync"

var lock sync.Mutex

func finishes() bool {
	isFinished, done := false, make(chan struct{})
	go func() {
		close(done)
		lock.Lock()
		isFinished = true
		lock.Unlock()
	}()
	<-done
	lock.Lock()
	defer lock.Unlock()
	return isFinished
}

func TestJob(t *testing.T) {
	started := 0
	t.Run("ends", func(t *testing.T) { for started < 300 { started++; finishes() } })
	t.Run("counts", func(t *testing.T) { if started == 0 { t.Fatal("none") } })
	t.Run("state (last)", func(t *testing.T) { if !finishes() { t.Fatal("unfinished") } })
}
"""
RUST_LIBRARY = """/// ```
/// assert!(false);
/// ```
pub fn quorum(nodes: u32) -> u32 { nodes / 2 + 1 }

#[test]
fn five() { assert_eq!(quorum(5), 3); assert!(std::env::var("CARGO_MANIFEST_DIR").is_ok()); }
#[test]
fn five_more() { assert!(std::env::var("OPT_IN").is_err(), "it ran"); }
#[test]
#[ignore]
fn later() {}
"""
RUNNER = [*warm.SEATRIAL, "stress", "--runs=2", "--jobs=1", "--"]


def needs(program):
    if not shutil.which(program):
        pytest.skip(f"{program} is not installed")


def states(result):
    return {case["name"]: case["state"] for case in result["cases"]}


def run(project, *command, **variables):
    return subprocess.run(
        command, cwd=project.root, env=os.environ | variables, capture_output=True, text=True, timeout=500, check=False
    )


@pytest.fixture
def go(project):
    needs("go")
    project.write("go.mod", "module example.test/quorum\n\ngo 1.20\n")
    project.write("quorum.go", "package quorum\n\nfunc Quorum(nodes int) int { return nodes/2 + 1 }\n")
    project.write("quorum_test.go", GO_TESTS)
    return project


@pytest.fixture
def cargo(project):
    needs("cargo")
    project.write("Cargo.toml", '[package]\nname = "quorum"\nversion = "0.1.0"\nedition = "2021"\n')
    project.write("src/lib.rs", RUST_LIBRARY)
    return project


def test_each_go_test_runs_alone_and_is_verified_after_a_rebuild(go):
    result = go.stress("go", "test", "-bench=.", "./...", options=["--out=found"], OPT_IN="1")
    assert states(result) == {"TestQuorum": "passed", "TestOptIn": "failed", "TestStuck": "passed"}
    assert result["left_out"] == {"benchmark": 1}
    assert result["findings"][0]["message"] == "TestOptIn/bad: quorum_test.go:21: it ran"
    go.write("quorum_test.go", GO_TESTS.replace('t.Error("it ran")', "").replace('== ""', '!= ""'))
    assert go.result("run", "found/1")["is_exact"]
    assert go.result("verify", "found/1")["answer"] == "cannot tell"  # The test now skips itself.
    go.write("quorum_test.go", GO_TESTS.replace('t.Error("it ran")', "t.Skip()"))
    assert "TestOptIn/bad may no longer run" in go.result("verify", "found/1")["findings"][0]["evidence"]
    go.write("quorum_test.go", GO_TESTS.replace('t.Error("it ran")', ""))
    assert go.result("verify", "found/1")["answer"] == "fixed"


def test_gos_filters_and_coverage_are_honored(go):
    arguments = ["-run", "Quorum|OptIn/good|Stuck", "-skip", "Stuck", "-coverprofile=c.out"]
    result = go.stress("go", "test", *arguments, OPT_IN="1")
    assert states(result) == {"TestQuorum": "passed", "TestOptIn": "passed"}
    assert result["coverage"] == ["quorum: 100.0% of statements"]
    assert "quorum.go:3" in (go.root / "c.out").read_text()


def test_a_failed_go_build_prints_the_compilers_output(go):
    go.write("quorum.go", "package quorum\n\nfunc Quorum(nodes int) int { return missing }\n")
    done = go.seatrial("stress", "--", "go", "test")
    assert done.returncode == 2
    assert "undefined: missing" in done.stderr


def test_a_package_that_cannot_be_built_or_started_leaves_the_others_tested(go):
    go.write("broken/a_test.go", "package broken\n\nvar _ = missing\n")
    go.write("db/a_test.go", f'{GO_HEADER}func init() {{ panic("no database") }}\nfunc TestA(t *testing.T) {{}}\n')
    result = go.stress("go", "test", "./...", runs=1)
    reasons = [case["reason"] for case in result["cases"] if case["state"] == "unknown"]
    assert (states(result)["TestQuorum"], "undefined: missing" in result["build_output"]) == ("passed", True)
    assert reasons == [
        "it cannot start: a_test.go:4: panic: no database (exit status 2)",
        "it cannot start: its build failed",
    ]


def test_a_go_test_that_needs_its_neighbour_is_stressed_there(go):
    go.write("quorum_test.go", GO_HEADER + GO_NEIGHBOURS)
    result = go.stress("go", "test", runs=30, options=["-x", "--out=found"])
    (finding,) = result["findings"]
    assert (finding["test"], finding["with_neighbours"]) == ("TestGet", True)
    assert finding["message"].endswith("unlucky")
    assert [case["needs_neighbours"] for case in result["cases"]] == [False, True]
    assert go.result("run", "found/1")["is_exact"]
    assert go.result("verify", "found/1")["answer"] == "still fails"


def test_a_subtest_that_always_fails_hides_no_flaky_one(go):
    subtests = 't.Run("a", func(t *testing.T) { t.Error("always") })\n'
    subtests += 't.Run("b", func(t *testing.T) { if rand.Intn(4) == 0 { t.Error("rarely") } })\n'
    go.write("quorum_test.go", f'{GO_HEADER}import "math/rand"\nfunc TestA(t *testing.T) {{\n{subtests}}}\n')
    findings = go.stress("go", "test", runs=20)["findings"]
    assert [(one["subtest"], one["needs"]) for one in findings] == [("TestA/b", "order"), ("TestA/a", "nothing")]


def test_the_failure_of_a_subtest_that_ran_alone_counts_only_if_its_whole_test_has_it_too(go):
    go.write("quorum_test.go", GO_HEADER + GO_SUBTESTS)
    (finding,) = go.stress("go", "test", runs=40, options=["-x", "--out=found"])["findings"]
    assert (finding["test"], finding["subtest"]) == ("TestJob", "TestJob/state_(last)")
    assert "failed alike inside its whole test" in finding["notes"][0]
    assert go.result("verify", "found/1")["answer"] == "still fails"
    go.write("quorum_test.go", GO_HEADER + GO_SUBTESTS.replace("!finishes()", "!finishes() && started == 0"))
    result = go.stress("go", "test", runs=8)
    assert (result["validity"], result["cases"][0]["subtests"]) == ("VALID", 3)
    assert "TestJob/state_(last) failed alone, but not" in result["notes"][0]
    assert go.result("verify", "found/1")["answer"] == "cannot tell"


def test_a_variable_that_changes_only_the_build_is_no_fix(go, monkeypatch):
    test = 'func TestEven(t *testing.T) { if !isSafe && rand.Intn(2) == 0 { t.Fatal("odd") } }'
    go.write("quorum_test.go", f'{GO_HEADER}import "math/rand"\n{test}\n')
    go.write("safe.go", "//go:build safe\npackage quorum\nconst isSafe = true\n")
    go.write("fast.go", "//go:build !safe\npackage quorum\nconst isSafe = false\n")
    assert go.stress("go", "test", runs=40, options=["-x", "--out=found"])["validity"] == "INVALID"
    with monkeypatch.context() as changed:
        changed.setenv("GOFLAGS", "-tags=safe")
        (verified,) = go.result("verify", "found/1")["findings"]
    assert (verified["answer"], "change its build" in verified["evidence"]) == ("cannot tell", True)
    go.write("fast.go", "//go:build !safe\npackage quorum\nconst isSafe = true\n")
    monkeypatch.setenv("JOB_NUMBER", "2")
    assert go.result("verify", "found/1")["answer"] == "fixed"


def test_a_go_test_that_fails_only_beside_another_counts_unless_the_command_keeps_them_apart(go):
    meets = 't.Parallel(); n := inside.Add(1); time.Sleep(time.Second); inside.Add(-1); if n > 1 { t.Fatal("met") }'
    tests = "".join(f"func Test{name}(t *testing.T) {{ {meets} }}\n" for name in "AB")
    go.write("quorum_test.go", f'{GO_HEADER}import ("sync/atomic"; "time")\nvar inside atomic.Int32\n{tests}')
    assert go.stress("go", "test", "-parallel=2", runs=1, options=["-x"])["findings"][0]["with_neighbours"]
    assert go.stress("go", "test", "-parallel=1", runs=1)["validity"] == "VALID"


def test_below_go_test(go):
    done = run(go, "go", "test", "-cover", "-exec", shlex.join(RUNNER), ".")
    assert (done.returncode, "coverage: 100.0% of statements" in done.stdout) == (0, True), done
    done = run(go, "go", "test", "-json", "-exec", shlex.join(RUNNER), ".", OPT_IN="1")
    events = {(event.get("Test"), event["Action"]) for event in map(json.loads, done.stdout.splitlines())}
    assert {("TestQuorum", "pass"), ("TestOptIn", "fail"), (None, "fail")} <= events
    (found,) = (go.root / "runs").iterdir()
    assert go.result("verify", str(found))["answer"] == "still fails"


def test_each_rust_test_runs_alone_and_doctests_are_counted(cargo):
    result = cargo.stress("cargo", "test", OPT_IN="1")
    assert states(result) == {"five": "passed", "five_more": "failed", "later": "skipped"}
    assert result["left_out"] == {"doctest": 1}
    assert result["findings"][0]["message"] == "lib.rs:9: it ran"
    assert states(cargo.stress("cargo", "test", "five", "--", "--skip", "more")) == {"five": "passed"}


@pytest.mark.parametrize("runner", ['"false"', '["false", "--flag"]'])
def test_a_runner_in_cargos_configuration_is_replaced(cargo, runner):
    host = re.search(r"host: (\S+)", run(cargo, "cargo", "-vV").stdout)[1]
    cargo.write(".cargo/config.toml", f"[target.{host}]\nrunner = {runner}\n")
    assert states(cargo.stress("cargo", "test", "--lib", "five_more", runs=1)) == {"five_more": "passed"}


def test_a_rust_deadlock_is_confirmed_natively_at_once(cargo):
    cargo.write("src/lib.rs", "#[test]\nfn stuck() { std::sync::Barrier::new(2).wait(); }\n")
    result = cargo.stress("cargo", "test", "--lib", "--", "--test-threads", "4", runs=1)
    assert result["cases"][0]["virtual_s"] < 1
    assert result["findings"][0]["notes"] == ["it also fails without the engine (alone, in the sandbox)"]


def test_a_rust_test_of_the_same_name_in_another_target_does_not_stand_in(cargo):
    cargo.write("tests/a.rs", "#[test]\nfn same() {}\n")
    cargo.write("tests/b.rs", "#[test]\nfn same() { panic!() }\n")
    cargo.stress("cargo", "test", "--test=a", "--test=b", runs=1, options=["-x", "--out=found"])
    assert cargo.result("verify", "found/1")["answer"] == "still fails"
    cargo.write("tests/b.rs", "")
    assert (
        "no longer has a test of this name in quorum/b" in cargo.result("verify", "found/1")["findings"][0]["evidence"]
    )


def test_below_cargo(cargo):
    done = run(cargo, "cargo", "test", "--lib", f"--config=target.'cfg(all())'.runner={json.dumps(RUNNER)}", OPT_IN="1")
    assert done.returncode
    assert "test five ... ok" in done.stdout
    assert "five_more failed in" in done.stderr


def test_below_ctest(project):
    needs("ctest")
    command = " ".join(map(json.dumps, RUNNER))
    project.write("CTestTestfile.cmake", f"add_test(good {command} echo fine)\nadd_test(bad {command} false)\n")
    done = run(project, "ctest", "--verbose")
    assert "1: fine" in done.stdout
    assert "1 tests failed out of 2" in done.stdout


def test_ctest_is_split_into_its_tests(project):
    needs("ctest")
    lines = [
        'add_test(writes sh -c "echo $WORD > word")',
        'add_test(reads sh -c "grep -q set word")',
        "add_test(inverted false)",
        "add_test(later false)",
        "set_tests_properties(writes PROPERTIES ENVIRONMENT WORD=set)",
        "set_tests_properties(inverted PROPERTIES WILL_FAIL ON)",
        "set_tests_properties(later PROPERTIES DISABLED ON)",
    ]
    project.write("CTestTestfile.cmake", "\n".join(lines))
    result = project.stress("ctest", runs=1)
    assert states(result) == {"writes": "passed", "reads": "passed", "inverted": "passed", "later": "skipped"}
    assert [case["name"] for case in result["cases"] if case["needs_neighbours"]] == ["reads"]
    project.write("CTestTestfile.cmake", "add_test(litters touch word)\nadd_test(minds test ! -e word)\n")
    assert states(project.stress("ctest", runs=1)) == {"litters": "passed", "minds": "failed"}
    project.write("CTestTestfile.cmake", "add_test(good true)\nadd_test(bad false)\nadd_test(other false)\n")
    assert states(project.stress("ctest", "-E", "other", runs=1)) == {"good": "passed", "bad": "failed"}


@pytest.mark.parametrize(
    ("flags", "configuration", "state"),
    [((), "", "passed"), (("--timeout", "5"), "TimeOut: 1500\n", "failed"), ((), "Site: a\nTimeOut: 5\n", "failed")],
)
def test_a_lone_test_of_ctest_has_the_default_timeout(project, flags, configuration, state):
    needs("ctest")
    project.write("build/CTestTestfile.cmake", "add_test(sleeps sleep 30)\n")
    project.write("build/DartConfiguration.tcl", configuration)
    command = Invocation(
        arguments=("ctest", "--test-dir", "build", *flags), directory=str(project.root), environment=os.environ
    )
    (case,) = ctest_tests.split(Case(name="ctest", invocation=command), list_natively).cases
    runner = Runner(case, Rules(), threading.Event(), limit_s=hangs.timeout_of(case, Rules()))
    assert ("failed" if runner.run(Schedule(1)).reading.failures else "passed") == state
