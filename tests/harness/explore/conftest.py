import json

import pytest

from seatrial.cache import cache_directory
from seatrial.cli.parser import run_arguments
from seatrial.harness.environments.local.linux.disk_faults import unavailable


@pytest.fixture(autouse=True)
def own_state_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Return an empty directory that stands for the user's home. Seatrial's own cache stays where it is."""
    (directory := tmp_path / "home").mkdir()
    monkeypatch.setenv("XDG_CACHE_HOME", str(cache_directory().parent))
    monkeypatch.setenv("HOME", str(directory))
    return directory


@pytest.fixture
def explore(tmp_path, capsys):
    """Return a function that runs the command and returns its JSON verdict. Arguments override its small defaults."""
    if reason := unavailable():
        pytest.skip(reason)

    def run(*arguments):
        is_new = "--replay" not in arguments and "--resume" not in arguments
        settings = ["--out", str(tmp_path / "run"), "--jobs", "1"] * is_new
        settings += ["--operations", "3"] * (is_new and "--check" not in arguments)
        status = run_arguments(["explore", "--json", *settings, *map(str, arguments)])
        verdict = json.loads(capsys.readouterr().out)
        assert status == {"VALID": 0, "INVALID": 1, "UNKNOWN": 2}[verdict["validity"]]
        return verdict

    return run
