"""`--resume` reuses earlier passes only for the build that passed them."""

import hashlib
import json

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.explore import builds
from seatrial.harness.explore.programs import Commands
from seatrial.harness.explore.subject import Subject
from seatrial.harness.trial.settings.file_digests import part_of
from seatrial.harness.trial.settings.model import BadTrial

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


@pytest.fixture
def build_of(tmp_path, monkeypatch):
    """Return a function that writes files and identifies them. A name that ends in .sh is the subject's script."""

    def identify(files, cache="cache", **how):
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / cache))
        parts = {}
        for name, text in files.items():
            (path := tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            parts[str(path)] = part_of(path, is_script=name.endswith(".sh"))
        return builds.Build(parts, **how)

    return identify


def plain_digest(text):
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def test_a_password_cannot_be_guessed_but_its_change_is_noticed(build_of):
    stored = build_of({"password": "hunter2"}).to_store([])
    assert stored != build_of({"password": "hunter2"}, cache="attacker").to_store([])
    assert build_of({"password": "hunter2"}).continuing(stored) == (stored, [])
    with pytest.raises(BadTrial, match="password changed"):
        build_of({"password": "hunter3"}).continuing(stored)


@pytest.mark.parametrize("cache", ["another", "save.sh/unwritable"])
def test_without_the_key_programs_are_compared_and_other_files_are_named(build_of, cache):
    files = {"save.sh": "echo", "server": "\x7fELF", "settings": "fast"}
    stored = build_of(files).to_store([])
    kept, (note,) = build_of(files, cache).continuing(stored)
    assert kept == stored and "settings" in note and "save.sh" not in note
    for program in ("save.sh", "server"):
        with pytest.raises(BadTrial, match=f"{program} changed"):
            build_of(files | {program: "\x7fELF2"}, cache).continuing(stored)


def test_a_program_may_be_installed_elsewhere(build_of):
    stored = build_of({"old/tool": "#!/old/bin/python\nmain()", "old/server": "\x7fELF"}).to_store([])
    moved = build_of({"new/tool": "#!/new/bin/python\nmain()", "new/server": "\x7fELF"})
    assert moved.continuing(stored) == (moved.to_store([]), [])
    with pytest.raises(BadTrial, match="old/tool changed"):
        build_of({"new/tool": "#!/new/bin/python\nother()", "new/server": "\x7fELF"}).continuing(stored)


def test_two_files_may_not_swap_their_contents(build_of):
    with pytest.raises(BadTrial):
        build_of({"a": "1", "b": "2"}).continuing(build_of({"a": "2", "b": "1"}).to_store([]))


def test_the_digests_of_0_7_are_replaced_and_those_of_seatrial_are_dropped(build_of, tmp_path):
    ours = dict.fromkeys(("/bin/sh", "/v/bin/python", "/v/lib/seatrial/harness/explore/embedded_host.py"), "0" * 16)
    build = build_of({"password": "hunter2"}, runs_our_python=True)
    kept, notes = build.continuing({str(tmp_path / "password"): plain_digest("hunter2"), **ours})
    assert (kept, notes) == (build.to_store([]), [])
    assert plain_digest("hunter2") not in str(kept)


@pytest.mark.slow
@pytest.mark.full
def test_only_the_same_build_is_resumed(explore, tmp_path, capsys):
    script, progress = tmp_path / "save.sh", tmp_path / "run/progress.json"
    sound = "echo started >> $1; echo new > next; mv next conf"
    (log := tmp_path / "save.log").touch()
    script.write_text(sound)
    (password := tmp_path / "password.txt").write_text("hunter2")
    commands = ("--setup", "echo old > conf", "--check", "grep -qE 'old|new' conf", "--", "sh", script, log, password)
    assert explore("--faults", "kill", *commands)["validity"] == "VALID"
    stored = progress.read_text()
    assert str(password) in stored and plain_digest("hunter2") not in stored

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
