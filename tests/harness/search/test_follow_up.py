"""A search shrinks, measures and retries its findings, on a system that is only a rule."""

import pytest
from msgspec import structs
from tests.harness.search.made_up import accepting, failure
from tests.harness.search.simulated import examined
from tests.harness.trial.shrinking.pretend import (
    LOST,
    RuleRunner,
    planned,
)

from seatrial.checkers.problems import Signature
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.campaign import Campaign, attempt_of
from seatrial.harness.search.controls import Controls
from seatrial.harness.search.finding_set import FindingSet
from seatrial.harness.search.follow_up import FollowUp
from seatrial.harness.search.trials import Space
from seatrial.harness.trial.runners.benches import Benches, Budget
from seatrial.harness.trial.runners.repeat import Job
from seatrial.harness.trial.shrinking.reproduction import Reproduction, load_reproductions

SPACE = {"environment": "exact", "workloads": ("kv",), "faults": ("kill",), "seed": 0}
STEPS_MAX = 20


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


class Search:
    """A campaign on the system of a rule, and the work that its failures leave."""

    def __init__(self, rule, root, *, stored=(), cpu_s=1.0):
        self.root, self.runner = root, RuleRunner(rule, cpu_s=cpu_s)
        self.campaign = Campaign(kinds=["kill"], findings=FindingSet(stored))
        self.benches = benches = Benches(self.runner, root, attempt_of=self._add_attempt)
        self.follow_up = FollowUp(Space.of(SPACE), self.campaign, benches, 0, lambda note: None)

    def _add_attempt(self, trial, run):
        return self.campaign.add_attempt(trial, examined(trial, run))

    def after(self, *plans, first_seed=0):
        """Run a trial with each list of faults, do the work that they leave, and return the content of search.json."""
        for seed, kinds in enumerate(plans, first_seed):
            trial = structs.replace(planned(kinds), seed=seed, workloads=("kv",))
            ((_, run),) = self.runner.run_all([Job(trial, seed)], self.root)
            run = examined(trial, run)
            failures = self.campaign.add(trial, run)
            controls = Controls(self.campaign, lambda repeat, _: self.benches.bench(Budget(0)).run([repeat]))
            controls.omit_accepted_faults(attempt_of(trial, run), failures)
        for _ in range(STEPS_MAX):
            if not (work := self.follow_up.next_work()):
                return self.campaign.to_data()
            self.follow_up.do(work)
        raise AssertionError("the work does not end")


def lost_after(*causes):
    """Return the rule of a system that loses a write after any of these kinds of fault."""
    return lambda trial, kinds: [LOST] * any(kind in causes for kind in kinds)


def test_a_finding_is_shrunk_and_measured_and_only_its_smallest_run_is_kept(tmp_path):
    (finding,) = Search(lost_after("kill"), tmp_path).after(["pause", "kill", "cut"])["findings"]
    assert (finding["title"], finding["faults"], finding["is_minimal"]) == ("lost-write after kill", 1, True)
    (kept,) = tmp_path.rglob("seed-*")
    measured = load_reproductions(RunDirectory(kept))[LOST]
    assert str(kept) == finding["run_directory"] and measured.failed == measured.runs > 0
    assert finding["reproduction"] == {"failed": measured.failed, "runs": measured.runs}


def test_a_problem_that_only_a_shrinking_run_has_is_reported_and_shrunk_too(tmp_path):
    def rule(trial, kinds):
        crashes = "cut" in kinds and "kill" not in kinds
        return [LOST] * ("kill" in kinds and "cut" in kinds) + [Signature("process-crashed")] * crashes

    findings = Search(rule, tmp_path).after(["cut", "kill"])["findings"]
    assert {one["title"] for one in findings} == {"lost-write after cut and kill", "process-crashed after cut"}


def test_expensive_runs_end_the_shrinking_without_a_claim_to_a_minimum(tmp_path):
    kinds = ["cut", "pause", "kill"]
    search = Search(lambda trial, injected: [LOST] * (injected == kinds), tmp_path, cpu_s=1000)
    (finding,) = search.after(kinds)["findings"]
    assert (finding["faults"], finding["is_minimal"]) == (3, False) and len(search.runner.trials) <= 3


@pytest.mark.parametrize(("causes", "titles"), [(["kill"], []), (["kill", "cut"], ["lost-write after cut"])])
def test_an_accepted_problem_is_new_only_if_it_recurs_without_the_accepted_faults(causes, titles, tmp_path):
    search = Search(lost_after(*causes), tmp_path, stored=accepting(failure("kill", name="lost-write")))
    assert [one["title"] for one in search.after(["kill"], ["kill", "cut"])["findings"]] == titles


def test_a_stored_finding_is_seen_again_by_its_script_alone(tmp_path):
    first = Search(lost_after("kill"), tmp_path / "earlier")
    first.after(["kill"])
    (entry,) = first.campaign.to_store(Space.of(SPACE).base)
    second = Search(lost_after("kill"), tmp_path / "later", stored=[entry])
    second.follow_up.retry(entry)
    result = second.campaign.to_data()
    assert [(one["title"], one["is_new"]) for one in result["findings"]] == [(entry.title, False)]
    assert len(second.runner.trials) == 1 and not result["no_longer_seen"]


