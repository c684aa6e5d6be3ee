"""A system file declares its operations as HTTP requests, as methods of its client, or as messages to its program."""

import asyncio
import sys
from dataclasses import replace
from functools import partial

import httpx
import pytest

from seatrial.api import Node, Request, Rng
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.operations.declaration import operations_of
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.workloads.registry import by_names
from seatrial.history import OpType

HEAD = (
    'name = "s"\ncommand = ["true"]\nports = { peer = 7000, http = 8000 }\nendpoints.http = "http://{http_address}"\n'
)
HTTP = """[operations]
add-row = { path = "/t/{key}", json = { size = "{number}" } }
describe = { path = "/t/{key}" }
snapshot = "http://{http_address}/snapshot"
"""
NAMED = "[operations]\nadd-row = {}\ndescribe = { reads = true }\n"
CLASS = """from seatrial.api import Client
class Tables(Client):
    def add_row(self, key, value): return [key, value]
    async def describe(self, key): return [key, None]
"""
PROGRAM = """import json, sys
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    reply = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"], "value": [body.get("key"), body.get("value")]}
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)
"""
ADD, DESCRIBE = Request("do:add-row", "operations.n1", 3), Request("ask:describe", "operations.n1")


def file_with(text, tmp_path):
    (file := tmp_path / "system.toml").write_text(HEAD + text)
    return file


def outcomes(file, respond=None, requests=(ADD, DESCRIBE)):
    def open_http():
        return httpx.AsyncClient(transport=httpx.MockTransport(respond))

    async def run():
        (workload,) = by_names("operations", clients=TomlDriver(file).clients, open_http=open_http)
        client = workload.client([Node(id=1, http="http://127.0.0.1:8000")], 0, Rng(0), 60)
        try:
            return [await client.perform(request) for request in requests]
        finally:
            await client.close()

    return asyncio.run(run())


def echo(status, request):
    return httpx.Response(
        status, json={"got": f"{request.method} {request.url.raw_path.decode()} {request.content.decode()}"}
    )


def test_a_request_is_filled_in_and_its_answer_has_the_status(tmp_path):
    added, described = outcomes(file_with(HTTP, tmp_path), partial(echo, 200))
    assert added.value["got"] == 'POST /t/n1 {"size": 3}'
    assert described.value == {"http_status": 200, "got": "GET /t/n1 ", "header:content-type": "application/json"}


@pytest.mark.parametrize(("status", "types"), [(404, ["fail", "ok"]), (403, ["fail", "fail"]), (503, ["info", "fail"])])
def test_an_error_is_a_rejection_an_answer_or_unknown(status, types, tmp_path):
    ended = outcomes(file_with(HTTP, tmp_path), partial(echo, status))
    assert [completion.type for completion in ended] == list(map(OpType, types))


@pytest.mark.slow
@pytest.mark.parametrize("client", ['python = "tables.py:Tables"', f'command = ["{sys.executable}", "program.py"]'])
def test_an_operation_without_a_path_goes_to_the_client(client, tmp_path):
    (tmp_path / "tables.py").write_text(CLASS)
    (tmp_path / "program.py").write_text(PROGRAM)
    ended = outcomes(file_with(f"client.{client}\n{NAMED}", tmp_path))
    assert [completion.value for completion in ended] == [["n1", 3], ["n1", None]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("client", "received"),
    [('python = "tables.py:Tables"', 70), (f'command = ["{sys.executable}", "program.py"]', {"value": 70})],
    ids=["class", "program"],
)
def test_a_client_receives_the_arguments(client, received, tmp_path):
    (tmp_path / "tables.py").write_text(CLASS)
    (tmp_path / "program.py").write_text(PROGRAM)
    file = file_with(f'client.{client}\n[operations]\nadd-row.arguments.value = "1..99"', tmp_path)
    assert outcomes(file, requests=[replace(ADD, value={"value": 70})])[0].value == ["n1", received]


@pytest.mark.parametrize(
    ("optional", "sent"),
    [
        ({}, '/t/n1?tags=a%26%2Ctrue {"tags": ["a&", true], "more": []}'),
        ({"n": 0}, '/t/n1?n=0&tags=a%26%2Ctrue {"n": 0, "tags": ["a&", true], "more": ["0s", "30"]}'),
    ],
)
def test_arguments_keep_their_types_and_an_absent_one_takes_its_field_along(optional, sent, tmp_path):
    text = """[operations.add-row]
    path = "/t/{key}?n={n}&tags={tags}"
    json = { n = "{n}", tags = "{tags}", more = ["{n}s", "{n:hex}"] }
    arguments = { n = "optional 0..9", tags = "list 2 of a&|true" }
    """
    request = replace(ADD, value={"tags": ["a&", True], **optional})
    assert outcomes(file_with(text, tmp_path), partial(echo, 200), [request])[0].value["got"] == f"POST {sent}"


