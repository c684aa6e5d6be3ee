"""The stored runs, searches and library tests of release 0.9.0 work. test_later_releases.py checks its interface.

flaky/ is a result of `stress` with one stored failure. noted/ and popped/ are INVALID cohorts from an HTTP and a RESP
recording. found/ is a search with -x, accepted.toml accepts its lost write, and split/ is that loss on real processes.
go/ and rust/ use every public name of the two libraries. routes.txt is the output of control.py, and surface.txt that
of surface.py.
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.clients.toolchains import run
from tests.released.test_01106e1a import expect, keys_of, result_of
from tests.released.test_9601cd7e import assert_same_routes
from tests.released.test_later_releases import NEEDS_ENGINE, assert_replays_exactly, fail_with, record_with, unpack

pytestmark = [pytest.mark.slow, pytest.mark.full]
COMMIT = "0b8c5470"


@pytest.fixture
def stored(tmp_path):
    return unpack(COMMIT, tmp_path, {"found/1": "retry-6/seed-19000001"})


def build(directory, arguments):
    if shutil.which("cc") is None:
        pytest.skip("the stored system requires a C compiler")
    subprocess.run(["cc", "-g", *arguments.split()], cwd=directory, check=True, timeout=120)
    return directory


@pytest.fixture
def with_raftkv(stored):
    return build(stored, "-O1 -o examples/raftkv examples/raftkv.c")


def build_commit_test(directory):
    return build(directory, "-pthread -o commit_test examples/commit_test.c")


def first_object(output):
    return json.JSONDecoder().raw_decode(output, output.index("{"))[0]


def test_each_short_option_and_each_key_of_a_schema_is_still_there(stored):
    now = subprocess.check_output([sys.executable, "surface.py"], cwd=stored, text=True, timeout=300)
    assert set((stored / "surface.txt").read_text().splitlines()) <= set(now.splitlines())


@pytest.mark.parametrize("run", ["noted", "popped", "found/1", "split"])
def test_a_stored_run_is_reported_and_stays_invalid(with_raftkv, run):
    expect(with_raftkv, 0, f"report {run}")
    expect(with_raftkv, 1, f"check {run}")


@pytest.mark.parametrize(
    ("run", "options", "status"),
    [
        ("noted", "", 1),
        ("noted", "--option mistake=none", 0),
        ("noted", "--option mistake=forgets-deletion", 1),
        ("popped", "", 1),
    ],
)
def test_a_trial_that_draws_from_a_recording_keeps_its_verdict(stored, run, options, status):
    shutil.copy(stored / run / "trial.toml", stored / "copy.toml")
    expect(stored, status, f"run copy.toml {options} --out again")


@NEEDS_ENGINE
def test_stress_prints_the_stored_keys_and_names_the_same_function(stored):
    build_commit_test(stored)
    before = json.loads((stored / "flaky/stress.json").read_text())
    now = first_object(expect(stored, 1, "stress -x --seed 1 --jobs 1 --json --out again -- ./commit_test"))
    assert keys_of(before) <= keys_of(now)
    assert now["findings"][0]["holds"][0]["place"]["function"] == "on_acknowledged"


@NEEDS_ENGINE
def test_the_stored_failure_of_stress_still_fails_until_it_is_fixed(stored):
    build_commit_test(stored)
    before = json.loads((stored / "stress-verified.json").read_text())
    now = first_object(expect(stored, 1, "verify flaky/1 --jobs 1 --json"))
    assert keys_of(before) <= keys_of(now)
    assert now["answer"] == before["answer"]

    source = stored / "examples/commit_test.c"
    source.write_text(re.sub("commit_index = index;", r"if (index > commit_index) \g<0>", source.read_text()))
    build_commit_test(stored)
    fixed = first_object(expect(stored, 0, "verify flaky/1 --jobs 1 --json"))
    assert fixed["findings"][0]["held"] > 0


@NEEDS_ENGINE
def test_a_failure_that_stress_recorded_replays_exactly(stored):
    build_commit_test(stored)
    fail_with(COMMIT, stored, "stress -x --seed 1 --jobs 1 --out held -- ./commit_test")
    (stored / "commit_test").unlink()
    assert "replayed exactly" in expect(stored, 1, "run held/1 --allow-code")


def test_the_stored_search_merges_as_before(with_raftkv):
    def facts(result):
        states = {item["name"]: item["state"] for item in result["checklist"]}
        return result["trials"], [finding["anomaly"] for finding in result["findings"]], states

    expect(with_raftkv, 1, "merge found --out again")
    before, now = result_of(with_raftkv / "found"), result_of(with_raftkv / "again")
    assert facts(now) == facts(before)
    assert keys_of(before) - {"source_coverage"} <= keys_of(now)  # Only a search has that key.


@NEEDS_ENGINE
def test_the_stored_search_is_resumed_with_its_finding_accepted(with_raftkv):
    shutil.copytree(with_raftkv / "found", with_raftkv / "copy", symlinks=True)
    search = "search --system examples/raftkv.toml --option mistake=half-is-majority --faults partition --jobs 1"
    expect(with_raftkv, 0, f"{search} --budget 1s --findings accepted.toml --resume copy --out again")
    result = result_of(with_raftkv / "again")
    assert result["earlier_trials"] == 5
    assert "lost-write" in [finding["anomaly"] for finding in result["accepted"]]


def test_a_verification_prints_the_stored_keys_and_names_the_rebuilt_program(with_raftkv):
    before = json.loads((with_raftkv / "verified.json").read_text())
    now = first_object(expect(with_raftkv, 1, "verify split --jobs 1 --json"))
    assert keys_of(before) <= keys_of(now)
    assert now["answer"] == before["answer"]
    assert now["tested"]["changes"] == before["tested"]["changes"]


def test_each_route_of_the_control_api_has_its_status_and_its_keys(with_raftkv):
    command = [sys.executable, "control.py", Path(sys.executable).with_name("seatrial"), "examples/raftkv.toml"]
    subprocess.run([*command, "again.txt"], cwd=with_raftkv, check=True, timeout=300)
    assert_same_routes(with_raftkv)


@NEEDS_ENGINE
def test_a_recorded_finding_replays_exactly(with_raftkv):
    shutil.copy(with_raftkv / "found/1/trial.toml", with_raftkv / "copy.toml")
    record_with(COMMIT, with_raftkv, "copy.toml")
    (with_raftkv / "examples/raftkv").unlink()
    assert_replays_exactly(with_raftkv)


@pytest.mark.external
@pytest.mark.parametrize("library", ["released", "current"])
@pytest.mark.parametrize(("language", "command"), [("go", "go test"), ("rust", "cargo test")], ids=["go", "rust"])
def test_the_stored_tests_pass_with_either_copy_of_the_library(with_raftkv, language, command, library):
    project = with_raftkv / language
    if library == "released":
        shutil.copytree(with_raftkv / f"examples/libraries/{language}", project / f"third_party/seatrial-{language}")
    else:
        expect(project, 0, f"library {language}")
    run(language, command, project, STORE=str(with_raftkv / "examples/raftkv.toml"))
