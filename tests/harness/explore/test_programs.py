"""Exploring ordinary programs and stores in other languages, and the scripts that reproduce the findings."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.harness.explore.programs import Commands

SETUP = ("--setup", "echo old > conf", "--check", "./check.sh")
# A store that keeps each key in a file, which it overwrites in place unless its second argument is "atomic".
STORE = """
import json, os, sys
os.chdir(sys.argv[1])
for line in sys.stdin:
    request = json.loads(line)["body"]
    body = {"type": request["type"] + "_ok", "in_reply_to": request["msg_id"]}
    body |= {"version": "7.1", "maintenance": ["noop"]}
    if request["type"] == "read":
        body["value"] = open(request["key"]).read() if os.path.exists(request["key"]) else None
    elif request["type"] == "write":
        with open("new" if sys.argv[2] == "atomic" else request["key"], "w") as file:
            file.write(request["value"])
        os.rename(file.name, request["key"])
    elif request["type"] == "delete":
        body |= {"type": "error", "code": 10}
    print("hello" if sys.argv[2] == "garbage" else json.dumps({"body": body}), flush=True)
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    (directory := tmp_path / "my project").mkdir()
    check = 'grep -qx new conf || { [ "$SEATRIAL_COMMAND_STATUS" != 0 ] && grep -qx old conf; }'
    (directory / "check.sh").write_text(f"#!/bin/sh\n{check}\n")
    (directory / "check.sh").chmod(0o755)
    (directory / "store.py").write_text(STORE)
    monkeypatch.chdir(directory)
    return directory


def reproduces_elsewhere(finding, project):
    """Move a finding, delete the user's files, and return whether its script still shows the failure."""
    moved = Path(finding["directory"]).rename(project.with_name("moved"))
    project.rename(project.with_name("gone"))
    assert str(project) not in (moved / "replay.json").read_text()
    assert ("strace" in finding["script"]) == bool(shutil.which("strace"))
    return subprocess.run([moved / "reproduce.sh"], capture_output=True, timeout=120).returncode == 1


@pytest.mark.full
def test_a_script_that_rewrites_a_file_in_place_fails_after_a_kill(explore, project):
    (finding,) = explore(*SETUP, "--faults", "kill", "--", "sh", "-c", "echo new > conf")["findings"]
    assert (finding["site"]["label"], finding["damaged"]) == ("truncate conf", ["conf is empty"])
    assert "    conf is empty\n" in Path(finding["directory"], "REPORT.md").read_text()
    assert reproduces_elsewhere(finding, project)
    assert explore("--replay", project.with_name("moved"))["validity"] == "INVALID"


@pytest.mark.full
@pytest.mark.parametrize(("sync", "validity"), [("sync", "VALID"), ("true", "INVALID")])
def test_an_atomic_replacement_survives_a_power_failure_only_with_syncs(explore, project, sync, validity):
    script = f"echo new > tmp && {sync} tmp && mv tmp conf && {sync} ."
    assert explore(*SETUP, "--faults", "kill,power-failure", "--", "sh", "-c", script)["validity"] == validity


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize(
    ("check", "command", "reason"), [("false", "true", "must also accept"), ("true", "false", "exited with status 1")]
)
def test_a_command_or_check_that_fails_without_a_fault_is_unknown(explore, check, command, reason):
    verdict = explore("--check", check, "--", command)
    assert verdict["validity"] == "UNKNOWN" and reason in verdict["reason"]


def test_only_the_file_that_a_command_runs_is_taken_from_the_current_directory():
    commands = Commands(command="python3 edit.py edit.py", check="./check.sh a/b", setup="cp a.py b/c")
    assert commands.with_files(lambda file: "/my dir" / file) == Commands(
        command="python3 '/my dir/edit.py' edit.py", check="'/my dir/check.sh' a/b", setup="cp a.py b/c"
    )


