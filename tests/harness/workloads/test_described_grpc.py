"""The outcome of each kind of gRPC reply to a described client."""

import asyncio
import socket
from contextlib import asynccontextmanager
from functools import wraps

import pytest
from grpclib import GRPCError, Status
from grpclib.const import Cardinality, Handler
from grpclib.server import Server

from seatrial.env import Rng
from seatrial.harness.cluster.node import Node
from seatrial.harness.drivers.proto_files import descriptors_of
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.described_grpc import CallTemplate, DescribedGrpcClient
from seatrial.harness.workloads.grpc_calls import fields_of, rpc_named
from seatrial.harness.workloads.unreadable import UNPARSABLE
from seatrial.harness.workloads.user_client import Session

PROTO = """
syntax = "proto3";
service Kv { rpc Call(Query) returns (Answer); rpc Raw(Query) returns (RawAnswer); }
service Follower { rpc Flag(Query) returns (Flagged); rpc Hint(Query) returns (Hinted); }
enum Code { NO_ERROR = 0; BUSY = 1; }
message Pair { bytes value = 1; int64 number = 2; }
message Query { string key = 1; repeated Pair pairs = 2; map<string, int32> ids = 3; Code code = 4; }
message Answer {
  string value = 1; bool found = 2; string error = 3; Code err = 4; bool redirect = 5;
  repeated Pair pairs = 6; map<string, string> values = 7; optional string hint = 8;
}
message RawAnswer { bytes value = 1; }
message Flagged {
  string value = 1; bool found = 2; bool wrongLeader = 3; bool is_redirect = 4; Pair redirect = 5; bool redirected = 6;
  bool not_leader = 7; string error = 8; string leader_hint = 9;
}
message Hinted { string value = 1; bool found = 2; string leader_hint = 3; string leader_id = 4; }
"""
READ, WRITE = Request("read", "k.1"), Request("write", "k.1", 7)
NOT_FOUND = {"missing": '"found": false'}


def in_event_loop(test):
    return wraps(test)(lambda **fixtures: asyncio.run(test(**fixtures)))


@pytest.fixture(scope="module")
def descriptors(tmp_path_factory):
    (file := tmp_path_factory.mktemp("proto") / "kv.proto").write_text(PROTO)
    return descriptors_of(file, [])


@pytest.fixture
def rpc(descriptors):
    return rpc_named("Call", descriptors)


@asynccontextmanager
async def session_with(rpc, handle, reply_class=None, fields=None, **attributes):
    class Service:
        def __mapping__(self):
            return {
                rpc.path: Handler(handle, Cardinality.UNARY_UNARY, rpc.request_class, reply_class or rpc.reply_class)
            }

    server, listener = Server([Service()]), socket.create_server(("127.0.0.1", 0))
    node = Node(id=1, endpoints={"grpc": f"127.0.0.1:{listener.getsockname()[1]}"})
    await server.start(sock=listener)
    requests = {"read_request": CallTemplate(rpc, {}), "write_request": CallTemplate(rpc, fields or {})}
    session = Session(
        type("Described", (DescribedGrpcClient,), {"timeout": 60, **requests, **attributes}), [node], Rng(1)
    )
    try:
        yield session, server
    finally:
        await session.close()
        server.close()
        await server.wait_closed()


def answering(reply, received=None):
    async def handle(stream):
        request = await stream.recv_message()
        if received is not None:
            received.append((fields_of(request), dict(stream.metadata)))
        if isinstance(reply, GRPCError):
            raise reply
        await stream.send_message(reply)

    return handle


async def perform(rpc, request, reply, **attributes):
    handle = answering(rpc.reply_class(**reply) if isinstance(reply, dict) else reply)
    async with session_with(rpc, handle, **attributes) as (session, _):
        return await session.perform(request)


@pytest.mark.parametrize(
    ("reply", "attributes", "outcome"),
    [
        ({}, {}, "ok"),
        ({"error": "OK"}, {}, "ok"),
        ({"error": "timed out"}, {}, "info"),
        ({"err": "BUSY"}, {}, "info"),
        ({"hint": "n2"}, {"error": "hint"}, "info"),
        ({}, {"acknowledged": '"redirect": false'}, "ok"),
        ({"redirect": True}, {"acknowledged": '"redirect": false'}, "info"),
        ({"redirect": True}, {"refused": '"redirect": true'}, "fail"),
        (GRPCError(Status.UNAVAILABLE, "not leader"), {}, "info"),
        (GRPCError(Status.UNAVAILABLE, "not leader"), {"refused": "^UNAVAILABLE not leader"}, "fail"),
        (GRPCError(Status.UNAVAILABLE, "OK"), {"acknowledged": "OK"}, "info"),
    ],
)
@in_event_loop
async def test_a_write_fails_definitely_only_if_it_is_refused(rpc, reply, attributes, outcome):
    assert (await perform(rpc, WRITE, reply, **attributes)).type == outcome


