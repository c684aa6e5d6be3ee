"""The text and the JUnit XML that a search prints."""

from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest
from msgspec import structs
from tests.harness.search.made_up import failure, finished, searched, summary_of

from seatrial.checkers.stops import StopKind
from seatrial.harness.output.report.summary import FaultCounts
from seatrial.harness.search.checklist.items import ShownItem
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.present.reports import render_page
from seatrial.harness.search.present.summary import format_junit, format_summary
from seatrial.harness.trial.settings.facts import Fact, Topic


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_the_systems_text_stays_text(tmp_path):
    campaign = searched(finished(failure("kill", place="\x1b[2J<b>"), omitted=["<b>"]))
    result = campaign.to_data() | {"environment": "exact", "seed": 0, "why_not_exact": ""}
    page = render_page("store", result, tmp_path)
    assert "the &lt;b&gt;message" in page and "seatrial debug gone" in page and "<b>" not in page
    assert "\x1b" not in summary_of(campaign)


def test_the_page_leads_with_the_findings_and_explains_their_names(tmp_path):
    result = searched(finished(failure("kill", name="lost-write"), omitted=["not tested: deletions"])).result()
    (finding,) = result.findings
    items = [
        ShownItem(name=name, title=name, state=ItemState.FAILED, detail=name, replay=finding.replay)
        for name in ("a", "b")
    ]
    named = structs.replace(finding, number=7, short_name="found/7")
    page = render_page("store", structs.replace(result, findings=[named], checklist=items).to_data(), tmp_path)
    marks = ['id="finding-7"', 'href="#name-lost-write"', "seatrial debug found/7", 'id="checklist"']
    marks += ['href="#finding-7"', "<dt>Not tested</dt><dd>deletions", 'id="name-lost-write"']
    assert sorted(marks, key=page.index) == marks and "<code>survives_on_all_nodes</code>" in page


def junit_cases(campaign):
    suite = ElementTree.fromstring(format_junit(campaign.result()))
    return {case.get("name"): [child.tag for child in case] for case in suite}


def test_junit_fails_for_each_problem_and_has_an_error_if_the_search_has_no_verdict():
    assert junit_cases(searched(finished())) == {"search": []}
    assert junit_cases(searched(finished(doubt="stuck"))) == {"search": ["error"]}
    of_one_run = finished(failure("kill"), failure("kill", name="lost-write"))
    assert junit_cases(searched(of_one_run)) == {
        "lost-write after kill": ["failure"],
        "replica-divergence after kill": ["failure"],
        "search": [],
    }


def test_a_long_message_is_wrapped_but_a_command_stays_on_one_line():
    directory = "a long path " * 12
    campaign = searched(finished(failure("kill"), directory=directory, omitted=["a long reason " * 20]))
    lines = format_summary("store", campaign.result(), verbose=True).splitlines()
    assert all(directory.strip() in line for line in lines if len(line) > 80)
    assert f"verify      seatrial verify '{directory}'" in lines


def test_a_fault_that_never_took_effect_is_told_from_one_that_was_not_tried():
    run = finished()
    faults = FaultCounts(injected={"kill": 1, "pause": 1}, bit={"kill": 1})
    run = replace(run, summary=structs.replace(run.summary, faults=faults))
    summary = summary_of(searched(run, kinds=["kill", "pause", "cut"]))
    assert "faults kill 1 " in summary and "faults that never took effect: pause not tested" in summary
    assert "faults that were not tried: cut" in summary


def test_only_a_long_script_that_may_be_reducible_comes_with_the_command_that_shrinks_it():
    command = "shrink seatrial run gone/trial.toml --shrink"
    long = searched(finished(failure("kill " * 6)))
    assert command in summary_of(long)
    assert command not in summary_of(searched(finished(failure("kill " * 5))))
    for finding in long.findings:
        finding.is_minimal = True
    assert command not in summary_of(long)


def test_the_other_fields_that_differ_in_one_run_share_a_line():
    fields = [failure("kill", name="answer-changed", error=f"range: {field}") for field in ("count", "keys", "values")]
    summary = summary_of(searched(finished(*fields)))
    assert summary.count(" also ") == 1 and "also answer-changed of range: keys, range: values" in summary


def test_junit_cases_have_distinct_names_and_times_that_add_up_to_the_search():
    result = searched(finished(failure("kill"))).result()
    one, suffixed = result.findings[0], structs.replace(result.findings[0], title="replica-divergence after kill (2)")
    suite = ElementTree.fromstring(format_junit(structs.replace(result, findings=[one, one, suffixed], wall_s=24.5)))
    assert [case.get("name").removeprefix(one.title) for case in suite] == ["", " (3)", " (2)", "search"]
    assert sum(float(case.get("time")) for case in suite) == float(suite.get("time")) == 24.5


def test_verbose_adds_the_details_and_the_facts_before_the_same_last_screen():
    facts = [Fact.observed(Topic.DELETIONS, False, "a DELETE got 405"), Fact.unknown(Topic.FAILOVER)]
    result = structs.replace(searched(finished(failure("kill"))).result(), facts=facts)
    brief, verbose = format_summary("store", result), format_summary("store", result, verbose=True)
    assert verbose.endswith(f"\n\n{brief}") and "a DELETE got 405" not in brief
    for text in (verbose, render_page("store", result.to_data(), Path())):
        assert "deletes keys: no (observed: a DELETE got 405" in text and "failover time" not in text


def test_a_doubt_without_a_remedy_of_its_own_gets_one():
    lost = searched(finished(doubt="node 2 never became ready", stop=StopKind.NODE_LOST))
    assert "remedy read the node's log" in summary_of(lost)


@pytest.mark.parametrize("has_lines", [True, False], ids=["today", "before 0.9.0"])
def test_the_page_has_the_story_as_a_list_and_a_button_for_each_command(tmp_path, has_lines):
    data = searched(finished(failure("kill", lines=["disk is corrupt"]))).result().to_data()
    if not has_lines:
        del data["findings"][0]["story_lines"]
    page = render_page("store", data, tmp_path)
    kind = "logged" if has_lines else "event"
    assert f'<li class="{kind}"><time></time><span>node 2 logs: disk is corrupt</span></li>' in page
    assert '<code>seatrial debug gone</code><button type="button" class="copy">' in page and "clipboard" in page
