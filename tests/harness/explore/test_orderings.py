"""The plan's crash states, compared with a brute-force enumeration that shares no code with the persistence model."""

import itertools
import random

import pytest

from seatrial.env import Rng
from seatrial.harness.environments.local.persistence import PAGE, Mode, Operation, Tree, surviving
from seatrial.harness.explore.orderings import losses
from seatrial.harness.explore.plan import NodePlan
from seatrial.harness.explore.records import CRASHES, ExperimentResult, Incarnation

FILES = {"data": 1, "index": 2}
PAGES, SLOTS = 3, 2  # A program writes whole slots, of which each page has several.
SLOT = PAGE // SLOTS


def random_program(rng):
    """Return calls of the forms (file, slots to write) and (file, None) for a sync, which write at most six pages."""
    calls, pages = [], 0
    while pages < 5:
        first = rng.randrange(PAGES * SLOTS - 1)
        slots = range(first, first + rng.choice((1, 1, 2)))
        pages += len({slot // SLOTS for slot in slots})
        calls.append((rng.choice(list(FILES)), slots))
        if rng.random() < 0.3:
            calls.append((rng.choice(list(FILES)), None))
    return calls


def allowed_states(calls):
    """Simulate a page cache: the disk can hold any version that a page has had since the last sync of its file."""
    versions = {(file, page): [(0,) * SLOTS] for file in FILES for page in range(PAGES)}
    states = set()
    for value, (file, slots) in enumerate(calls, 1):
        for page in range(PAGES):
            cached = versions[file, page][-1]
            if slots is None:
                versions[file, page] = [cached]
            else:
                new = tuple(value if page * SLOTS + n in slots else old for n, old in enumerate(cached))
                versions[file, page].append(new)
        states |= {sum(pages, ()) for pages in itertools.product(*map(set, versions.values()))}
    return states


def recording(calls):
    log = [Operation("create", name, file, new=(0, name), external=True) for name, file in FILES.items()]
    for value, (name, slots) in enumerate(calls, 1):
        call = Operation("sync", name, FILES[name], phase="command")
        if slots is not None:
            call = call._replace(kind="write", offset=slots[0] * SLOT, data=bytes([value]) * SLOT * len(slots))
        log.append(call)
    return log


def planned_states(calls, modes):
    plan = NodePlan(Incarnation(configuration={}, operations=recording(calls)), modes, {})
    for entry in iter(plan.pop, None):
        plan.complete(entry, ExperimentResult())
    trees = (Tree(entry.experiment.state.operations) for entry in plan.entries)
    return {tuple(b"".join(tree.content(name).ljust(PAGES * PAGE, b"\0")[::SLOT] for name in FILES)) for tree in trees}


@pytest.mark.parametrize("seeds", [range(25), pytest.param(range(25, 2000), marks=pytest.mark.full)])
def test_the_plan_of_a_small_program_has_exactly_the_states_that_a_page_cache_allows(seeds):
    """So it breaks every invariant that can be broken, and no other."""
    for seed in seeds:
        calls = random_program(random.Random(seed))
        assert planned_states(calls, CRASHES) == allowed_states(calls), seed


def test_the_other_modes_miss_a_header_that_overtakes_its_table():
    calls = [("data", range(2, 3)), ("data", range(1)), ("data", None)]
    assert len(allowed_states(calls) - planned_states(calls, set(CRASHES) - {"reorder"})) == 1


def test_of_many_writes_each_is_kept_alone_and_lost_alone_and_the_seed_chooses_further_subsets():
    log = recording([("data" if page % 2 else "index", [page * SLOTS]) for page in range(20)])

    def subsets(seed):
        kept = (surviving(log, Mode.REORDER, lost=lost) for lost in losses(log, Rng(seed)))
        return {frozenset(one.offset // PAGE for one in operations if one.data) for operations in kept}

    everything = frozenset(range(20))
    alone = {frozenset([page]) for page in everything} | {frozenset(range(0, 20, 2))}
    assert subsets(1) > alone | {everything - one for one in alone}
    assert subsets(1) == subsets(1) != subsets(2)
