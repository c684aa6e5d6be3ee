"""An option that names an output file changes only the content there. No test here may name a real device."""

import json
import os
import shutil
import stat
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import click
import pytest
from tests import warm

from seatrial import output_files
from seatrial.cli.parser import command_line
from seatrial.cli.zoo import page as zoo_page
from seatrial.harness.output.report.html import write_page
from seatrial.output_files import obstacle_to_output, write_output
from seatrial.simtest.mutants.results import save_page

ROOT = Path(__file__).parents[2]
SIM = "--env sim --workload kv --faults none --duration 1s --rate 20 --seed 1"
EXACT = "--env exact --system shelf.toml --workload set --seed 1"
SEARCH = "--faults kill --repeat 1 --jobs 1 --seed 1"
# For each option: the text that its file must have, and the commands, of which the last gets the option.
OUTPUT_FILES = [
    ("check --report", "<html", ["check history.jsonl"]),
    ("check --report", "<html", [f"run {SIM} --out made", "check made"]),
    ("run --junit", "<testsuite", [f"run {SIM}"]),
    ("run --junit", "<testsuite", [f"run {SIM} --repeat 2 --jobs 1"]),
    ("search --junit", "<testsuite", [f"search {EXACT} {SEARCH}"]),
    ("merge --junit", "<testsuite", [f"search {EXACT} {SEARCH} --out made", "merge made"]),
    (
        "explore --junit",
        "<testsuite",
        ["explore --system planted_store.py:Store --faults kill --operations 3 --jobs 1"],
    ),
    ("stress --junit", "<testsuite", ["stress --runs 1 -- true"]),
    ("up --record", "seatrial-recording", ["up --system orders.toml --control 127.0.0.1:0 -- python3 smoke.py"]),
    ("run --lcov", "FNDA:", [f"run {EXACT} --faults none --duration 1s"]),
    ("search --lcov", "FNDA:", [f"search {EXACT} {SEARCH}"]),
    ("report --lcov", "FNDA:", [f"run {EXACT} --faults none --duration 1s --out made", "report made"]),
]
# Their commands install systems or run for minutes, so only the functions that write their pages are tested.
PAGES = {"zoo --save": lambda path: zoo_page.write(path, [], {}), "sim --save": lambda path: save_page([], path)}
NOT_OUTPUT_FILES = {
    *("--out", "--directory", "--resume", "--replay"),
    *("--system-binary", "--compose", "--plan", "--findings", "--users"),
}


@contextmanager
def link_to_a_pipe(directory):
    """Yield the link, and a list that has the text that was sent to the pipe once the block has ended."""
    os.mkfifo(pipe := directory / "pipe")
    (link := directory / "link").symlink_to("pipe")
    received = []
    with ThreadPoolExecutor() as pool, open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:  # noqa: PTH123
        with pipe.open("wb"):  # The reader sees the end only when this writer has gone too.
            os.set_blocking(reader.fileno(), True)
            reading = pool.submit(reader.read)
            yield link, received
        received.append(reading.result(60).decode())
    assert link.is_symlink() and pipe.is_fifo()


def test_every_option_with_a_path_is_in_a_table():
    commands = command_line().commands
    paths = [(name, one) for name in commands for one in commands[name].params if isinstance(one.type, click.Path)]
    options = {(name, one.opts[0]) for name, one in paths if isinstance(one, click.Option)}
    outputs = {f"{name} {option}" for name, option in options if option not in NOT_OUTPUT_FILES}
    assert outputs == {row[0] for row in OUTPUT_FILES} | PAGES.keys()


@pytest.mark.full
@pytest.mark.parametrize(("option", "text", "commands"), OUTPUT_FILES, ids=[row[0] for row in OUTPUT_FILES])
@pytest.mark.sampled(4)
def test_an_option_writes_through_a_link_and_a_pipe(option, text, commands, tmp_path, request):
    shutil.copytree(ROOT / "examples" / "orders", tmp_path, dirs_exist_ok=True)
    shutil.copy(ROOT / "tests/harness/explore/planted_store.py", tmp_path)
    write = {"client": 1, "op": "put", "key": "x", "value": 1, "start": 1, "end": 2}
    read = write | {"op": "get", "start": 3, "end": 4}
    (tmp_path / "history.jsonl").write_text(f"{json.dumps(write)}\n{json.dumps(read)}\n")
    if EXACT in commands[0]:
        from tests.harness.environments.exact.test_native_store import SYSTEM

        request.getfixturevalue("engine")
        (tmp_path / "shelf.toml").write_text(SYSTEM)
        source = shutil.copy(ROOT / "tests/engine/programs/shelf.c", tmp_path)
        subprocess.run(["cc", "-w", "-g", "-pthread", "-o", "shelf", source], cwd=tmp_path, check=True)
    *earlier, (command, *words) = map(str.split, commands)
    for one in earlier:
        warm.run([*warm.SEATRIAL, *one], cwd=tmp_path)
    with link_to_a_pipe(tmp_path) as (link, received):
        done = warm.run([*warm.SEATRIAL, command, option.split()[1], str(link), *words], cwd=tmp_path, merged=True)
    assert text in received[0], done.stdout
    assert "Traceback" not in done.stdout


