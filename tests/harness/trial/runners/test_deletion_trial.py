"""A trial deletes keys only if a separate cluster has done so. The corpus has the stores that a deletion crashes."""

import json
import sys
import tomllib
from pathlib import Path

import pytest
from tests import warm

SERVER = Path(__file__).with_name("file_store.py")
REFUSAL = "self.reply(405)"


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("on_delete", "deletes"), [("file.unlink(missing_ok=True); self.reply(200)", True), (REFUSAL, False)]
)
def test_the_trial_deletes_keys_or_says_that_it_did_not(on_delete, deletes, tmp_path):
    (tmp_path / "server.py").write_text(SERVER.read_text().replace(REFUSAL, on_delete))
    command = [sys.executable, "-IS", "./server.py", "{data_dir}", "{peer_address}", "{http_address}"]
    tables = 'ports = { peer = 7000, http = 8000 }\nendpoints.http = "http://{http_address}"'
    (tmp_path / "s.toml").write_text(f'name = "s"\ncommand = {json.dumps(command)}\n{tables}')
    words = "run --system s.toml --nodes 1 --faults pause --load-shape bursts --duration 2s --seed 1 --out out --json"
    done = warm.run([*warm.SEATRIAL, *words.split()], cwd=tmp_path, timeout=200)
    assert done.returncode == 0, done.stdout + done.stderr
    omitted = {omission["subject"] for omission in json.loads(done.stdout)["not_tested"]}
    assert ("delete" not in omitted) is deletes
    stored = tomllib.loads((tmp_path / "out/trial.toml").read_text())
    assert stored["deletions"] == ("if-supported" if deletes else "never")
