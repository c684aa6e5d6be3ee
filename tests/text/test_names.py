"""The registry has an entry for each name that Seatrial can print, and the commands show those entries."""

import ast
import json
import re
import tomllib
from pathlib import Path

import pytest

import seatrial
from seatrial.checkers.problems import Doubt, DoubtKind
from seatrial.checkers.stops import StopKind
from seatrial.checkers.txn import levels
from seatrial.cli.parser import run_arguments
from seatrial.cli.schema_command import SCHEMAS, described_keys, keys_in
from seatrial.harness.drivers.toml_schema import load
from seatrial.harness.explore.records import Harm
from seatrial.harness.output.report.life import Rule
from seatrial.harness.output.report.summary import RunSummary, remedy_for
from seatrial.text.names import registry

SOURCE = Path(seatrial.__file__).parent
ANOMALIES = registry.by_name(registry.anomalies())
# The calls that name an anomaly, with the position of that argument unless it is the keyword `name`.
REPORTERS = {"Anomaly": 0, "Violation": 0, "Signature": 0, "_anomaly": 0, "located": 1, "report": 0}
# These names are put together from parts, or are keys of a table.
COMPUTED = """term-went-back commit-index-went-back applied-index-went-back poll-skip int-poll-skip nonmonotonic-poll
    int-nonmonotonic-poll lost invented unexpected duplicated reordered early went-back wrong-value never-completes
    rejected-but-applied stray-effect check-failed different-answers unreplicated-change answer-changed
    unreadable-object unstable-answer list-rearranged read-your-writes monotonic-reads monotonic-writes
    writes-follow-reads monotonic-tail stale-tail early-event unordered-event repeated-event torn-revision
    missing-event differing-event invented-event wrong-revision"""
NAME = re.compile(r"[a-zG][a-z0-9]*(-[a-z0-9]+)*")
REPORTING_PACKAGES = ("checkers", "applications", "harness", "simtest", "sim", "pytest_plugin", "scenario", "systems")


def reported_names(tree: ast.Module, constants: dict[str, str], *, is_checker: bool) -> set[str]:
    """Return the names that a module passes to a reporter, or that a checker returns together with a message."""
    named: list[ast.expr] = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            called = ast.unparse(node.func).rpartition(".")[2]
            if ast.unparse(node.func) == "found.add":
                named += node.args[:1] if len(node.args) > 1 else []
            elif called in REPORTERS and (called != "report" or is_checker) and len(node.args) != 1:
                named += node.args[REPORTERS[called] :][:1] + [one.value for one in node.keywords if one.arg == "name"]
            elif called == "Signature":
                named += node.args
        elif is_checker and isinstance(node, ast.Return | ast.Yield) and isinstance(node.value, ast.Tuple):
            named += [one for one in node.value.elts[:1] if isinstance(one, ast.Constant) and "-" in str(one.value)]
    texts = (one.value if isinstance(one, ast.Constant) else constants.get(ast.unparse(one)) for one in named)
    return {text for text in texts if isinstance(text, str) and NAME.fullmatch(text)}


def constants_in(tree: ast.Module) -> dict[str, str]:
    assignments = [one for one in tree.body if isinstance(one, ast.AnnAssign) and isinstance(one.value, ast.Constant)]
    return {ast.unparse(one.target): one.value.value for one in assignments}


def test_the_scan_finds_a_new_anomaly_in_each_form():
    tree = ast.parse(
        'NEW: Final = "a-a"\ndef check():\n Anomaly(name=NEW)\n found.add("b", message, op)\n seen.add("no")\n'
        ' Problem(signature=Signature("c-c"))\n yield "d-d", message'
    )
    assert reported_names(tree, constants_in(tree), is_checker=True) == {"a-a", "b", "c-c", "d-d"}


@pytest.mark.full
def test_each_anomaly_in_the_source_has_an_entry():
    paths = [path for package in REPORTING_PACKAGES for path in (SOURCE / package).rglob("*.py")]
    paths.remove(SOURCE / "checkers/linear/unique_values.py")  # Its `Violation` is a step of a proof, and is not shown.
    trees = {path: ast.parse(path.read_text()) for path in paths}
    constants = {name: value for tree in trees.values() for name, value in constants_in(tree).items()}
    found = set()
    for path, tree in trees.items():
        is_checker = "formats" not in path.parts and bool({"checkers", "simtest", "simulated"} & set(path.parts))
        found |= reported_names(tree, constants | constants_in(tree), is_checker=is_checker)
    assert {"lost-write", "negative-balance", "process-crashed", "out-of-bounds", "election-safety"} <= found
    assert sorted(found - ANOMALIES.keys()) == [], "add these to src/seatrial/text/names/anomalies.toml"


def test_the_tables_of_anomalies_and_rules_have_entries():
    with_order = [name + suffix for name in levels._WITH_ORDER for suffix in (levels.PROCESS, levels.REALTIME)]
    assert not {*levels.ANOMALIES, *with_order, *Harm, *COMPUTED.split()} - ANOMALIES.keys()
    assert {rule.name for rule in registry.rules()} == set(Rule)


