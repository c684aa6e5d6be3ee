"""Run the commands of the example on openraft, whose build takes too long for the test of all pages."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs/guides/go-and-rust.md").read_text().partition("## An example on openraft")[2]
ENVIRONMENT = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
COMMANDS = re.findall(r"^\$ (.*)$", PAGE, flags=re.MULTILINE)


def run(command, directory, status=0):
    """Run a command of the page. It must succeed, or be INVALID if it switches the bug on."""
    done = subprocess.run(command, shell=True, cwd=directory, env=ENVIRONMENT, capture_output=True, text=True)
    assert done.returncode == (status or "unconfirmed_reads=true" in command), f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


def test_the_page_shows_the_system_file_as_it_is():
    (block,) = re.findall(r"```toml\n(.*?)```", PAGE, flags=re.DOTALL)
    assert block in (ROOT / "examples/openraft/store.toml").read_text()


@pytest.mark.slow
@pytest.mark.external
def test_a_scenario_runs_in_go_test(tmp_path):
    if shutil.which("go") is None:
        pytest.skip("this example requires Go")
    run("seatrial examples", tmp_path)
    directory = tmp_path / "examples/scenario-go"
    assert "PASS" in run("go test", directory)
    assert "lost-write" in run("SEATRIAL_OPTIONS=optimistic-writes=true go test -run Uncommitted", directory, status=1)


@pytest.mark.slow
@pytest.mark.external
def test_the_guide_to_message_filters_works(tmp_path):
    if shutil.which("go") is None:
        pytest.skip("this example requires Go")
    page = (ROOT / "docs/guides/message-filters.md").read_text()
    (tmp_path / "appends.toml").write_text(re.search(r"(?s)```toml\n(.*?)```", page)[1])
    test = re.search(r"(?s)```python\n(.*?)```", page)[1]
    (tmp_path / "test_async.py").write_text(test)
    (tmp_path / "test_plain.py").write_text(re.sub("async |await ", "", test))
    plan, tests = re.findall(r"(?m)^\$ (.*)$", page)
    assert "took effect: messages 1/1" in run(plan, tmp_path)
    assert run(tests, tmp_path).count("'held'") == 2


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(1800)
def test_the_tutorial_works_from_the_build_to_the_debugger(tmp_path):
    if not (shutil.which("cargo") and shutil.which("gdb")):
        pytest.skip("the tutorial requires cargo and gdb")
    run(COMMANDS[0], tmp_path)
    directory = tmp_path / COMMANDS[1].removeprefix("cd ")
    for command in COMMANDS[2:]:
        if command.startswith("seatrial debug"):
            steps = [word for step in re.findall(r"^\(gdb\) (.*)$", PAGE, flags=re.MULTILINE) for word in ("-ex", step)]
            assert '$1 = "kv.' in run(f"{command} -- -batch {shlex.join(steps)}", directory)
        else:
            run(command, directory)
    planted = "SEATRIAL_OPTIONS=optimistic_writes=true cargo test --test raft uncommitted"
    assert "lost-write" in run(planted, directory, status=101)
