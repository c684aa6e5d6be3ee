"""The client that a system file describes: its requests, and the outcome of each kind of response."""

import asyncio
import json

import httpx
import pytest

from seatrial.env import Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.described_client import DeletingClient
from seatrial.harness.workloads.described_http import DescribedHttpClient, RequestTemplate
from seatrial.harness.workloads.user_client import Session


class Described(DescribedHttpClient):
    read_request = RequestTemplate(method="GET", path="/get?key={key}")
    write_request = RequestTemplate(method="POST", path="/set", json={"{key}": ["{value}", "{number}", True]})
    value = "Ok.value"
    refused = "NotLeader|421"


def perform(request, status, body, kind=Described, **attributes):
    """Return the outcome of a request that gets this response, and the HTTP request that was sent."""
    sent = []

    def respond(http_request):
        sent.append(http_request)
        return httpx.Response(status, text=body)

    async def main():
        session = Session(
            kind.configured(**attributes),
            [Node(id=1, http="http://node")],
            Rng(1),
            open_http=lambda: httpx.AsyncClient(transport=httpx.MockTransport(respond)),
        )
        try:
            return await session.perform(request)
        finally:
            await session.close()

    return asyncio.run(main()), sent[0]


def test_a_key_stays_text_in_the_path_and_in_the_body():
    key = 'a&b "{value}"'
    assert perform(Request("read", key), 404, "")[1].url.params["key"] == key
    assert json.loads(perform(Request("write", key, 7), 200, "")[1].content) == {key: ["7", 7, True]}


@pytest.mark.parametrize(
    ("status", "body", "outcome"),
    [
        (204, "", "ok"),
        (200, '{"error": null, "errors": []}', "ok"),
        (200, '{"Err": "Timeout"}', "info"),
        (200, '{"success": true}', "ok"),
        (200, '{"success": false}', "info"),
        (200, '{"Err": "NotLeader"}', "fail"),
        (421, "", "fail"),
        (200, '{"code": 421}', "fail"),
        (200, "421", "ok"),
        (200, '{"state": 421}', "ok"),
        (200, '{"index": 421}', "ok"),
        (500, "entry 421 timed out", "info"),
        (400, "", "info"),
        (404, "", "info"),
        (503, "", "info"),
    ],
)
def test_a_write_fails_definitely_only_if_it_is_refused(status, body, outcome):
    assert perform(Request("write", "k", 7), status, body)[0].type == outcome


@pytest.mark.parametrize(
    ("status", "body", "attributes", "expected"),
    [
        (200, '{"Ok": {"value": 7}}', {}, ("ok", 7)),
        (200, '{"Ok": null}', {}, ("ok", None)),
        (200, '{"Ok": {"value": ""}}', {}, ("ok", None)),
        (404, "", {}, ("ok", None)),
        (200, '{"Ok": {"other": 7}}', {}, ("fail", None)),
        (200, '{"Err": "Timeout"}', {}, ("fail", None)),
        (200, '{"Ok": null, "status": {"code": 3}}', {"error": "status.code"}, ("fail", None)),
        (500, "no such key", {"missing": "no such key"}, ("ok", None)),
        (404, "no such route", {"missing": "no such key"}, ("fail", None)),
        *(
            (200, "404", {"value": "", "missing": form}, ("ok", "404"))
            for form in ("404", "410|40[34]", "4..", "404.*")
        ),
        *((404, "", {"missing": form}, ("ok", None)) for form in ("404", "410|40[34]", "4..", "^4", "404|gone")),
        (500, "term 404 ended", {"missing": "404|gone"}, ("fail", None)),
        (200, "404 is gone", {"missing": "404|gone"}, ("ok", None)),
        (200, '{"code": 404}', {"missing": '"code": 404'}, ("ok", None)),
        *(
            (200, body, {"missing": "404"}, ("ok", None))
            for body in ('{"code": 404}', '{"error": {"httpStatus": "404"}}', "404 not found", "ERR 404")
        ),
        *(
            (200, body, {"missing": "404"}, ("ok", None))
            for body in ('{"error": "not found (404)"}', '{"result": 404}', '{"errors": ["404"]}', '{"code": 40401}')
        ),
        (200, '{"error": "entry 404 timed out", "at": 1404}', {"missing": "404"}, ("fail", None)),
        (200, '{"code": 404}', {}, ("fail", None)),
        (200, '{"code": 404}', {"missing": "^404"}, ("fail", None)),
        (200, '{"code": 503, "index": 404}', {"missing": "404"}, ("fail", None)),
        (200, '{"msg": 404}', {"missing": "404", "value": "msg"}, ("ok", 404)),
        (200, '{"msg": 421}', {"value": "msg"}, ("ok", 421)),
        (200, "7", {"value": "", "missing": "0"}, ("ok", "7")),
        (200, "0", {"value": "", "missing": "0"}, ("ok", None)),
        (200, '"7"\n', {"value": ""}, ("ok", "7")),
        (200, '{"k.1": "7"}', {"value": "{key}"}, ("ok", "7")),
        (200, '{"data": {"k.1": "7"}}', {"value": "data.{key}"}, ("ok", "7")),
        (200, '[{"v": "Nw=="}]', {"value": "0.v", "encoding": "base64"}, ("ok", "7")),
        (200, '[{"v": null}]', {"value": "0.v", "encoding": "base64"}, ("ok", None)),
        (200, "7!", {"value": "", "encoding": "base64"}, ("fail", None)),
    ],
)
def test_a_read_tells_a_missing_key_from_an_error(status, body, attributes, expected):
    completion, _ = perform(Request("read", "k.1"), status, body, **attributes)
    assert (completion.type, completion.value) == expected


@pytest.mark.parametrize(("body", "outcome"), [("OK", "ok"), ("timed out", "info")])
def test_only_the_described_response_acknowledges_a_write(body, outcome):
    assert perform(Request("write", "k", 7), 200, body, acknowledged="^200 OK$")[0].type == outcome


@pytest.mark.parametrize(("status", "body", "pattern"), [(202, '{"index": 200}', "200"), (201, "0", "1")])
def test_an_acknowledgement_does_not_confuse_the_status_and_the_body(status, body, pattern):
    assert perform(Request("write", "k", 7), status, body, acknowledged=pattern)[0].type == "info"


def test_keys_and_values_can_be_encoded():
    template = RequestTemplate(method="PUT", path="/{key:hex}?k={key:base64}", json=["{key:hash}", "{value:base64}"])
    one, other = (perform(Request("write", key, 7), 200, "", write_request=template)[1] for key in ("k.>", "k.2"))
    assert (one.url.path, one.url.params["k"]) == ("/6b2e3e", "ay4+")
    number, value = json.loads(one.content)
    assert value == "Nw=="
    assert float(number) == number != json.loads(other.content)[0]


@pytest.mark.parametrize(("status", "outcome"), [(204, "ok"), (421, "fail"), (404, "info"), (503, "info")])
def test_a_deletion_is_judged_like_a_write(status, outcome):
    class Deleting(Described, DeletingClient):
        delete_request = RequestTemplate(method="DELETE", path="/keys/{key}")

    completion, sent = perform(Request("delete", "k"), status, "", kind=Deleting)
    assert (completion.type, sent.method, sent.url.path) == (outcome, "DELETE", "/keys/k")
    assert not hasattr(Described, "delete")