def test_each_kind_of_doubt_has_an_entry_and_the_remedy_follows_its_subject():
    assert not {*DoubtKind, *StopKind} - registry.by_name(registry.doubts()).keys()
    lost, undecided = Doubt(DoubtKind.INCOMPLETE, "", StopKind.NODE_LOST), Doubt(DoubtKind.UNDECIDED, "", "set")
    assert "--env local" in RunSummary.not_run("it cannot run under the engine", "engine").remedy
    assert "seatrial doctor" in RunSummary.not_run("no such program").remedy
    assert remedy_for([undecided, lost]) == remedy_for([lost]) != remedy_for([undecided]) != ""
    assert remedy_for([Doubt(DoubtKind.HOST, "starved of CPU: use a lower --rate", "harness-kept-up")]) == ""


def test_each_label_of_a_summary_has_an_entry():
    pattern = re.compile(r'(?:Paragraph|report\.add|\b(?:format_)?rows?)\(\s*"([a-z][a-z ]*)"')
    paths = [*(SOURCE / "cli").rglob("*.py"), *(SOURCE / "harness").glob("[os]*/**/*.py")]
    used = {label for path in paths for label in pattern.findall(path.read_text())}
    assert {"replay", "warning", "problem"} <= used
    assert not used - registry.by_name(registry.labels()).keys(), "add these to src/seatrial/text/names/labels.toml"


def test_each_key_of_a_system_file_has_one_entry_which_describes_it_in_the_schema():
    names = [name for entry in registry.system_keys() for name in entry.names]
    keys = dict(keys_in(SCHEMAS["system"]()))
    assert sorted(names) == sorted(keys), "update src/seatrial/text/names/keys.toml"
    assert "no leader" in keys["leaderless"]["description"]
    assert all(entry.default for entry in described_keys())


def test_the_example_of_each_key_is_valid_and_sets_that_key(tmp_path):
    for entry in (entry for entry in registry.system_keys() if entry.example):
        *tables, key = entry.name.replace("*", "any").split(".")
        text = f"[{'.'.join(tables)}]\n{entry.example}" if tables else entry.example
        assert key in tomllib.loads(entry.example)
        (tmp_path / "system.toml").write_text(text)
        problems = load(tmp_path / "system.toml", needs_peer=False).problems
        assert not [one for one in problems if re.search("must be|there is no key", one)], entry.name


def test_the_keys_that_an_anomaly_recommends_exist():
    keys = {name.rpartition(".")[2] for name in registry.by_name(registry.system_keys())} | {"sessions"}
    for entry in registry.anomalies():
        assert set(re.findall(r"`(\w+) = ", entry.switch + entry.imitations)) <= keys, entry.name


@pytest.mark.parametrize(
    ("name", "texts"),
    [
        ("lost-write", ["an anomaly", "**Usual causes:**", "imitate", "survives_on_all_nodes"]),
        ("G2-item-realtime", ["# `G2-item-realtime`", "write skew"]),
        ("majority-stalls", ["majority_serves = false"]),
        ("sync-before-acknowledging", ["before a majority had synced it"]),
        ("leaderless", ["has no leader", "**Default:** `false`."]),
        ("majority_serves", ["**Default:** `true`.", "`--option majority_serves=VALUE`"]),
        ("digest", ["`status.digest`"]),
        ("[status]", ["# `status`, a key"]),
        ("operations.describe.ignore", ["not compared"]),
        ("atomic", ["`status.atomic`", "`operations.*.atomic`"]),
        ("not tested", ["does not cover"]),
        ("duration_s", ["a key of a trial file", "`seatrial run --duration`", "`30.0`"]),
        ("over_budget", ["`over_budget`, a key of a plan file", "seatrial docs files"]),
        ("power-failure", ["a fault"]),
        ("replication", ["an item of the checklist", "writes reach every node"]),
    ],
)
def test_docs_explains_a_name(name, texts, capsys):
    assert run_arguments(["docs", name]) == 0
    out = capsys.readouterr().out
    assert [text for text in texts if text not in out] == []


def test_a_key_with_the_name_of_a_page_follows_that_page(capsys):
    assert run_arguments(["docs", "operations"]) == 0
    both = capsys.readouterr().out
    assert run_arguments(["docs", "guides/operations"]) == 0
    page = capsys.readouterr().out
    assert both.startswith(page) and "# `operations`, a key of a system file" in both.removeprefix(page)


def test_an_unknown_name_gets_a_short_error_with_a_suggestion(capsys):
    assert run_arguments(["docs", "lost_write"]) == 2
    error = capsys.readouterr().err
    assert "did you mean 'lost-write'" in error and len(error) < 200


def test_list_prints_one_sentence_for_each_anomaly(capsys):
    assert run_arguments(["list", "anomalies", "--json"]) == 0
    listed = json.loads(capsys.readouterr().out)
    assert listed.keys() == ANOMALIES.keys()
    assert listed["process-crashed"] == "A node's process exited although no fault had stopped it."
