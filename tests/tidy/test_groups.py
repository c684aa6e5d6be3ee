"""CI omits a group of slow tests only when nothing that the group depends on has changed."""

import runpy
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
GROUPS = runpy.run_path(str(ROOT / "tests/groups.py"))
SOURCES = GROUPS["Selection"].of(ROOT).sources
FILES = ("tests/server/node/test_a.py", "tests/server/raft/test_b.py", "tests/simtest/core/test_c.py")


@pytest.mark.parametrize(
    ("changed", "needed"),
    [
        (None, FILES),
        (["src/seatrial/cli.py", "src/seatrial/server/DESIGN.md", "tests/harness/conftest.py"], ()),
        (["src/seatrial/server/raft/node.py"], FILES),
        (["src/seatrial/sim/world.py"], FILES[2:]),
        ([FILES[1]], FILES[1:2]),
        (["tests/server/node/conftest.py"], FILES[:1]),
        (["tests/server/node/cases/a.toml"], FILES[:1]),
        (["tests/server/conftest.py"], FILES[:2]),
    ],
)
def test_a_change_selects_the_tests_that_depend_on_it(changed, needed):
    selection = GROUPS["Selection"](SOURCES, changed)
    assert tuple(filter(selection.is_needed, FILES)) == needed
    assert selection.is_needed("tests/cli/test_in_no_group.py")


def test_an_unknown_base_leaves_the_changes_unknown():
    assert GROUPS["changed_since"]("0" * 40, ROOT) is None


def test_every_path_of_a_group_exists():
    paths = {*SOURCES, *(path for sources in SOURCES.values() for path in sources)}
    assert [path for path in paths if not (ROOT / path).exists()] == []


SUITE = """
import os, pytest

def test_quick(): pass
@pytest.mark.full
def test_long(): pass
@pytest.mark.skipif("INSTALLED" not in os.environ, reason="a program is missing")
@pytest.mark.parametrize("program", [os.environ.get("INSTALLED")])
def test_optional(program): pass
"""


@pytest.mark.slow
@pytest.mark.full
def test_the_remainder_has_the_tests_that_were_omitted_or_skipped(tmp_path):
    for name in ("conftest.py", "full_tier.txt", "nightly_tier.txt"):
        (tmp_path / name).write_text((ROOT / "tests" / name).read_text())
    (tmp_path / "test_suite.py").write_text(SUITE)
    (tmp_path / "test_module.py").write_text(
        "import os, pytest\nif 'INSTALLED' not in os.environ: pytest.skip(allow_module_level=True)\ndef test_in(): pass"
    )

    def passed(*arguments, **environment):
        command = [sys.executable, "-m", "pytest", "-q", "-rp", "-n", "1", *arguments]
        output = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout
        return {line.partition("::")[2] for line in output.splitlines() if line.startswith("PASSED")}

    assert passed("-m", "not full", "--record-skipped=skipped") == {"test_quick"}
    assert passed("--remainder=skipped", INSTALLED="yes") == {"test_long", "test_optional[yes]", "test_in"}
    assert passed("-m", "not full", "--resume=passed") == {"test_quick"}
    assert passed("--resume=passed") == {"test_long"}


@pytest.mark.parametrize(
    ("changed", "tests"),
    [
        ("src/seatrial/simtest/core/invariants.py", "tests/simtest/mutants/"),
        ("src/seatrial/checkers/base.py", "tests/simtest/mutants/"),
        ("requirements.lock", "tests/server/"),
        ("tests/conftest.py", "tests/server/"),
    ],
)
def test_a_group_runs_if_something_that_it_uses_changes(changed, tests):
    assert GROUPS["Selection"](SOURCES, [changed]).is_needed(tests)
