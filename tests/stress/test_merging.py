"""`stress --shard` and `merge`: the parts add up to one whole run."""

import json
import shutil
from xml.etree import ElementTree

import pytest

from seatrial.inputs.shards import Shard
from seatrial.stress.merging import merge, sources_to_merge
from seatrial.stress.result import CaseResult, Part, State, StressResult
from seatrial.stress.storing import write_result

GO_TESTS = """package a

import "testing"

var isSetUp bool

func TestASetsUp(t *testing.T) { isSetUp = true }
func TestBNeedsA(t *testing.T) {
	if !isSetUp {
		t.Fatal("not set up")
	}
}
func TestCFails(t *testing.T) { t.Fatal("::error::always") }
func TestDSkips(t *testing.T) { t.Skip() }
func TestEPasses(t *testing.T) {}
"""


def shard(root, number, state=State.PASSED, *, count=2, tests="same", problem="", command=("test",)):
    part = Part(shard=Shard(number, count), seed=1, tests=tests, problem=problem, id=str(number))
    cases = (CaseResult(name=f"test {number}", group="", state=state, schedules=1),)
    (directory := root / f"{number} of {count}").mkdir()
    result = StressResult(validity="VALID", command=command, seed=1, cases=cases, parts=(part,))
    write_result(result, directory)
    return directory


def merged(root, *directories):
    root.mkdir()
    return write_result(merge(sources_to_merge(directories), root), root)


@pytest.mark.parametrize(
    ("second", "validity", "reason"),
    [
        ({}, "VALID", ""),
        ({"state": State.SKIPPED}, "VALID", ""),
        ({"state": State.FAILED}, "INVALID", ""),
        ({"state": State.UNKNOWN}, "UNKNOWN", "no verdict"),
        ({"count": 3}, "UNKNOWN", "lacks"),
        ({"tests": "other"}, "UNKNOWN", "different tests"),
        ({"problem": "the build failed"}, "UNKNOWN", "shard 2/2: the build failed"),
    ],
)
def test_only_complete_shards_of_the_same_tests_pass(tmp_path, second, validity, reason):
    first = merged(tmp_path / "first", shard(tmp_path, 1))
    assert (first.validity, first.reason) == ("UNKNOWN", "the merge lacks 1 shard (2/2)")
    result = merged(tmp_path / "both", tmp_path / "first", shard(tmp_path, 2, **second), tmp_path / "1 of 2")
    assert (result.validity, result.schedules) == (validity, 2) and reason in result.reason
    assert merged(tmp_path / "again", tmp_path / "both").reason == result.reason


def test_shards_in_which_no_test_has_passed_do_not_pass(tmp_path):
    shards = [shard(tmp_path, number, State.SKIPPED) for number in (1, 2)]
    assert merged(tmp_path / "both", *shards).reason == "all tests were skipped"


def test_the_results_of_other_commands_are_rejected(tmp_path):
    with pytest.raises(ValueError, match="different commands"):
        sources_to_merge([shard(tmp_path, 1), shard(tmp_path, 2, command=("other",))])
    with pytest.raises(ValueError, match="not a result of `stress`"):
        sources_to_merge([tmp_path / "1 of 2", tmp_path])


@pytest.mark.slow
@pytest.mark.external
def test_shards_merge_to_the_tests_and_the_verdict_of_a_whole_run(project, tmp_path):
    if not shutil.which("go"):
        pytest.skip("this test requires Go")
    project.write("go.mod", "module a\ngo 1.19\n")
    project.write("a_test.go", GO_TESTS)
    whole = project.stress("go", "test")
    for number in (1, 2, 3):
        part = project.stress("go", "test", options=[f"--shard={number}/3", f"--out=part-{number}"])
        assert part["validity"] == ("INVALID" if number == 3 else "VALID")
        shutil.move(project.root / f"part-{number}", tmp_path)
    assert project.result("merge", f"{tmp_path}/part-1", f"{tmp_path}/part-2", "--out=some")["validity"] == "UNKNOWN"
    github = {"GITHUB_ACTIONS": "true", "GITHUB_WORKSPACE": str(tmp_path), "GITHUB_STEP_SUMMARY": "summary.md"}
    done = project.seatrial("merge", "some", f"{tmp_path}/part-3", "--out=all", "--junit=all.xml", **github)
    result = json.loads((project.root / "all/stress.json").read_text())

    def outline(result):
        states = {case["name"]: (case["state"], len(case["findings"])) for case in result["cases"]}
        return result["validity"], states, [finding["message"] for finding in result["findings"]]

    assert outline(result) == outline(whole) and len(ElementTree.parse(project.root / "all.xml").getroot()) == 5
    assert done.stdout.endswith("merged from 3 shards\n") and "INVALID" in (project.root / "summary.md").read_text()
    assert done.stderr.startswith("::error file=a project/a_test.go,line=13,title=TestCFails failed")
    assert project.result("run", "all/1")["is_exact"]
    alone = project.seatrial("stress", "--runs=1", "--shard=1/3", "--", "go", "test")
    assert alone.stdout.endswith("covers only part 1 of 3\n")
