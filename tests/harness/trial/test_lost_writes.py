"""A run reports acknowledged transactions that never took effect, even at the weakest isolation level."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests import warm

CLIENTS = """
from seatrial.api import Client

LISTS = {}


class Sound(Client):
    consistency = "read-uncommitted"

    async def txn(self, operations):
        for f, key, value in operations:
            if f == "append":
                LISTS[key] = [*LISTS.get(key, ()), value]
        return [[f, key, value if f == "append" else LISTS.get(key, [])] for f, key, value in operations]


class Forgetful(Sound):
    async def txn(self, operations):
        if len(operations) == 1 and operations[0][0] == "append":
            return operations
        return await super().txn(operations)
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("client", "status"), [("Sound", 0), ("Forgetful", 1)])
def test_lost_appends_are_counted(client: str, status: int, tmp_path: Path) -> None:
    (tmp_path / "clients.py").write_text(CLIENTS)
    options = f"--env sim --workload txn --client clients.py:{client} --nodes 1 --faults none --duration 2s --seed 1"
    command = [*warm.SEATRIAL, "run", *options.split(), "--out", "run", "--json"]
    result = warm.run(command, cwd=tmp_path, timeout=200)
    assert result.returncode == status, result.stderr
    events = [json.loads(line) for line in (tmp_path / "run" / "history.jsonl").read_text().splitlines()]
    dropped = sum(op["type"] == "ok" and [part[0] for part in op["value"]] == ["append"] for op in events)
    anomalies = [one for checker in json.loads(result.stdout)["checkers"] for one in checker["anomalies"]]
    assert [(one["name"], one["detail"]["lost"]) for one in anomalies] == ([("lost-write", dropped)] if status else [])
