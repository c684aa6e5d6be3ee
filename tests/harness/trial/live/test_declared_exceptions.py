"""Under edition 0.8, a declared exception excuses no more than it says, and a sound store still passes with it."""

from dataclasses import replace

import pytest
from tests.harness.trial.live.declared_store import DeclaredStore, drawn, result_of
from tests.harness.trial.live.generated_store import now, record_of
from tests.harness.trial.live.test_declared_stores import case_of, doubts_in, is_undecided_expiry, verdict_of

from seatrial.api import Failed
from seatrial.assumptions import Edition
from seatrial.harness.trial.judge.checking import Checks, judge


def judged(store):
    return judge(record_of(store), Checks())


@pytest.mark.parametrize("number", [211, 1220], ids=["after a change without a key", "expired since"])
def test_a_loss_that_twins_contradict_is_unknown_if_it_cannot_be_confirmed(number):
    result, store = result_of(drawn(number))
    assert store.served
    assert verdict_of(result) == "UNKNOWN"


def test_an_object_that_has_expired_like_its_twins_is_only_noted():
    result, _ = result_of(case_of("", "declared-expiry", "trimming", seed=1))
    assert (verdict_of(result), is_undecided_expiry(result)) == ("VALID", True)


@pytest.mark.parametrize(("field", "verdict"), [("colour", "INVALID"), ("shelves", "VALID")])
def test_a_list_must_name_an_object_unless_that_list_is_volatile(field, verdict):
    result, _ = result_of(case_of("list-lost"), [f'[operations.create] volatile = ["{field}"]'])
    assert verdict_of(result) == verdict


@pytest.mark.parametrize(
    ("gain_s", "edition", "verdict"),
    [(0, Edition.V0_8, "VALID"), (30, Edition.V0_8, "INVALID"), (30, Edition.V0_7, "VALID")],
)
def test_a_remaining_time_may_not_grow(gain_s, edition, verdict):
    class Counting(DeclaredStore):
        def _answer(self, node, key, shelf):
            remaining_s = shelf["created_at"] + 1000 + gain_s * self._restarts - now()
            return super()._answer(node, key, shelf) | {"ttl": remaining_s}

        def client_class(self):
            kind = super().client_class()
            setattr(kind, "operation create", replace(getattr(kind, "operation create"), expires=True))
            return kind

    assert verdict_of(judged(Counting(case_of(edition=edition)))) == verdict


@pytest.mark.parametrize(("lines", "verdict"), [([], "UNKNOWN"), (["[operations.create] expires = true"], "VALID")])
def test_an_expiry_with_an_error_of_its_own_needs_only_its_line(lines, verdict):
    class Expiring(DeclaredStore):
        async def describe(self, client, key):
            if (shelf := self._shelf(client.node.id, key)) and now() > shelf["created_at"] + 1.2:
                raise Failed("expired")
            return await super().describe(client, key)

    result = judged(Expiring(case_of(), lines))
    assert verdict_of(result) == verdict
    assert lines or "expires = true" in doubts_in(result)[0]
