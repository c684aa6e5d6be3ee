"""`stress --findings`: a stored failure is tried first, and an accepted one hides no other."""

import tomllib
from pathlib import Path
from xml.etree import ElementTree

import pytest

from seatrial.harness.search.findings.stored_findings import entries_of_stress, read_findings
from seatrial.stress.entries import Site, read_entries
from seatrial.stress.failures import Failure
from seatrial.stress.result import Place, StuckThreads, Symptom

RACE = (Path(__file__).parents[2] / "examples/flaky/commit_test.c").read_text()
ENTRY = """
[[test]]
title = "TestPut fails at a_test.go:3"
accepted = {accepted}
test = "TestPut"
case = "TestPut"
place = {{ symptom = "failure", file = "a_test.go", source = "t.Fatal(err)" }}
"""


def site_of(directory, lines, line, message="it failed"):
    directory.mkdir()
    (directory / "a_test.go").write_text("\n".join(lines) + "\n")
    return Site.of(Failure(message=message, location=Place("a_test.go", line)), None, str(directory))


@pytest.mark.parametrize(
    ("before", "line_before", "today", "line_today", "message", "is_covered"),
    [
        ("ab", 2, "xxxab", 5, "other words", True),
        ("ab", 2, "xab", 2, "it failed", False),
        ("ab", 2, "ac", 2, "it failed", False),
        ("aa", 1, "xxxaa", 4, "it failed", True),
        ("aa", 2, "xaa", 2, "it failed", False),
        ("aa", 1, "aaa", 1, "other words", False),
    ],
)
def test_a_line_is_recognized_by_its_text(tmp_path, before, line_before, today, line_today, message, is_covered):
    stored = site_of(tmp_path / "before", before, line_before)
    assert stored.covers(site_of(tmp_path / "today", today, line_today, message)) == is_covered


@pytest.mark.parametrize(("lines", "is_covered"), [((1, 2), True), ((1, 2, 3), True), ((1, 3), False), ((), False)])
def test_a_hang_is_recognized_by_the_lines_at_which_threads_wait(tmp_path, lines, is_covered):
    (tmp_path / "a.go").write_text("wg.Wait()\n<-first\n<-second\n")

    def hang_at(lines):
        waiting = [StuckThreads(waits_for="a channel", frames=(Place("a.go", line, "f"),)) for line in lines]
        stuck = (*waiting, StuckThreads(frames=(Place("a.go", 1, "spin"),)))
        return Site.of(Failure(message="", symptom=Symptom.DEADLOCK, stuck=stuck), None, str(tmp_path))

    assert hang_at((1, 2)).covers(hang_at(lines)) == is_covered


def test_both_commands_read_one_file(tmp_path):
    (file := tmp_path / "findings.toml").write_bytes(b"\xef\xbb\xbf" + ENTRY.format(accepted='"old"').encode())
    assert [entry.accepted for entry in read_entries(file).test] == ["old"]
    assert (read_findings(file), len(entries_of_stress(file))) == ([], 1)


@pytest.mark.parametrize(("accepted", "complaint"), [('"no"', "any text accepts it"), ("true", "accepted")])
def test_an_acceptance_without_a_reason_is_rejected(tmp_path, accepted, complaint):
    (file := tmp_path / "findings.toml").write_text(ENTRY.format(accepted=accepted))
    with pytest.raises(ValueError, match=complaint):
        read_entries(file)


@pytest.fixture
def found(project):
    """A project whose findings.toml has the race of its test, beside an entry of a search."""
    project.compile(RACE)
    project.write("given.toml", '[[finding]]\ntitle = "of a search"\n')
    result = project.stress("./test", runs=30, options=["--findings=given.toml", "--out=first", "-x"])
    project.write("findings.toml", Path(project.root, result["findings_file"]).read_text())
    return project


def accept_all(project):
    text = (project.root / "findings.toml").read_text()
    project.write("findings.toml", text.replace('accepted = ""', 'accepted = "an old race"'))


@pytest.mark.slow
@pytest.mark.full
def test_a_stored_failure_is_a_regression_test(found):
    stored = (found.root / "findings.toml").read_text()
    assert tomllib.loads(stored)["finding"] == [{"title": "of a search"}] and str(found.root) not in stored
    found.compile("\n\n" + RACE)
    again = found.stress("./test", runs=1, options=["--findings=findings.toml", "--out=second"])
    assert again["validity"] == "INVALID" and (found.root / "second/findings.toml").read_text() == stored
    found.compile(RACE.replace("== 9", ">= 0"))
    fixed = found.stress("./test", runs=1, options=["--findings=findings.toml"])
    assert fixed["validity"] == "VALID"
    assert [(entry["failed"], entry["schedules"]) for entry in fixed["entries"]] == [(0, 24)]


@pytest.mark.slow
@pytest.mark.full
def test_an_accepted_failure_passes_and_hides_no_other_place(found):
    accept_all(found)
    found.compile("\n\n" + RACE)
    options = ["--findings=findings.toml", "--junit=junit.xml", "-x"]
    accepted = found.stress("./test", runs=30, options=options)
    assert (accepted["validity"], accepted["cases"][0]["state"], accepted["findings"]) == ("VALID", "accepted", [])
    assert accepted["entries"][0]["failed"] > 0 and accepted["cases"][0]["schedules"] == 30
    assert "an old race" in ElementTree.parse(found.root / "junit.xml").find("*/skipped").get("message")
    assertion = "assert(get_commit_index() == 9);"
    found.compile(RACE.replace(assertion, f"{assertion}\nassert(get_commit_index() != 9);"))
    other = found.stress("./test", runs=30, options=options)
    assert [finding["source"] for finding in other["findings"]] == ["assert(get_commit_index() != 9);"]


@pytest.mark.slow
def test_a_command_in_which_only_an_accepted_failure_occurs_has_tested_nothing(project):
    project.compile("#include <assert.h>\nint main() {\nassert(0);\n}")
    project.stress("./test", options=["--out=first"])
    project.write("findings.toml", (project.root / "first/findings.toml").read_text())
    accept_all(project)
    result = project.stress("./test", options=["--findings=findings.toml"])
    assert (result["validity"], result["reason"][:18]) == ("UNKNOWN", "no test has passed")
