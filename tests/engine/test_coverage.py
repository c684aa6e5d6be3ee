"""The lines that the engine saw run are those that the compilers' own coverage tools report."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from tests import warm

from seatrial.engine.blocks.symbols import add_go_symbols
from seatrial.harness.trial.runners.coverage_command import coverage_command, coverage_field
from seatrial.harness.trial.settings.model import Trial

pytestmark = [pytest.mark.slow, pytest.mark.full]

PROGRAMS = Path(__file__).with_name("programs")
needs_go = pytest.mark.skipif(not shutil.which("go"), reason="go is not installed")


def lines_of(as_node, directory, *runs):
    """Return whether each line ran in any of the commands, according to the lcov file."""
    for number, command in enumerate(runs):
        (directory / f"run-{number}").mkdir()
        as_node(*command, preempt=False)[0].coverage.save(directory / f"run-{number}")
    assert coverage_command(directory, directory / "lcov.info") == 0
    text = (directory / "lcov.info").read_text()
    assert text.count("SF:") == 1
    return {int(line): ran == "1" for line, ran in re.findall(r"^DA:(\d+),(\d)$", text, re.MULTILINE)}


@pytest.mark.skipif(not shutil.which("gcov"), reason="gcov is not installed")
def test_the_lines_of_a_c_program_agree_with_gcov(as_node, tmp_path, capsys):
    program = tmp_path / "races"
    subprocess.run(["gcc", "-w", "-g", "-pthread", "-o", program, PROGRAMS / "races.c"], check=True)
    ours = lines_of(as_node, tmp_path, [program, "gap", "sound"], [program, "order", "sound"])
    assert re.search(r"never ran wake \(races\.c:\d+\), \d+ lines\n +work_in_two_processes", capsys.readouterr().out)
    subprocess.run(
        ["gcc", "-w", "--coverage", "-DROUNDS=3", "-pthread", "-o", "counted", PROGRAMS / "races.c"], cwd=tmp_path
    )
    for bug in ("gap", "order"):
        subprocess.run(["./counted", bug, "sound"], cwd=tmp_path, check=True)
    report = subprocess.run(["gcov", "--json-format", "--stdout", *tmp_path.glob("*.gcda")], capture_output=True)
    theirs = {line["line_number"]: line["count"] > 0 for line in json.loads(report.stdout)["files"][0]["lines"]}
    assert {line: ours.get(line) for line in theirs} == theirs


@pytest.fixture(scope="module")
def stripped_go(tmp_path_factory):
    program = tmp_path_factory.mktemp("go") / "races"
    subprocess.run(["go", "build", "-ldflags=-s -w", "-o", program, PROGRAMS / "races.go"], check=True)
    return program


@pytest.mark.external
@needs_go
def test_a_stripped_go_program_has_lines_too(as_node, stripped_go, tmp_path):
    source = (PROGRAMS / "races.go").read_text().splitlines()
    ours = lines_of(as_node, tmp_path, [stripped_go, "gap", "sound"])
    assert [source[line - 1].strip() for line, ran in ours.items() if not ran] == [
        "lock.Unlock()",
        "lock.Lock() // the gap",
    ]


@pytest.mark.external
@needs_go
@pytest.mark.parametrize("twin", ["sound", "buggy"])
@pytest.mark.sampled(1)
def test_the_lines_of_a_go_program_agree_with_its_own_coverage_tool(twin, as_node, stripped_go, tmp_path):
    ours = lines_of(as_node, tmp_path, [stripped_go, "gap", twin])
    shutil.copy(PROGRAMS / "races.go", tmp_path)
    steps = f"go build -cover races.go && GOCOVERDIR=. ./races gap {twin} && go tool covdata textfmt -i=. -o=profile"
    subprocess.run(steps, shell=True, cwd=tmp_path, check=True)
    blocks = re.findall(r":(\d+)\.\d+,(\d+)\.\d+ \d+ (\d+)$", (tmp_path / "profile").read_text(), re.MULTILINE)
    theirs = {}
    for first, last, count in blocks:  # A line in two blocks has run if either has.
        theirs |= {line: theirs.get(line, False) or count != "0" for line in range(int(first), int(last) + 1)}
    source = (PROGRAMS / "races.go").read_text().splitlines()
    statements = {line: ran for line, ran in ours.items() if not source[line - 1].strip().startswith("}")}
    assert {line: theirs.get(line) for line in statements} == statements


@pytest.mark.external
@needs_go
@pytest.mark.skipif(not shutil.which("gdb"), reason="gdb is not installed")
def test_gdb_finds_the_functions_of_a_stripped_go_program(stripped_go, tmp_path):
    copy = Path(shutil.copy(stripped_go, tmp_path))
    add_go_symbols(copy)
    done = subprocess.run(["gdb", "-nx", "-batch", "-ex=break 'main.add'", copy], capture_output=True, text=True)
    assert "Breakpoint 1 at 0x" in done.stdout, done


def test_a_program_that_has_changed_is_named_and_not_counted(as_node, tmp_path, capsys):
    for flags in (["-O0"], ["-O1"]):
        subprocess.run(["cc", "-w", "-g", "-pthread", *flags, "-o", tmp_path / "races", PROGRAMS / "races.c"])
        if flags == ["-O0"]:
            as_node(tmp_path / "races", "gap", "sound")[0].coverage.save(tmp_path)
    assert coverage_command(tmp_path, None) == 2
    assert "races has changed since the run" in capsys.readouterr().out


@pytest.mark.usefixtures("engine")
def test_the_page_of_a_search_lists_the_functions_that_never_ran(tmp_path):
    subprocess.run(["cc", "-w", "-g", "-pthread", "-o", tmp_path / "shelf", PROGRAMS / "shelf.c"], check=True)
    (tmp_path / "shelf.toml").write_text("""
        name = "shelf"
        command = ["{here}/shelf", "{peer_host}", "{peer_port}", "{data_dir}", "sound"]
        node_count = 1
        ports = { peer = 7320 }
        endpoints = { http = "http://{peer_address}" }
    """)
    options = "--system shelf.toml --env exact --workload set --seed 1 --out out --repeat 1 --faults kill --nodes 1"
    warm.run([*warm.SEATRIAL, "search", *options.split()], cwd=tmp_path, timeout=300)
    assert "<li><code>refuse_to_start (shelf.c:" in (tmp_path / "out" / "report.html").read_text()


def test_a_large_program_is_examined_only_on_request(as_node, tmp_path):
    subprocess.run(["cc", "-w", "-g", "-pthread", "-o", tmp_path / "races", PROGRAMS / "races.c"], check=True)
    as_node(tmp_path / "races", "gap", "sound")[0].coverage.save(tmp_path)
    unasked, asked = (
        coverage_field(tmp_path, Trial(system="races.toml"), lcov, code_bytes_max=1)["source_coverage"]
        for lcov in (None, tmp_path / "lcov.info")
    )
    assert "only with --lcov" in unasked["skipped"][0] and not unasked["never_ran"]
    assert asked["never_ran"] and not asked["skipped"]
