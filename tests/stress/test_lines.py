"""The verdicts of `stress` on programs whose lines are places, and on those whose lines cannot be."""

import sys

import pytest
from tests.engine.test_lines import GAP_LINE, REGISTRY
from tests.stress.test_tools import needs

pytestmark = [pytest.mark.slow, pytest.mark.full]
PYTHON = (sys.executable, "-S", "case.py")


def test_a_race_is_shrunk_to_its_line_and_verified_after_that_has_moved(project):
    project.write("case.py", REGISTRY)
    (finding,) = project.stress(*PYTHON, runs=30, options=["-x", "--out=found"])["findings"]
    assert [int(hold["place"]["line"]) for hold in finding["holds"]] == [GAP_LINE]
    project.write("case.py", "\n" * 40 + REGISTRY)
    assert project.result("verify", "found/1")["validity"] == "INVALID"
    project.write("case.py", "\n" * 40 + REGISTRY.replace('"fixed" in', '"fixed" not in'))
    assert project.result("verify", "found/1")["validity"] == "VALID"


def test_threads_whose_lines_cannot_be_held_have_no_verdict(project):
    project.write("case.py", REGISTRY)
    assert project.stress(*PYTHON, "fixed")["validity"] == "VALID"
    result = project.stress("env", "-i", *PYTHON, "fixed")
    assert result["validity"] == "UNKNOWN"
    assert "could not be held at their lines in Python, because it did not load" in result["reason"]


@pytest.mark.external
def test_the_calls_of_node_are_enough_and_the_summary_says_so(project):
    needs("node")
    result = project.stress("node", "-e", "require('node:fs/promises').writeFile('file', '')")
    assert result["validity"] == "VALID"
    assert "Node.js has one thread of JavaScript, so it was held only at its system calls" in result["notes"]
