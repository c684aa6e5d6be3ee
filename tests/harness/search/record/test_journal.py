"""A journal gives the result of its search again."""

import json
from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.search.made_up import finished, searched
from tests.harness.search.simulated import BASE, SimulatedPool, accepted_loss, begun, loses_after_kill, search_in

from seatrial.checkers.problems import Signature
from seatrial.checkers.recovery_audit import ACKNOWLEDGED_BY, AUDIT
from seatrial.engine.coverage import Coverage, ProgramCoverage
from seatrial.harness.output.report.summary import CheckerSummary
from seatrial.harness.search import resuming
from seatrial.harness.search.findings.stored_findings import encode_findings
from seatrial.harness.search.record.journal import JOURNAL, WITHHELD, Began, Journal, JournalWriter
from seatrial.harness.trial.settings.model import BadTrial


def replayed(root):
    return resuming.replayed(Journal.open(root / JOURNAL))


@pytest.mark.slow
def test_the_result_and_the_findings_are_functions_of_the_journal(tmp_path):
    def rule(trial, kinds):
        return loses_after_kill(trial, kinds) + [Signature("thread-died", "half \ud83d")] * (trial.seed % 7 == 3)

    search = begun(tmp_path / "out", SimulatedPool(rule, 4), runs=8, findings=accepted_loss(tmp_path / "first"))
    result = search.conclude(search.run())
    assert result.findings and result.accepted
    again = replayed(tmp_path / "out")
    assert again.result() == search.campaign.result()
    assert encode_findings(again.to_store(BASE)) == (tmp_path / "out/findings.toml").read_text()


def test_each_block_is_stored_once(tmp_path):
    campaign = searched()
    campaign.journal = JournalWriter([tmp_path / JOURNAL], Began(id="a", driver="", base=BASE, kinds=["kill"])).append
    for reached in ({7001: 0}, {7001: 5, 7002: 6}, {7002: 0}):
        coverage = Coverage(programs=[ProgramCoverage(hash="a", path="store", blocks=9, reached=reached)])
        campaign.add(BASE, finished(coverage=coverage, directory=tmp_path / "run"))
    assert replayed(tmp_path).totals == campaign.totals and (tmp_path / JOURNAL).read_text().count('"700') == 2


def test_the_journal_shows_whether_one_node_alone_acknowledged_writes(tmp_path):
    campaign = searched()
    campaign.journal = JournalWriter([tmp_path / JOURNAL], Began(id="a", driver="", base=BASE, kinds=["kill"])).append
    run = finished(directory=tmp_path / "run")
    audit = CheckerSummary(checker=AUDIT, validity="VALID", stats={ACKNOWLEDGED_BY: [2]})
    trial = structs.replace(BASE, nodes=3, faults=())
    campaign.add(trial, replace(run, summary=structs.replace(run.summary, checkers=(audit,))))
    assert campaign.facts.has_known_leader and replayed(tmp_path).facts.has_known_leader


@pytest.mark.parametrize(
    ("old", "new", "message"), [('"ran"', "ran", "line 2"), ('"format":2', '"format":3', "upgrade")]
)
def test_a_damaged_or_newer_journal_is_rejected(old, new, message, tmp_path):
    search_in(tmp_path / "out", SimulatedPool(), runs=1)
    file = tmp_path / "out" / JOURNAL
    file.write_text(file.read_text().replace(old, new, 1))
    with pytest.raises(BadTrial, match=message):
        replayed(tmp_path / "out")


def test_a_journal_of_format_1_is_upgraded_as_it_is_read(tmp_path):
    result = search_in(tmp_path / "out", SimulatedPool(loses_after_kill), runs=2)
    file = tmp_path / "out" / JOURNAL
    began, *records = map(json.loads, file.read_text().splitlines())
    edition = {"topic": "edition", "source": "declared", "value": "0.6", "evidence": "", "key": "edition"}
    began |= {"format": 1, "facts": [edition, *began["facts"]], "withheld_items": ["stale-log"]}
    began["checklist"] = [item for item in began["checklist"] if item["name"] != "stale-log"]
    for trial in (began["base"], *(record["trial"] for record in records if "trial" in record)):
        trial |= {"format": 2, "planner": 2, "operations_edition": None}
    file.write_text("".join(json.dumps(record) + "\n" for record in (began, *records)))
    again = replayed(tmp_path / "out").result()
    assert ([one.title for one in again.findings], again.facts) == (["lost-write after kill"], result.facts)
    (withheld,) = (item for item in again.checklist if item.name == "stale-log")
    assert (withheld.state, withheld.detail) == ("not tested", WITHHELD)