@pytest.mark.parametrize("option", PAGES)
def test_a_page_that_is_updated_is_not_read_from_a_pipe(option, tmp_path):
    with link_to_a_pipe(tmp_path) as (link, received):
        PAGES[option](link)
    assert received[0].startswith("# ") and "\n| " in received[0]


def test_a_pipe_stays_a_pipe(tmp_path):
    content = "x" * (1 << 20)  # more than a pipe holds
    with link_to_a_pipe(tmp_path) as (link, received):
        write_output(link.resolve(), content)
    assert received == [content]


def test_a_pipe_without_a_reader_is_an_error(tmp_path, monkeypatch):
    monkeypatch.setattr(output_files, "READER_WAIT_S", 0)
    os.mkfifo(pipe := tmp_path / "pipe")
    with pytest.raises(OSError, match="no process opened this pipe"):
        write_output(pipe, "new")


@pytest.mark.parametrize("kind", ["symbolic", "dangling", "hard"])
def test_a_link_leads_to_the_new_content(kind, tmp_path):
    link, target = tmp_path / "link", tmp_path / "target"
    if kind != "dangling":
        target.write_text("a longer old text")
    (link.hardlink_to if kind == "hard" else link.symlink_to)(target)
    write_output(link, "new")
    assert target.read_text() == "new" and link.samefile(target)


def test_a_file_keeps_its_owner_its_mode_and_its_neighbors(tmp_path):
    file = tmp_path / "page"
    for path in (file, tmp_path / "page.tmp"):
        path.write_text("old")
    file.chmod(0o640)
    os.utime(file, (0, 0))
    if os.geteuid() == 0:
        os.chown(file, 1, 1)
    before = file.stat()
    write_output(file, "new")
    after = file.stat()
    assert (after.st_uid, after.st_gid, stat.S_IMODE(after.st_mode)) == (before.st_uid, before.st_gid, 0o640)
    assert after.st_mtime > 0
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"page": "new", "page.tmp": "old"}


def in_python(statements, path, **options):
    script = (
        f"import pathlib, resource, sys; from seatrial.output_files import *; path = Path(sys.argv[1]); {statements}"
    )
    return subprocess.run([sys.executable, "-B", "-c", script, path], stderr=subprocess.PIPE, check=False, **options)


def test_a_failed_write_leaves_the_old_file(tmp_path):
    (file := tmp_path / "page").write_text("old")
    done = in_python("resource.setrlimit(resource.RLIMIT_FSIZE, (9, 9)); write_output(path, 'x' * 99)", file)
    assert f"File too large: '{file}'" in done.stderr.decode()
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


def test_a_log_that_stdout_goes_to_is_not_truncated(tmp_path):
    (log := tmp_path / "log").write_text("earlier\n")
    (link := tmp_path / "link").symlink_to(log)
    with log.open("a") as stdout:
        in_python("print('first'); write_output(path, 'second')", link, stdout=stdout)
    assert log.read_text() == "earlier\nfirst\nsecond"


def test_a_link_in_a_run_directory_is_not_followed(tmp_path):
    (private := tmp_path / "private").write_text("old")
    (run := tmp_path / "run").mkdir()
    (run / "verdict.json").touch()
    (run / "check-report.html").symlink_to(private)
    write_page(run / "check-report.html", "new")
    assert (private.read_text(), (run / "check-report.html").read_text()) == ("old", "new")


def test_a_path_that_cannot_be_written_is_recognized_in_advance(tmp_path):
    (tmp_path / "link").symlink_to("absent/file")
    assert obstacle_to_output(tmp_path / "new") is None
    assert obstacle_to_output(tmp_path) == "it is a directory"
    assert obstacle_to_output(tmp_path / "link") == f"there is no directory {tmp_path / 'absent'}"
