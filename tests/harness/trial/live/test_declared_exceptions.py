"""A declared exception excuses no more than it says, and a sound store still passes with it."""

from dataclasses import replace

import pytest
from tests.harness.trial.live.declared_store import DeclaredStore, drawn, lines_for, result_of
from tests.harness.trial.live.generated_store import now, record_of
from tests.harness.trial.live.test_declared_stores import case_of, doubts_in, verdict_of

from seatrial.api import Failed
from seatrial.harness.trial.judge.checking import Checks, judge


def judged(store):
    return judge(record_of(store), Checks())


@pytest.mark.parametrize("number", [211, 1220], ids=["after a change without a key", "expired since"])
def test_a_loss_that_twins_contradict_counts_although_it_cannot_be_read_again(number):
    result, store = result_of(drawn(number))
    assert store.served
    assert verdict_of(result) == "INVALID"


@pytest.mark.parametrize("habits", [("declared-expiry", "trimming"), ("optional-ttl", "sheds")])
def test_every_object_that_has_expired_gets_a_twin_that_shows_it(habits):
    result, _ = result_of(case_of("", *habits))
    assert verdict_of(result) == "VALID"
    assert "expiry of describe" not in [omission.subject for omission in result.not_tested]


def test_a_loss_is_unknown_if_no_twin_can_imitate_its_object():
    class Full(DeclaredStore):
        async def change(self, name, client, key, value):
            if self._restarts > 1:
                raise Failed("the store is full")
            await super().change(name, client, key, value)

    result = judged(Full(case_of("empties", "optional-ttl")))
    assert verdict_of(result) == "UNKNOWN"
    assert "no copy without a fault could show" in doubts_in(result)[0]


@pytest.mark.parametrize("habit", ["coarse-clock", "uptime"])
def test_a_field_that_has_changed_in_one_fault_hides_no_loss_in_a_later_one(habit):
    result, _ = result_of(case_of("empties", "optional-ttl", habit, episode=1))
    assert "describe: items" in [signature.error for signature in result.problems]


@pytest.mark.parametrize(
    ("habit", "line"), [("coarse-clock", 'ignore = ["coarse-clock"]'), ("refresh", "settles_within = 2")]
)
def test_doctor_finds_a_habit_although_every_object_may_expire(habit, line):
    assert lines_for((habit, "optional-ttl"), 1) == (f"[operations.describe] {line}",)


@pytest.mark.parametrize(("field", "verdict"), [("colour", "INVALID"), ("shelves", "VALID")])
def test_a_list_must_name_an_object_unless_that_list_is_volatile(field, verdict):
    result, _ = result_of(case_of("list-lost"), [f'[operations.create] volatile = ["{field}"]'])
    assert verdict_of(result) == verdict


@pytest.mark.parametrize(("gain_s", "verdict"), [(0, "VALID"), (30, "INVALID")])
def test_a_remaining_time_may_not_grow(gain_s, verdict):
    class Counting(DeclaredStore):
        def _answer(self, node, key, shelf):
            remaining_s = shelf["created_at"] + 1000 + gain_s * self._restarts - now()
            return super()._answer(node, key, shelf) | {"ttl": remaining_s}

        def client_class(self):
            kind = super().client_class()
            setattr(kind, "operation create", replace(getattr(kind, "operation create"), expires=True))
            return kind

    assert verdict_of(judged(Counting(case_of()))) == verdict


@pytest.mark.parametrize(
    ("lines", "advice"), [([], "expires = true"), (["[operations.create] expires = true"], "return None")]
)
def test_an_expiry_with_an_error_of_its_own_is_unknown_and_names_the_remedy(lines, advice):
    class Expiring(DeclaredStore):
        async def describe(self, client, key):
            if (shelf := self._shelf(client.node.id, key)) and now() > shelf["created_at"] + 1.2:
                raise Failed("expired")
            return await super().describe(client, key)

    result = judged(Expiring(case_of(), lines))
    assert verdict_of(result) == "UNKNOWN"
    assert advice in doubts_in(result)[0]


@pytest.mark.parametrize(("lines", "waits_s"), [((), 0.25), ((0.1,), 0.1), ((0.5,), 0.5)])
def test_a_declared_settling_time_replaces_the_usual_one(lines, waits_s):
    class Timing(DeclaredStore):
        changed_at, shortest_s = None, 1e9

        async def change(self, *arguments):
            await super().change(*arguments)
            self.changed_at = now()

        async def describe(self, client, key):
            if self._restarts and self._shelf(1, key):
                self.shortest_s = min(self.shortest_s, now() - self.changed_at)
            return await super().describe(client, key)

    declared = [f"[operations.{read}] settles_within = {one}" for read in ("describe", "shelves") for one in lines]
    assert verdict_of(judged(store := Timing(case_of(), declared))) == "VALID"
    assert waits_s <= store.shortest_s < waits_s + 0.05
