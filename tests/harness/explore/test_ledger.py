"""An exploration changes no file of the user's, names what it did not test, and blames only what a control confirms."""

import json
import os
import resource
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from seatrial.harness.explore.programs import ShellCommands

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("home")]
CHECK = 'grep -qx new conf || { [ "$SEATRIAL_COMMAND_STATUS" != 0 ] && grep -qx old conf; }'
SETUP = ("--setup", "echo old > conf", "--check", CHECK)
SAFE = "echo new > tmp && sync tmp && mv tmp conf && sync ."


@pytest.fixture
def shell(explore):
    return lambda faults, script, *more: explore(*SETUP, "--faults", faults, *more, "--", "sh", "-c", script)


def snapshot(directory):
    paths = (directory, *directory.rglob("*"))
    return {path: (path.lstat().st_ctime_ns, path.is_file() and path.read_bytes()) for path in paths}


@pytest.mark.parametrize(
    ("edit", "validity"),
    [("echo changed > rc", "UNKNOWN"), ("echo changed > next && mv next rc && echo line >> history", "VALID")],
)
def test_the_home_directory_is_read_but_only_a_copy_is_changed(shell, home, edit, validity):
    (home / ".config/tool").mkdir(parents=True)
    (home / ".config/tool/rc").write_text("mine\n")
    (home / "style").write_text("new\n")
    before = snapshot(home)
    verdict = shell("kill", f"(cd ~/.config/tool && grep -q mine rc && {edit}) && cat ~/style > tmp && mv tmp conf")
    assert (verdict["validity"], snapshot(home)) == (validity, before)
    assert ("~/.config/tool/rc" in verdict["reason"]) == (validity == "UNKNOWN")


def test_the_setup_and_the_check_share_the_private_home(explore, home):
    (home / "conf").write_text("mine\n")
    options = ("--setup", "echo old > ~/conf", "--check", f"cd && {CHECK}", "--faults", "kill")
    (finding,) = explore(*options, "--", "sh", "-c", "echo new > ~/conf")["findings"]
    assert finding["damaged"] == ["../home/conf is empty"] and (home / "conf").read_text() == "mine\n"


def test_no_kind_of_call_changes_a_file_elsewhere(explore, tmp_path):
    (other := tmp_path / "other").mkdir()
    for name in ("a", "linked"):
        (other / name).write_text("mine\n")
    a = other / "a"
    changes = (
        f"echo x > {a}; echo x 1<> {a}; echo x >> {a}; truncate -s 0 {a}; rm {a}; mv {a} b; chmod 0 {a}; "
        f"touch -c -h {a}; chown $(id -u) {a}; ln {a} hard && echo x > hard; ln -s {a} soft; echo x > soft; "
        f"mv soft {a}; mkdir {other}/d; mkfifo {other}/p; echo x > {other}/new; echo x > linked; true"
    )
    before = snapshot(other)
    options = ("--setup", f"ln {other}/linked .", "--check", "true", "--faults", "kill")
    verdict = explore(*options, "--", "sh", "-c", changes)
    after = snapshot(other)
    assert after.pop(other / "linked")[1] == before.pop(other / "linked")[1] and after == before
    assert verdict["validity"] == "UNKNOWN" and str(a) in verdict["reason"]


def test_a_log_elsewhere_is_named_and_does_not_prevent_valid(shell, tmp_path):
    endless = "while :; do echo; done | head -n 1"  # It ends only by SIGPIPE.
    verdict = shell("kill", f"{endless} >> {tmp_path}/log && {SAFE}")
    assert verdict["validity"] == "VALID" and f"{tmp_path}/log" in verdict["summary"]
    assert not (tmp_path / "log").exists()


@pytest.mark.parametrize(
    ("script", "validity"),
    [
        ("flock guard true && echo started > new.log && echo started > old.log", "VALID"),
        ("mkdir held && echo $$ > held/owner && grep -q . held/owner && mv held done && rm -r done", "VALID"),
        ("echo $$ > owner && rm owner", "VALID"),
        ("mkdir out && echo data > out/result && mv out done", "UNKNOWN"),
        ("echo data > result", "UNKNOWN"),
    ],
)
def test_only_new_data_elsewhere_prevents_valid_and_nothing_is_left_there(shell, tmp_path, script, validity):
    (other := tmp_path / "other").mkdir()
    (other / "old.log").write_text("mine\n")
    verdict = shell("kill", f"(cd {other} && {script}) && {SAFE}")
    assert verdict["validity"] == validity and str(other) in verdict["summary"]
    assert {path.name: path.read_text() for path in other.iterdir()} == {"old.log": "mine\n"}


