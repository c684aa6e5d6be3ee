"""Twins show the damage that no earlier answer can, and no harmless habit of a store makes it fail.

Set SEATRIAL_TEST_STORES=5000 to try more combinations than usual.
"""

import asyncio
import os
import random

import pytest
from tests.harness.trial.live.carts import trial_of
from tests.harness.trial.live.journals import DAMAGES, HABITS, Journals, JournalStore, now

from seatrial.api import Failed, operation
from seatrial.checkers.answers.log import Twinned
from seatrial.checkers.answers.sequences import ChangeSequence, Step, Timing
from seatrial.harness.operations.operation_requests import key_of
from seatrial.harness.trial.shrinking.attempts import Bench
from seatrial.harness.trial.shrinking.sequences import cases_of, is_explained, shrink_sequences

STORES = int(os.environ.get("SEATRIAL_TEST_STORES", "200")) // 10
CREATE, FLAG = Step("create", {}), Step("flag", {})


def append(token, **when):
    return Step("append", {"token": token, "text": {"text": 4}}, **when)


SEQUENCES = (
    ChangeSequence((CREATE, append(1), append(2), append(3, episode=1), Step("audit", {}, episode=1))),
    ChangeSequence((CREATE, append(1), append(1, episode=1))),
    ChangeSequence((CREATE, append(1), append(2), FLAG)),
    ChangeSequence((CREATE, append(1), append(2), *[append(3, timing=Timing.RACING)] * 4)),
)


def trial(*kinds, **settings):
    return trial_of(*kinds, client=JournalStore.client_path, **settings)


def errors_of(store, *kinds, **settings):
    return {signature.error for signature in store.run(trial(*kinds, **settings)).problems}


def test_a_message_names_the_change_that_the_fault_interrupted():
    problems = JournalStore("race-wipes").run(trial("kill", sequences=SEQUENCES)).problems
    assert any("unknown outcome: append" in problem.message for problem in problems.values())


@pytest.mark.parametrize("damage", DAMAGES)
def test_damage_that_only_a_twin_shows_is_found(damage):
    assert DAMAGES[damage] in errors_of(JournalStore(damage), "kill", sequences=SEQUENCES)


@pytest.mark.parametrize(("trait", "errors"), [("skips-ids", set()), ("reuses-ids", {DAMAGES["reuses-ids"]})])
def test_an_id_within_a_text_may_only_skip_ahead(trait, errors):
    assert errors_of(JournalStore("text-ids", trait), "kill", sequences=SEQUENCES[:1]) == errors


@pytest.mark.parametrize("when", [{"episode": 1}, {"timing": Timing.RACING}])
def test_an_object_may_hold_a_unique_name_that_its_twins_then_cannot_get(when):
    class Named(Journals):
        @operation(arguments={"name": "1..1000"})
        async def rename(self, key, name):
            await asyncio.sleep(0.01)
            journals = self.store.journals
            if key not in journals or any(one["shown"]["name"] == name for one in journals.values()):
                raise Failed("conflict")
            if name != 777:  # No older object shows that names are unique.
                raise Failed("reserved")
            journals[key]["shown"]["name"] = name
            if self.store.down:
                raise ConnectionResetError

    store = JournalStore()
    store.client_class = lambda: Named
    renames = [Step("rename", {"name": name}, **when) for name in (1, 777)]
    assert not errors_of(store, "kill", sequences=(ChangeSequence((CREATE, *renames)),))
    assert store.journals[key_of(0)]["shown"]["name"] == 777


def test_a_refusal_that_a_restart_forgets_is_found():
    class Sealed(Journals):
        @operation(arguments={})
        async def seal(self, key):
            journal = self.store.journals.get(key)
            if journal is None or journal.get("sealed_in") == self.store.term:
                raise Failed("it is missing or sealed")
            journal["sealed_in"] = self.store.term

    store, changes = JournalStore(), (CREATE, Step("seal", {}), Step("seal", {}, episode=1))
    store.client_class = lambda: Sealed
    assert errors_of(store, "kill", sequences=(ChangeSequence(changes),)) == {"a change is no longer refused"}


@pytest.mark.parametrize("objects", [None, 8], ids=["beside a load", "in a cohort"])
@pytest.mark.parametrize("outcome", ["acknowledged", "unknown"])
@pytest.mark.parametrize("times", [1, 2])
def test_a_change_over_slow_links_may_be_applied_only_once(times, outcome, objects):
    class Relaying(Journals):
        @operation(arguments={"token": "1..6", "text": "text 1..8"}, weight=4)
        async def append(self, key, token, text):
            if key not in self.store.journals:
                raise Failed("no such journal")
            shown, is_late = self.store.journals[key]["shown"], self.node.id in self.store.down
            shown["flags"] += token * (times if is_late else 1)
            if is_late and outcome == "unknown":
                raise ConnectionResetError
            return {"total": shown["flags"]}

    store = JournalStore()
    store.client_class = lambda: Relaying
    assert bool(errors_of(store, "latency", target=(2,), nodes=3, objects=objects)) == (times == 2)


