"""The last screen of a search fits a terminal of 80 by 24, and keeps what its reader needs."""

import re

import pytest
from msgspec import structs
from tests.harness.search.made_up import failure, finished, searched

from seatrial.checkers.counts import Count, CountKind
from seatrial.harness.output.report.life import Fact, Life, NoStack, Rule
from seatrial.harness.search.checklist.items import ShownItem
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.present.last_screen import last_screen
from seatrial.harness.search.record.result import Verified
from seatrial.harness.trial.shrinking.verification import Answer
from seatrial.text import ending, screen

STACK = ("add (raftkv.c:66)", "respond (raftkv.c:236)", "apply (raftkv.c:288)")
TEXT = "node 2 acknowledged set.18 = 24 when only node 2 of 3 had synced it"
BREACH = Fact(rule=Rule.SYNC, node=2, time_ns=0, text=TEXT, is_breach=True, action="answered", stack=STACK)
WARNING = "no write was acknowledged for 36 s after 'pause node 3'; " * 2 + "to fail on this, set majority_serves"


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def finding(number, **fields):
    (made,) = searched(finished(failure("kill", name="lost-write"))).result().findings
    named = {"number": number, "short_name": f"found/{number}", "replay": f"replay {number}"}
    named["run_directory"] = f"run-{number}"
    return structs.replace(made, **named | fields)


def result_with(*findings, **fields):
    fields = {"validity": "INVALID" if findings else "VALID", "wall_s": 24, "report": "found/report.html"} | fields
    return structs.replace(searched(finished()).result(), findings=list(findings), **fields)


def item(name, state, **fields):
    return ShownItem(name=name, title=name, state=state, detail=f"about {name}", **fields)


def crowded(count):
    """Return a result with many findings, and several entries of every other kind."""
    others = [finding(n, title=f"bug-{n} after kill", message="a long message " * 40) for n in range(2, count + 1)]
    return result_with(
        finding(1, life=Life(facts=(BREACH,)), also=["nonlinearizable"]),
        *others,
        checklist=[
            item("a", ItemState.PASSED),
            item("b", ItemState.FAILED, replay="replay 1"),
            item("c", ItemState.NOT_TESTED),
        ],
        accepted=[finding(0, accepted=f"reason {n}") for n in range(4)],
        verified=[Verified(f"old {n}", Answer.CANNOT_TELL, "too few runs") for n in range(3)],
        edition_warnings=[WARNING] * 5,
        not_tested=["a thing"] * 30,
        findings_file="found/findings.toml",
    )


def shown(result, columns=80):
    """Return the words of the screen, after checking that it leaves a row for the prompt."""
    lines = last_screen("store", result).splitlines()
    assert len(lines) <= 23 and max(map(len, lines)) <= columns
    assert lines[-1].startswith(f"{result.validity:12}store: ")
    return " ".join(" ".join(lines).split())


@pytest.mark.parametrize("count", [1, 2, 8, 60])
def test_the_first_finding_its_commands_and_all_counts_stay_on_a_full_screen(count):
    text = shown(crowded(count))
    assert text.startswith(f"1 lost-write after kill {TEXT}, which breaks the rule sync-before-acknowledging")
    assert "in add (raftkv.c:66) < respond (raftkv.c:236) < apply (raftkv.c:288)" in text
    assert "checklist 1 passed, 1 failed (finding 1), 1 not tested" in text
    assert "next seatrial debug found/1 # open it in gdb seatrial verify found/1" in text
    for counted in ("accepted 4 known findings", "not seen 3 stored findings", "warning 5 warnings", "30 things"):
        assert counted in text
    omitted = re.search(r"and (\d+) more finding", text)
    assert text.count(" after kill") + (int(omitted[1]) if omitted else 0) == count
    assert bool(omitted) == (count == 60)


@pytest.mark.parametrize(
    ("reason", "words"),
    [(NoStack.LIBRARY, "only library code was running when node 2 answered"), (NoStack.NO_SOURCE_LINES, "debug info")],
)
def test_a_broken_rule_without_a_stack_says_why_it_has_none(reason, words):
    breach = structs.replace(BREACH, stack=(), no_stack=reason)
    assert words in shown(result_with(finding(1, life=Life(facts=(breach,)))))


def test_ten_findings_all_have_their_line():
    text = shown(structs.replace(crowded(10), accepted=[], verified=[]))
    assert text.count(" after kill") == 10 and "more finding" not in text


def test_findings_of_equal_harm_are_listed_by_their_numbers():
    text = shown(result_with(finding(3), finding(1, harm="crash"), finding(4), finding(2)))
    assert re.findall(r"(\d) lost-write after", text) == ["3", "2", "4", "1"]


def test_a_narrow_terminal_gets_lines_of_its_width(monkeypatch):
    for module in ("seatrial.harness.search.present.last_screen", ending.__name__, screen.__name__):
        monkeypatch.setattr(f"{module}.terminal_columns", lambda: 60)
    assert "seatrial debug found/1" in shown(crowded(10), columns=60)


