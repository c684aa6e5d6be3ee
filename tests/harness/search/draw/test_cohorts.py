"""A search draws cohorts within its options, and only for a system with operations."""

from dataclasses import replace
from itertools import groupby

import pytest
from msgspec import structs
from tests.harness.search.made_up import failure, finished
from tests.harness.search.simulated import BASE, SimulatedPool, accept_all, examined, ran_in, search_in
from tests.harness.trial.live.carts import Store, counts_loads, trial_of

from seatrial.checkers.answers.sequences import ChangeSequence, Step
from seatrial.harness.search.draw.cohorts import cohort_trial
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.merging import journals_to_merge, merge
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.record.memory import Memory
from seatrial.harness.search.record.totals import Totals
from seatrial.harness.search.schedule import is_cohort_due, next_cohort
from seatrial.harness.search.work.purposes import Cohort, Drawn, Item, Study
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared


def space_of(**options):
    return Space.of({"system": "etcd", "seed": 1, "environment": "local", **options})


@pytest.mark.slow
def test_cohorts_begin_on_one_node_and_then_rebuild_state_in_every_way():
    space = space_of()
    trials = [cohort_trial(space, number) for number in range(30)]
    assert [trial.nodes for trial in trials[:3]] == [1, 3, 1]
    names = {fault.episode_name for trial in trials for fault in Prepared.of(trial).plan.faults}
    assert names >= {"kill of all nodes", "terminate of all nodes", "new leader", "new member", "catch-up"}


def test_a_cohort_keeps_the_size_and_the_faults_that_the_user_has_chosen():
    trial = cohort_trial(space_of(nodes=5, faults=("terminate",)), 0)
    assert (trial.nodes, {fault["kind"] for fault in trial.plan}) == (5, {"terminate"})


@pytest.mark.slow
def test_few_cohorts_get_a_limit_below_the_values_of_its_tunable():
    space = space_of(faults=("kill",))
    space.driver.tunables = {"batch": (None, 500, 20)}
    space.driver.explore_options = {"batch": 2, "sync": "always"}
    drawn = [cohort_trial(space, number).tunables for number in range(60)]
    batches = [options["batch"] for options in drawn if "sync" in options]
    assert set(batches) == {"2", "20"}
    assert batches.count("2") < batches.count("20")


def test_there_is_no_cohort_without_the_operations_or_a_suitable_fault():
    for other in (space_of(workloads=("kv",)), space_of(faults=("latency",))):
        assert cohort_trial(other, 0) is None


@pytest.mark.parametrize(("running", "is_due"), [(0, True), (2, True), (3, False)])
def test_cohorts_get_half_of_the_cpu_time_on_any_number_of_workers(running, is_due):
    campaign = Campaign(kinds=(), totals=Totals(trials=2, cohorts=1, trials_cpu_s=25, cohorts_cpu_s=5))
    assert is_cohort_due(campaign, [Trial(objects=1)] * running) == is_due


@pytest.mark.parametrize(("ended", "skips"), [(0, False), (1, True)])
def test_a_search_waits_for_late_data_until_one_cohort_has_ended(ended, skips):
    campaign = Campaign(kinds=(), totals=Totals(trials=ended, cohorts=ended))
    (workload,) = Prepared.of(next_cohort(space_of(), campaign, Memory(system="etcd", cohorts=3))).workloads
    assert workload.requests.skips_late_data == skips


@pytest.mark.slow
@pytest.mark.full
def test_most_later_cohorts_avoid_the_sequence_of_a_crash_but_still_use_its_operations():
    fatal = ChangeSequence((Step("create", {}), Step("add", {"price": 1, "wrapped": True}), Step("lock", {})))
    campaign = Campaign(kinds=())
    campaign.add(Trial(sequences=(fatal,)), finished(failure("kill", name="process-crashed")), Study())

    def states_in_cohort(number):
        avoided = next_cohort(space_of(), campaign, Memory(system="etcd", cohorts=number)).avoided_sequences
        store = Store()
        store.run(trial_of("kill", objects=30, avoided_sequences=avoided, seed=2))
        return {(cart["locked"], item["wrapped"]) for cart in store.replicas[1].values() for item in cart["items"]}

    assert states_in_cohort(1) == {(False, False), (False, True), (True, False)}
    assert (True, True) in states_in_cohort(9)


