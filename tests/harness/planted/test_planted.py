"""With a generated plan and default options, the sound stores are VALID, and each planted bug is named."""

import json
import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial import scenario
from seatrial.lifetimes import cancellation

DRIVER = Path(__file__).with_name("driver.py")
TABLES = runpy.run_path(str(DRIVER))
BUGS = TABLES["BUGS"] | TABLES["GOSSIP_BUGS"]
RAFT = ("--system", f"{DRIVER}:Store")
GOSSIP = ("--system", f"{DRIVER}:Gossip", "--consistency", "eventual")
pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600)]


def verdict_of(directory, *arguments):
    command = [sys.executable, "-m", "seatrial", "run", "--seed", "1", "--json"]
    done = subprocess.run([*command, *arguments], cwd=directory, capture_output=True, text=True, timeout=580)
    assert done.returncode in (0, 1, 2) and "Traceback" not in done.stderr, done.stderr
    return json.loads(done.stdout)


def assert_named(name, directory, *options):
    bug = BUGS[name]
    system = RAFT if name in TABLES["BUGS"] else GOSSIP
    verdict = verdict_of(
        directory, *system, "--faults", bug.faults, "--option", f"bug={name}", *bug.options.split(), *options
    )
    assert verdict["validity"] != "VALID", bug.what
    findings = [verdict.get("reason", "")]  # A run that could not start has only this.
    for checker in verdict.get("checkers", ()):
        if checker["validity"] != "VALID":
            findings += [checker["reason"], *(anomaly["name"] for anomaly in checker["anomalies"])]
    assert re.search(bug.shows, "\n".join(findings)), findings


def test_the_sound_store_is_valid(tmp_path):
    verdict = verdict_of(tmp_path, *RAFT, "--faults", "kill,partition", "--duration", "15s")
    assert verdict["validity"] == "VALID", verdict


@pytest.mark.nightly
@pytest.mark.parametrize(
    "system",
    [(*RAFT, "--option", "bug=leader-only"), GOSSIP, (*GOSSIP, "--option", "bug=lazy", "--convergence-timeout", "90s")],
    ids=["leader-only", "gossip", "lazy"],
)
def test_a_sound_store_of_another_shape_is_valid(system, tmp_path):
    verdict = verdict_of(tmp_path, *system, "--faults", "kill", "--duration", "15s")
    assert verdict["validity"] == "VALID", verdict


@pytest.mark.nightly
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_named(bug, tmp_path):
    assert_named(bug, tmp_path)


@pytest.mark.parametrize("bug", ["diverges-after-restart", "one-node-refuses", "ignores-overwrites"])
def test_the_first_episode_is_enough_for_some(bug, tmp_path):
    """These need the comparison of the replicas, the writes after an episode, and the final audit."""
    options = ("--convergence-timeout", "3s") if bug in TABLES["GOSSIP_BUGS"] else ()
    assert_named(bug, tmp_path, "--duration", "2s", *options)


def test_a_scenario_audits_the_recovery():
    async def body():
        async with scenario.local(system=f"{DRIVER}:Gossip", options={"bug": "one-node-refuses"}) as cluster:
            async with cluster.traffic(consistency="eventual") as traffic:
                for _ in range(100):  # Otherwise node 1 might count as read-only.
                    await traffic.progress(more=20, timeout=60)
                    if any((op.type, op.f, op.node) == ("ok", "write", 1) for op in traffic.history):
                        break
                await cluster.kill(1)
                await cluster.start_all()
            with pytest.raises(scenario.CheckFailed, match="node 1 accepted no write"):
                await traffic.assert_valid(timeout=3)

    cancellation.run(body())


def test_the_later_writes_of_a_scenario_do_not_hide_a_divergence():
    async def body():
        async with scenario.local(system=f"{DRIVER}:Gossip", options={"bug": "never-resends"}) as cluster:
            async with cluster.traffic(consistency="eventual", rate=200) as traffic:
                async with cluster.inject("isolate", 1, mode="reset"):
                    await traffic.progress(more=200, timeout=60)
                await traffic.progress(more=500, timeout=60)
            with pytest.raises(scenario.CheckFailed, match="diverged"):
                await traffic.assert_valid(timeout=5)

    cancellation.run(body())
