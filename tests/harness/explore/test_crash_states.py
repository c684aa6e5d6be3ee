"""The names of crash states, compared with a definition that uses the persistence model."""

import random

import pytest
from tests.harness.explore.recordings import log_store
from tests.harness.explore.test_plan import run, started

from seatrial.harness.environments.local.persistence import NAMES, Mode, Operation, Tree, mask_path, surviving
from seatrial.harness.explore.coverage import coverage_of, gaps_in
from seatrial.harness.explore.crash_states import states_after
from seatrial.harness.explore.records import ExperimentResult

FILES = ("log1", "log2", "base")


def random_operations(rng):
    tree, operations = Tree(), []
    for number in range(1, 40):
        name, other = rng.sample(FILES, 2)
        file, entry = tree.paths().get(name), (0, name)
        choices = [
            Operation("write", name, file, data=bytes([number])),
            Operation("sync", name, file),
            Operation("sync_all"),
            Operation("truncate", name, file),
            Operation("unlink", name, file, old=entry),
            Operation("rename", name, file, old=entry, new=(0, other), target=other),
        ]
        operations.append(rng.choice(choices) if file else Operation("create", name, number, new=entry))
        tree.apply(operations[-1])
    return operations


def definition(operations):
    written, left = Tree(operations), Tree(surviving(operations, Mode.POWER))
    files = {
        (mask_path(name, ()), bool(left.content(name)), left.content(name) != written.content(name))
        for name in written.paths()
    }
    kept = surviving(operations, Mode.ROLLBACK)
    return frozenset(files | {one.label for one in operations if one.kind in NAMES and not any(one is k for k in kept)})


@pytest.mark.parametrize("seed", range(10))
def test_states_have_the_same_name_exactly_if_a_crash_finds_the_same_kinds_of_file(seed):
    operations = random_operations(random.Random(seed))
    names = states_after(operations)
    defined = [definition(operations[: index + 1]) for index in range(len(operations))]
    assert len(set(names)) == len(set(defined)) == len(set(zip(names, defined, strict=True)))


def test_a_result_is_incomplete_until_each_state_has_had_a_power_failure():
    recorded = log_store()
    plan = started(recorded, ["kill", "power"])
    for entry in [one for one in plan.entries if one.experiment.mode == "kill"]:
        plan.complete(entry, ExperimentResult())
    coverage = coverage_of(plan, (), ())
    assert coverage["sites_reached"] == coverage["sites"] and coverage["states_reached"] < coverage["states"]
    assert gaps_in(coverage) == ["the program was not yet crashed in 1 state"]
    run(plan)
    coverage = coverage_of(plan, (), ())
    assert (coverage["states_reached"], gaps_in(coverage)) == (coverage["states"], [])
