"""Exit status 1 means INVALID and nothing else: what a command does that cannot go on."""

from __future__ import annotations

import json
import os
import resource
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from seatrial.cli import parser as cli
from seatrial.harness.output.rundir import RunDirectory

LAUNCH = [sys.executable, "-c", "from seatrial.cli.launcher import main; main()"]
FULL = Path("/dev/full")


def stored(path: Path, *, events: int) -> Path:
    """A sound history of that length."""
    lines = []
    for index in range(events):
        kind = ("invoke", "ok")[index % 2]
        lines.append(
            {"index": index, "time_ns": index, "client": 0, "type": kind, "f": "write", "key": "x", "value": 1}
        )
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    return path


@pytest.mark.full
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_what_is_wrong_is_said_however_python_buffers(unbuffered: str) -> None:
    environment = {**os.environ, "PYTHONUNBUFFERED": unbuffered}
    done = subprocess.run([*LAUNCH, "run", "--nodes", "0"], env=environment, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (64, "seatrial: nodes = 0: a cluster has 1 to 50 nodes\n")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    "arguments", [["run", "--help"], ["serve", "--help"], ["list", "faults", "--json"]], ids=" ".join
)
def test_a_reader_who_has_seen_enough_ends_a_command_in_silence(arguments: list[str]) -> None:
    read, write = os.pipe()
    os.close(read)
    done = subprocess.run([*LAUNCH, *arguments], stdout=write, stderr=subprocess.PIPE, timeout=60, check=False)
    os.close(write)
    assert (done.returncode, done.stderr) == (128 + signal.SIGPIPE, b"")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.skipif(not FULL.exists(), reason="there is no /dev/full here")
