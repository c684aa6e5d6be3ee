import json
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent


@pytest.fixture
def ledger(tmp_path):
    """Write the system file of `ledger.py` with a behavior, and return the options that select it."""

    def options(behavior):
        command = [sys.executable, "-IS", str(HERE / "ledger.py"), "{peer_host}", "{peer_port}", "{data_dir}", behavior]
        text = f'name = "ledger"\ncommand = {json.dumps(command)}\nfailover_time = 0.2\n[ports]\npeer = 7000\n'
        (tmp_path / f"{behavior}.toml").write_text(text)
        client = f"{HERE / 'ledger_client.py'}:Registers"
        return "--system", f"{behavior}.toml", "--client", client, "--nodes", 1, "--workload", "set", "--seed", 1

    return options


@pytest.fixture
def result_of(tmp_path):
    """Run a command with --json, and return its object."""

    def run(*arguments):
        command = [sys.executable, "-m", "seatrial", *map(str, arguments), "--json"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=880)
        assert done.stdout and "Traceback" not in done.stderr, done.stderr
        result = json.loads(done.stdout)
        assert done.returncode == ["VALID", "INVALID", "UNKNOWN"].index(result["validity"])
        return result

    return run