@pytest.mark.parametrize(
    ("reply", "attributes", "expected"),
    [
        ({"value": "7"}, {}, ("ok", "7")),
        ({}, {}, ("fail", None)),
        ({}, NOT_FOUND, ("ok", None)),
        ({"redirect": True}, {**NOT_FOUND, "refused": '"redirect": true'}, ("fail", None)),
        ({"error": "timed out"}, NOT_FOUND, ("fail", None)),
        ({"err": "BUSY"}, NOT_FOUND, ("fail", None)),
        ({"error": "no such key"}, {"missing": "no such key"}, ("ok", None)),
        ({"value": "7", "error": "stale"}, {}, ("fail", None)),
        (GRPCError(Status.NOT_FOUND), {}, ("ok", None)),
        (GRPCError(Status.UNIMPLEMENTED), {}, ("fail", None)),
        ({"pairs": [{"value": b"7"}]}, {"value": "pairs.0.value"}, ("ok", "7")),
        ({"pairs": [{"number": 7}]}, {"value": "pairs.0.number"}, ("ok", 7)),
        ({"pairs": [{}]}, {"value": "pairs.0.number"}, ("fail", None)),
        ({}, {"value": "pairs.0.value"}, ("fail", None)),
        ({"values": {"k.1": "Nw=="}}, {"value": "values.{key}", "encoding": "base64"}, ("ok", "7")),
    ],
)
@in_event_loop
async def test_only_the_described_reply_means_that_a_key_is_missing(rpc, reply, attributes, expected):
    completion = await perform(rpc, READ, reply, **attributes)
    assert (completion.type, completion.value) == expected


@pytest.mark.parametrize(
    ("name", "reply", "has_served"),
    [
        ("Flag", {}, True),
        ("Flag", {"wrongLeader": True}, False),
        ("Flag", {"is_redirect": True}, False),
        ("Flag", {"not_leader": True}, False),
        ("Flag", {"redirect": {}}, False),
        ("Flag", {"redirected": True}, True),
        ("Flag", {"leader_hint": "n2"}, True),
        ("Hint", {"leader_hint": "n2"}, False),
        ("Hint", {"leader_id": "n2"}, True),
    ],
)
@in_event_loop
async def test_a_redirect_neither_acknowledges_a_write_nor_misses_a_key(descriptors, name, reply, has_served):
    rpc = rpc_named(name, descriptors)
    outcomes = [(await perform(rpc, request, reply, **NOT_FOUND)).type for request in (WRITE, READ)]
    assert outcomes == (["ok", "ok"] if has_served else ["info", "fail"])


@in_event_loop
async def test_a_value_that_cannot_be_decoded_is_not_an_ordinary_error(rpc, descriptors):
    raw = rpc_named("Raw", descriptors).reply_class
    assert (await perform(rpc, READ, raw(value=b"\xff"), reply_class=raw)).error.startswith(UNPARSABLE)
    assert (await perform(rpc, READ, {"value": "7!"}, encoding="base64")).error.startswith(UNPARSABLE)


@in_event_loop
async def test_a_request_gets_its_placeholders_in_the_types_of_its_fields(rpc):
    received, ids = [], {"client": "{client}", "sequence": "{sequence}"}
    fields = {"key": "{key:hash}", "pairs": [{"value": "{value}", "number": "{value}"}], "ids": ids, "code": "BUSY"}
    handle = answering(rpc.reply_class(value="7"), received)
    async with session_with(rpc, handle, fields=fields, headers={"Token": "secret"}) as (session, _):
        for request in (WRITE, READ, WRITE):
            await session.perform(request)
        await session.reconnect()
        await session.perform(WRITE)
    (first, metadata), _, (second, _), (third, _) = received
    assert metadata == {"token": "secret"}
    assert first["key"].isdecimal() and first["pairs"] == [{"value": "7", "number": 7}] and first["code"] == "BUSY"
    assert [one["ids"]["sequence"] for one in (first, second, third)] == [1, 2, 1]
    assert first["ids"]["client"] == second["ids"]["client"] != third["ids"]["client"]


@in_event_loop
async def test_a_lost_connection_leaves_a_write_unknown_and_a_refused_one_fails_it(rpc):
    async def handle(stream):
        await stream.recv_message()
        server.close()
        stream._stream._transport.abort()

    async with session_with(rpc, handle) as (session, server):
        lost, unsent = await session.perform(WRITE), await session.perform(WRITE)
    assert (lost.type, lost.is_refusal) == ("info", False)
    assert (unsent.type, unsent.is_refusal) == ("fail", False) and unsent.error.startswith("not connected")


@in_event_loop
async def test_a_write_without_a_reply_times_out(rpc):
    async with session_with(rpc, lambda _: asyncio.Event().wait(), timeout=0.01, open_timeout=60) as (session, _):
        completion = await session.perform(WRITE)
    assert (completion.type, completion.timed_out) == ("info", True)
