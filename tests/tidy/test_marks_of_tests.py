"""A test's marks decide when it runs."""

import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from tests import warm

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

VARIANTS = """
import pytest

def variants(group, count):
    return [pytest.param(f"{group}-{number}", marks=pytest.mark.variant(group)) for number in range(count)]

@pytest.mark.parametrize("case", [*variants("many", 9), *variants("few", 2), "always-1", "always-2"])
def test_case(case): pass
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


def test_a_sample_keeps_one_in_four_variants_and_one_of_each_group(tmp_path):
    shutil.copy(CONFTEST, tmp_path)
    (tmp_path / "test_suite.py").write_text(VARIANTS)
    output = warm.run([*warm.PYTEST, "-q", "--collect-only", "--sample=40"], cwd=tmp_path, check=True).stdout
    assert Counter(re.findall(r"test_case\[([a-z]+)", output)) == {"many": 3, "few": 1, "always": 2}


def test_each_test_is_in_one_shard(tmp_path):
    shutil.copy(CONFTEST, tmp_path)
    (tmp_path / "test_suite.py").write_text(SAMPLED)

    def tests_of(shard):
        command = [sys.executable, "-m", "pytest", "-q", "--collect-only", "--shard", shard]
        output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True).stdout
        return {line for line in output.splitlines() if line.startswith("test_suite.py::")}

    first, second = tests_of("1/2"), tests_of("2/2")
    assert (sorted([len(first), len(second)]), len(first | second)) == ([100, 101], 201)


def test_the_sample_changes_with_each_commit_and_its_seed_repeats_it(tmp_path, monkeypatch):
    if shutil.which("git") is None:
        pytest.skip("git is not installed")
    monkeypatch.delenv("SEATRIAL_SAMPLE_SEED", raising=False)
    shutil.copy(CONFTEST, tmp_path)
    (tmp_path / "test_suite.py").write_text(SAMPLED)

    def commit():
        author = ("-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgsign=false")
        dates = dict.fromkeys(("GIT_AUTHOR_DATE", "GIT_COMMITTER_DATE"), "2020-01-01T00:00:00Z")
        for words in (["init", "-q"], [*author, "commit", "-q", "--allow-empty", "-m", "empty"]):
            subprocess.run(["git", *words], cwd=tmp_path, env={"PATH": os.environ["PATH"], **dates}, check=True)

    def selected(*arguments):
        command = [sys.executable, "-m", "pytest", "-q", "--collect-only", *arguments]
        output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True).stdout
        tests = {line.partition("::")[2] for line in output.splitlines() if line.startswith("test_suite.py::")}
        return tests, output

    commit()
    assert selected("-m", "not full")[0] == {"test_quick"}
    sample, output = selected("--sample=10")
    assert "test_quick" in sample and 5 < len(sample) < 50
    commit()
    assert selected("--sample=10")[0] != sample
    monkeypatch.setenv("SEATRIAL_SAMPLE_SEED", output.partition("SEATRIAL_SAMPLE_SEED=")[2].split()[0])
    assert selected("--sample=10")[0] == sample
