import asyncio
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest

from seatrial.harness.drivers.toml_operations import Responses
from seatrial.harness.operations.recorded.http_slices import Rules
from seatrial.harness.operations.recorded.http_source import HttpSource
from seatrial.harness.operations.sources import Call
from seatrial.harness.workloads.user_client import Failed

CREATE = Call("POST /v1/notes", {"json": '{"name": "{key}"}', "returns": {"id": "id", "etag": "header:etag"}})
UPDATE = Call(
    "PUT /v1/notes/{key}", {"path": "/v1/notes/{@id}", "headers": {"if-match": '"{@etag}"'}, "json": '["{@id}"]'}
)
READ = Call("GET /v1/notes/{key}", {"path": "/v1/notes/{@id}"})
DELETE = Call("DELETE /v1/notes/{key}", {"path": "/v1/notes/{@id}"})


class Notes:
    """A server that gives every note the same awkward id, and a source without any recording."""

    def __init__(self, **rules):
        self.requests, self.status = [], 200
        judge, rules = Responses(""), Rules(("/v1/notes/{key}",), **rules)
        self.source = HttpSource({}, Path("missing"), rules, {"Authorization": "secret"}, judge)
        http = httpx.AsyncClient(transport=httpx.MockTransport(self.respond))
        self.client = SimpleNamespace(http=http, node=SimpleNamespace(id=1, http="http://node"))

    def respond(self, request):
        self.requests.append(request)
        return httpx.Response(self.status, json={"id": 'a/"b'}, headers={"etag": '"v1"'})

    def send(self, *calls, key="n2"):
        return [asyncio.run(self.source.send(self.client, key, call)) for call in calls]

    def read(self, key="n2"):
        return asyncio.run(self.source.read(self.client, key))


def test_the_summary_for_doctor_has_the_objects_and_the_kinds_of_request(recording):
    lines = ("PUT /a", "GET /a", "GET /_up")
    path = recording("http", [{"method": one.split()[0], "path": one.split()[1], "status": 200} for one in lines])
    source = HttpSource({}, path, Rules(("/{key}",)), {}, Responses(""))
    source.load()
    assert {label: " ".join(text.split()) for label, text in source.summary()} == {
        "recorded": f"3 requests in {path}",
        "objects": "1 at /{key}",
        "changes": "PUT /{key} 1",
        "reads": "GET /{key} 1",
        "omitted": "1 that name no object",
    }


def test_new_ids_and_the_credentials_are_filled_in():
    (notes := Notes()).send(CREATE, UPDATE)
    create, update = notes.requests
    assert create.content == b'{"name": "n2"}'
    assert (update.url.raw_path, update.content) == (b"/v1/notes/a%2F%22b", b'["a/\\"b"]')
    assert (update.headers["if-match"], update.headers["authorization"]) == ('"v1"', "secret")


def test_a_step_is_not_sent_without_its_id_or_to_create_a_second_object():
    (notes := Notes()).send(CREATE)
    with pytest.raises(Failed, match=r"\{@etag\} has no value"):
        notes.send(UPDATE, key="n3")
    with pytest.raises(Failed, match="already exists"):
        notes.send(CREATE)
    assert len(notes.requests) == 1


def test_an_object_is_read_with_the_reads_among_its_steps():
    (notes := Notes()).send(CREATE)
    assert notes.read() is None
    notes.send(READ, READ)
    assert notes.read() == {
        "GET {key}.http_status": [200],
        "GET {key}.id": ['a/"b'],
        "GET {key}.header:content-type": ["application/json"],
        "GET {key}.header:etag": ['"v1"'],
    }
    assert notes.read("n3") is None
    notes.status = 404
    assert notes.read() is None
    notes.status = 403
    with pytest.raises(Exception, match="HTTP 403"):
        notes.read()


def test_the_id_of_a_deleted_object_is_not_used_again_unless_the_deletion_was_rejected():
    (notes := Notes()).send(CREATE, READ)
    notes.status = 409
    with pytest.raises(Failed):
        notes.send(DELETE)
    notes.status = 200
    assert notes.read() is not None
    notes.send(DELETE)
    assert notes.read() is None


def test_an_object_whose_changes_were_all_refused_is_not_deleted():
    (notes := Notes()).status = 400
    with pytest.raises(Failed, match="HTTP 400"):
        notes.send(Call("PUT /v1/notes/{key}", {}))
    notes.status = 204
    with pytest.raises(Failed, match="was not created"):
        notes.send(deletion := Call("DELETE /v1/notes/{key}", {}))
    notes.send(Call("PUT /v1/notes/{key}", {}), deletion)
    assert [one.method for one in notes.requests] == ["PUT", "PUT", "DELETE"]


@pytest.mark.parametrize("arguments", [3, {"path": "http://host/"}, {"headers": {"a": "b\n"}}, {"jason": "{}"}])
def test_invalid_arguments_of_a_script_are_rejected(arguments):
    with pytest.raises(ValueError, match=r"Expected|unknown field"):
        Notes().source.check("PUT /v1/notes/{key}", arguments)


def test_a_recorded_read_is_no_change_in_the_history_and_long_texts_count_as_written():
    source, body = Notes().source, '{"text": "a text of over twenty characters", "at": "2030-01-01T00:00:00.000Z"}'
    update, read = source.change(UPDATE.operation), source.change(READ.operation)
    assert (update.f, read.f) == ("do:PUT /v1/notes/{key}", "ask:GET /v1/notes/{key}")
    assert (update.texts({"json": body}), read.texts({"json": body})) == (["a text of over twenty characters"], [])


def test_a_long_number_is_not_a_written_text():
    body = '{"a": 0.00012345678901234567, "b": "a text that is long enough"}'
    assert Notes().source.texts({"json": body}) == ["a text that is long enough"]


def test_bodies_that_differ_only_in_bytes_that_are_not_text_get_different_answers():
    judge, bodies = Responses(""), (b"\x89PNG", b"\x88PNG", "\ufffdPNG".encode())
    answers = [judge.answer_in(httpx.Response(200, content=body), reads=True)["body"] for body in bodies]
    assert len(set(answers)) == 3
    assert Notes().source.texts({"base64": "iVBORw=="}) == answers[:1]
