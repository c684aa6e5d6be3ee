"""The stored runs of the releases from 0.2.0 to 0.6.0 work.

Up to 0.7.0, explored/ is an exploration of journal.py with one finding.
In 0.2.0, episodes/ is a simulated run with a plan of episodes. Since 0.3.0, planned/ is a VALID run of a
TOML system, and exact/ an INVALID one. 0.4.0 adds a search, searched/, and an exploration of a request, requested/.
0.5.0 adds stormed/, a VALID run with a storm, and its runs test examples/raftkv.c.
0.6.0 adds operated/ and scripted/, which are VALID, and found/, a search whose findings are scripts. Its searched/
tests the declared operations of examples/onekv.c. test_aaf3af6.py checks data/.
"""

import json
import shutil
import tomllib

import pytest
from tests.released.archives import NEEDS_ENGINE, assert_replays_exactly, build, injected, record_with, seatrial, unpack

from seatrial.harness.environments.local.linux.disk_faults import unavailable
from seatrial.harness.environments.registry import EXACT

RELEASES = ("10572d9d", "f97a83e3", "1268d4fa", "6c81ff5d", "ae385a67", "01106e1a")


@pytest.fixture(params=RELEASES)
def release(tmp_path, request):
    return unpack(request.param, tmp_path)


@pytest.fixture
def with_raftkv(release):
    """Return the files of a release, with the stores in C that its runs tested."""
    for source in release.glob("examples/*.c"):
        build(release, f"examples/{source.stem}")
    return release


OF_0_5 = pytest.mark.parametrize("release", ["6c81ff5d"], indirect=True)
OF_0_6 = pytest.mark.parametrize("release", ["ae385a67"], indirect=True)


def planned(run):
    plan = tomllib.loads((run / "trial.toml").read_text())["generated"]["plan"]
    return [(fault["kind"], fault["target"], fault["at_us"], fault["duration_us"]) for fault in plan]


def assert_ran_the_same_plan(again, stored):
    """In real time, a run that is late omits the last faults of the kinds that have already taken effect."""
    assert planned(again) == planned(stored)
    assert injected(again) == injected(stored)[: len(injected(again))]
    assert set(injected(again)) == set(injected(stored))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("release", ["10572d9d"], indirect=True)
def test_episodes_without_a_stored_plan_are_reported_checked_and_planned_again(release):
    for arguments in ("report episodes", "check episodes", "run episodes/trial.toml --out again"):
        status, output = seatrial(release, *arguments.split())
        assert status == 0, output
    assert "its seed now gives other faults" in " ".join(output.split())
    assert injected(release / "again")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))
def test_the_stored_finding_is_reproduced(release):
    status, output = seatrial(release, "explore", "--replay", "explored/findings/1", "--allow-code")
    assert status == 1, output


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(shutil.which("node") is None, reason="the stored system requires Node.js")
@pytest.mark.parametrize("release", ["f97a83e3", "1268d4fa"], indirect=True)
def test_the_stored_plan_is_reported_checked_and_run_again(release):
    for arguments in ("report planned", "check planned", "run planned/trial.toml --out again"):
        status, output = seatrial(release, *arguments.split())
        assert status == 0, output
    assert_ran_the_same_plan(release / "again", release / "planned")


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(shutil.which("node") is None, reason="the stored system requires Node.js")
@pytest.mark.parametrize("release", ["f97a83e3"], indirect=True)
def test_the_stored_exact_run_keeps_its_verdict_and_is_not_claimed_to_replay(release):
    assert seatrial(release, "report", "exact")[0] == 0
    assert seatrial(release, "check", "exact")[0] == 1
    if reason := EXACT.unavailable():
        pytest.skip(reason)
    status, output = seatrial(release, "run", "exact/trial.toml", "--keep-going", "--out", "again")
    assert status == 1 and "replayed exactly" not in output, output
    assert injected(release / "again") == injected(release / "exact")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("release", "run"),
    [
        *(("1268d4fa", run) for run in ("exact", "searched/seed-2", "explored", "requested")),
        *(("6c81ff5d", run) for run in ("exact", "searched/retry-3/seed-1", "explored", "requested")),
        *(("ae385a67", run) for run in ("exact", "found", "searched", "explored")),
    ],
    indirect=["release"],
)
def test_a_stored_failure_is_reported_and_stays_invalid(release, run):
    status, output = seatrial(release, "report", run)
    assert status == 0 and (release / run / "report.html").exists(), output
    if (release / run / "trial.toml").exists():
        status, output = seatrial(release, "check", run)
        assert status == 1, output


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(shutil.which("node") is None, reason="the stored system requires Node.js")
@pytest.mark.parametrize("release", ["1268d4fa"], indirect=True)
def test_the_stored_trial_of_a_search_can_run(release):
    status, output = seatrial(release, "run", "--dry-run", "searched/seed-2/trial.toml")
    assert status == 0, output


