"""A search shrinks and measures its findings, on a system that is only a rule."""

from itertools import count

import pytest
from tests.harness.search.simulated import BASE, SimulatedPool, accept_all, ran_in, search_in
from tests.harness.trial.shrinking.pretend import LOST

from seatrial.checkers.problems import Signature
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.findings.stored_findings import encode_findings, load_findings
from seatrial.harness.search.work.purposes import Study
from seatrial.harness.trial.shrinking.reproduction import load_reproductions

pytestmark = pytest.mark.slow


@pytest.fixture
def search(tmp_path):
    """Return a function that runs a trial with each list of faults, in the directories 0, 1 and so on."""
    numbers = count()

    def run(rule, *plans, seconds=0.1, findings=None):
        pool = SimulatedPool(rule)
        pool.seconds_of = lambda job: seconds
        return search_in(tmp_path / str(next(numbers)), pool, runs=len(plans), plans=plans, findings=findings)

    return run


def lost_after(*causes):
    """Return the rule of a system that loses a write after any of these kinds of fault."""
    return lambda trial, kinds: [LOST] * any(kind in causes for kind in kinds)


def titles_in(result):
    return [finding.title for finding in result.findings]


def test_a_finding_is_shrunk_and_measured_and_only_its_smallest_run_is_kept(search, tmp_path):
    (finding,) = search(lost_after("kill"), ["pause", "kill", "cut"]).findings
    assert (finding.title, finding.faults, finding.is_minimal) == ("lost-write after kill", 1, True)
    (kept,) = tmp_path.rglob("seed-*")
    measured = load_reproductions(RunDirectory(kept))[LOST]
    assert str(kept) == finding.run_directory and measured.failed == measured.runs > 0
    assert finding.reproduction == measured.rate


def test_a_problem_that_only_a_shrinking_run_has_is_reported_and_shrunk_too(search):
    def rule(trial, kinds):
        crashes = "cut" in kinds and "kill" not in kinds
        return [LOST] * ("kill" in kinds and "cut" in kinds) + [Signature("process-crashed")] * crashes

    assert set(titles_in(search(rule, ["cut", "kill"]))) == {
        "lost-write after cut and kill",
        "process-crashed after cut",
    }


def test_expensive_runs_end_the_shrinking_without_a_claim_to_a_minimum(search, tmp_path):
    kinds = ["cut", "pause", "kill"]
    (finding,) = search(lambda trial, injected: [LOST] * (injected == kinds), kinds, seconds=1000).findings
    assert (finding.faults, finding.is_minimal) == (3, False) and len(ran_in(tmp_path / "0")) <= 3


def test_a_script_that_never_gets_shorter_leaves_time_to_measure_it(search):
    kinds = ["cut", "pause", "kill", "reset", "latency", "isolate"] * 2
    (finding,) = search(lambda trial, injected: [LOST] * (injected == kinds), kinds, seconds=2).findings
    assert (finding.is_minimal, finding.reproduction.runs) == (False, 4)


@pytest.mark.parametrize(("causes", "titles"), [(["kill"], []), (["kill", "cut"], ["lost-write after cut"])])
def test_an_accepted_problem_is_new_only_if_it_recurs_without_the_accepted_faults(causes, titles, search, tmp_path):
    search(lost_after("kill"), ["kill"])
    accepted = accept_all(tmp_path / "0")
    assert titles_in(search(lost_after(*causes), ["kill"], ["kill", "cut"], findings=accepted)) == titles


def test_many_findings_of_a_costly_system_share_a_limited_time_and_all_are_reported(search, tmp_path):
    kinds = ["kill", "pause", "cut", "isolate", "latency", "reset"]

    def rule(trial, injected):
        return [Signature("process-crashed", error=injected[0])] if len(injected) == len(kinds) else []

    result = search(rule, *([*kinds[first:], *kinds[:first]] for first in range(len(kinds))), seconds=60)
    assert len(result.findings) == len(kinds) and all(finding.shrink for finding in result.findings)
    assert 0 < sum(ran.purpose == Study() for ran in ran_in(tmp_path / "0")) <= len(kinds)


def test_problems_that_one_script_gives_under_different_seeds_are_accepted_together(search, tmp_path):
    def rule(trial, kinds):
        symptom = Signature(("lost-write", "nonlinearizable", "replica-divergence")[trial.seed % 3])
        return [symptom] * any(kind in ("cut", "isolate", "partition") for kind in kinds)

    (finding,) = search(rule, ["isolate"], ["cut", "kill"]).findings
    (entry,) = load_findings(accepted := accept_all(tmp_path / "0"), BASE)
    assert [one.anomaly for one in entry.also] == finding.also == ["nonlinearizable", "replica-divergence"]

    def later(more):
        plans = ["partition"], ["cut", "kill"], ["isolate", "cut"]
        return titles_in(search(lambda *run: rule(*run) + more(*run), *plans, findings=accepted))

    assert later(lost_after()) == []
    assert later(lost_after("kill")) == ["lost-write after kill"]
    assert later(lambda _, kinds: [Signature("G1a")] * ("partition" in kinds)) == ["G1a after partition"]


def test_accepting_every_entry_covers_all_that_the_search_saw(search, tmp_path):
    rule, plans = lost_after("kill", "cut", "isolate"), (["kill"], ["pause", "cut"], ["isolate"], ["pause", "kill"])
    assert len(search(rule, *plans).findings) == 2
    entries = load_findings(accepted := accept_all(tmp_path / "0"), BASE)
    assert [entry.title for entry in entries] == ["lost-write after kill", "lost-write after isolate"]
    assert not search(rule, *plans, findings=accepted).findings
    accepted.write_text(encode_findings(entries[:1]))
    assert search(rule, *plans, findings=accepted).findings


def test_a_problem_that_was_seen_under_one_effect_is_not_accepted_under_another(search, tmp_path):
    diverged = Signature("replica-divergence")

    def rule(trial, kinds):
        has_two_kills = kinds == ["kill", "pause", "kill"]
        return [LOST, diverged] if "cut" in kinds or has_two_kills else [LOST] * ("kill" in kinds)

    search(rule, ["kill"], ["cut"])
    accepted = accept_all(tmp_path / "0")
    assert not search(rule, ["kill"], ["cut"], findings=accepted).findings
    (finding,) = search(rule, ["kill", "pause", "kill"], findings=accepted).findings
    assert finding.title == "replica-divergence after kill and pause"
