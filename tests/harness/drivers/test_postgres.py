"""PostgreSQL, `run --consistency`, and nodes that run as an unprivileged user."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from collections import Counter
from pathlib import Path

import pytest
from tests import warm

from seatrial.checkers.base import Evidence, Validity, run_checkers
from seatrial.cli.parser import run_arguments
from seatrial.harness.drivers.registry import by_name, systems
from seatrial.harness.drivers.unprivileged import NOBODY, as_nobody
from seatrial.harness.environments.local.linux import rlimits
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.sizing import workloads_of
from seatrial.history import History

WRITE_SKEW = [
    [["r", "txn.1", []], ["append", "txn.2", 1]],
    [["r", "txn.2", []], ["append", "txn.1", 2]],
    [["r", "txn.1", [2]], ["r", "txn.2", [1]]],
]


@pytest.mark.parametrize(
    ("level", "validity"), [("snapshot-isolation", Validity.VALID), ("serializable", Validity.INVALID)]
)
def test_a_stored_trial_is_checked_at_its_consistency_level(level: str, validity: Validity, tmp_path: Path) -> None:
    Trial(system="etcd", workloads=("txn",), consistency=level).save(tmp_path / "trial.toml")
    trial = Trial.load(tmp_path / "trial.toml")
    assert f"--consistency {level}" in trial.command(tmp_path)
    events = [(kind, process) for kind in ("invoke", "ok") for process in range(3)]
    lines = [
        {"index": index, "time_ns": index, "client": process, "type": kind, "f": "txn", "key": "txn."}
        | {"value": WRITE_SKEW[process]}
        for index, (kind, process) in enumerate(events)
    ]
    (tmp_path / "history.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    (workload,) = workloads_of(trial, by_name("etcd", None, {}))
    verdicts = run_checkers(workload.checkers(), Evidence(history=History.load(tmp_path / "history.jsonl")))
    assert verdicts[0].validity is validity, verdicts


@pytest.mark.parametrize(
    ("workload", "level", "error"),
    [("kv", "serializable", "applies to transactions"), ("txn", "serialisable", "did you mean 'serializable'")],
)
def test_a_consistency_level_that_cannot_apply_is_rejected(workload, level, error, tmp_path, capsys) -> None:
    assert run_arguments(["run", "--workload", workload, "--consistency", level, "--out", str(tmp_path / "run")]) == 64
    assert error in capsys.readouterr().err


def test_an_unprivileged_node_is_not_root_and_can_write_below_a_private_directory(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    (data := tmp_path / "data").mkdir()
    (data / "user").touch()
    argv = as_nobody(["sh", "-c", 'test -w "$0" && id -u > "$0"', data / "user"], data)
    subprocess.run([str(word) for word in argv], check=True)
    assert int((data / "user").read_text()) == (os.geteuid() or NOBODY)
    assert tmp_path.stat().st_mode & 0o777 == 0o700


@pytest.mark.slow
def test_resource_limits_reach_an_unprivileged_node(tmp_path: Path) -> None:
    def open_files_limit() -> str:
        return next(line for line in Path(f"/proc/{node.pid}/limits").read_text().splitlines() if "open files" in line)

    async def scenario() -> None:
        before, ids = open_files_limit(), os.getresuid()
        async with rlimits.limited(node.pid, "files", Counter()):
            assert open_files_limit() != before
        assert open_files_limit() == before and await asyncio.to_thread(os.getresuid) == ids

    argv = [str(word) for word in as_nobody(["sh", "-c", "echo; read line"], tmp_path)]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as node:
        assert node.stdout is not None and node.stdout.readline()
        asyncio.run(scenario())


def anomalies_of(directory: Path, *arguments: str) -> set[str]:
    if missing := next(entry.unavailable for entry in systems() if entry.name == "postgres"):
        pytest.skip(missing)
    argv = [*warm.SEATRIAL, "run", "--system", "postgres", "--seed", "1", "--rate", "50", "--json", *arguments]
    argv += ["--faults", "none"]
    done = warm.run(argv, cwd=directory, timeout=280)
    assert done.returncode in (0, 1), done.stdout + done.stderr
    return {anomaly["name"] for checker in json.loads(done.stdout)["checkers"] for anomaly in checker["anomalies"]}


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
def test_postgres_provides_snapshot_isolation_on_a_standby(tmp_path: Path) -> None:
    options = ("--option", "isolation=repeatable-read", "--option", "reads=standby")
    assert anomalies_of(tmp_path, "--nodes", "2", "--duration", "3s", *options) == set()


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
@pytest.mark.parametrize("synchronous_commit", ["on", "off"])
def test_postgres_loses_only_asynchronous_commits_in_a_power_failure(synchronous_commit, tmp_path) -> None:
    (tmp_path / "plan.toml").write_text(
        '[[plan]]\nkind = "power-failure"\ntarget = [1]\nat_us = 4_000_000\nduration_us = 0\nover_budget = true\n'
    )
    options = ("--option", f"synchronous_commit={synchronous_commit}", "--option", "wal_writer_delay=10s")
    arguments = ("--nodes", "1", "--workload", "set", "--duration", "5s", "--plan", "plan.toml")
    found = anomalies_of(tmp_path, *arguments, *options)
    assert "nonlinearizable" in found if synchronous_commit == "off" else not found, found