@pytest.mark.slow
@pytest.mark.full
@OF_0_5
def test_the_stored_runs_of_the_small_raft_pass_and_their_trials_can_run(with_raftkv):
    for arguments in ("report planned", "check planned", "report stormed", "check stormed"):
        status, output = seatrial(with_raftkv, *arguments.split())
        assert status == 0, output
    for run, fault in (("stormed", "storm"), ("searched/retry-3/seed-1", "partition")):
        status, output = seatrial(with_raftkv, "run", "--dry-run", f"{run}/trial.toml")
        assert status == 0 and fault in output, output


@pytest.mark.slow
@pytest.mark.full
@OF_0_5
def test_the_stored_plan_of_the_small_raft_injects_the_same_faults(with_raftkv):
    status, output = seatrial(with_raftkv, "run", "planned/trial.toml", "--out", "again")
    assert status == 0, output
    assert_ran_the_same_plan(with_raftkv / "again", with_raftkv / "planned")


def search_again(directory, *options):
    """Continue the stored search of 0.5.0. Return the exit status and the contents of search.json."""
    words = "--system examples/raftkv.toml --faults kill,partition --nodes 3 --seed 1 --repeat 1 --out again"
    status, output = seatrial(directory, "search", *words.split(), "--findings", "searched/findings.toml", *options)
    assert (directory / "again/search.json").exists(), output
    return status, json.loads((directory / "again/search.json").read_text())


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(660)
@NEEDS_ENGINE
@OF_0_5
def test_a_search_recognizes_the_stored_finding_and_writes_the_stored_keys(with_raftkv):
    stored = json.loads((with_raftkv / "searched/search.json").read_text())
    status, result = search_again(with_raftkv, "--option", "mistake=local-reads")
    known = [finding for finding in result["findings"] if not finding["is_new"]]
    assert status == 1 and known, result
    assert stored.keys() <= result.keys()
    assert stored["findings"][0].keys() <= known[0].keys()


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(660)
@NEEDS_ENGINE
@OF_0_5
def test_a_resumed_search_keeps_a_fixed_finding_and_what_was_learned(with_raftkv):
    shutil.copytree(with_raftkv / "searched", with_raftkv / "resumed")
    status, result = search_again(with_raftkv, "--resume", "resumed")
    entries = tomllib.loads((with_raftkv / "again/findings.toml").read_text())["finding"]
    assert status == 0, result
    assert result["no_longer_seen"] == [entry["title"] for entry in entries] == ["nonlinearizable after partition"]
    before, now = (json.loads((with_raftkv / name / "learned.json").read_text()) for name in ("searched", "resumed"))
    assert now["drawn"] + now["varied"] > before["drawn"] + before["varied"]
    assert {name for name in before["hits"] if name.startswith("log ")} <= now["hits"].keys()


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.timeout(660)
@pytest.mark.skipif(shutil.which("node") is None, reason="the recorded system requires Node.js")
@NEEDS_ENGINE
@pytest.mark.parametrize("release", ["1268d4fa"], indirect=True)
def test_a_bundle_that_a_release_recorded_replays_exactly(release):
    record_with("1268d4fa", release, "--system examples/registers-quick.toml --faults partition --duration 3s --seed 5")
    (release / "examples/registers.js").unlink()
    assert_replays_exactly(release)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(660)
@NEEDS_ENGINE
@OF_0_5
def test_a_recorded_storm_keeps_its_coverage_and_replays_exactly(with_raftkv):
    words = "--system examples/raftkv.toml --option mistake=local-reads --plan storm.toml --duration 6s --seed 5"
    record_with("6c81ff5d", with_raftkv, words)
    assert_keeps_coverage_and_replays(with_raftkv)