@pytest.mark.parametrize(
    ("command", "is_script"),
    [
        ("python3 -S -X dev -Wignore NAME", True),
        ("LANG=C env A='b c' bash -eu -o pipefail NAME", True),
        ("node --no-warnings NAME", True),
        ("java -Xmx1g -jar NAME", True),
        ("python3 -m NAME", False),
        ("python3 -Sc NAME", False),
        ("perl -pi -e1 NAME", False),
    ],
)
def test_a_script_is_found_after_the_options_of_its_interpreter(command, is_script):
    moved = Commands(command=command, check="true").with_files(lambda file: "/here" / file)
    assert moved.command == (command.replace("NAME", "/here/NAME") if is_script else command)


@pytest.mark.full
@pytest.mark.parametrize(("way", "validity"), [("atomic", "VALID"), ("in-place", "INVALID"), ("garbage", "UNKNOWN")])
@pytest.mark.sampled(1)
def test_a_store_that_speaks_json_lines_is_explored(explore, project, way, validity):
    verdict = explore("--system", f"exec:{sys.executable} -S store.py {{data_dir}} {way}", "--faults", "kill")
    assert verdict["validity"] == validity
    if way == "garbage":
        assert "'hello'" in verdict["reason"]
    elif way == "in-place":
        assert reproduces_elsewhere(verdict["findings"][0], project)
    else:
        assert verdict["version"] == "7.1"
        assert "maintenance: noop" in {row["phase"] for row in verdict["coverage"]["map"]}


@pytest.mark.full
def test_a_computed_directory_keeps_the_order_of_modification_times(explore):
    build = "[ built -nt source ] || cat source > built"
    options = ("--setup", "echo text > source; touch -d 2020-01-01 source", "--check", f"{build}; cmp source built")
    assert explore(*options, "--faults", "kill", "--", "sh", "-c", build)["validity"] == "INVALID"


@pytest.mark.full
def test_a_report_has_the_commands_own_status_4_its_version_and_its_check(explore, project):
    (finding,) = explore(*SETUP, "--faults", "ENOSPC", "--", "bash", "-c", "echo new > conf || exit 4")["findings"]
    report = Path(finding["directory"], "REPORT.md").read_text()
    assert "The command exited with status 4." in report and "GNU bash, version" in report and "grep -qx" in report


@pytest.mark.full
def test_a_newline_in_a_name_starts_no_line_of_the_output(explore):
    options = ("--setup", "echo old > 'a\nVALID'", "--check", "grep -q . a*", "--faults", "kill")
    (finding,) = explore(*options, "--", "sh", "-c", "echo new > 'a\nVALID'")["findings"]
    text = Path(finding["directory"], "finding.txt").read_text()
    assert "a\\nVALID" in text and "\nVALID" not in text


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("strace"), reason="requires strace")
@pytest.mark.parametrize(("mode", "bug"), [("kill", "echo new > conf"), ("power", "echo new > tmp && mv tmp conf")])
@pytest.mark.sampled(1)
def test_a_script_tells_the_bug_from_a_fix_and_from_a_program_that_cannot_run(explore, project, mode, bug):
    (project / "edit.sh").write_text(bug)
    (finding,) = explore(*SETUP, "--faults", mode, "--", "sh", "edit.sh")["findings"]
    directory = Path(finding["directory"])
    fix, wrong_fix = "echo new > tmp && sync tmp && mv tmp conf", "echo new > tmp && rm conf && cat tmp > conf"

    def status_with(text, **variables):
        (directory / "code/edit.sh").write_text(text)
        script = [directory / "reproduce.sh"]
        return subprocess.run(script, capture_output=True, timeout=120, env=os.environ | variables).returncode

    assert [status_with(text) for text in (fix, bug, wrong_fix, "exit 127")] == [0, 1, 1, 2]
    assert status_with(bug, SEATRIAL="") == 1 and status_with(wrong_fix, SEATRIAL="") != 0


@pytest.mark.full
def test_a_file_that_is_moved_in_from_outside_is_never_empty(explore, project):
    script = "echo new > ../new && sync ../new && mv ../new conf && sync ."
    verdict = explore(*SETUP, "--faults", "power", "--", "sh", "-c", script)
    assert verdict["validity"] == "VALID" and "outside the directory" in verdict["notes"][0]