def test_many_findings_of_a_costly_system_share_a_limited_time_and_all_are_reported(tmp_path):
    kinds = ["kill", "pause", "cut", "isolate", "latency", "reset"]

    def rule(trial, injected):
        return [Signature("process-crashed", error=injected[0])] if len(injected) == len(kinds) else []

    search = Search(rule, tmp_path, cpu_s=60)
    findings = search.after(*([*kinds[first:], *kinds[:first]] for first in range(len(kinds))))["findings"]
    assert len(findings) == len(kinds) and all(finding["shrink"] for finding in findings)
    following_up_s = 60 * (len(search.runner.trials) - len(kinds))
    assert 0 < following_up_s <= 7 * 60


@pytest.mark.slow
def test_an_entry_without_a_baseline_is_not_called_fixed_until_it_has_recurred(tmp_path):
    def retried(entry, rule, name):
        search = Search(rule, tmp_path / name, stored=[entry])
        search.follow_up.retry(entry)
        return search.campaign

    first, base = Search(lost_after("kill"), tmp_path / "first"), Space.of(SPACE).base
    first.after(["kill"])
    old = structs.replace(first.campaign.to_store(base)[0], reproduction=Reproduction(4, 4))
    assert "does not record" in retried(old, lost_after(), "old").result().verified[0].doubt
    (completed,) = retried(old, lost_after("kill"), "again").to_store(base)
    assert retried(completed, lost_after(), "new").result().verified[0].answer == "fixed"
    elsewhere = structs.replace(completed, measured_in="local")
    assert "failed with --env local" in retried(elsewhere, lost_after(), "elsewhere").result().verified[0].doubt


def test_problems_that_one_script_gives_under_different_seeds_are_accepted_together(tmp_path):
    def rule(trial, kinds):
        symptom = Signature(("lost-write", "nonlinearizable", "replica-stuck")[trial.seed % 3])
        return [symptom] * any(kind in ("cut", "isolate", "partition") for kind in kinds)

    first = Search(rule, tmp_path / "first")
    (finding,) = first.after(["isolate"], ["cut", "kill"])["findings"]
    (entry,) = first.campaign.to_store(Space.of(SPACE).base)
    assert [one.anomaly for one in entry.also] == finding["also"] == ["nonlinearizable", "replica-stuck"]

    def later(name, more):
        search = Search(
            lambda *run: rule(*run) + more(*run), tmp_path / name, stored=[structs.replace(entry, accepted="known")]
        )
        return [one["title"] for one in search.after(["partition"], ["cut", "kill"], ["isolate", "cut"])["findings"]]

    assert later("same", lost_after()) == []
    assert later("another effect", lost_after("kill")) == ["lost-write after kill"]
    assert later("another signature", lambda _, kinds: [Signature("G1a")] * ("partition" in kinds)) == [
        "G1a after partition"
    ]


def test_a_search_with_cohorts_follows_up_only_within_a_share_until_its_last_turn(tmp_path):
    search = Search(lambda trial, kinds: [Signature("process-crashed", error=kind) for kind in kinds[:1]], tmp_path)
    search.campaign.totals.cohorts = 1

    def measured_after(*plans):
        return sum(bool(finding["reproduction"]) for finding in search.after(*plans)["findings"])

    assert measured_after(["kill"], ["pause"], ["cut"]) == 1
    search.campaign.totals.trials_cpu_s += 10 * search.benches.cpu_s
    assert measured_after() == 2
    search.follow_up.is_last_turn = True
    assert measured_after() == 3


@pytest.mark.slow
def test_accepting_every_entry_covers_all_that_the_search_saw(tmp_path):
    rule, plans = lost_after("kill", "cut", "isolate"), (["kill"], ["pause", "cut"], ["isolate"], ["pause", "kill"])
    first = Search(rule, tmp_path / "first")
    for seed, plan in enumerate(plans):
        result = first.after(plan, first_seed=seed)
    entries = [structs.replace(one, accepted="known") for one in first.campaign.to_store(Space.of(SPACE).base)]
    assert [entry.title for entry in entries] == ["lost-write after kill", "lost-write after cut"]
    assert len(result["findings"]) == 1
    assert not Search(rule, tmp_path / "both", stored=entries).after(*plans)["findings"]
    assert Search(rule, tmp_path / "one", stored=entries[:1]).after(*plans)["findings"]


def test_a_problem_that_was_seen_under_one_effect_is_not_accepted_under_another(tmp_path):
    diverged = Signature("replica-divergence")

    def rule(trial, kinds):
        return [LOST, diverged] if "cut" in kinds or kinds.count("kill") > 1 else [LOST] * ("kill" in kinds)

    first = Search(rule, tmp_path / "first")
    first.after(["kill"])
    first.after(["cut"], first_seed=1)
    entries = [structs.replace(one, accepted="known") for one in first.campaign.to_store(Space.of(SPACE).base)]
    later = Search(rule, tmp_path / "later", stored=entries)
    assert not later.after(["kill"], ["cut"])["findings"]
    (finding,) = later.after(["kill", "kill"], first_seed=2)["findings"]
    assert finding["title"] == "replica-divergence after kill"
