"""Systems that are not ours, each put on trial by one short file of a user's."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest
from tests import warm

ROOT = Path(__file__).parents[3]
PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
UNTIL_FAILOVER = """[[plan]]
kind = "isolate"
target = "leader"
at_us = 1_000_000
duration_us = 60_000_000
until = { leader_change = true, delay_us = 2_000_000 }
settings = { mode = "reset" }
ordered = true
episode = 0
"""

pytestmark = [pytest.mark.slow, pytest.mark.external]


def needs(library: str, *programs: str) -> pytest.MarkDecorator:
    missing = [library] if find_spec(library) is None else []
    missing += [program for program in programs if shutil.which(program, path=PATH) is None]
    return pytest.mark.skipif(bool(missing), reason=f"not installed: {', '.join(missing)}")


def verdict(
    directory: Path, system: str, client: str, *words: str, workload: str = "kv"
) -> subprocess.CompletedProcess[str]:
    options = ["--system", system, "--workload", workload, "--client", client, "--seed", "1", "--rate", "60"]
    command = [*warm.SEATRIAL, "run", "--faults", "none", *options, *words]
    environment = {**os.environ, "PATH": PATH}
    return warm.run(command, cwd=directory, env=environment, timeout=110)


@needs("redis", "redis-server", "redis-sentinel")
def test_the_driver_of_the_guide_passes_without_faults(tmp_path: Path) -> None:
    """The test of that page runs its command, which is INVALID."""
    page = (ROOT / "docs/guides/write-a-driver.md").read_text()
    match = re.search(r"# file: redis_sentinel.py\n(.*?)```", page, flags=re.DOTALL)
    assert match is not None
    (tmp_path / "redis_sentinel.py").write_text(match[1])
    done = verdict(tmp_path, "redis_sentinel.py:RedisSentinel", "redis_sentinel.py:Registers", "--duration", "3s")
    assert done.returncode == 0, done.stdout + done.stderr


@needs("nats", "nats-server")
@pytest.mark.parametrize(("workload", "client"), [("stream", "Stream"), ("queue", "Queue")])
@pytest.mark.sampled(1)
def test_nats_keeps_what_it_acknowledged(workload: str, client: str, tmp_path: Path) -> None:
    for file in ("nats_jetstream.py", "nats_streams.py"):
        shutil.copy(ROOT / "src/seatrial/systems" / file, tmp_path)
    words = ("--faults", "kill,partition", "--duration", "10s")
    done = verdict(tmp_path, "nats_jetstream.py:Nats", f"nats_streams.py:{client}", *words, workload=workload)
    assert done.returncode == 0, done.stdout + done.stderr


@needs("redis", "redis-server", "redis-sentinel")
@pytest.mark.parametrize(
    ("workload", "client", "checker"),
    [
        ("txn", "Lists", "list-append"),
        ("queue", "Queue", "total-queue"),
        ("stream", "Stream", "partition-log"),
    ],
)
@pytest.mark.sampled(1)
def test_what_redis_loses_is_found_in_every_kind_of_data(
    workload: str, client: str, checker: str, tmp_path: Path
) -> None:
    file = "redis_with_sentinel.py"
    shutil.copy(ROOT / "src/seatrial/systems" / file, tmp_path)
    (tmp_path / "plan.toml").write_text(UNTIL_FAILOVER)
    words = ("--plan", "plan.toml", "--duration", "2s", "--load-shape", "steady")
    done = verdict(tmp_path, f"{file}:Redis", f"{file}:{client}", *words, workload=workload)
    assert done.returncode == 1, done.stdout + done.stderr
    (stored,) = tmp_path.glob("runs/*/verdict.json")
    results = {result["checker"]: result["validity"] for result in json.loads(stored.read_text())["checkers"]}
    assert results[f"{checker} ({workload})"] == "INVALID"