@pytest.mark.slow
@pytest.mark.parametrize(("operations", "number"), [(["create"], 5), (["create"], 6), (["create", "lock"], 6)])
def test_a_cohort_avoids_the_fault_of_a_crash_in_turns_and_always_if_any_object_causes_it(operations, number):
    fatal = ChangeSequence(tuple(Step(name, {}) for name in operations))
    campaign = Campaign(kinds=())
    campaign.add(trial_of("kill", sequences=(fatal,)), finished(failure("kill", name="process-crashed")), Study())
    trial = next_cohort(space_of(faults=("kill", "terminate")), campaign, Memory(system="etcd", cohorts=number))
    assert (trial.avoided_sequences, {fault["kind"] for fault in trial.plan}) == (None, {"terminate"})


class CartsPool(SimulatedPool):
    """A drawn cohort takes `cohort_s`. If there are mistakes, a few of its objects run on the store."""

    base = structs.replace(BASE, workloads=("operations",), client=trial_of().client)
    driver = Store.driver

    def __init__(self, *mistakes, cohort_s=1, width=1):
        super().__init__(width=width, spoils=self._on_store)
        self.mistakes, self.cohort_s = mistakes, cohort_s

    def seconds_of(self, job):
        return self.cohort_s if job.trial.objects else super().seconds_of(job)

    def _on_store(self, job, run):
        trial = structs.replace(job.trial, objects=job.trial.objects and 2)
        if not (trial.has_cohort and self.mistakes):
            return run
        problems = tuple(Store(*self.mistakes).run(trial).problems.values())
        return examined(trial, replace(run, summary=structs.replace(run.summary, problems=problems), examination=()))


@pytest.mark.slow
@pytest.mark.parametrize("width", [1, 2])
def test_a_short_search_starts_no_further_cohort_that_would_far_outlast_its_budget(width, tmp_path):
    def cohorts(cohort_s):
        pool = CartsPool(cohort_s=cohort_s, width=width)
        search_in(tmp_path / str(cohort_s), pool, budget_s=10)
        return sum(job.trial.has_cohort for job in pool.started)

    assert cohorts(100) == 2 < cohorts(1)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("budget_s", "objects"), [(20, 80), (60, 200)])
@pytest.mark.sampled(1)
def test_the_first_cohort_is_shrunk_after_the_first_trial_and_before_a_cohort_with_replicas(
    budget_s, objects, tmp_path
):
    result = search_in(tmp_path / "search", CartsPool(counts_loads, cohort_s=200), budget_s=budget_s)
    runs = [ran for ran in ran_in(tmp_path / "search") if not isinstance(ran.purpose, Item)]
    order = [purpose for purpose, _ in groupby(ran.purpose for ran in runs)]
    assert order[:4] == [Cohort(0), Drawn(0), Study(), Drawn(1)]
    assert order[-1] == Cohort(1)  # The opening has used more time than the budget gives the random trials.
    cohorts = [ran.trial for ran in runs if isinstance(ran.purpose, Cohort)]
    assert [(trial.nodes, trial.objects) for trial in cohorts] == [(1, objects), (3, 30)]
    assert "answer-changed in create" in result.findings[0].title


@pytest.mark.slow
@pytest.mark.full
def test_the_objects_of_an_accepted_sequence_are_recognized_after_the_time_for_findings(tmp_path):
    search_in(tmp_path / "first", CartsPool(counts_loads), budget_s=5)
    pool = CartsPool(counts_loads)
    pool.seconds_of = lambda job: 70
    assert not search_in(
        tmp_path / "later", pool, budget_s=5, seed=40, findings=accept_all(tmp_path / "first")
    ).findings


@pytest.mark.slow
def test_a_merged_search_continues_with_the_next_cohort_and_the_next_seed(tmp_path):
    search_in(tmp_path / "first", CartsPool(), budget_s=1, seed=7)
    (tmp_path / "night").mkdir()
    merge(journals_to_merge([tmp_path / "first"]), tmp_path / "night")
    search_in(tmp_path / "second", CartsPool(), budget_s=1, seed=7, resume=tmp_path / "night")
    purposes = [ran.purpose for ran in ran_in(tmp_path / "second") if not isinstance(ran.purpose, Item)]
    assert purposes[:2] == [Cohort(2), Drawn(1)]
