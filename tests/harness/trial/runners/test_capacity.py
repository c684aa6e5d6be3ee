"""The limits of a host. test_shared_host.py tests the decisions that rest on them."""

import json
import socket
import sys

import pytest
from tests.harness.trial.runners.test_register_trial import STORE

from seatrial.harness.trial.runners.capacity import usable_cores
from seatrial.harness.trial.runners.repeat import Job, Repeats, run_jobs
from seatrial.harness.trial.settings.resolver import resolve


def test_the_quota_of_a_container_limits_the_cores(tmp_path):
    without_file = usable_cores(tmp_path)
    for quota, cores in (("max", without_file), ("50000", 1)):
        (tmp_path / "cpu.max").write_text(f"{quota} 100000\n")
        assert usable_cores(tmp_path) == cores


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("habit", "shared"),
    [
        ("kept = open('own', 'w')", ""),
        ("kept = socket.socket(socket.AF_UNIX); kept.bind('')", ""),
        ("kept = socket.socket(socket.AF_UNIX); kept.bind(chr(0) + f'store-{os.getpid()}')", "@store-"),
        ("kept = socket.create_server(('127.0.0.1', 0))", "the address 127.0.0.1:"),
        ("kept = open(__file__ + '.db', 'w')", "store.py.db"),
        ("open(sys.argv[3], 'w').close()", "/state"),
        ("open(os.environ['DATA'], 'w').close()", "/elsewhere"),
    ],
)
@pytest.mark.sampled(2)
def test_a_run_shows_what_a_second_cluster_would_share(habit, shared, tmp_path, monkeypatch):
    monkeypatch.setattr(socket, "inet_ntop", None)  # Importing PySyncObj replaces it by a function for Windows.
    (tmp_path / "store.py").write_text(f"import os, socket, sys\n{habit}\n{STORE}")
    (system := tmp_path / "store.toml").write_text(f"""
        name = "store"
        command = {json.dumps([sys.executable, "-IS", "{here}/store.py", "{peer_host}", "200", "{here}/state"])}
        environment.DATA = "{{here}}/elsewhere"
        ports.peer = 7000
        endpoints.http = "http://{{peer_address}}"
    """)
    trial = resolve({"system": str(system), "nodes": 1, "faults": (), "duration_s": 0.1, "rate": 10, "seed": 1})
    ((_, run),) = run_jobs([Job(trial, 1, completes=False)], Repeats(runs=1), tmp_path)
    footprint = run.usage.footprint
    assert "internal error" not in run.summary.reason
    assert footprint.memory_bytes and shared in footprint.shared and bool(footprint.shared) is bool(shared)
