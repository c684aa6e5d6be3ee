"""`--upgrade-from`: a cluster starts on the older build, and each node moves to the newer one."""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.upgrade_plans import with_upgrades
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

RELEASE = "10572d9d"
EXAMPLES = Path(__file__).parents[3] / "examples"


@pytest.mark.parametrize("faults", [(), ("kill", "partition")])
@pytest.mark.parametrize("nodes", [2, 3, 5])
def test_every_node_is_upgraded_once_in_an_episode_of_its_own(faults, nodes):
    request = {"system": "etcd", "environment": "exact", "nodes": nodes, "seed": nodes, "faults": faults}
    for trial in resolve(request, upgrade_from="3.5.0"), Space.of(request, upgrade_from="3.5.0").trial(nodes + 1):
        plan = FaultPlan.from_data(Prepared.of(trial).plan.to_data())
        episodes = [[plan.faults[number] for number in numbers] for numbers in plan.episodes()]
        upgrades = [episode for episode in episodes if episode[0].kind == "upgrade"]
        assert sorted(fault.target for (fault,) in upgrades) == [(node,) for node in range(1, nodes + 1)]
        assert not faults or "upgrade" not in (plan.faults[0].kind, plan.faults[-1].kind)


def test_a_downgrade_is_planned_only_if_the_driver_allows_it():
    def downgrades(allowed):
        plan = with_upgrades(FaultPlan(), 3, 1, may_downgrade=allowed)
        return [fault.build().downgrade for fault in plan.faults]

    assert downgrades(False) == [False] * 3
    assert downgrades(True) == [False, True, False, False, False]


@pytest.mark.parametrize(("source", "message"), [("missing/etcd", "neither a version"), ("0.2.0", "take a version")])
def test_an_unusable_older_build_is_rejected(source, message):
    with pytest.raises(BadTrial, match=message):
        resolve({}, upgrade_from=source)


def test_a_plan_that_would_never_run_the_newer_build_is_rejected():
    plan = ({"at_us": 0, "duration_us": 1, "kind": "kill", "target": "one"},)
    with pytest.raises(BadTrial, match="no fault of the kind upgrade"):
        resolve({"system": "etcd", "plan": plan}, upgrade_from="3.5.0")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("newer", "validity"),
    [("hex", "INVALID"), ("compatible", "VALID"), ("sound", "UNKNOWN")],
)
@pytest.mark.sampled(1)
def test_a_newer_build_must_read_the_older_ones_data(newer, validity, ledger, result_of):
    ledger("sound")
    verdict = result_of("run", *ledger(newer), "--upgrade-from", "sound.toml", "--duration", "2s")
    assert verdict["validity"] == validity, verdict
    assert verdict["faults"]["bit"] == {"upgrade": newer != "sound"}
    assert [problem["signature"]["anomaly"] for problem in verdict["problems"]] == ["nonlinearizable"] * (
        newer == "hex"
    )


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
@pytest.mark.skipif(not shutil.which("node"), reason="requires Node.js")
@pytest.mark.parametrize(("header", "validity"), [("  ", "VALID"), ("v2", "INVALID")])
@pytest.mark.sampled(1)
def test_after_a_downgrade_the_older_build_must_read_the_newer_ones_data(header, validity, tmp_path, result_of):
    """The newer build begins its file with a header. The older build skips only white space."""
    older = (EXAMPLES / "registers.js").read_text()
    newer = older.replace("JSON.stringify(registers)", f'"{header}" + JSON.stringify(registers)')
    newer = newer.replace("fs.readFileSync(file)", f'fs.readFileSync(file, "utf8").replace(/^{header}/, "")')
    system = (EXAMPLES / "registers.toml").read_text().replace("[ports]", "allows_downgrade = true\n[ports]")
    for name, program in ("older", older), ("newer", newer):
        (tmp_path / f"{name}.js").write_text(program)
        (tmp_path / f"{name}.toml").write_text(system.replace("registers.js", f"{name}.js"))
    options = "--upgrade-from", "older.toml", "--workload", "kv", "--duration", "2s", "--rate", 10, "--seed", 1
    verdict = result_of("run", "--system", "newer.toml", *options)
    assert verdict["validity"] == validity, verdict
    if validity == "VALID":
        assert verdict["faults"]["bit"] == {"upgrade": 5}
    else:
        (problem,) = verdict["problems"]
        assert problem["signature"]["anomaly"] == "process-crashed" and "SyntaxError" in problem["message"]


@pytest.mark.slow
@pytest.mark.full
def test_the_built_in_server_is_upgraded_from_an_earlier_release_in_pytest(tmp_path):
    archive = subprocess.run(["git", "archive", RELEASE, "src"], cwd=Path(__file__).parents[3], capture_output=True)
    if archive.returncode:
        pytest.skip(f"this checkout lacks the commit {RELEASE}")
    subprocess.run(["tar", "x"], input=archive.stdout, cwd=tmp_path, check=True)
    python = tmp_path / "older-python"
    python.write_text(f'#!/bin/sh\nexec {shlex.join(["env", f"PYTHONPATH={tmp_path}/src", sys.executable])} "$@"\n')
    python.chmod(0o755)
    (tmp_path / "test_rolling.py").write_text(f"""
import pathlib, pytest

@pytest.mark.cluster(options={{"upgrade_from": "older-python"}}, timeout=300)
async def test_rolling(cluster):
    def is_older(node):
        return "{tmp_path}/src" in pathlib.Path(f"/proc/{{cluster.node_state(node).pid}}/environ").read_text()

    async with cluster.traffic(kv=True, log=True) as traffic:
        for node in cluster.nodes:
            assert is_older(node)
            async with cluster.inject("upgrade", node):
                pass
            assert not is_older(node)
            await cluster.wait_for_leader(60)
        await traffic.assert_valid()
""")
    done = subprocess.run([sys.executable, "-m", "pytest", "test_rolling.py"], cwd=tmp_path, capture_output=True)
    assert b"1 passed" in done.stdout, done.stdout.decode()