@pytest.mark.parametrize("command", ["list", "check", "report", "sim"])
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_output_to_a_full_disk_is_unknown_and_reported_once(command, unbuffered, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONUNBUFFERED", unbuffered)
    history = stored(tmp_path / "history.jsonl", events=4)
    arguments = {
        "list": ["faults"],
        "check": [str(history)],
        "report": [str(tmp_path)],
        "sim": ["--level", "core", "--seed", "1", "--duration", "1s", "--trace"],
    }[command]
    with FULL.open("wb") as full:
        done = subprocess.run(
            [*LAUNCH, command, *arguments], stdout=full, stderr=subprocess.PIPE, text=True, timeout=60, check=False
        )
    assert done.returncode == 2
    said = done.stderr.splitlines()
    assert said[-1].endswith("standard output: No space left on device") and said.count(said[-1]) == 1


def test_a_ctrl_c_that_python_drops_comes_again() -> None:
    """At the start of a command, one in thirty met a callback of an import, and was lost there.  On a busy machine the
    thread that sends it again runs before the main one is back from that callback."""
    program = """
import signal, sys, threading, time
from seatrial.exit_status import run_command

start = threading.Thread.start

def and_runs_first(thread):
    start(thread)
    time.sleep(0.1)

threading.Thread.start = and_runs_first

class Dropped:
    def __del__(self):
        signal.raise_signal(signal.SIGINT)

def run():
    Dropped()
    time.sleep(60)

signal.signal(signal.SIGINT, signal.default_int_handler)
sys.exit(run_command(run))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=50, check=False)
    assert (done.returncode, done.stderr) == (
        2,
        "seatrial: interrupted; all started processes have been stopped\n",
    )


@pytest.mark.slow
def test_an_interrupt_after_the_command_has_finished_changes_nothing() -> None:
    program = """
import atexit, signal
from seatrial.cli.launcher import main

signal.signal(signal.SIGINT, signal.default_int_handler)
atexit.register(signal.raise_signal, signal.SIGINT)
main()
"""
    done = subprocess.run([sys.executable, "-c", program, "--version"], capture_output=True, text=True, timeout=50)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
@pytest.mark.full
def test_progress_that_finds_no_room_changes_no_verdict(tmp_path: Path) -> None:
    command = [*LAUNCH, "sim", "--level", "core", "--seeds", "2", "--duration", "1s", "--json"]
    with FULL.open("wb") as full:
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=full, timeout=60, check=False)
    assert (done.returncode, json.loads(done.stdout)["validity"]) == (0, "VALID")


@pytest.mark.parametrize("error", [RuntimeError("a bug"), MemoryError(), RecursionError(), AssertionError()], ids=repr)
def test_a_defect_of_ours_is_unknown_with_its_place(
    error: Exception, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def broken(*_: object, **__: object) -> int:
        raise error

    monkeypatch.setattr("seatrial.cli.check_command.check_command", broken)
    assert cli.run_arguments(["check", "x", "--json"]) == 2
    captured = capsys.readouterr()
    assert "internal error in Seatrial" in captured.err and "in broken" in captured.err
    assert json.loads(captured.out)["validity"] == "UNKNOWN"


def test_a_history_that_cannot_be_read_is_unknown_and_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.run_arguments(["check", str(tmp_path / "none"), "--json"]) == 2
    told = capsys.readouterr()
    assert told.err == f"seatrial: cannot check {tmp_path}/none: No such file or directory\n"
    assert json.loads(told.out)["validity"] == "UNKNOWN"


@pytest.mark.parametrize("below", ["a file", "a full disk"])
def test_a_run_directory_that_cannot_be_made_is_named(
    below: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    place = tmp_path / "file"
    place.touch()
    place = FULL if below == "a full disk" else place
    assert cli.run_arguments(["run", "--duration", "1s", "--out", str(place / "run")]) == 2
    assert f"{place}/run" in (said := capsys.readouterr().err) and "Not a directory" in said
    assert "Traceback" not in said


def test_what_a_full_disk_holds_of_a_history_are_whole_records(tmp_path: Path) -> None:
    """The limit on a file's size is the full disk that needs no privilege."""
    program = f"""
import resource
from pathlib import Path
from seatrial.history import Op, OpType
from seatrial.harness.output.rundir import CannotRecord, RecordWriter
resource.setrlimit(resource.RLIMIT_FSIZE, (1000, 1000))
writer = RecordWriter(Path({str(tmp_path / "history.jsonl")!r}))
for index in range(100):
    try:
        writer.write(Op(index=index, time_ns=index, client=index, type=OpType.INVOKE, f="read"))
    except CannotRecord as error:
        print(error.filename, error.strerror)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    history = RunDirectory(tmp_path).load_history()
    assert 10 < len(history) < 20
    assert done.stdout.splitlines() == [f"{tmp_path}/history.jsonl File too large"] * (100 - len(history))


def begun(directory: Path, *arguments: str) -> subprocess.Popen[str]:
    """A run that has some operations in its history."""
    process = subprocess.Popen(
        [*LAUNCH, "run", "--faults", "none", "--workload", "kv", "--duration", "1h", "--seed", "1", "--out", "my run",
         *arguments],
        cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.default_int_handler),  # not ignored, as by nohup
    )  # fmt: skip
    history = directory / "my run" / "history.jsonl"
    deadline = time.monotonic() + 60
    while not (history.exists() and history.stat().st_size > 5000):
        assert process.poll() is None and time.monotonic() < deadline
        time.sleep(0.02)
    return process


@pytest.mark.slow
@pytest.mark.full
def test_a_run_whose_disk_is_full_keeps_what_it_wrote_and_is_unknown(tmp_path: Path) -> None:
    process = begun(tmp_path, "--nodes", "1")
    resource.prlimit(process.pid, resource.RLIMIT_FSIZE, (20_000, 20_000))
    _, complaint = process.communicate(timeout=100)
    assert process.returncode == 2
    assert complaint.splitlines()[-2:] == [
        "UNKNOWN  the run's files are in 'my run'; `seatrial report 'my run'` checks them",
        "seatrial: my run/history.jsonl: File too large",
    ]
    assert len(RunDirectory(tmp_path / "my run").load_history()) > 50


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("signals", [["SIGTERM"], ["SIGINT", "SIGINT"]], ids="-".join)
def test_a_run_that_is_ended_early_says_where_its_files_are_and_can_be_judged(
    signals: list[str], tmp_path: Path
) -> None:
    process = begun(tmp_path, "--json")
    children = psutil.Process(process.pid).children(recursive=True)
    assert len(children) >= 4
    for name in signals:
        process.send_signal(signal.Signals[name])
        time.sleep(0.01)
    said, complaint = process.communicate(timeout=60)
    assert process.returncode == 2, complaint
    assert not psutil.wait_procs(children, timeout=20)[1]
    assert json.loads(said)["run_directory"] == "my run"
    assert "`seatrial report 'my run'` checks them" in complaint
    judged = subprocess.run([*LAUNCH, "report", "my run"], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert (judged.returncode, judged.stdout) == (0, "my run/report.html\n")
    summary = " ".join(judged.stderr.split())
    assert "passed linearizability (kv)" in summary and "the run was interrupted" in summary


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("name", ["SIGHUP", "SIGTERM"])
def test_a_cluster_ends_with_its_terminal(name: str) -> None:
    def heard() -> None:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)  # not ignored, as by nohup

    process = subprocess.Popen([*LAUNCH, "up"], stdout=subprocess.PIPE, text=True, preexec_fn=heard)
    assert process.stdout is not None
    while "Ctrl-C" not in (line := process.stdout.readline()):
        assert line
    children = psutil.Process(process.pid).children(recursive=True)
    assert len(children) >= 3
    process.send_signal(signal.Signals[name])
    assert process.wait(timeout=60) == 0
    assert not psutil.wait_procs(children, timeout=20)[1]
