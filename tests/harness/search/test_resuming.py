"""A search that is killed and resumed loses no finding, and counts no result twice."""

import tomllib

import pytest
from tests.harness.search.simulated import SimulatedPool, accepted_loss, begun, loses_after_kill, search_in

from seatrial.checkers.problems import Signature
from seatrial.env import Rng
from seatrial.harness.search.record.journal import JOURNAL, Ran


class Killed(BaseException):
    """Nothing handles this, so no file is written afterwards."""


def kill_at_a_record(search, rng, files):
    """Kill a search before, during or after one of its appends. Return the records that are stored whole."""
    append, stored, left = search.campaign.journal, [], rng.choice(range(15))

    def journal(record):
        if len(stored) < left or rng.chance(0.5):
            append(record)
            stored.append(record)
            if len(stored) <= left:
                return
        elif rng.chance(0.5):
            for path in files:
                path.write_bytes(path.read_bytes() + b'{"type":"ran","tri')
        raise Killed

    search.campaign.journal = journal
    return stored


def crashes_by_seed(trial, kinds):
    return [Signature("process-crashed", place=f"f{trial.seed}")] * (
        trial.seed in (2, 5, 9, 14, 30) and len(kinds) == 2
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "is_chain",
    [pytest.param(True, marks=pytest.mark.full), False],
    ids=["each resumes the last", "all resume the first"],
)
def test_twenty_kills(is_chain, tmp_path):
    rng, resume, records = Rng(1), None, []
    for number in range(20):
        root = tmp_path / str(number)
        search = begun(root, SimulatedPool(crashes_by_seed, 4), runs=999, budget_s=3600, resume=resume)
        copies = tmp_path.rglob(f"{search.reports.began.id}.jsonl")
        stored = kill_at_a_record(search, rng, [root / JOURNAL, *copies])
        with pytest.raises(Killed):
            search.run()
        records += [record for record in stored if isinstance(record, Ran)]
        resume = root if is_chain else tmp_path / "0"
    result = search_in(tmp_path / "last", SimulatedPool(crashes_by_seed, 4), runs=1, resume=resume)
    seeds = [ran.trial.seed for ran in records if not ran.is_attempt]
    places = {problem.signature.place for ran in records for problem in ran.summary.problems}
    assert len(places) >= 2 and places <= {one.place for first in result.findings for one in (first, *first.related)}
    assert result.earlier_trials == len(seeds) == len(set(seeds)) > 20


def test_a_finding_that_only_the_journal_has_is_resumed(tmp_path):
    begun(tmp_path / "killed", SimulatedPool(loses_after_kill), runs=2).run()
    (tmp_path / "killed/findings.toml").unlink()
    result = search_in(tmp_path / "next", SimulatedPool(loses_after_kill), runs=1, resume=tmp_path / "killed")
    assert [finding.title for finding in result.findings] == ["lost-write after kill"]


def test_an_entry_that_the_user_has_deleted_stays_deleted(tmp_path):
    accepted_loss(tmp_path / "first").unlink()
    result = search_in(tmp_path / "next", SimulatedPool(loses_after_kill), runs=1, resume=tmp_path / "first")
    assert (result.validity, result.trials, result.findings_file) == ("VALID", 3, "")


def test_earlier_trials_do_not_earn_a_pass_for_todays_build(tmp_path):
    search_in(tmp_path / "first", SimulatedPool(), runs=2)
    pool = SimulatedPool(hangs=lambda job: True)
    assert search_in(tmp_path / "next", pool, runs=1, limit_s=5, resume=tmp_path / "first").validity == "UNKNOWN"


@pytest.mark.slow
def test_an_acceptance_that_is_deleted_from_the_given_file_does_not_return(tmp_path):
    file = accepted_loss(tmp_path / "first")
    assert search_in(tmp_path / "night", SimulatedPool(loses_after_kill), runs=1, findings=file).validity == "VALID"
    file.write_text("")
    result = search_in(
        tmp_path / "next", SimulatedPool(loses_after_kill), runs=1, findings=file, resume=tmp_path / "night"
    )
    assert result.validity == "INVALID"


@pytest.mark.slow
def test_an_edit_during_the_search_stays_beside_the_new_findings(tmp_path):
    file = accepted_loss(tmp_path / "first")
    pool = SimulatedPool(lambda *run: loses_after_kill(*run) or crashes_by_seed(*run))
    search = begun(tmp_path / "next", pool, runs=1, resume=file.parent)
    file.write_text(file.read_text().replace('"known"', '"edited"') + "# a comment")
    search.conclude(search.run())
    edited, *new = tomllib.loads(file.read_text())["finding"]
    assert edited["accepted"] == "edited" and {entry["accepted"] for entry in new} == {""}
    assert new[0]["title"] == "process-crashed in f2 after pause"
    assert "# a comment" in file.read_text()
