"""`--resume` reuses earlier passes only for the build that passed them."""

import json

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.explore import builds
from seatrial.harness.explore.programs import Commands
from seatrial.harness.explore.subject import Subject

FILES = {
    "s.toml": 'command = ["env", "{here}/bin/server", "log"]\nclient.python = "clients/kv.py:Client"',
    "clients/kv.py": "import wire",
    **dict.fromkeys(("bin/server", "bin/tool", "clients/wire.py", "my settings", "a.jar", "check.sh", "log"), ""),
}


@pytest.fixture
def files_of(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "bin/tool").chmod(0o755)
    return lambda *given: {str(file.relative_to(tmp_path)) for file in builds.files_of(*given, f"{tmp_path}/bin")}


def test_a_system_consists_of_the_files_that_it_names_and_their_imports(files_of, tmp_path):
    argv = ["tool", f"{tmp_path}/my settings", f"--path={tmp_path}/a.jar:none", "/proc/uptime", "/" + "x" * 5000]
    assert files_of(Subject(system="s.toml"), argv) == FILES.keys() - {"check.sh", "log"}


def test_the_output_of_a_check_is_not_part_of_the_build(files_of, tmp_path):
    program = Commands(command="none", check=f"sh check.sh && tool >> {tmp_path}/log")
    assert files_of(Subject(program=program), []) == {"check.sh", "bin/tool"}


@pytest.mark.slow
@pytest.mark.full
def test_only_the_same_build_is_resumed(explore, tmp_path, capsys):
    script, progress = tmp_path / "save.sh", tmp_path / "run/progress.json"
    sound = "echo started >> $1; echo new > next; mv next conf"
    (log := tmp_path / "save.log").touch()
    script.write_text(sound)
    commands = ("--setup", "echo old > conf", "--check", "grep -qE 'old|new' conf", "--", "sh", script, log)
    assert explore("--faults", "kill", *commands)["validity"] == "VALID"
    stored = progress.read_text()

    script.write_text("echo bad > next; mv next conf; " + sound)
    assert run_arguments(["explore", "--resume", str(progress.parent)]) == 64
    assert f"{script} changed" in capsys.readouterr().err
    assert progress.read_text() == stored

    script.write_text(sound)
    log.write_text("another run")
    verdict = explore("--resume", progress.parent)
    assert (verdict["validity"], verdict["notes"]) == ("VALID", [])

    progress.write_text(json.dumps({key: value for key, value in json.loads(stored).items() if key != "build"}))
    verdict = explore("--resume", progress.parent)
    assert (verdict["validity"], verdict["notes"]) == ("VALID", [builds.NOT_COMPARED])