def assert_keeps_coverage_and_replays(with_raftkv):
    status, output = seatrial(with_raftkv, "report", "recorded", "--lcov", "lines.info")
    assert status == 0 and "raftkv.c" in (with_raftkv / "lines.info").read_text(), output
    (with_raftkv / "examples/raftkv").unlink()
    assert_replays_exactly(with_raftkv)


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
@pytest.mark.parametrize("run", ["planned", "operated", "scripted"])
def test_a_stored_pass_stays_valid_and_its_trial_injects_the_same_faults(with_raftkv, run):
    shutil.copy(with_raftkv / run / "trial.toml", with_raftkv / "copy.toml")
    for arguments in (f"report {run}", f"check {run}", "run copy.toml --out again"):
        status, output = seatrial(with_raftkv, *arguments.split())
        assert status == 0, output
    if run == "planned":
        assert_ran_the_same_plan(with_raftkv / "again", with_raftkv / run)
    else:
        assert injected(with_raftkv / "again") == injected(with_raftkv / run)


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
def test_a_stored_script_still_fails_its_verification(with_raftkv):
    status, output = seatrial(with_raftkv, "verify", "found", "--anomaly", "lost-write")
    assert status == 1, output


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
def test_a_verification_prints_the_stored_keys_and_recognizes_the_fix(with_raftkv):
    command = ("verify", "searched", "--anomaly", "answer-changed")
    stored = json.loads((with_raftkv / "verified.json").read_text())
    status, output = seatrial(with_raftkv, *command, "--json")
    assert status == 1, output
    result, _ = json.JSONDecoder().raw_decode(output)
    (before,), (now,) = stored["findings"], result["findings"]
    assert stored.keys() <= result.keys() and before.keys() <= now.keys()
    assert now["answer"] == before["answer"]
    assert now["before"].items() >= before["before"].items()
    status, output = seatrial(with_raftkv, *command, "--option", "mistake=aborts")
    assert status == 0, output


def search_onekv(directory, options):
    """Continue the stored search of 0.6.0. Return the exit status and the contents of search.json."""
    words = "--system examples/onekv.toml --faults kill,terminate --nodes 1 --seed 1 --budget 3m --jobs 1 --out again"
    status, output = seatrial(directory, "search", *words.split(), *options.split())
    assert (directory / "again/search.json").exists(), output
    return status, json.loads((directory / "again/search.json").read_text())


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
def test_a_resumed_search_accepts_the_stored_signature(with_raftkv):
    learned = shutil.copy(with_raftkv / "searched/learned.json", with_raftkv / "copy.json")
    trials_before = json.loads(learned.read_text())["drawn"]
    options = "--option mistake=aborts --findings accepted.toml --repeat 2 --resume copy.json"
    status, result = search_onekv(with_raftkv, options)
    assert status == 0, result
    assert [finding["anomaly"] for finding in result["accepted"]] == ["process-crashed"]
    assert json.loads(learned.read_text())["drawn"] > trials_before


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
def test_a_search_recognizes_the_stored_signatures_and_keeps_their_entries(with_raftkv):
    def titles(search):
        entries = tomllib.loads((with_raftkv / search / "findings.toml").read_text())["finding"]
        return {entry["title"] for entry in entries}

    def anomalies(result):
        return {one["anomaly"]: one for first in result["findings"] for one in (first, *first["related"])}

    stored = json.loads((with_raftkv / "searched/search.json").read_text())
    status, result = search_onekv(
        with_raftkv, "--option mistake=aborts,forgets --findings searched/findings.toml --repeat 1"
    )
    assert status == 1, result
    found = anomalies(result)
    assert [name for name in anomalies(stored) if found[name]["is_new"]] == ["answer-changed"]
    # The stored signature does not say that the object is gone, so its script gives a new finding.
    assert "'answer-changed after kill'" in found["answer-changed"]["from_entry"]
    assert [(one["title"], one["answer"]) for one in result["verified"]] == [
        ("answer-changed after kill", "still fails")
    ]
    assert titles("searched") <= titles("again")
    assert stored.keys() <= result.keys()


@pytest.mark.slow
@pytest.mark.full
@NEEDS_ENGINE
@OF_0_6
def test_a_recorded_script_keeps_its_coverage_and_replays_exactly(with_raftkv):
    system = "--system examples/raftkv.toml --option mistake=local-reads"
    record_with("ae385a67", with_raftkv, f"{system} --plan script.toml --duration 5s --rate 60 --seed 5")
    assert_keeps_coverage_and_replays(with_raftkv)
