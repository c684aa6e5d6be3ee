"""A client's error tells a node that turns a read away from one that has failed at it."""

import asyncio

import httpx
import pytest

from seatrial.api import Client, Failed, Node, Request, Rng
from seatrial.harness.workloads.refusals import is_declined
from seatrial.harness.workloads.user_client import Session

DECLINED, BROKEN = True, False


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Client error '403 Forbidden' for url 'http://127.0.0.1:8000/a'", DECLINED),
        ("409 Client Error: Conflict for url: http://127.0.0.1:8000/a", DECLINED),
        ("HTTP Error 307: Temporary Redirect", DECLINED),
        ("status=503", DECLINED),
        ("HTTP 500 this node is a follower", DECLINED),
        ("NOT_PRIMARY", DECLINED),
        ("StatusCode.UNAVAILABLE", DECLINED),
        ("HTTP 500 unknown type of record 412", BROKEN),
        ("HTTP 500 storage unavailable", BROKEN),
        ("Server error '502 Bad Gateway' for url 'http://127.0.0.1:503/a'", BROKEN),
        ("ERR checksum mismatch in record 503", BROKEN),
        ("", BROKEN),
    ],
)
def test_without_a_response_the_text_of_the_exception_decides(text, expected):
    assert is_declined(RuntimeError(text), None, is_definite=False) is expected


@pytest.mark.parametrize(
    ("status", "body", "error", "expected"),
    [
        (503, b"", AssertionError, DECLINED),
        (421, b"\xff", AssertionError, DECLINED),
        (500, b"not the leader", AssertionError, DECLINED),
        (500, b"", AssertionError, BROKEN),
        (200, b"", AssertionError, BROKEN),
        (200, b"", Failed, DECLINED),
        (503, b"", Failed, DECLINED),
        (500, b"", Failed, BROKEN),
    ],
)
def test_the_response_decides_although_the_exception_says_nothing(status, body, error, expected):
    class Terse(Client):
        async def read(self, key):
            await self.http.get("http://127.0.0.1/")
            raise error

    def open_http():
        return httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(status, content=body)))

    session = Session(Terse, [Node(id=1)], Rng(1), open_http=open_http)
    assert asyncio.run(session.perform(Request("read", "k"))).is_declined is expected
