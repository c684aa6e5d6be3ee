"""A failure after a harsher fault is the accepted one, unless it needs that fault's further effect."""

import pytest
from tests.harness.search import simulated
from tests.harness.search.simulated import SimulatedPool, accepted_loss, search_in
from tests.harness.trial.shrinking.pretend import LOST, planned, storming

from seatrial.checkers.problems import Signature
from seatrial.harness.search.findings.stored_findings import load_findings
from seatrial.harness.search.merging import merge
from seatrial.harness.search.record.journal import journals_in

POWER = "power-failure"


def loses_after_any_crash(trial, kinds):
    return [LOST] * any(kind in ("kill", "kill-all", POWER) for kind in kinds)


def also_loses_after(cause):
    """The accepted bug needs a kill and nothing else, so it is absent from the drawn trials."""
    return lambda trial, kinds: [LOST] * (kinds == ["kill"] or cause in kinds)


def also_crashes(trial, kinds):
    return loses_after_any_crash(trial, kinds) + [Signature("process-crashed")] * (POWER in kinds)


@pytest.fixture(scope="module")
def loss_after_kill(tmp_path_factory):
    return accepted_loss(tmp_path_factory.mktemp("accepted") / "first")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("trial", "rule", "titles"),
    [
        (planned(["pause", POWER]), loses_after_any_crash, []),
        (storming(["pause", POWER]), loses_after_any_crash, []),
        (planned(["kill", POWER]), loses_after_any_crash, []),
        (planned(["kill-all"], target="all"), loses_after_any_crash, []),
        (planned(["pause", POWER]), also_loses_after(POWER), ["lost-write after power-failure"]),
        (planned(["cut", POWER]), also_loses_after("cut"), ["lost-write after cut"]),
        (planned(["terminate"]), also_loses_after("terminate"), ["lost-write after terminate"]),
        (planned([POWER]), also_crashes, ["process-crashed after power-failure"]),
    ],
)
def test_only_a_problem_that_needs_another_effect_is_new(trial, rule, titles, loss_after_kill, tmp_path, monkeypatch):
    monkeypatch.setattr(simulated, "WITH_KILL", trial)
    result = search_in(tmp_path / "out", SimulatedPool(rule, width=2), runs=3, findings=loss_after_kill)
    assert [finding.title for finding in result.findings] == titles
    assert result.validity == ("INVALID" if titles else "VALID")
    (tmp_path / "merged").mkdir()
    reports, _ = merge(journals_in(tmp_path / "out"), tmp_path / "merged")
    assert [finding.title for finding in reports.save("").findings] == titles


def test_a_failure_is_reported_if_the_time_limit_ends_its_control(loss_after_kill, tmp_path, monkeypatch):
    monkeypatch.setattr(simulated, "WITH_KILL", planned([POWER]))
    pool = SimulatedPool(loses_after_any_crash, hangs=lambda job: job.place not in ("", "retry-1"))
    result = search_in(tmp_path / "out", pool, runs=2, limit_s=20, findings=loss_after_kill)
    assert [finding.title for finding in result.findings] == ["lost-write after power-failure"]
    assert any("may be an accepted finding" in omission for omission in result.not_tested)


@pytest.mark.slow
def test_each_problem_must_itself_recur_with_the_accepted_faults(loss_after_kill, tmp_path, monkeypatch):
    def rule(trial, kinds):
        return loses_after_any_crash(trial, kinds) + [Signature("G1a")] * (POWER in kinds)

    monkeypatch.setattr(simulated, "WITH_KILL", planned([POWER]))
    file = tmp_path / "findings.toml"
    file.write_text(loss_after_kill.read_text().replace("also = []", 'also = [{ anomaly = "G1a" }]'))
    result = search_in(tmp_path / "out", SimulatedPool(rule), runs=2, findings=file)
    assert "G1a" in file.read_text()
    assert [finding.title for finding in result.findings] == ["G1a after power-failure"]


def pool_that_loses_after(*causes):
    return SimulatedPool(lambda trial, kinds: [LOST] * any(kind in causes for kind in kinds))


def faults_of_entries(root):
    return [kind for entry in load_findings(root / "findings.toml", simulated.BASE) for kind in entry.cause.faults]


@pytest.mark.slow
@pytest.mark.parametrize("causes", [["kill"], ["kill", "cut"]])
def test_a_long_search_writes_the_entries_that_a_later_one_would_ask_for(causes, tmp_path, monkeypatch):
    monkeypatch.setattr(simulated, "WITH_KILL", planned(["cut", "kill"]))
    search_in(tmp_path / "first", pool_that_loses_after(*causes), budget_s=60)
    assert faults_of_entries(tmp_path / "first") == causes
    file = tmp_path / "first/findings.toml"
    file.write_text(file.read_text().replace('accepted = ""', 'accepted = "known"'))
    assert search_in(tmp_path / "later", pool_that_loses_after(*causes), runs=3, findings=file).validity == "VALID"


@pytest.mark.slow
@pytest.mark.parametrize("remaining", [["kill", "cut"], ["cut"]])
def test_a_merge_and_a_resumed_search_keep_an_entry_for_each_effect(remaining, tmp_path, monkeypatch):
    for seed, kind in ((0, "kill"), (100, "cut")):
        monkeypatch.setattr(simulated, "WITH_KILL", planned(["pause", kind]))
        search_in(tmp_path / kind, pool_that_loses_after("kill", "cut"), runs=3, seed=seed)
    (tmp_path / "merged").mkdir()
    reports, _ = merge(journals_in(tmp_path / "kill", tmp_path / "cut"), tmp_path / "merged")
    reports.save("")
    assert sorted(faults_of_entries(tmp_path / "merged")) == ["cut", "kill"]
    assert all(run.directory.is_dir() for run in reports.campaign.examples)
    search_in(tmp_path / "resumed", pool_that_loses_after(*remaining), runs=20, resume=tmp_path / "kill")
    assert faults_of_entries(tmp_path / "resumed") == ["kill", "cut"]
