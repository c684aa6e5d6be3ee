"""Every test is in one suite, and suites.toml, ci.txt and CONTRIBUTING.md agree with the tree."""

import re
import shutil
import subprocess
import sys
from collections import defaultdict

import pytest
from tests.suites import table
from tests.suites.table import ROOT, TESTS, Suite

SUITES = table.read_suites()
SOURCE = ROOT / "src/seatrial"


def stale(patterns):
    """Return the patterns whose file or test does not exist. The plugin checks the names of cases."""
    files = table.test_files()

    def exists(pattern):
        path, *names = pattern.partition("[")[0].split("::")
        if not names:
            return any(table.matches(path, file) for file in files)
        if path not in files:
            return False
        defined = re.findall(r"(?:def|class) (\w+)", (TESTS / path).read_text())
        return any(table.matches(names[-1], name) for name in defined)

    return [pattern for pattern in patterns if not exists(pattern)]


def test_every_test_file_has_a_suite():
    owners = table.owners_of_patterns(SUITES)
    assert [file for file in table.test_files() if not table.look_up(file, owners)] == [], "add it to suites.toml"


def test_two_suites_cannot_have_the_same_tests():
    suite = Suite(sources=[], tests=["cli"], cpu_s=1)
    with pytest.raises(ValueError, match="cli is in two suites: a and b"):
        table.owners_of_patterns({"a": suite, "b": suite})


def test_no_entry_is_stale():
    assert stale(table.owners_of_patterns(SUITES)) == [], "update tests/suites.toml"
    assert stale(table.read_ci_selection()) == [], "update tests/ci.txt"
    gone = ["tid", "tidy/test_gone.py", "tidy/test_suites.py::test_no_entry"]
    assert stale(gone) == gone


def test_every_source_exists_and_every_module_has_a_suite():
    for source in {source for suite in SUITES.values() for source in suite.sources}:
        assert any(SOURCE.glob(source)) or (ROOT / source).exists(), source
    for module in SOURCE.rglob("[!_]*.py"):
        assert table.suites_for_file(str(module.relative_to(ROOT)), SUITES), f"add {module} to suites.toml"


def test_ci_runs_long_tests_of_every_suite():
    owners = table.owners_of_patterns(SUITES)
    selected = [pattern for pattern, is_selected in table.read_ci_selection().items() if is_selected]
    assert {table.look_up(pattern, owners) for pattern in selected} == set(owners.values())


def test_contributing_has_the_table_of_suites():
    names_by_sources = defaultdict(list)
    for name, suite in SUITES.items():
        names_by_sources[tuple(suite.sources)].append(name)
    shown = {}
    for row in re.findall(r"^\| (`.*) \|$", (ROOT / "CONTRIBUTING.md").read_text(), flags=re.MULTILINE):
        names, _, sources = row.replace("`", "").split(" | ")
        shown[tuple(sources.split(", "))] = names.split(", ")
    assert shown == names_by_sources


@pytest.mark.parametrize(
    ("test", "expected"),
    [
        ("sim/test_b.py::test_x", "directory"),
        ("simtest/test_b.py::test_x", None),
        ("sim/test_a.py::test_x[1]", "test"),
        ("sim/test_a.py::test_xy", "directory"),
        ("sim/test_a.py::test_x[long-1]", "case"),
    ],
)
def test_the_longest_pattern_decides_and_matches_whole_names(test, expected):
    patterns = {"sim/test_a.py::test_x": "test", "sim/test_a.py::test_x[long-*]": "case", "sim": "directory"}
    assert table.look_up(test, patterns) == expected


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("src/seatrial/harness/explore/run.py", {"explore"}),
        ("tests/engine/test_bundle.py", {"engine-replay"}),
        ("tests/harness/environments/exact/conftest.py", {"engine", "engine-replay"}),
        ("CHANGELOG.md", set()),
    ],
)
def test_a_changed_file_names_its_suites(path, expected):
    assert table.suites_for_file(path, SUITES) == expected


@pytest.mark.slow
@pytest.mark.full
class TestTheCommand:
    TABLE = """
a = { sources = [], cpu_s = 100, workers = 1, tests = ["test_a.py"] }
b = { sources = [], cpu_s = 100, workers = 0, tests = ["test_a.py::test_fails"] }
c = { sources = [], cpu_s = 100, commands = ["false", "true"] }
"""
    EXAMPLES = """
import subprocess, sys
def test_computes(): subprocess.run([sys.executable, "-c", "import time\\nwhile time.process_time() < 0.3: pass"])
def test_fails(): assert False
"""

    @pytest.fixture
    def run(self, tmp_path):
        shutil.copytree(TESTS / "suites", tmp_path / "tests/suites")
        (tmp_path / "tests/suites.toml").write_text(self.TABLE)
        (tmp_path / "tests/test_a.py").write_text(self.EXAMPLES)
        command = [sys.executable, "-m", "tests.suites", "run"]
        return lambda *words: subprocess.run([*command, *words], cwd=tmp_path, capture_output=True, text=True)

    def test_each_suite_has_its_own_tests_result_and_times(self, run, tmp_path):
        done = run("*")
        assert done.returncode == 1
        assert re.findall(r"^\w+  \w(?=:)", done.stdout, flags=re.MULTILINE) == ["passed  a", "FAILED  b", "FAILED  c"]
        _, line = (tmp_path / ".venv/times/a.tsv").read_text().splitlines()
        cpu_s, _, test = line.split("\t")
        assert test == "tests/test_a.py::test_computes"
        assert float(cpu_s) > 0.25, "the child's CPU time counts"

    def test_a_stale_case_fails_ci(self, run, tmp_path):
        (tmp_path / "tests/ci.txt").write_text("test_a.py::test_computes[gone]\n")
        done = run("ci", "-n1")
        assert done.returncode == 1
        assert "no test matches test_a.py::test_computes[gone]" in done.stdout
