"""A system without an edition receives only the requests and hooks of release 0.6.0.

If this fails, do not extend the lists. Put the new request or hook under an edition, with `Check.obstacle`.
"""

import os
import shutil
from pathlib import Path

import pytest
from tests import warm

from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.settings.sizing import omitted_minorities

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
        ("doctor", {"looked for edition", "called documented"}),  # It syncs nothing, so a power failure loses writes.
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


@pytest.mark.slow
@pytest.mark.parametrize("line", ["", 'edition = "0.7"'])
def test_a_search_waits_out_a_silent_minority_only_under_the_edition(line, tmp_path):
    (file := tmp_path / "s.toml").write_text(
        f'name = "s"\ncommand = ["true"]\nports.peer = 7000\nmajority_serves = true\n{line}'
    )
    space = Space.of(
        {"system": str(file), "faults": ("pause", "isolate"), "nodes": 3, "environment": "local", "seed": 1}
    )
    purposes = {fault["purpose"] for seed in range(1, 9) for fault in space.trial(seed).plan}
    assert ("minority" in purposes) is bool(line)
    assert len(omitted_minorities(space.trial(1), space.driver)) == (0 if line else 1)
