"""A cohort builds many states with changes that are accepted, and compares each across the faults."""

import asyncio
from collections import Counter

import pytest
from tests.harness.trial.live.carts import Carts, Store, counts_loads, keeps_16_items, trial_of

from seatrial.api import operation
from seatrial.checkers.answers.sequences import ChangeSequence, Step
from seatrial.checkers.counts import CountKind, total
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.shrinking.attempts import Bench
from seatrial.harness.trial.shrinking.sequences import cases_of, shrink_sequences
from seatrial.history import OpType

CREATE, ADD = Step("create", {}), Step("add", {"price": 1})


def errors_of(result):
    return {signature.error for signature in result.problems}


def script(*steps):
    return (ChangeSequence(steps),)


@pytest.mark.slow
@pytest.mark.full
def test_a_sound_store_accepts_most_changes_and_most_objects_are_compared_across_each_fault():
    store = Store()
    assert not store.run(trial_of("kill", "terminate", objects=30)).problems
    outcomes = Counter(op.type for op in store.evidence.history)
    assert outcomes[OpType.OK] > 0.9 * outcomes[OpType.INVOKE]
    assert any(cart["paid"] for cart in store.replicas[1].values())
    assert 15 <= total(store.account, CountKind.OBJECTS_ACROSS, "kill") <= 30
    assert 30 < total(store.account, CountKind.OBJECTS_ACROSS, "terminate") <= 60


def test_a_counter_that_fails_every_object_does_not_hide_what_a_second_restart_does():
    def forgets_at_second_load(cart, kind):
        if cart["loads"] == 2:
            cart["items"] = []

    result = Store(counts_loads, forgets_at_second_load).run(trial_of("terminate", "terminate", objects=10))
    assert errors_of(result) == {"describe: loads", "describe: items"}


@pytest.mark.parametrize(("catches_up", "anomalies"), [(True, set()), (False, {"different-answers"})])
def test_an_absent_node_must_get_the_changes_that_it_missed(catches_up, anomalies):
    result = Store(catches_up=catches_up).run(trial_of("kill", target=(3,), nodes=3, objects=3))
    assert {signature.anomaly for signature in result.problems} == anomalies


@pytest.mark.parametrize(("kind", "errors"), [("kill", set()), ("terminate", {"describe: seen"})])
def test_a_deferred_change_must_survive_only_a_graceful_stop(kind, errors):
    store = Store(lambda cart, _: cart.update(seen=False))
    assert errors_of(store.run(trial_of(kind, sequences=script(CREATE, Step("view", {}))))) == errors


@pytest.mark.parametrize(("items", "places"), [(16, []), (17, ["create + many add(price)"])])
def test_a_stored_sequence_is_sent_as_written_and_names_its_problem(items, places, tmp_path):
    trial_of("kill", sequences=script(CREATE, *[ADD] * items)).save(tmp_path / "script.toml")
    result = Store(keeps_16_items).run(Trial.load(tmp_path / "script.toml"))
    assert [signature.place for signature in result.problems] == places


def test_without_a_cohort_an_episode_has_few_objects_with_few_changes():
    store = Store()
    store.run(trial_of("kill", "kill", "kill"))
    changes = Counter(op.key for op in store.evidence.history if op.type is OpType.INVOKE)
    assert len(changes) == 12
    assert max(changes.values()) <= 13


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"sequences": script(Step("ad", {}))}, "no change 'ad'"),
        ({"sequences": script(Step("add", {"price": 0}))}, "add: .*price"),
        ({"sequences": script(Step("create", {}, episode=1), ADD)}, "in the order"),
        ({"objects": 0}, "from 1 to 10000"),
        ({"objects": 5, "workloads": ("kv",), "client": None}, "require the workload"),
    ],
)
def test_a_bad_cohort_is_rejected_before_any_node_starts(settings, message):
    with pytest.raises(BadTrial, match=message):
        Prepared.of(trial_of("kill", **settings))


@pytest.mark.parametrize(("loading_s", "errors"), [(20, set()), (100, {"describe is gone"})])
def test_a_node_may_answer_before_it_has_loaded_its_objects(loading_s, errors):
    class Loading(Store):
        def _recover(self, kind):
            carts, self.replicas[1], self.down = self.replicas[1], {}, ()
            asyncio.get_running_loop().call_later(loading_s, self.replicas[1].update, carts)

    store = Loading()
    store.timeout_s = 30
    assert errors_of(store.run(trial_of("terminate", objects=6))) == errors


def test_an_object_that_vanishes_after_a_deferred_change_is_lost():
    class Forgetful(Store):
        def _recover(self, kind):
            self.replicas[1].clear()

    result = Forgetful().run(trial_of("kill", sequences=script(CREATE, Step("view", {}))))
    assert errors_of(result) == {"describe is gone"}


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("tick_s", [0.6, 1.0])
def test_a_change_may_be_applied_by_a_frequent_task(tick_s):
    class Ticking(Carts):
        @operation(arguments={})
        async def lock(self, key):
            loop = asyncio.get_running_loop()
            for cart in await self.copies(key):
                loop.call_later(tick_s - loop.time() % tick_s, cart.update, {"locked": True})

    store = Store()
    store.client_class = lambda: Ticking
    assert not store.run(trial_of("kill", "terminate", "kill", objects=30)).problems


@pytest.mark.slow
def test_a_periodic_task_that_first_runs_during_a_late_fault_is_no_damage():
    sweeps = []

    def sweep():
        for cart in store.replicas[1].values():
            cart["loads"] = 1
        sweeps.append(asyncio.get_running_loop().call_later(7, sweep))

    def sweeps_from_second_7(cart, kind):
        if not sweeps and kind == "terminate":
            sweep()

    store = Store(sweeps_from_second_7)
    assert not store.run(trial_of(*["kill"] * 6, "terminate", objects=2)).problems
    assert "describe: drifting loads" in [entry.subject for entry in store.account]


class Lending(Carts):
    """A lent cart disappears after 1.2 s, unless it is locked by then."""

    @operation(arguments={}, expires=True)
    async def lend(self, key):
        def expire(carts):
            if key in carts and not carts[key]["locked"]:
                del carts[key]

        for cart in await self.copies(key):
            cart["seen"] = "lent"
        for carts in self.store.reached():
            asyncio.get_running_loop().call_later(1.2, expire, carts)


class LendingStore(Store):
    def __init__(self, *, expires_in_replay):
        super().__init__()
        self.expires_in_replay = expires_in_replay

    def client_class(self):
        return Lending

    def _recover(self, kind):
        carts = self.replicas[1]
        for key in [key for key, cart in carts.items() if cart["seen"] == "lent" and self.expires_in_replay]:
            del carts[key]
        self.down = ()


@pytest.mark.slow
@pytest.mark.full
def test_a_loss_beyond_expiry_shrinks_to_the_change_that_cancels_the_deadline():
    store, changes = LendingStore(expires_in_replay=True), (CREATE, ADD, Step("lend", {}), ADD, Step("lock", {}))
    trial = trial_of("kill", sequences=script(*changes), client=f"{__file__}:Lending")
    (problem,) = store.run(trial).problems.values()
    (run,) = shrink_sequences(trial, cases_of(problem), Bench(run=store.attempts), "local")
    assert [step.operation for step in run.trial.sequences[0].changes] == ["create", "lend", "lock"]
    assert not LendingStore(expires_in_replay=False).run(run.trial).problems
