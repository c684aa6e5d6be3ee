"""`seatrial run --env exact`: faults take effect, a replay is verified, and a divergence is explained."""

import json
import re
import shutil
import sys
from pathlib import Path

import pytest
from tests import warm
from tests.harness import in_process

from seatrial.engine.recording import Recording
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.exact.run import identity_of
from seatrial.harness.trial.settings.model import Trial

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.usefixtures("one_template")]

PLANTED = Path(__file__).parents[3] / "planted"
JOURNAL = Path(__file__).parents[3] / "environments/exact/programs" / "journal.py"


def seatrial(directory, *arguments):
    done = in_process.run(directory, "run", *arguments)
    assert "Traceback" not in done.stderr, done.stderr
    return done


def verdict_of(directory, *arguments):
    return json.loads(seatrial(directory, *arguments, "--json").stdout)


def new_run(directory, system, *arguments):
    return verdict_of(
        directory, "--env", "exact", "--system", system, "--seed", 1, "--rate", 20, "--out", "first", *arguments
    )


def checker(verdict, name):
    return next(one for one in verdict["checkers"] if one["checker"] == name)


def evidence_of(run):
    events = map(json.loads, (run / "faults.jsonl").read_text().splitlines())
    return {event["fault"]: event for event in events if event["type"] == "heal"}


def plan(directory, *kinds, target="one"):
    faults = [
        {"at_us": 1_000_000 + n * 700_000, "duration_us": 500_000, "kind": kind, "target": target}
        for n, kind in enumerate(kinds)
    ]
    (directory / "plan.json").write_text(json.dumps(faults))
    return "--plan", "plan.json", "--duration", f"{2 + 0.7 * len(kinds):.1f}s"


def test_a_changed_input_is_named_and_the_run_is_not_called_a_replay(tmp_path):
    shutil.copy(JOURNAL, tmp_path)
    (tmp_path / "greeting").write_text("hello")
    options = ("--nodes", 1, "--workload", "set", "--option", f"greeting={tmp_path}/greeting")
    first = new_run(
        tmp_path, "journal.py:Journal", *options, *plan(tmp_path, "power-failure", "slow-disk", "disk-full")
    )
    assert first["validity"] == "VALID", first
    assert all(event["bit"] for event in evidence_of(tmp_path / "first").values())
    (tmp_path / "greeting").write_text("howdy")
    again = verdict_of(tmp_path, "first/trial.toml", "--out", "again")
    assert again["validity"] == "UNKNOWN"
    assert checker(again, "replay")["reason"] == (
        "this run is not a replay: it left the recorded execution during start-up; "
        f"these inputs differ: {tmp_path}/greeting"
    )


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--until", "1s"), "--until needs the trial.toml of a finished run"),
        (("--env", "exact", "--faults", "memory"), "cannot inject a limit on memory"),
    ],
)
def test_what_cannot_be_done_is_refused_with_the_reason(arguments, message, tmp_path):
    done = seatrial(tmp_path, *arguments)
    assert done.returncode == 64
    assert message in done.stderr


def test_an_image_is_refused_before_it_is_fetched(tmp_path):
    (tmp_path / "store.toml").write_text('name = "store"\nimage = "no-such-image"\nports = { peer = 7000 }\n')
    done = seatrial(
        tmp_path,
        "--faults",
        "none",
        "--env",
        "exact",
        "--system",
        "store.toml",
        "--workload",
        "kv",
        "--client",
        "exec:true",
    )
    assert done.returncode == 64
    assert "cannot run images or Compose projects" in done.stderr


def test_a_follower_that_never_reconnects_is_invalid(tmp_path):
    """If the leader is cut off instead, no leader is elected again, and the anomaly is no-recovery."""
    faults = [{"at_us": 1_000_000, "duration_us": 2_000_000, "kind": "isolate", "target": "follower"}]
    (tmp_path / "plan.json").write_text(json.dumps(faults))
    options = ("--plan", "plan.json", "--duration", "4s", "--option", "bug=never-reconnects")
    verdict = new_run(tmp_path, f"{PLANTED}/driver.py:Store", *options)
    assert [one["name"] for one in checker(verdict, "catch-up")["anomalies"]] == ["replica-stuck"], verdict


def test_process_network_and_clock_faults_take_effect_on_a_sound_store(tmp_path):
    kinds = ("kill", "pause", "partition", "latency", "bandwidth", "reset", "clock-skew")
    verdict = new_run(tmp_path, f"{PLANTED}/driver.py:Store", *plan(tmp_path, *kinds, target="leader"))
    assert verdict["validity"] == "VALID", verdict
    assert {kind: event["bit"] for kind, event in evidence_of(tmp_path / "first").items()} == dict.fromkeys(kinds, True)


