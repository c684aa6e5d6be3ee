"""A list of the ids that a server assigns is compared although some objects may expire or have a change in doubt."""

import re
from dataclasses import replace
from itertools import count

import pytest
from tests.harness.trial.live.declared_store import DeclaredStore
from tests.harness.trial.live.generated_store import record_of
from tests.harness.trial.live.test_declared_stores import case_of, verdict_of

from seatrial.checkers.operations import Operations
from seatrial.harness.trial.judge.checking import Checks, judge

FORMS = {
    "numbers": lambda ids: ids,
    "rows": lambda ids: [{"rank": rank, "shelf_id": id} for rank, id in enumerate(ids, 1)],
    "nested": lambda ids: [{"metadata": {"uid": id}, "rows": [{"id": 1}]} for id in ids],
    "only some": lambda ids: [id for id in ids if id % 5],
    "table": lambda ids: {str(id): {"size": 2} for id in ids},
    "newest first": lambda ids: ids[::-1][:12],
    "beside older ones": lambda ids: [9001, 9002, *ids],
}


class Numbering(DeclaredStore):
    def __init__(self, case, form):
        super().__init__(case)
        self._form, self._ids, self._next_id = form, {}, count(1)

    async def change(self, name, client, key, value):
        if name == "create" and key not in self._ids:
            self._ids[key] = next(self._next_id)
        await super().change(name, client, key, value)
        return {"id": self._ids[key]} if name == "create" else None

    async def shelves(self, client, key):
        listed = (await super().shelves(client, key))["shelves"]
        return {"shelves": self._form(sorted(self._ids[one] for one in listed))}

    def client_class(self):
        kind = super().client_class()
        setattr(kind, "operation create", replace(getattr(kind, "operation create"), ids=["id"]))
        return kind


def outcome_of(store):
    """Return the verdict, and the reads that `doctor` would call incomparable."""
    record = record_of(store)
    comparison = Operations(record.observed.claims.operations).comparison
    return verdict_of(judge(record, Checks())), comparison.pairs.listings.incomparable()


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("list-lost", "INVALID")])
@pytest.mark.full
def test_a_list_must_keep_the_ids_of_the_objects_that_exist(form, damage, verdict):
    case = case_of(damage, "optional-ttl", "lost-responses", "resets", episode=1, objects=6)
    assert outcome_of(Numbering(case, FORMS[form])) == (verdict, [])


@pytest.mark.parametrize(
    "form",
    [
        lambda ids: [{"rank": rank} for rank in range(1, len(ids) + 1)],
        lambda ids: [{"id": id} for id in range(1, 2 * len(ids))],
        lambda ids: [{"id": id} for id in range(1, len(ids) // 2)],
    ],
    ids=["positions", "more", "fewer"],
)
def test_other_numbers_are_not_taken_for_ids(form):
    assert outcome_of(Numbering(case_of("", "optional-ttl", objects=6), form)) == ("VALID", ["shelves"])


@pytest.mark.parametrize("form", ["numbers", "rows"])
def test_a_finding_shows_the_ids(form):
    store = Numbering(case_of("list-lost", "optional-ttl", objects=6), FORMS[form])
    (problem,) = judge(record_of(store), Checks()).problems.values()
    assert re.search(r"differs \((\d+, )+\d+", problem.message)
