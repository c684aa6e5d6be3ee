"""The stored runs, searches and explorations of release 0.7.0 work.

filtered/ is a VALID run with message filters, and drawn/ one with drawn arguments. searched/ has an accepted crash and
a cohort's finding, shard/ is a VALID search, and merged/ is the merge of those two. killed/ is a search that got
SIGKILL after five trials. explored/ has one finding, and the digests of its build.
"""

import json
import shutil
import tomllib
from xml.etree import ElementTree

import pytest
from tests.released.archives import (
    NEEDS_ENGINE,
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

from seatrial.harness.environments.local.linux.disk_faults import unavailable

pytestmark = [pytest.mark.slow, pytest.mark.full]
SEARCH = "search --system examples/piles.toml --env exact --option mistake=aborts,forgets-pop --workload kv"
SEARCH += " --faults kill --jobs 1 --repeat 1 --out again"


@pytest.fixture
def stored(tmp_path):
    return build(unpack("01106e1a", tmp_path), "examples/piles")


@pytest.mark.parametrize(("run", "status"), [("filtered", 0), ("drawn", 0), ("searched/retry-6/seed-200001", 1)])
def test_a_stored_run_is_reported_and_keeps_its_verdict(stored, run, status):
    expect(stored, 0, f"report {run}")
    expect(stored, status, f"check {run}")


@pytest.mark.external
@pytest.mark.skipif(shutil.which("node") is None, reason="the stored system requires Node.js")
def test_the_stored_filters_record_the_same_evidence(stored):
    def evidence(run):
        heals = [event for event in records(stored / run / "faults.jsonl") if event["type"] == "heal"]
        return {(number, key) for number, event in enumerate(heals) if event["bit"] for key in event["evidence"]}

    shutil.copy(stored / "registers-with-messages.toml", stored / "examples/registers.toml")
    run_copy(stored, "filtered")
    assert set() < evidence("filtered") <= evidence("again")


@NEEDS_ENGINE
def test_the_stored_trial_sends_the_same_operations(stored):
    def sent(run):
        return {op["f"] for op in records(stored / run / "history.jsonl") if op["type"] == "ok"}

    run_copy(stored, "drawn")
    assert sent("drawn") <= sent("again")


def test_the_stored_searches_merge_as_before(stored):
    def facts(result):
        passed = [item["name"] for item in result["checklist"] if item["state"] == "passed"]
        reasons = [finding["accepted"] for finding in result["accepted"]]
        return result["trials"], [finding["anomaly"] for finding in result["findings"]], reasons, passed

    expect(stored, 1, "merge searched shard --out again --junit again.xml")
    before, now = result_of(stored / "merged"), result_of(stored / "again")
    assert facts(now) == facts(before)
    assert keys_of(before) <= keys_of(now)
    suite_before, suite = (ElementTree.parse(stored / name).getroot() for name in ("merged.xml", "again.xml"))
    assert suite.get("failures") == suite_before.get("failures")
    assert int(suite.get("tests")) >= int(suite_before.get("tests"))
    expect(stored, 2, "merge shard killed --out unfinished")


@NEEDS_ENGINE
def test_the_killed_search_is_resumed(stored):
    shutil.copytree(stored / "killed", stored / "copy")
    expect(stored, 0, f"{SEARCH} --findings accepted.toml --resume copy")
    result = result_of(stored / "again")
    assert result["earlier_trials"] == 5
    assert [finding["anomaly"] for finding in result["accepted"]] == ["process-crashed"]


@NEEDS_ENGINE
def test_a_search_recognizes_the_stored_sequence_and_keeps_both_entries(stored):
    def entries(search):
        findings = tomllib.loads((stored / search / "findings.toml").read_text())["finding"]
        return [(one["title"], one["accepted"], one["trial"].get("sequences")) for one in findings]

    expect(stored, 1, f"{SEARCH} --findings searched/findings.toml --seed 100")
    known = [finding["anomaly"] for finding in result_of(stored / "again")["findings"] if not finding["is_new"]]
    assert "answer-changed" in known
    assert [entry for entry in entries("searched") if entry not in entries("again")] == []


@NEEDS_ENGINE
def test_a_verification_prints_the_stored_keys_and_recognizes_the_fix(stored):
    command = "verify searched --anomaly answer-changed"
    before = json.loads((stored / "verified.json").read_text())
    now, _ = json.JSONDecoder().raw_decode(expect(stored, 1, f"{command} --json"))
    assert keys_of(before) <= keys_of(now)
    for key in ("answer", "before"):
        assert now["findings"][0][key] == before["findings"][0][key]
    expect(stored, 0, f"{command} --option mistake=none")


@pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))
def test_the_exploration_is_resumed_by_another_installation_unless_its_program_has_changed(stored):
    program = stored / "journal.py"
    text = program.read_text()
    program.write_text(f"{text}\n# edited\n")
    assert "journal.py changed" in expect(stored, 64, "explore --resume explored --allow-code")
    program.write_text(text)
    expect(stored, 1, "explore --resume explored --allow-code")


@NEEDS_ENGINE
def test_a_recorded_sequence_replays_exactly(stored):
    shutil.copy(stored / "searched/retry-6/seed-200001/trial.toml", stored / "copy.toml")
    record_with("01106e1a", stored, "copy.toml")
    (stored / "examples/piles").unlink()
    assert_replays_exactly(stored)
