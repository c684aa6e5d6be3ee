"""A crash gets the same verdict in a test and in `up` as in a trial. tests/harness/planted has the other bugs."""

import json
import os
import subprocess
import sys

import httpx
import pytest
from tests import warm
from tests.harness.planted.table import write_shared_log

pytestmark = [pytest.mark.slow, pytest.mark.full]


def python(directory, *arguments):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "COV"))}
    command = [sys.executable, "-m", *arguments]
    return warm.run(command, cwd=directory, env=environment, timeout=400)


CRASHES = """
import asyncio, contextlib, os, signal
import httpx, pytest

pytestmark = pytest.mark.cluster(system="store.toml")
shared = pytest.mark.cluster(scope="module")

async def until_down(cluster, node):
    while node in cluster.running():
        await asyncio.sleep(0.01)
    await asyncio.sleep(0.2)

async def abort(cluster, node):
    async with httpx.AsyncClient(trust_env=False) as http:
        with contextlib.suppress(httpx.HTTPError):
            await http.get(cluster.http_url(node) + "/abort")
    await until_down(cluster, node)

async def test_unnoticed_fails(cluster):
    cluster.expect_crash(1)
    await abort(cluster, 2)

async def test_examined_fails(cluster):
    await abort(cluster, 2)
    assert [crash.node for crash in cluster.crashes()] == [2]

async def test_started_again_passes(cluster):
    cluster.expect_crash(2)
    await abort(cluster, 2)
    await cluster.start(2)
    async with cluster.inject("kill-all") as crash:
        assert crash.targets == (1, 2, 3)
    await cluster.statuses()
    cluster.check()

async def test_own_signal_fails(cluster):
    os.kill(cluster.node_state(2).pid, signal.SIGKILL)
    await until_down(cluster, 2)

@shared
async def test_expected_passes(cluster):
    cluster.expect_crash(2)
    await abort(cluster, 2)
    await cluster.statuses()
    cluster.check()

@shared
async def test_last_of_module_fails(cluster):
    await abort(cluster, 2)
    assert cluster.crashes()
"""


def test_a_crash_fails_a_test_unless_the_test_accounts_for_it(tmp_path):
    write_shared_log(tmp_path / "store.toml", "none")
    (tmp_path / "test_crashes.py").write_text(CRASHES)
    done = python(tmp_path, "pytest", "-p", "no:asyncio", "--cluster-env=local", "test_crashes.py")
    assert done.returncode == 1, done.stdout + done.stderr
    assert "4 failed, 2 passed" in done.stdout, done.stdout
    failed = [line for line in done.stdout.splitlines() if line.startswith("FAILED ")]
    assert len(failed) == 4 and not any("_passes" in line for line in failed), done.stdout
    assert "process-crashed: node 2 was killed by signal 6" in done.stdout


def test_up_ends_with_the_verdict_on_a_crash(tmp_path):
    write_shared_log(tmp_path / "store.toml", "none")
    command = [*warm.SEATRIAL, "up", "--system", "store.toml", "--control", "127.0.0.1:0", "--json"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as process:
        try:
            node = json.loads(process.stdout.readline())["nodes"][0]
            with pytest.raises(httpx.HTTPError):
                httpx.get(f"{node['http']}/abort", trust_env=False)
            assert process.wait(60) == 1
        finally:
            process.terminate()
