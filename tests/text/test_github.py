"""On GitHub, findings become annotations, and no quoted text becomes a command."""

import json
import os
import subprocess
import sys

import pytest

from seatrial.text.github import Annotation, report, without_commands

COMMANDS = ["::error::x", "log\n \t::add-mask::x", "log\r::stop-commands::x", "a ##[error]x ###[group]"]


def is_obeyed(text):
    return "##[" in text or any(line.lstrip().startswith("::") for line in text.splitlines())


@pytest.mark.parametrize("text", COMMANDS)
def test_a_command_is_disarmed_and_json_keeps_its_value(text):
    assert is_obeyed(text) and not is_obeyed(without_commands(text))
    printed = without_commands(json.dumps({"output": text}))
    assert not is_obeyed(printed) and json.loads(printed) == {"output": text}


def test_other_text_stays():
    assert without_commands("in std::thread::spawn at [::1]:80 # [x]") == "in std::thread::spawn at [::1]:80 # [x]"


@pytest.mark.slow
@pytest.mark.parametrize("is_on_github", [True, False])
def test_the_streams_of_a_command_are_guarded_only_on_github(is_on_github):
    command = [sys.executable, "-m", "seatrial", "merge", "a\n::error::x ##[error]"]
    variables = os.environ | {"GITHUB_ACTIONS": json.dumps(is_on_github)}
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=120)
    assert done.returncode == 64 and is_obeyed(done.stderr) != is_on_github


def test_only_a_file_that_is_known_in_the_checkout_is_annotated(tmp_path, monkeypatch, capsys):
    for name in ("src/a,b.go", "one/twice.go", "two/twice.go", ".seatrial-action/a,b.go"):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).touch()
    monkeypatch.setenv("GITHUB_WORKSPACE", str(tmp_path))
    monkeypatch.setenv("GITHUB_STEP_SUMMARY", str(summary := tmp_path / "summary"))
    files = ["a,b.go", "twice.go", f"{tmp_path}/two/twice.go", "/usr/include/assert.h", "*.go"]
    report("```\n\n<b>INVALID", [Annotation(file, 3, "a::b", "100%\n::error::x") for file in files])
    assert capsys.readouterr().err.splitlines() == [
        "::error file=src/a%2Cb.go,line=3,title=a%3A%3Ab::100%25%0A::error::x",
        "::error file=two/twice.go,line=3,title=a%3A%3Ab::100%25%0A::error::x",
    ]
    assert summary.read_text() == "\n    ```\n\n    <b>INVALID\n"