def test_an_id_that_the_server_chose_takes_the_place_of_the_key(tmp_path):
    text = """[operations]
    add-row = { method = "POST", path = "/t" }
    describe = { path = "/t/{id}", arguments = { id = "{add-row.http_status}" } }
    compact = { method = "POST", path = "/compact/{keys}", arguments = { keys = "{add-row.got}" } }
    """
    file = file_with(text, tmp_path)
    assert outcomes(file, partial(echo, 201))[1].value["got"] == "GET /t/201 "
    declared = [one.declaration for one in operations_of(TomlDriver(file).clients["operations"])]
    assert [(one.has_key, one.ids) for one in declared] == [(True, ("http_status",)), (True, ()), (False, ())]


def test_the_id_of_a_row_does_not_name_its_object(tmp_path):
    text = """[operations]
    create = { method = "POST", path = "/t" }
    add = { method = "POST", path = "/t/{t}/rows", arguments = { t = "{create.id}" } }
    tag = { method = "POST", path = "/tags/{key}" }
    row = { path = "/t/{t}/rows/{id}", arguments = { t = "{create.id}", id = "{add.id}" } }
    tagged = { path = "/tags/{key}/{id}", arguments = { id = "{tag.id}" } }
    """
    operations = operations_of(TomlDriver(file_with(text, tmp_path)).clients["operations"])
    assert [one.name for one in operations if one.ids] == ["create"]


def test_a_search_sends_the_operations_beside_the_registers(tmp_path):
    space = Space.of({"system": str(file_with(HTTP, tmp_path)), "environment": "local", "faults": ("kill",), "seed": 1})
    assert space.trial(1).workloads == ("kv", "operations")
    assert space.driver.maintenance == ("snapshot",)


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ("a = {}", "a needs a path"),
        ('a = { path = "/{name}" }', "no placeholder '{name}'"),
        ('a = { path = "/", read = true }', "did you mean 'reads'"),
        ('a = { path = "/", body = "{n}", arguments = { n = "1-9" } }', "a: argument n: cannot parse '1-9'"),
        ('a = { path = "/", body = "", arguments = { n = "1..9" } }', "n is not used"),
        ('a = { path = "/{n}", body = "", arguments = { n = "optional 1..9" } }', "the path needs it"),
        ('a = { path = "/{n}", body = "{number}", arguments = { n = "1..9" } }', "no placeholder '{number}'"),
        ('a = { path = "/", body = "{n}", arguments = { n = "{b.id}" } }', "no operation 'b'"),
        ('a = { path = "/", after = ["b"] }', "no operation 'b'"),
        ('a = { path = "/", weight = 0 }', "above 0"),
        ('add_member = { path = "/" }', "add_member must be a URL or a command"),
    ],
)
def test_a_mistake_is_named(entry, message, tmp_path):
    with pytest.raises(ValueError, match=message):
        TomlDriver(file_with(f"[operations]\n{entry}\n", tmp_path))


@pytest.mark.parametrize(
    ("refusals", "types"),
    [
        (2, [OpType.OK, OpType.OK]),
        pytest.param(100, [OpType.FAIL, OpType.FAIL], marks=(pytest.mark.slow, pytest.mark.full)),
    ],
)
def test_a_throttled_read_or_change_is_retried(refusals, types, tmp_path):
    seen = []

    def respond(request):
        seen.append(request.method)
        return httpx.Response(429 if seen.count(request.method) <= refusals else 200, json={})

    file = file_with(HTTP, tmp_path)
    assert [completion.type for completion in outcomes(file, respond)] == types


@pytest.mark.parametrize(("error", "is_declined"), [("passive", True), ("storage unavailable", False)])
def test_a_read_is_declined_whatever_its_status_if_the_response_matches_refused(error, is_declined, tmp_path):
    file = file_with(f'{HTTP}\n[client]\nrefused = "passive"\n', tmp_path)
    _, read = outcomes(file, lambda request: httpx.Response(500, json={"error": error}))
    assert (read.type, read.is_declined) == (OpType.FAIL, is_declined)


def test_only_a_read_can_settle(tmp_path):
    with pytest.raises(ValueError, match="add: unordered and settles_within describe a read"):
        TomlDriver(file_with('[operations]\nadd = { method = "PUT", path = "/{key}", settles_within = 1 }\n', tmp_path))
