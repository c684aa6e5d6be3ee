"""A search by a Dask cluster comes to the same as one on this machine, also while its workers are killed."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.simtest.search.campaign import Draw, Report, hunt

pytestmark = [pytest.mark.slow, pytest.mark.external]
DRAW = Draw(level="core", duration_us=1_000_000)
SEEDS = range(200)
UP_S = 60


class Cluster:
    """A scheduler and its workers, each in a process group of its own."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file = directory / "scheduler.json"
        self._started: list[subprocess.Popen[bytes]] = []
        self._start("scheduler", "--host", "127.0.0.1", "--port", "0")
        deadline = time.monotonic() + UP_S
        while (address := self._read_address()) is None:
            assert time.monotonic() < deadline, "the scheduler did not write its address"
            time.sleep(0.1)
        self.address: str = address

    def _read_address(self) -> str | None:
        try:
            return str(json.loads(self._file.read_text())["address"])
        except (FileNotFoundError, json.JSONDecodeError):  # Dask creates the file before it writes the contents
            return None

    def _start(self, *words: str) -> subprocess.Popen[bytes]:
        argv = [sys.executable, "-m", "dask", *words, "--no-dashboard", "--scheduler-file", str(self._file)]
        with (self._directory / f"{len(self._started)}.log").open("wb") as log:
            process = subprocess.Popen(argv, cwd=self._directory, stdout=log, stderr=log, start_new_session=True)
        self._started.append(process)
        return process

    def work(self) -> subprocess.Popen[bytes]:
        return self._start("worker", "--host", "127.0.0.1", "--nthreads", "1")

    def kill(self, process: subprocess.Popen[bytes]) -> None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def close(self) -> None:
        for process in self._started:
            self.kill(process)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    pytest.importorskip("distributed", reason="Dask is not installed: pip install distributed")
    found = Cluster(tmp_path)
    yield found
    found.close()


def test_no_seed_is_missed_though_the_workers_are_killed_in_turn(cluster: Cluster) -> None:
    workers = [cluster.work(), cluster.work()]
    _until_there(cluster, 2)

    def on_progress(report: Report) -> None:
        if report.done in (1, 81):
            workers.append(cluster.work())
            cluster.kill(workers.pop(0))

    spread = hunt(SEEDS, DRAW, on=cluster.address, on_progress=on_progress)
    here = hunt(SEEDS, DRAW, jobs=2)
    spread.seconds = here.seconds = 0
    assert spread == here
    assert spread.done == len(SEEDS)


def test_a_trial_takes_its_files_to_the_workers_and_what_failed_comes_back(cluster, tmp_path, monkeypatch, capsys):
    cluster.work()
    (home := tmp_path / "home").mkdir()
    monkeypatch.chdir(home)
    Path("mine.py").write_text(
        "from seatrial.api import Anomaly\ndef never(run):\n    yield Anomaly(name='mine', message='no')\n"
    )
    _until_there(cluster, 1)
    words = [
        "run",
        "--faults",
        "none",
        "--nodes",
        "1",
        "--workload",
        "kv",
        "--checker",
        "mine.py:never",
        "--duration",
        "1s",
        "--seed",
        "4",
    ]
    assert run_arguments([*words, "--repeat", "1", "--on", cluster.address, "--out", "runs", "--json"]) == 1
    (run,) = json.loads(capsys.readouterr().out)["runs"]
    assert run["anomalies"] == [{"name": "mine", "message": "no"}]
    assert "--checker mine.py:never --duration 1s --seed 4" in Path(run["report"]).read_text()
    assert run_arguments(["check", "runs/seed-4", "--allow-code"]) == 1
    assert run_arguments(["check", "runs/seed-4", "--model", "kv"]) == 0


def _until_there(cluster: Cluster, workers: int) -> None:
    from distributed import Client

    with Client(cluster.address, timeout=UP_S) as client:
        client.wait_for_workers(workers, timeout=UP_S)


def test_a_scheduler_without_workers_is_told_at_once(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_arguments(["sim", "--seeds", "5", "--level", "core", "--on", cluster.address]) == 2
    assert "has no workers" in capsys.readouterr().err


@pytest.mark.parametrize("address", ["127.0.0.1", "http://127.0.0.1:1"])
def test_an_invalid_scheduler_address_is_reported(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("distributed", reason="Dask is not installed: pip install distributed")
    assert run_arguments(["sim", "--seeds", "5", "--level", "core", "--on", address]) == 2
    assert "write for example tcp://scheduler:8786" in capsys.readouterr().err
