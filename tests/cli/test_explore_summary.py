"""An exploration ends as a search does: with its findings, the next command and the verdict."""

import json

import pytest

from seatrial.cli.explore_summary import format_verdict
from seatrial.cli.parser import run_arguments
from seatrial.harness.environments.local.linux.disk_faults import unavailable


def test_a_replay_ends_with_its_verdict():
    text = format_verdict({"validity": "INVALID", "summary": "Reproduced: it fails.\n   check-fails: exit status 1"})
    assert text.splitlines() == [" " * 12 + "check-fails: exit status 1", "INVALID     Reproduced: it fails."]


@pytest.mark.slow
@pytest.mark.full
def test_the_last_screen_has_the_finding_its_command_and_the_verdict(tmp_path, monkeypatch, capsys):
    if reason := unavailable():
        pytest.skip(reason)
    monkeypatch.chdir(tmp_path)
    program = ["--setup", "echo a > list", "--check", "test -s list", "--", "sh", "-c", "echo b > list"]
    assert run_arguments(["explore", "--json", "--jobs", "1", "--faults", "kill", "--out", "out", *program]) == 1
    verdict = json.loads(capsys.readouterr().out)
    lines = format_verdict(verdict | {"findings": verdict["findings"] * 30}).splitlines()
    assert max(map(len, lines)) <= 80
    last_screen = "\n".join(lines[-23:])
    assert "finding 1   `list` is truncated" in last_screen and "and 20 more above" in last_screen
    assert "next        seatrial explore --replay out/findings/1" in last_screen
    assert "\nINVALID     30 findings in" in last_screen
