"""A system without an edition receives only the requests and hooks of release 0.6.0.

If this fails, do not extend the lists. Put the new request or hook under an edition, with `Check.obstacle`.
"""

import os
import shutil
from pathlib import Path

import pytest
from tests import warm

REQUESTS = {
    *("GET /version", "GET /readyz", "GET /sizes/KEY", "PUT /sizes/KEY 1..8"),
    *("GET /api/v1/kv/KEY", "GET /api/v1/kv/KEY timeout_ms", "PUT /api/v1/kv/KEY timeout_ms", "PUT /api/v1/kv/KEY"),
}
HOOKS = {
    *("after_start", "client_view", "configure", "container_of", "environment", "form", "http", "implements"),
    *("kafka", "packages", "prepare_host", "ready", "start", "unavailable"),
}


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("command", "more"),
    [
        ("doctor", {"looked for edition"}),
        ("run --faults kill --duration 3s --rate 40 --seed 1", set()),
        (
            "search --env local --faults kill --budget 1s --jobs 1 --seed 1",
            {"DELETE /api/v1/kv/KEY timeout_ms on a separate cluster"},
        ),
    ],
    ids=["doctor", "run", "search"],
)
def test_nothing_new_is_sent_or_called(command, more, tmp_path):
    shutil.copytree(Path(__file__).with_name("witness"), tmp_path, dirs_exist_ok=True)
    arguments = [*command.split(), "--system", "driver.py:Witness", "--workload", "kv,operations"]
    done = warm.run(
        [*warm.SEATRIAL, *arguments], cwd=tmp_path, env=os.environ | {"WITNESS": str(tmp_path)}, timeout=500
    )
    assert done.returncode == 0, done.stdout + done.stderr
    received = set((tmp_path / "received").read_text().splitlines())
    assert received == REQUESTS | {f"called {hook}" for hook in HOOKS} | more