@pytest.mark.parametrize(("forgets", "errors"), [(False, set()), (True, {"describe is gone"})])
def test_a_twin_renews_its_lease_at_the_same_age_as_its_original(forgets, errors):
    class Leased(Journals):
        @operation(arguments={}, expires=True)
        async def lease(self, key):
            self.store.journals[key].setdefault("leases", []).append((now() + 8, self.store.term))

        @operation(reads=True)
        async def describe(self, key):
            leases = self.store.journals.get(key, {}).get("leases", [(1e9, 0)])
            until, term = leases[-1]
            until = leases[0][0] if forgets and term < self.store.term else until
            return await super().describe(key) if now() < until else None

    store, changes = JournalStore(), (CREATE, Step("lease", {}), Step("lease", {}, episode=5))
    store.client_class = lambda: Leased
    assert errors_of(store, *["kill"] * 14, sequences=(ChangeSequence(changes),)) == errors
    assert not [one for one in store.account if "expired" in getattr(one, "text", "")]


def test_a_twin_may_lack_the_change_that_every_read_needs():
    class Flagged(Journals):
        @operation(reads=True, after=["flag"])
        async def describe(self, key):
            return await super().describe(key)

    store = JournalStore("deferred-destroys")
    store.client_class = lambda: Flagged
    assert not errors_of(store, "kill", sequences=SEQUENCES)
    assert any(entry.omitted for entry in store.record.log if isinstance(entry, Twinned))


@pytest.mark.parametrize(("atomic", "errors"), [(True, {"describe: entries"}), (False, set())])
def test_only_a_change_that_is_not_atomic_may_be_left_half_done(atomic, errors):
    class Rewritten(Journals):
        @operation(arguments={}, deferred=True, atomic=atomic)
        async def flag(self, key):
            return await super().flag(key)

    store = JournalStore("deferred-loses-entry")
    store.client_class = lambda: Rewritten
    assert errors_of(store, "kill", sequences=SEQUENCES[2:3]) == errors


@pytest.mark.parametrize(("atomic", "reports"), [(False, False), (True, True)])
def test_a_batch_may_be_acknowledged_in_part_during_a_fault(atomic, reports):
    class Batching(Journals):
        @operation(arguments={}, atomic=atomic)
        async def fill(self, key):
            await asyncio.sleep(0.01)
            count = 1 if self.store.down else 3
            self.store.journals[key]["shown"]["entries"] += [{"text": "filler"}] * count
            return {"stored": count} if reports else None

    store, fill = JournalStore(), Step("fill", {}, timing=Timing.RACING)
    store.client_class = lambda: Batching
    assert not errors_of(store, "kill", sequences=(ChangeSequence((CREATE, fill, fill)),))
    assert len(store.journals[key_of(0)]["shown"]["entries"]) == 4


@pytest.mark.slow
@pytest.mark.parametrize("habit", HABITS)
def test_a_harmless_habit_is_no_damage(habit):
    assert not errors_of(JournalStore(habit), "kill", sequences=SEQUENCES)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("seed", range(STORES))
@pytest.mark.sampled(5)
def test_a_generated_sound_store_passes(seed):
    rng = random.Random(seed)
    store = JournalStore(*rng.sample(HABITS, rng.choice((1, 2, 4))))
    assert not errors_of(store, "kill", "terminate", "kill", objects=16, seed=seed, nodes=rng.choice((1, 1, 3)))


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.sampled(2)
def test_drawn_objects_show_the_damage_beside_varying_fields(damage):
    store = JournalStore(damage, "times", "random-ids", "terms", "revisions")
    assert DAMAGES[damage] in errors_of(store, *["kill"] * 4, objects=30)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("damage", "changes"), [("refuses", 2), ("reuses-ids", 3), ("deferred-wipes", 3)])
@pytest.mark.sampled(1)
def test_such_a_finding_shrinks_recurs_and_explains_its_objects(damage, changes):
    store, cohort = JournalStore(damage), trial("kill", "kill", objects=20)
    (problem,) = (one for one in store.run(cohort).problems.values() if one.signature.error == DAMAGES[damage])
    case = cases_of(problem)[-1]
    (run,) = shrink_sequences(cohort, [case], Bench(run=store.attempts), "local")
    assert len(run.trial.sequences[0].changes) == changes
    assert is_explained(case, [known for one in store.run(run.trial).problems.values() for known in cases_of(one)])
    assert not JournalStore().run(run.trial).problems


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(("objects", "counts"), [(80, range(1, 2 * 80 // 5)), (None, [0])])
def test_a_sound_cohort_gets_few_twins_and_any_other_trial_none(objects, counts):
    store = JournalStore()
    store.run(trial("kill", "terminate", objects=objects))
    assert sum(isinstance(entry, Twinned) for entry in store.record.log) in counts


@pytest.mark.parametrize(("stall_s", "is_compared"), [(0, True), (100, False)])
def test_a_twin_whose_read_gets_no_response_is_not_taken_to_equal_its_original(stall_s, is_compared):
    class Stalling(Journals):
        @operation(reads=True)
        async def describe(self, key):
            is_twin = key in self.store.journals and self.store.journals[key]["origin"]["terms"] > 1
            await asyncio.sleep(stall_s if is_twin else 0)
            return await super().describe(key)

    store = JournalStore("change-wipes", "terms")
    store.client_class = lambda: Stalling
    result = store.run(trial("kill", sequences=SEQUENCES[:1]))
    is_undecided = any("got no fault ran out of time" in getattr(one, "text", "") for one in store.account)
    assert (bool(result.problems), is_undecided) == (is_compared, not is_compared)
