"""A test's marks decide when it runs."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.full]
CONFTEST = Path(__file__).resolve().parents[1] / "conftest.py"
SUITE = """
import os, pytest

def test_quick(): pass
@pytest.mark.full
def test_long(): pass
@pytest.mark.skipif("INSTALLED" not in os.environ, reason="a program is missing")
@pytest.mark.parametrize("program", [os.environ.get("INSTALLED")])
def test_optional(program): pass
"""


SAMPLED = """
import pytest

def test_quick(): pass
@pytest.mark.sampled
@pytest.mark.parametrize("number", range(200))
def test_long(number): pass
"""


def test_the_remainder_has_the_tests_that_were_omitted_or_skipped(tmp_path):
    shutil.copy(CONFTEST, tmp_path)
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


def test_the_sample_changes_only_with_the_server(tmp_path):
    tests, server = tmp_path / "tests", tmp_path / "src/seatrial/server"
    tests.mkdir()
    server.mkdir(parents=True)
    shutil.copy(CONFTEST, tests)
    (tests / "test_suite.py").write_text(SAMPLED)

    def selected(*arguments):
        command = [sys.executable, "-m", "pytest", "-q", "--collect-only", *arguments]
        output = subprocess.run(command, cwd=tests, capture_output=True, text=True).stdout
        return {line.partition("::")[2] for line in output.splitlines() if line.startswith("test_suite.py::")}

    assert selected("-m", "not full") == {"test_quick"}
    sample = selected("--sample=10")
    assert "test_quick" in sample and 5 < len(sample) < 50
    (server.parent / "cli.py").write_text("changed = True")
    assert selected("--sample=10") == sample
    (server / "node.py").write_text("changed = True")
    assert selected("--sample=10") != sample
