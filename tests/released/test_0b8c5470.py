"""The stored runs and searches of release 0.9.0 work.

flaky/ is a result of `stress` with one stored failure. noted/ and popped/ are INVALID cohorts from an HTTP and a RESP
recording. found/ is a search with -x, accepted.toml accepts its lost write, and split/ is that loss on real processes.
"""

import json
import re
import shutil

import pytest
from tests.released.archives import (
    NEEDS_ENGINE,
    assert_merges_as_before,
    assert_replays_exactly,
    build,
    expect,
    fail_with,
    first_object,
    keys_of,
    record_with,
    restore_variables,
    result_of,
    unpack,
)

pytestmark = [pytest.mark.slow, pytest.mark.full]
COMMIT = "0b8c5470"


@pytest.fixture
def stored(tmp_path):
    return unpack(COMMIT, tmp_path, {"found/1": "retry-6/seed-19000001"})


@pytest.fixture
def with_raftkv(stored):
    return build(stored, "examples/raftkv")


def build_commit_test(directory):
    return build(directory, "commit_test", "-pthread", "examples/commit_test.c")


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
    (hold,) = now["findings"][0]["holds"]  # The gap begins at the unlock in the function that line 18 calls.
    places = {(place["function"], place["line"]) for place in (hold["place"], *hold["callers"])}
    assert places & {("on_acknowledged", 18), ("on_acknowledged", 19)}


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
    restore_variables(stored / "flaky/1")
    fixed = first_object(expect(stored, 0, "verify flaky/1 --jobs 1 --json"))
    assert fixed["findings"][0]["held"] > 0


@NEEDS_ENGINE
def test_a_failure_that_stress_recorded_replays_exactly(stored):
    build_commit_test(stored)
    fail_with(COMMIT, stored, "stress -x --seed 1 --jobs 1 --out held -- ./commit_test")
    (stored / "commit_test").unlink()
    assert "replayed exactly" in expect(stored, 1, "run held/1 --allow-code")


def test_the_stored_search_merges_as_before(with_raftkv):
    assert_merges_as_before(with_raftkv, "found")


@NEEDS_ENGINE
def test_the_stored_search_is_resumed_with_its_finding_accepted(with_raftkv):
    shutil.copytree(with_raftkv / "found", with_raftkv / "copy", symlinks=True)
    search = "search --system examples/raftkv.toml --option mistake=half-is-majority --faults partition --jobs 1"
    expect(with_raftkv, 0, f"{search} --budget 1s --repeat 1 --findings accepted.toml --resume copy --out again")
    result = result_of(with_raftkv / "again")
    assert result["earlier_trials"] == 5
    assert "lost-write" in [finding["anomaly"] for finding in result["accepted"]]


def test_a_verification_prints_the_stored_keys_and_names_the_rebuilt_program(with_raftkv):
    before = json.loads((with_raftkv / "verified.json").read_text())
    now = first_object(expect(with_raftkv, 1, "verify split --jobs 1 --json"))
    assert keys_of(before) <= keys_of(now)
    assert now["answer"] == before["answer"]
    assert now["tested"]["changes"] == before["tested"]["changes"]


@NEEDS_ENGINE
def test_a_recorded_finding_replays_exactly(with_raftkv):
    shutil.copy(with_raftkv / "found/1/trial.toml", with_raftkv / "copy.toml")
    record_with(COMMIT, with_raftkv, "copy.toml")
    (with_raftkv / "examples/raftkv").unlink()
    assert_replays_exactly(with_raftkv)
