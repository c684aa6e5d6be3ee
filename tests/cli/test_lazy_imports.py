"""Commands import what they use: clients, faults and pages cost more than checking a short history."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

HISTORY = "".join(
    f'{{"process": 0, "type": "{type}", "f": "{f}", "key": "a", "value": 1}}\n'
    for f in ("write", "read")
    for type in ("invoke", "ok")
)


def test_check_imports_no_client_and_no_page(tmp_path: Path) -> None:
    history = tmp_path / "history.jsonl"
    history.write_text(HISTORY)
    program = (
        "import sys; from seatrial.cli.parser import run_arguments; status = run_arguments(sys.argv[1:]); "
        "print(status, sorted(sys.modules))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, "check", str(history)], capture_output=True, text=True, timeout=60, check=True
    )
    status, _, imported = done.stdout.splitlines()[-1].partition(" ")
    assert status == "0"
    assert "'msgspec'" in imported
    needless = ("aiokafka", "asyncio", "confluent_kafka", "httpx", "jinja2", "psutil", "rich.console")
    assert not [name for name in needless if repr(name) in imported]


@pytest.mark.slow
@pytest.mark.full
def test_scenarios_and_trials_load_librdkafka_only_for_a_workload_that_takes_it() -> None:
    program = "import sys, seatrial.scenario, seatrial.cli.run_command; sys.exit('confluent_kafka' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], timeout=60, check=True)
