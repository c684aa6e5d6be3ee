"""Each fact follows from one rule, and no problem of the system changes it."""

from dataclasses import replace

import pytest
from msgspec import structs
from tests.harness.search.simulated import SimulatedPool, search_in

from seatrial.checkers.problems import Signature
from seatrial.env import Rng
from seatrial.harness.output.report.summary import CheckerSummary, RunSummary
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.findings.item_evidence import ItemEvidence, Needs
from seatrial.harness.trial.judge.departures import ENGINE
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.facts import Fact, Topic
from seatrial.harness.trial.settings.model import Trial


@pytest.mark.parametrize(
    ("declared_s", "observed_s", "slower_s", "shown"),
    [(None, 0.3, None, "1 s (observed"), (None, 5.2, 6, "6 s (observed"), (4.0, 5.2, None, "4 s (declared")],
)
def test_only_a_much_slower_failover_replaces_the_declared_one(declared_s, observed_s, slower_s, shown):
    facts = Facts([Fact.declared(Topic.FAILOVER, declared_s)] if declared_s else [])
    facts.add_failover(observed_s)
    assert facts.slower_failover_s == slower_s
    assert f"failover time: {shown}" in " ".join(fact.describe() for fact in facts.shown())


def test_the_pace_is_watched_until_the_engine_has_run_many_trials_and_again_after_it_was_left():
    facts, trusts = Facts(), []
    for _ in range(12):
        trusts.append(facts.trusts_engine)
        facts.add_trial(Trial(environment="exact"), RunSummary())
    assert not any(trusts) and facts.trusts_engine
    facts.leave_engine("it refused a call")
    assert not facts.trusts_engine


def facts_of(root, rng, problems):
    """Search a generated system that has these problems in every run."""
    failover_s, deletion, is_slow = rng.choice([0.0, 0.5, 7.0]), rng.choice(["works", "damages"]), rng.chance(0.3)

    def rule(trial, kinds):
        return problems + [Signature("invisible-write")] * (trial.deletions == "always" and deletion == "damages")

    def spoils(job, run):
        if is_slow and job.trial.runs_in.has_engine:
            return Finished(RunSummary.not_run("too slow", ENGINE))
        item = ItemEvidence(Needs.MET, failover_s=failover_s)
        return replace(run, examination=structs.replace(run.examination, item=item))

    pool = SimulatedPool(rule, spoils=spoils)
    (file := root.with_suffix(".toml")).write_text('name = "s"\ncommand = ["true"]\nports.peer = 7000')
    pool.base = structs.replace(pool.base, system=str(file), deletions=None)
    facts = {fact.topic: (fact.source, fact.value) for fact in search_in(root, pool, budget_s=10).facts}
    assert facts[Topic.DELETIONS][1] is (deletion == "works") and facts[Topic.ENGINE][1] is not is_slow
    return facts


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_an_unrelated_problem_changes_no_fact(seed, tmp_path):
    problem = Signature(Rng(seed).child("problem").choice(["thread-died", "nonlinearizable", "replica-stuck"]))
    assert facts_of(tmp_path / "with", Rng(seed), [problem]) == facts_of(tmp_path / "without", Rng(seed), [])


@pytest.mark.parametrize(
    ("writers", "trial", "shown"),
    [
        ([2], Trial(nodes=3, faults=()), "yes (observed: node 2 acknowledged writes, and the others refused"),
        ([1, 2, 3], Trial(nodes=3, faults=()), "no (observed: nodes 1, 2 and 3 acknowledged writes"),
        ([2], Trial(nodes=3, faults=("kill",)), "unknown"),
        ([1], Trial(nodes=1, faults=()), "unknown"),
    ],
)
def test_the_writes_of_a_run_without_faults_show_whether_there_is_a_leader(writers, trial, shown):
    facts = Facts()
    audit = CheckerSummary(checker="recovery-audit", validity="VALID", stats={"acknowledged_by": writers})
    facts.add_trial(trial, RunSummary(checkers=(audit,)))
    assert f"has a known leader: {shown}" in " ".join(fact.describe() for fact in facts.shown())
    assert facts.has_known_leader is shown.startswith("yes")
