"""A group of trials is shown by the one with the fewest faults."""

from tests.harness.trial.shrinking.pretend import attempt, planned

from seatrial.harness.search.record.groups import Group


def group_of(seed, *kinds):
    run = attempt(planned(kinds), lambda trial, kinds: [])
    return Group(name="unknown", message=f"seed {seed}", example=run, first_cpu_s=seed, seeds={seed})


def test_the_trial_with_the_fewest_faults_is_the_example():
    group = group_of(1, "kill", "pause")
    group.add(group_of(2, "kill"))
    group.add(group_of(3, "kill", "pause", "kill"))
    shown = group.shown()
    assert (shown.message, shown.faults, shown.seeds, shown.first_cpu_s) == ("seed 2", 1, [1, 2, 3], 1)
