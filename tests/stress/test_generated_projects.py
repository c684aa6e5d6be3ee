"""Compares `seatrial stress` with `go test` and `cargo test` on generated projects that have no race.

SEATRIAL_TEST_PROGRAMS sets the number of test programs in each project.
"""

import json
import os
import random
import re

import pytest
from tests.stress.test_tools import needs, run

pytestmark = pytest.mark.external

PROGRAMS = int(os.environ.get("SEATRIAL_TEST_PROGRAMS", "4"))
# Each body passes, unless its name says otherwise. `shared` is a variable of the program.
GO_BODIES = {
    "passes": "",
    "prints": 'fmt.Print("TestGhost\\nno line end")',
    "skips": "t.Skip()",
    "sets": "shared = 1",
    "needs": 'if shared != 1 { t.Fatal("not set") }',
    "minds": 'if shared == 1 { t.Fatal("set") }',
    "fails": 't.Run("part", func(t *testing.T) { t.Error("wrong") })',
    "panics": 'panic("gave up")',
    "exits": "os.Exit(3)",
}
GO_MAINS = [
    "os.Exit(m.Run())",
    'fmt.Print("starting... "); os.Exit(m.Run())',
    "os.Stdout, _ = os.Open(os.DevNull); os.Exit(m.Run())",
    'fmt.Println("TestMode"); code := m.Run(); if shared == 1 { fmt.Println("leak"); code = 1 }; os.Exit(code)',
    'fmt.Println("no database: skipped")',
    "m.Run(); os.Exit(0)",
]
RUST_BODIES = {
    "passes": "",
    "prints": 'std::io::Write::write_all(&mut std::io::stdout(), b"ghost: test\\nno line end").unwrap();',
    "skips": "",
    "sets": "SHARED.store(true, SeqCst);",
    "needs": "assert!(SHARED.load(SeqCst));",
    "minds": "assert!(!SHARED.load(SeqCst));",
    "fails": 'panic!("wrong");',
    "exits": "std::process::exit(3);",
    "leaves": "std::process::exit(0);",
}


def kinds_of_tests(rng, bodies):
    weights = [3 if kind in ("passes", "prints", "sets", "needs") else 1 for kind in bodies]
    return rng.choices(list(bodies), weights, k=rng.randint(2, 4))


def assert_agrees(result, group, has_passed, tests):
    """`tests` are those that the tool has reported. It reports none after one that has ended the program."""
    cases = [case for case in result["cases"] if case["group"] == group]
    states = {case["state"] for case in cases}
    if has_passed:
        assert "failed" not in states, (group, result["findings"])
    else:
        assert states & {"failed", "unknown"}, (group, cases)
    assert tests <= {case["name"] for case in cases}, group


def test_go(project):
    needs("go")
    project.write("go.mod", "module example.test\n\ngo 1.20\n")
    declared = {}
    for number in range(PROGRAMS):
        rng = random.Random(number)
        kinds = kinds_of_tests(rng, GO_BODIES)
        declared[f"p{number}"] = {f"Test{place}{kind}" for place, kind in enumerate(kinds)}
        lines = ["package p", 'import ("fmt"; "os"; "testing")', "var shared, _, _ = 0, fmt.Sprint, os.Exit"]
        lines += [f"func TestMain(m *testing.M) {{ {GO_MAINS[number % len(GO_MAINS)]} }}"]
        lines += [f"func Test{place}{kind}(t *testing.T) {{ {GO_BODIES[kind]} }}" for place, kind in enumerate(kinds)]
        project.write(f"p{number}/a_test.go", "\n".join(lines))
    events = [json.loads(line) for line in run(project, "go", "test", "-vet=off", "-json", "./...").stdout.splitlines()]
    result = project.stress("go", "test", "-vet=off", "./...", runs=1)
    for group, names in declared.items():
        own = [event for event in events if event.get("Package") == f"example.test/{group}"]
        tests = {event["Test"].partition("/")[0] for event in own if "Test" in event}
        assert_agrees(result, group, own[-1]["Action"] == "pass", tests)
        assert {case["name"] for case in result["cases"] if case["group"] == group} <= {*names, f"{group}.test"}


def test_rust(project):
    needs("cargo")
    project.write("Cargo.toml", '[package]\nname = "p"\nversion = "0.1.0"\nedition = "2021"\n')
    for number in range(PROGRAMS):
        lines = ["#![allow(unused)]", "use std::sync::atomic::{AtomicBool, Ordering::SeqCst};"]
        lines += ["static SHARED: AtomicBool = AtomicBool::new(false);"]
        for place, kind in enumerate(kinds_of_tests(random.Random(number), RUST_BODIES)):
            lines += [f"#[test] {'#[ignore]' * (kind == 'skips')} fn t{place}_{kind}() {{ {RUST_BODIES[kind]} }}"]
        project.write(f"tests/t{number}.rs", "\n".join(lines))
    result = project.stress("cargo", "test", "--", "--test-threads=1", runs=1)
    for number in range(PROGRAMS):
        done = run(project, "cargo", "test", f"--test=t{number}", "--", "--test-threads=1")
        assert_agrees(result, f"p/t{number}", not done.returncode, set(re.findall(r"test (\w+) \.\.\.", done.stdout)))
