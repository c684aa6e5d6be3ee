"""The stored runs and searches of release 0.8.0 work.

ordered/ is a search with a finding from an HTTP recording, and popped/ an INVALID cohort from a RESP recording.
excepted/ is a VALID run of a store with declared exceptions, and planned/ one with short writes and the new targets.
found/ is a search with -x, and accepted.toml accepts its lost write.
"""

import json
import shutil
import tomllib

import pytest
from tests.released.archives import (
    NEEDS_ENGINE,
    assert_merges_as_before,
    assert_replays_exactly,
    build,
    expect,
    keys_of,
    record_with,
    records,
    result_of,
    run_copy,
    unpack,
)

pytestmark = [pytest.mark.slow, pytest.mark.full]
SHORT_NAMES = {"ordered/1": "retry-2/seed-200001", "found/1": "retry-7/seed-4000001"}


@pytest.fixture
def stored(tmp_path):
    return unpack("9601cd7e", tmp_path, SHORT_NAMES)


@pytest.fixture
def with_raftkv(stored):
    return build(stored, "examples/raftkv")


@pytest.mark.parametrize(
    ("run", "status"), [("ordered/1", 1), ("popped", 1), ("found/1", 1), ("excepted", 0), ("planned", 0)]
)
def test_a_stored_run_is_reported_and_keeps_its_verdict(with_raftkv, run, status):
    expect(with_raftkv, 0, f"report {run}")
    expect(with_raftkv, status, f"check {run}")


@pytest.mark.parametrize("run", ["ordered/seed-200001", "popped"])
def test_a_trial_that_draws_from_a_recording_sends_the_same_operations_and_fails(stored, run):
    def sent(run):
        return {op["f"] for op in records(stored / run / "history.jsonl") if op["type"] == "ok"}

    shutil.copy(stored / run / "trial.toml", stored / "copy.toml")
    expect(stored, 1, "run copy.toml --out again")
    assert sent(run) <= sent("again")


def test_the_declared_exceptions_still_excuse_the_sound_store(stored):
    run_copy(stored, "excepted")


@NEEDS_ENGINE
def test_the_stored_plan_injects_the_same_faults(with_raftkv):
    run_copy(with_raftkv, "planned")


def test_the_stored_search_merges_as_before(with_raftkv):
    assert_merges_as_before(with_raftkv, "found")


@NEEDS_ENGINE
def test_the_stored_search_is_resumed_with_its_finding_accepted(with_raftkv):
    shutil.copytree(with_raftkv / "found", with_raftkv / "copy", symlinks=True)
    search = "search --system examples/raftkv.toml --option mistake=ack-by-index --faults kill:follower --jobs 1"
    expect(with_raftkv, 0, f"{search} --budget 1s --repeat 1 --findings accepted.toml --resume copy --out again")
    result = result_of(with_raftkv / "again")
    assert result["earlier_trials"] == 4
    assert "lost-write" in [finding["anomaly"] for finding in result["accepted"]]


def test_a_search_recognizes_the_stored_finding_and_keeps_its_entry(stored):
    def titles(search):
        return [one["title"] for one in tomllib.loads((stored / search / "findings.toml").read_text())["finding"]]

    search = "search --system examples/orders.toml --env local --faults kill --jobs 1 --budget 1s -x"
    expect(stored, 1, f"{search} --findings ordered/findings.toml --out again")
    assert not all(finding["is_new"] for finding in result_of(stored / "again")["findings"])
    assert set(titles("ordered")) <= set(titles("again"))


def test_a_verification_prints_the_stored_keys_without_the_recording(stored):
    (stored / "examples/orders.jsonl").unlink()
    before = json.loads((stored / "verified.json").read_text())
    now, _ = json.JSONDecoder().raw_decode(expect(stored, 1, "verify ordered/1 --jobs 1 --json"))
    assert keys_of(before) <= keys_of(now)
    assert before["tested"].keys() <= now["tested"].keys()
    for key in ("answer", "before"):
        assert now["findings"][0][key] == before["findings"][0][key]


@NEEDS_ENGINE
def test_a_recorded_finding_replays_exactly(with_raftkv):
    shutil.copy(with_raftkv / "found/1/trial.toml", with_raftkv / "copy.toml")
    record_with("9601cd7e", with_raftkv, "copy.toml")
    (with_raftkv / "examples/raftkv").unlink()
    assert_replays_exactly(with_raftkv)