def test_the_engine_cuts_and_delays_clients_but_not_status_polls(tmp_path):
    faults = [
        {"at_us": 1_000_000, "duration_us": 1_200_000, "kind": "cut-clients", "target": "leader"},
        {"at_us": 4_000_000, "duration_us": 1_000_000, "kind": "slow-clients", "target": "all"},
    ]
    (tmp_path / "plan.json").write_text(json.dumps(faults))
    verdict = new_run(tmp_path, f"{PLANTED}/driver.py:Store", "--plan", "plan.json", "--duration", "5s")
    run = RunDirectory(tmp_path / "first")
    assert verdict["validity"] == "VALID", verdict
    assert not (run.root / "proxy").exists()
    assert {kind: event["bit"] for kind, event in evidence_of(run.root).items()} == {
        one["kind"]: True for one in faults
    }
    began, ended = (event for event in run.load_faults() if event.fault == "cut-clients")
    (target,) = began.targets
    answers = [op for op in map(json.loads, run.history.read_text().splitlines()) if op["type"] == "ok"]
    times_ns = [op["time_ns"] for op in answers if op.get("node") == target]
    assert min(times_ns) < began.time_ns < ended.time_ns < max(times_ns)
    assert not [time_ns for time_ns in times_ns if began.time_ns + 10**7 < time_ns < ended.time_ns]
    samples = [sample for sample in map(json.loads, run.status.read_text().splitlines()) if sample["node"] == target]
    assert {sample.get("role") for sample in samples if began.time_ns < sample["time_ns"] < ended.time_ns} == {"leader"}


@pytest.mark.parametrize(("bug", "validity"), [("udp", "VALID"), ("unix-socket", "UNKNOWN")])
def test_partitions_reach_udp_but_not_unix_sockets(bug, validity, tmp_path):
    options = ("--faults", "partition", "--duration", "15s", "--option", f"bug={bug}")
    assert new_run(tmp_path, f"{PLANTED}/driver.py:Store", *options)["validity"] == validity


@pytest.mark.external
@pytest.mark.parametrize(
    ("system", "program"),
    [
        ("etcd", "etcd"),
        ("redis", "redis-server"),
        pytest.param("pysyncobj", sys.executable, id="pysyncobj"),
        ("nats", "go"),
        ("zookeeper", "mvn"),
    ],
)
@pytest.mark.sampled(1)
def test_a_named_system_replays(system, program, tmp_path):
    if not shutil.which(program):
        pytest.skip(f"{program} is not installed")
    first = new_run(tmp_path, system, "--workload", "kv", *plan(tmp_path, "kill", "partition"))
    assert "checkers" in first, first
    again = verdict_of(tmp_path, "first/trial.toml", "--out", "again")
    assert checker(again, "replay")["validity"] == "VALID", again
    assert Recording.load(tmp_path / "again/exact.json").digest == Recording.load(tmp_path / "first/exact.json").digest
    assert (tmp_path / "again/history.jsonl").read_bytes() == (tmp_path / "first/history.jsonl").read_bytes()


FAILING_TEST = """
import os
import pytest

@pytest.mark.cluster(system="journal.py:Journal", nodes=1)
async def test_chance(cluster):
    await cluster.kill(1)
    await cluster.start(1)
    assert "" == f"drew {os.urandom(8).hex()}"
"""


def test_a_failed_test_replays_in_pytest(tmp_path):
    shutil.copy(JOURNAL, tmp_path)
    (tmp_path / "test_it.py").write_text(FAILING_TEST)
    (tmp_path / "pytest.ini").touch()
    command = [*warm.PYTEST, "--cluster-env=exact", "--cluster-seed=3"]
    first, again = (warm.run(command, cwd=tmp_path).stdout for _ in range(2))
    assert "1 failed" in first, first
    assert "replayed exactly" not in first
    assert "replayed exactly" in again, again
    assert re.search("drew [0-9a-f]{16}", first)[0] in again


def test_a_stored_trial_keeps_its_identity_until_a_setting_changes(tmp_path):
    trial = Trial(format=3, fault_duration_s=(0.2, 9), duration_s=4, seed=1)
    trial.save(tmp_path / "first.toml")
    Trial.load(tmp_path / "first.toml").save(tmp_path / "again.toml")
    Trial(format=3, fault_duration_s=(0.2, 9.5), duration_s=4, seed=1).save(tmp_path / "other.toml")
    first, again, other = (identity_of(tmp_path / f"{name}.toml") for name in ("first", "again", "other"))
    assert first == again != other