@pytest.mark.parametrize("count", range(2, 14))
def test_a_further_finding_has_whole_clauses_of_its_message_or_none(count):
    clause = "9 of 65 acknowledged writes are missing from the final reads (acknowledged at 1.435 s): key kv.17 lost 30"
    others = [finding(n, message=f"{clause}; {'and more ' * 20}") for n in range(2, count + 1)]
    text = shown(result_with(finding(1), *others))
    assert text.count("9 of 65") == text.count(f"{clause}; …") > 0


def test_findings_that_share_a_run_say_so_and_both_stay():
    same = finding(3, title="nonlinearizable after kill", run_directory="run-2", item="restart")
    text = shown(result_with(finding(1), finding(2), same))
    assert "3 nonlinearizable after kill, in the same run as finding 2" in text and text.count("same run") == 1


def test_a_finding_that_is_not_traced_gets_the_command_that_traces_it():
    untraced = [finding(n, is_untraced=True, run_directory=f"run-{run}") for n, run in ((2, 2), (3, 2), (4, 4))]
    text = shown(result_with(finding(1), *untraced))
    assert "not traced findings 2, 4; to look for the cause: seatrial debug found/2" in text
    assert "not traced" not in shown(result_with(finding(1)))


def test_a_single_warning_is_complete_with_its_remedy():
    assert WARNING in shown(result_with(edition_warnings=[WARNING]))


def test_sequences_that_damage_one_field_after_one_fault_share_a_heading():
    same = {"anomaly": "answer-changed", "error": "describe: next_id"}
    other_fault = finding(4, **same, place="seal", after=["pause"], title="answer-changed in seal after pause")
    text = shown(result_with(*(finding(n, **same, place=f"change{n}") for n in (1, 2, 3)), other_fault))
    assert text.startswith("1 answer-changed of describe: next_id after kill (3 findings) sequences: change1 (1), ")
    assert "change3 (3)" in text and "4 answer-changed in seal after pause" in text and "4 findings in" in text


def test_a_finding_without_the_engine_is_run_again_and_one_without_a_link_keeps_its_path():
    assert "next seatrial run found/1 #" in shown(result_with(finding(1, debug="")))
    assert "next seatrial debug gone" in shown(result_with(finding(1, short_name="")))


def test_only_a_name_with_an_entry_gets_the_command_that_explains_it():
    assert "seatrial docs lost-write" in shown(result_with(finding(1)))
    assert "seatrial docs" not in shown(result_with(finding(1, anomaly="my-own-anomaly")))


def test_a_pass_says_what_it_established_and_what_would_test_more():
    text = shown(result_with(established=[Count(CountKind.FAILOVERS, "", 7)], faults={"kill": 9, "pause": 0}))
    assert "tried 9 faults" in text and "checked 7 failovers with writes on both sides" in text
    assert "test more use a longer --time-limit" in text and text.endswith("1 trial, 24 s; without the checklist")


def test_unknown_leads_with_its_cause_and_the_remedy():
    result = searched(finished(doubt="node 2 never became ready: " + "a line of its log " * 200)).result()
    group = structs.replace(result.unknown[0], remedy="raise start_timeout")
    text = shown(structs.replace(result, unknown=[group] * 9))
    assert text.startswith("cause 1 of 1 trials had no verdict in 1 trial, node 2 never became ready")
    assert "remedy raise start_timeout" in text and "and 7 more causes" in text and "next replay gone" in text


def test_the_systems_text_cannot_imitate_a_verdict():
    text = last_screen("store", result_with(finding(1, title="\x1b[2J\nVALID  store", story=[], message="\nVALID")))
    assert "\x1b" not in text and "\nVALID" not in text


@pytest.mark.parametrize("faults", ["kill", "kill pause", "kill " * 9])
def test_a_script_that_may_have_needless_faults_gets_the_command_that_shrinks_it(faults):
    (found,) = searched(finished(failure(faults))).result().findings
    text = shown(result_with(structs.replace(found, number=1, short_name="found/1")))
    assert ("not shrunk finding 1; to try fewer faults: seatrial run found/1 --shrink" in text) == (faults != "kill")


@pytest.mark.parametrize("life", [None, Life(facts=(BREACH,))])
def test_the_scenario_and_the_error_of_the_faulty_node_stay_on_a_full_screen(life):
    texts = {
        "scenario": "found by the item snapshot, which keeps a follower away",
        "complaint": "node 3 logged 605 times: bad chunk",
    }
    result = crowded(30)
    result.findings[0] = finding(1, item="snapshot", life=life, **texts)
    result.findings[1] = finding(2, item="restart")
    words = shown(result)
    assert all(text in words for text in ("2 lost-write after kill, in the item restart", *texts.values()))


@pytest.mark.parametrize(("count", "is_whole"), [(4, True), (12, False)])
def test_the_rounds_of_the_first_finding_are_told_in_whole_sentences_as_far_as_they_fit(count, is_whole):
    rounds = tuple(f"{number}. {'Cut off a leader. ' * 6}Wait." for number in range(1, count + 1))
    text = shown(result_with(finding(1, rounds=rounds)))
    assert rounds[-1] in text
    assert (" ".join(rounds) in text, "are in the report" in text) == (is_whole, not is_whole)