def test_a_file_from_a_scratch_directory_elsewhere_needs_a_sync_before_it_is_moved_in(shell, tmp_path):
    script = f'd=$(mktemp -d -p {tmp_path}) && echo new > "$d/a" && mv "$d/a" conf && sync . && rmdir "$d"'
    assert [one["mode"] for one in shell("power", script)["findings"]] == ["power"]
    assert not list(tmp_path.glob("tmp.*"))


@pytest.mark.parametrize(
    ("real", "edit"), [(".rc", "mv $f.new $f"), ("dotfiles/rc", "mv $f.new $f"), (".rc", "cp $f.new $f")]
)
def test_a_command_that_resolves_a_path_in_the_home_directory_changes_the_copy(explore, home, real, edit):
    (home / "dotfiles").mkdir()
    (home / real).write_text("colour = red\n")
    if real != ".rc":
        (home / ".rc").symlink_to(real)
    before = snapshot(home)
    script = f"f=$(realpath ~/.rc) && echo colour = blue > $f.new && chmod 600 $f.new && {edit}"
    check = 'grep -q blue ~/.rc || { [ "$SEATRIAL_COMMAND_STATUS" != 0 ] && grep -q red ~/.rc; }'
    verdict = explore("--faults", "kill", "--check", check, "--", "sh", "-c", script)
    assert (verdict["validity"], snapshot(home)) == ("VALID" if edit.startswith("mv") else "INVALID", before)


@pytest.mark.parametrize(("sync", "validity"), [("sync", "VALID"), ("true", "INVALID")])
@pytest.mark.parametrize("place", ["TMPDIR", "shared"])
def test_a_temporary_file_needs_a_sync_before_it_is_moved_in(shell, tmp_path, place, sync, validity):
    (shared := tmp_path / "shared").mkdir()
    shared.chmod(0o1777)
    option = f"-p {shared}" if place == "shared" else ""
    script = f'new=$(mktemp {option}) && echo new > "$new" && {sync} "$new" && mv "$new" conf && sync .'
    assert shell("kill,ENOSPC,power", script, "--jobs", 2)["validity"] == validity
    assert not any(shared.iterdir())


def test_a_refused_interface_is_named(explore):
    ring = "import ctypes, os; ctypes.CDLL(None).syscall(425, 4, bytes(120)); os.mkdir('made')"
    verdict = explore("--check", "true", "--faults", "kill", "--", sys.executable, "-S", "-c", ring)
    assert "`io_uring`" in verdict["summary"] and "Only its fallback was tested" in verdict["summary"]


@pytest.mark.parametrize(("pause", "validity"), [(1000, "UNKNOWN"), (3, "VALID")])
def test_a_hang_after_an_error_prevents_valid_and_a_pause_does_not(shell, monkeypatch, pause, validity):
    if validity == "UNKNOWN":
        monkeypatch.setattr(ShellCommands, "start_timeout", 8.0)
    verdict = shell("short", f"echo new > tmp || {{ sleep {pause}; exit 1; }}; mv tmp conf")
    assert verdict["validity"] == validity
    assert ("hangs after a short write on `write tmp`" in verdict["summary"]) == (validity == "UNKNOWN")


def test_a_file_can_have_its_size_without_its_data(explore):
    options = ("--setup", "echo 1 > log", "--check", "test -s log && ! grep -qav '^[0-9]$' log")
    verdict = explore(*options, "--faults", "power-failure", "--jobs", 2, "--", "sh", "-c", "echo 2 >> log && sync log")
    assert [(one["mode"], one["certainty"]) for one in verdict["findings"]] == [("zeros", "possible")]
    assert not verdict["notes"]


def test_a_check_that_accepts_an_empty_directory_gets_a_warning(explore):
    verdict = explore("--setup", "echo old > a", "--check", "true", "--faults", "kill", "--", "rm", "a")
    assert "accepts an empty directory" in verdict["notes"][0]


def test_an_unsynced_file_is_not_blamed_for_a_gap_between_renames(shell):
    script = "echo new > tmp && sync tmp && echo a > cache && mv conf old && mv tmp conf && sync ."
    (finding,) = shell("power-failure", script)["findings"]
    assert (finding["mode"], finding["site"]["label"], finding["damaged"]) == ("kill", "rename conf -> old", [])


