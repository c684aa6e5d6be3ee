"""Seatrial on hosts and interpreters other than the one that runs the tests."""

import json
import os
import subprocess
import sys
from functools import partial

import pytest

from seatrial.env import RealFile

# Paths of interpreters, separated by colons, in which this project and pytest are installed.
PYTHONS = [path for path in os.environ.get("SEATRIAL_TEST_PYTHONS", "").split(os.pathsep) if path]
NO_PYTHON = pytest.param("", marks=pytest.mark.skip(reason="SEATRIAL_TEST_PYTHONS names no other interpreter"))
CLUSTER_TEST = """
async def test_a_write_survives_the_leader(cluster):
    await cluster.kv.put("key", 1)
    leader = await cluster.wait_for_leader(group="kv")
    await cluster.kill(leader)
    await cluster.start(leader)
    assert await cluster.kv.get("key") == 1
"""
# This imitates the names that the launcher reads, after the standard library has configured itself for the real host.
ELSEWHERE = """
import asyncio, ctypes, os, shutil, subprocess, sys, tempfile, urllib.request, psutil
from seatrial.cli.launcher import main
sys.platform = sys.argv.pop(1)
for name in ("fdatasync", "posix_fallocate", "waitid", "pidfd_open", "O_PATH", "O_DIRECT", "sched_getaffinity"):
    vars(os).pop(name, None)
if sys.platform == "win32":
    os.name = "nt"
main()
"""


def output_of(python, directory, *words):
    done = subprocess.run([python, *words], cwd=directory, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
@pytest.mark.parametrize("environment", ["local", "sim"])
@pytest.mark.parametrize("python", PYTHONS or [NO_PYTHON])
@pytest.mark.sampled(1)
def test_runs_and_the_pytest_plugin_work_on_another_python(python, environment, tmp_path):
    run = partial(output_of, python, tmp_path)
    (tmp_path / "plan.toml").write_text(
        '[[plan]]\nkind = "kill"\ntarget = [1]\nat_us = 500_000\nduration_us = 100_000\n'
    )
    options = ["--env", environment, "--workload", "kv", "--plan", "plan.toml", "--duration", "2s", "--seed", "1"]
    verdict = json.loads(run("-m", "seatrial", "run", *options, "--json"))
    assert verdict["validity"] == "VALID"
    assert verdict["versions"]["python"] == run("--version").split()[1]
    (tmp_path / "test_cluster.py").write_text(CLUSTER_TEST)
    assert "1 passed" in run("-m", "pytest", "-q", f"--cluster-env={environment}")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
@pytest.mark.parametrize("python", PYTHONS or [NO_PYTHON])
def test_a_trial_replays_under_the_engine_on_another_python(engine, python, tmp_path):
    options = ["--env", "exact", "--workload", "kv", "--duration", "2s", "--seed", "1", "--out", "first"]
    first, again = (
        json.loads(output_of(python, tmp_path, "-m", "seatrial", "run", *words, "--json"))
        for words in (options, ["first/trial.toml", "--out", "again"])
    )
    assert first["validity"] == again["validity"] == "VALID"
    assert (tmp_path / "first/history.jsonl").read_bytes() == (tmp_path / "again/history.jsonl").read_bytes()


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("platform", "command"), [("darwin", "run"), ("darwin", "up"), ("win32", "run")])
def test_a_command_that_requires_linux_says_so_in_one_line(platform, command, tmp_path):
    words = [sys.executable, "-c", ELSEWHERE, platform, command]
    words += ["--control", "127.0.0.1:0"] if command == "up" else ["--json"]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=100)
    (line,) = done.stderr.splitlines()
    assert done.returncode == 2 and f"Linux, and this is {platform}" in line


def test_a_file_works_without_fdatasync_and_posix_fallocate(tmp_path, monkeypatch):
    synced = []
    monkeypatch.delattr(os, "fdatasync")
    monkeypatch.delattr(os, "posix_fallocate")
    monkeypatch.setattr(os, "fsync", synced.append)
    file = RealFile(os.open(tmp_path / "file", os.O_RDWR | os.O_CREAT))
    for size in (100, 10):
        file.allocate(size)
    file.sync()
    assert (file.size(), synced) == (100, [file.fileno()])
    file.close()
