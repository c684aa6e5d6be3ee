"""References get their values from the same object, at the time when their request is sent."""

import asyncio
from collections import defaultdict
from dataclasses import replace
from itertools import count

import httpx
import pytest

from seatrial.api import Client, Failed, Node, Request, Rng, abridged, operation
from seatrial.harness.operations.declaration import operations_of
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.history import OpType

APPEND = "do:append", {"entry": {"text": 12}}


class Logs(Client):
    logs = ids = None

    @operation(arguments={"entry": "text 0..99"})
    def append(self, key, entry):
        if not entry:
            raise Failed("empty")
        self.logs[key].append(entry)
        return {"id": next(self.ids)}

    @operation(arguments={"x": "{append.id}|{describe.rows.*.at}|1..{describe.length}", "y": "optional {append.id}"})
    async def echo(self, key, **arguments):
        return arguments

    @operation(arguments={"entry": "text 0..99"})
    async def discard(self, key, entry): ...

    @operation(reads=True)
    async def describe(self, key):
        if key == "broken":
            raise TimeoutError
        return {"length": str(len(self.logs[key])), "rows": [{"at": -at} for at in range(len(self.logs[key]))]}

    @operation(reads=True, after=["append"])
    async def entries(self, key):
        return self.logs[key]


def outcomes(*steps, kind=Logs):
    async def run():
        configured = kind.configured(logs=defaultdict(list), ids=count(100))
        workload = OperationsWorkload(
            kind=configured, open_http=lambda: httpx.AsyncClient(transport=httpx.MockTransport(None))
        )
        client = workload.client([Node(id=1)], 0, Rng(0), 60)
        try:
            return [await client.perform(Request(f, f"operations.{key}", value)) for key, f, value in steps]
        finally:
            await client.close()

    return asyncio.run(run())


@pytest.mark.parametrize(
    ("reference", "values"),
    [
        ({"from": "append.id"}, [100, 102, 104]),
        ({"from": "describe.rows.*.at"}, [0, -1, -2]),
        ({"between": [1, "describe.length"]}, [1, 2, 3]),
    ],
)
def test_a_reference_chooses_among_the_values_of_its_own_object(reference, values):
    appends = [(key, *APPEND) for key in ("n2", "n3") * 3]
    ended = outcomes(*appends, *(("n2", "do:echo", {"x": reference | {"at": at}}) for at in (0, 50, 100)))
    assert [one.value["x"] for one in ended[-3:]] == values


def test_without_a_value_a_request_fails_or_omits_its_optional_argument():
    id, position = {"from": "append.id", "at": 0}, {"between": [1, "describe.length"], "at": 100}
    steps = (
        ("n2", "do:echo", {"x": id}),
        ("n2", "do:echo", {"x": position, "y": id}),
        ("broken", "do:echo", {"x": position}),
    )
    missing, omitted, unread = outcomes(*steps)
    assert (missing.type, missing.error) == (OpType.FAIL, "not sent, because {append.id} has no value")
    assert omitted.value == {"x": 1}
    assert (unread.type, unread.timed_out) == (OpType.FAIL, False)


def test_each_text_is_new_but_a_copy_of_the_object_gets_the_same():
    appends = [(key, *APPEND) for key in ("n2", "n2", "n3", "n3")]
    *_, original, copy = outcomes(*appends, ("n2", "ask:entries", None), ("n3", "ask:entries", None))
    assert original.value == copy.value
    assert [len(entry) for entry in set(original.value)] == [12, 12]


def test_generated_text_stays_out_of_the_history():
    assert outcomes(("n2", "do:discard", APPEND[1]))[0].value == {}


def test_a_read_is_skipped_until_its_change_may_have_taken_effect():
    read = "n2", "ask:entries", None
    _, before, _, after = outcomes(("n2", "do:append", {"entry": {"text": 0}}), read, ("n2", *APPEND), read)
    assert before.value is None
    assert len(after.value) == 1


@pytest.mark.parametrize(("notation", "message"), [("{apend.id}", "did you mean 'append'"), ("{link.id}", "cycle")])
def test_a_reference_that_can_have_no_value_is_rejected_before_the_run(notation, message):
    class Linked(Logs):
        @operation(arguments={"to": notation})
        async def link(self, key, to): ...

    with pytest.raises(ValueError, match=message):
        outcomes(kind=Linked)


def test_an_object_has_one_id_and_gives_it_up_with_its_deletion():
    class Named(Logs):
        @operation(arguments={"id": "{append.id}", "works": "true|false"}, resets=True)
        async def delete(self, key, id, works):
            if not works:
                raise Failed("locked")

        @operation(reads=True, arguments={"id": "{append.id}"})
        async def find(self, key, id):
            return id

    create, find, id = ("n2", *APPEND), ("n2", "ask:find", None), {"from": "append.id", "at": 0}
    rejected, delete = (("n2", "do:delete", {"id": id, "works": works}) for works in (False, True))
    ended = outcomes(create, create, rejected, find, delete, find, create, find, kind=Named)
    assert [one.value for one in ended] == [{"id": 100}, None, None, 100, {}, None, {"id": 101}, 101]


def test_abridged_answers_are_short_and_stay_distinct():
    long = list(range(5000))
    values = ["", "a b", ["a b"], ["a", "b"], ["b", "a"], b"\xff", "\ud800", "x" * 999 + "a", "x" * 999 + "b"]
    values += [long, [*long[:-2], 4999, 4998], {"a": 1}, {"a": 2}]
    texts = set(map(abridged, values))
    assert len(texts) == len(values)
    assert max(map(len, texts)) < 50
    assert abridged({"a": 1, "b": {8, 0}}) == abridged({"b": {0, 8}, "a": 1})


@pytest.mark.parametrize(("expires", "found"), [(True, None), (False, 7)])
def test_an_object_that_may_have_expired_gives_up_an_id_that_another_has_got(expires, found):
    class Reusing(Client):
        logs = ids = None

        @operation(expires=expires)
        async def create(self, key, value):
            return {"id": 7}

        @operation(reads=True, arguments={"id": "{create.id}"})
        async def find(self, key, id):
            return id

    Reusing.create = replace(operations_of(Reusing)[0], ids=["id"])
    creations, reads = ([(key, *step) for key in ("n2", "n3")] for step in (("do:create", 1), ("ask:find", None)))
    assert [one.value for one in outcomes(*creations, *reads, kind=Reusing)[2:]] == [found, 7]