@pytest.mark.parametrize(
    ("mode", "script", "title"),
    [
        ("power", "echo a > index; echo new > tmp; echo b > stamp; mv tmp conf", "`tmp` is not synced before it"),
        ("rollback", "echo new > tmp; sync tmp; mv tmp conf; mkdir cache", "not synced after `rename tmp -> conf`"),
    ],
)
def test_only_the_damage_that_the_failure_needs_is_reported(shell, mode, script, title):
    (finding,) = shell(mode, script)["findings"]
    assert title in finding["title"]
    assert {line.split()[0] for line in finding["damaged"]} <= {"conf", "tmp"}


def test_a_replay_accepts_a_fix_that_removes_the_operation_and_rejects_one_that_moves_the_bug(explore, tmp_path):
    (script := tmp_path / "edit.sh").write_text("echo new > conf")
    (finding,) = explore(*SETUP, "--faults", "kill", "--", "sh", script)["findings"]
    for text, validity in (("echo new > tmp; rm conf; mv tmp conf", "INVALID"), (SAFE, "VALID")):
        script.write_text(text)
        assert explore("--replay", finding["directory"])["validity"] == validity


def command(tmp_path, *arguments, setup="echo old > conf"):
    options = ["--jobs", "1", "--faults", "kill", "--out", tmp_path / "run", "--setup", setup]
    return [sys.executable, "-m", "seatrial", "explore", *options, *arguments]


def test_an_interruption_prints_the_failures_and_a_command_that_resumes(explore, tmp_path):
    waiting, released = tmp_path / "waiting", tmp_path / "released"
    # The check blocks when the failure is being confirmed, which is its second time on an empty file.
    block = f"[ ! -e {waiting}.0 ] || [ -e {released} ] || {{ touch {waiting}; sleep 100; }}; touch {waiting}.0"
    check = f"[ -s conf ] || {{ [ ! -e conf ] || {{ {block}; }}; false; }}"
    argv = command(tmp_path, "--check", check, "--", "sh", "-c", "echo new > conf")
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as process:
        deadline = time.monotonic() + 120
        while not waiting.exists() and process.poll() is None and time.monotonic() < deadline:
            time.sleep(0.02)
        process.send_signal(signal.SIGINT)
        output = process.communicate(timeout=120)[0]
    assert process.returncode == 2 and "after a kill at `truncate conf`" in output
    assert f"seatrial explore --resume {tmp_path / 'run'}" in output
    released.touch()
    assert len(explore("--resume", tmp_path / "run")["findings"]) == 1


def limited(argv, limit, value):
    def apply():
        resource.setrlimit(limit, (value, value))

    environment = os.environ | {"PYTHONDONTWRITEBYTECODE": "1"}
    return subprocess.run(argv, capture_output=True, text=True, timeout=200, preexec_fn=apply, env=environment)


def test_a_finding_is_printed_although_its_files_cannot_be_written(tmp_path):
    argv = command(tmp_path, "--json", "--check", "test -s conf", "--", "sh", "-c", "echo new > conf")
    ran = limited(argv, resource.RLIMIT_FSIZE, 2048)
    assert ran.returncode == 1 and len(json.loads(ran.stdout)["findings"]) == 1
    assert f"cannot write {Path(tmp_path, 'run/report.html')}: File too large" in ran.stderr
    assert "Traceback" not in ran.stderr


def test_files_that_exceed_the_memory_limit_are_named_as_the_cause(tmp_path):
    argv = command(tmp_path, "--check", "test -s a", "--", "cp", "a", "b", setup="yes | head -c 400000000 > a")
    ran = limited(argv, resource.RLIMIT_AS, 1500 << 20)
    assert ran.returncode == 2 and "MB and a recording needs several times as much memory" in ran.stderr
    assert "Traceback" not in ran.stderr


def test_o_excl_without_o_creat_does_not_write_through_a_link_to_a_file_elsewhere(shell, tmp_path):
    (other := tmp_path / "other").write_text("mine\n")
    (link := tmp_path / "link").symlink_to(other)
    write = f"import os; os.write(os.open('{link}', os.O_WRONLY | os.O_EXCL), b'x')"
    verdict = shell("kill", f'{sys.executable} -S -c "{write}" && {SAFE}')
    assert (verdict["validity"], other.read_text()) == ("UNKNOWN", "mine\n")
