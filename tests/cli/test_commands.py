"""The commands' exit statuses, and what they print where."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from seatrial import __version__
from seatrial.cli.parser import run_arguments

GOOD = [
    {"index": 0, "time_ns": 0, "client": 0, "type": "invoke", "f": "write", "key": "x", "value": 1},
    {"index": 1, "time_ns": 1, "client": 0, "type": "ok", "f": "write", "key": "x", "value": 1},
    {"index": 2, "time_ns": 2, "client": 0, "type": "invoke", "f": "read", "key": "x"},
    {"index": 3, "time_ns": 3, "client": 0, "type": "ok", "f": "read", "key": "x", "value": 1},
]
BAD = [*GOOD[:3], GOOD[3] | {"value": None}]


def stored(path: Path, lines: list[dict[str, object]]) -> str:
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    return str(path)


@pytest.mark.parametrize(("lines", "status", "validity"), [(GOOD, 0, "VALID"), (BAD, 1, "INVALID")])
def test_check_exits_with_the_verdict(
    lines: list[dict[str, object]], status: int, validity: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = stored(tmp_path / "history.jsonl", lines)
    assert run_arguments(["check", path, "--model", "kv"]) == status
    assert capsys.readouterr().out.startswith(validity)
    assert run_arguments(["check", path, "--model", "kv", "--json"]) == status
    assert json.loads(capsys.readouterr().out)["validity"] == validity


@pytest.mark.parametrize(
    ("limit", "status", "said"),
    [
        (["--time-limit", "0s"], 2, "out of time (limit 0 s)"),
        (["--memory-limit", "1MB"], 2, "out of memory (limit 1 MB)"),
        (["--time-limit", "1h", "--memory-limit", "64GiB"], 1, "nonlinearizable"),
    ],
)
def test_a_check_past_its_limits_is_unknown_and_says_which(
    limit: list[str], status: int, said: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_arguments(["check", stored(tmp_path / "history.jsonl", BAD), *limit]) == status
    assert said in capsys.readouterr().out


def test_a_history_is_judged_by_a_checker_of_ones_own(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "mine.py").write_text(
        "from seatrial.api import linearizable\n"
        "def register(state, f, value, answer):\n"
        "    return value if f == 'write' else state if answer in (state, ...) else None\n"
        "mine = linearizable(register, None)\n"
    )
    for lines, status in ((GOOD, 0), (BAD, 1)):
        path = stored(tmp_path / "history.jsonl", lines)
        assert run_arguments(["check", path, "--checker", f"{tmp_path}/mine.py:mine"]) == status
    assert "    step 1: line 1, client 0: write(1) → 1; state 1\n    refused: line 3," in capsys.readouterr().out
    assert run_arguments(["check", path, "--checker", f"{tmp_path}/mine.py:mien"]) == 64
    assert "there is no name 'mien'" in capsys.readouterr().err


def test_a_history_that_cannot_be_read_is_unknown_with_its_line(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("{}\n")
    assert run_arguments(["check", str(path)]) == 2
    assert "history.jsonl:1" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["check", "x", "--model", "nonsense"], "no model 'nonsense'"),
        (["check", "x", "--memory-limit", "much"], "is not a size"),
        (["run", "--duration", "soon"], "not a duration"),
        (["run", "--nodes", "0"], "1 to 50 nodes"),
        (["run", "--faults", "gremlins"], "no fault 'gremlins'"),
        (["run", "--workload", "gremlins"], "no workload 'gremlins'"),
        (["run", "--system", "gremlins"], "no system 'gremlins'"),
        (["run", "--option", "unsafe"], "KEY=VALUE"),
        (["run", "--etcd-version", "3.5.1", "--system", "own"], "--system etcd"),
        (["run", "--no-such-option"], "no-such-option"),
        (["list", "gremlins"], "no list of 'gremlins'"),
        (["gremlins"], "gremlins"),
    ],
)
def test_bad_usage_exits_with_64_and_says_what_there_is(
    arguments: list[str], said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    assert run_arguments(arguments) == 64
    captured = capsys.readouterr()
    assert said in captured.err
    assert captured.out == ""
    assert list(tmp_path.iterdir()) == [], "nothing is left behind by a command that could not begin"


@pytest.mark.parametrize(
    "command", ["list systems", "run --system builtin --env sim --dry-run", "run --system biultin"]
)
def test_the_output_names_the_built_in_server_as_the_manual_does(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    run_arguments(command.split())
    words = "".join(capsys.readouterr()).replace(",", " ").replace("'", " ").replace("your own", "").split()
    assert "builtin" in words and "own" not in words


@pytest.mark.parametrize("what", ["systems", "faults", "workloads", "checkers", "environments"])
def test_list_prints_a_line_each(what: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_arguments(["list", what]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert run_arguments(["list", what, "--json"]) == 0
    assert len(json.loads(capsys.readouterr().out)) == len(lines) > 1


@pytest.mark.slow
@pytest.mark.parametrize("command", ["run", "up", "serve", "check", "proxy", "list", "report"])
@pytest.mark.full
def test_every_command_has_its_help(command: str) -> None:
    program = [sys.executable, "-c", "from seatrial.cli.launcher import main; main()", command, "--help"]
    done = subprocess.run(program, capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode == 0
    assert "usage" in done.stdout.lower()


def test_the_version_and_the_help_are_printed(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_arguments(["--version"]) == 0
    assert capsys.readouterr().out == f"seatrial {__version__}\n"
    assert run_arguments([]) == 64
    assert capsys.readouterr().out.startswith("Usage: seatrial [OPTIONS] COMMAND")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "said"),
    [(["runn"], "'run'"), (["serve", "--node-idd", "1"], "--node-id?"), (["proxy", "--lisen=x"], "--listen?")],
)
def test_a_misspelt_word_is_told_with_the_right_one_in_unbuffered_python_too(arguments: list[str], said: str) -> None:
    program = [sys.executable, "-m", "seatrial", *arguments]
    environment = os.environ | {"PYTHONUNBUFFERED": "1"}
    done = subprocess.run(program, capture_output=True, text=True, timeout=60, check=False, env=environment)
    assert done.returncode == 64
    assert f"id you mean {said}" in done.stderr


@pytest.mark.slow
def test_a_trial_files_options_are_kept_where_no_others_are_given(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """They were lost: a repeatable option that nobody gave counted as an empty one."""
    (tmp_path / "trial.toml").write_text("options = { durabilty = 'os' }\n")
    assert run_arguments(["run", str(tmp_path / "trial.toml"), "--out", str(tmp_path / "run")]) == 64
    assert "did you mean 'durability'" in capsys.readouterr().err


def test_python_without_assertions_is_refused() -> None:
    program = [sys.executable, "-O", "-c", "from seatrial.cli.launcher import main; main()", "list", "faults"]
    done = subprocess.run(program, capture_output=True, text=True, timeout=30, check=False)
    assert done.returncode != 0
    assert "assertions" in done.stderr


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("arguments", "begun"),
    [
        (["sim", "--level", "core", "--seeds", "1000000"], "1,000,000 seeds"),
        (["sim", "--seeds", "1000000"], "1,000,000 seeds"),
        (["sim", "--level", "core", "--mutant", "all"], "found"),
        (["run", "--faults", "none", "--env", "sim", "--duration", "1h", "--seed", "7"], "under load"),
        (["run", "--faults", "none", "--nodes", "1", "--duration", "1h", "--seed", "7"], "under load"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else None,
)
def test_an_interrupt_is_one_line_its_own_exit_status_and_leaves_nothing(
    arguments: list[str], begun: str, tmp_path: Path
) -> None:
    """As a terminal does it: the whole process group hears of it."""
    said = tmp_path / "stderr"
    with said.open("wb") as stderr:
        process = subprocess.Popen(
            [sys.executable, "-c", "from seatrial.cli.launcher import main; main()", *arguments],
            stdout=stderr, stderr=stderr, cwd=tmp_path, process_group=0,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.default_int_handler),  # not ignored, as by nohup
        )  # fmt: skip
    deadline = time.monotonic() + 120
    # A mutant search prints each result after one worker has exited and before the next one starts.
    while begun not in said.read_text() or not (children := psutil.Process(process.pid).children(recursive=True)):
        assert process.poll() is None and time.monotonic() < deadline, said.read_text()
        time.sleep(0.02)
    os.killpg(process.pid, signal.SIGINT)
    assert process.wait(timeout=60) == 2, said.read_text()
    _, alive = psutil.wait_procs(children, timeout=20)
    assert not alive
    lines = said.read_text().splitlines()
    assert lines[-1] == "seatrial: interrupted; all started processes have been stopped"
    assert sum("interrupt" in line.lower() or "Error" in line or "Traceback" in line for line in lines) == 1, lines
