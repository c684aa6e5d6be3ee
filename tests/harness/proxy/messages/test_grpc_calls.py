"""Filters on gRPC. Both ends are h2, which raises an error for any violation of HTTP/2 or of its flow control."""

import gzip
from collections import defaultdict
from random import Random

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes
from hypothesis import given, settings
from hypothesis import strategies as st

RESPONSE = [(":status", "200"), ("content-type", "application/grpc")]


def framed(*bodies, flag=b"\0"):
    return b"".join(flag + len(body).to_bytes(4) + body for body in bodies)


class Peer:
    """One end. The server echoes each request when it has ended."""

    def __init__(self, is_client, send, inbox):
        self.h2 = H2Connection(H2Configuration(client_side=is_client, header_encoding="utf-8"))
        self.h2.initiate_connection()
        self.is_client, self.send, self.inbox = is_client, send, inbox
        self.data, self.headers, self.resets, self.unsent = defaultdict(bytes), defaultdict(dict), set(), {}

    def step(self, rng):
        received = self.h2.receive_data(bytes(self.inbox))
        self.inbox.clear()
        for event in received:
            self.handle(event)
        for stream in list(self.unsent):
            self.write(stream)
        if chunk := self.h2.data_to_send(rng.choice([1, 4, 11, rng.randint(1, 99), 9000, 70_000])):
            self.send(chunk)
        return bool(chunk or received)

    def handle(self, event):
        if isinstance(event, events.DataReceived):
            self.data[event.stream_id] += event.data
            self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, events.StreamReset):
            self.resets.add(event.stream_id)
            self.unsent.pop(event.stream_id, None)
        elif isinstance(event, events.StreamEnded) and not self.is_client:
            self.h2.send_headers(event.stream_id, RESPONSE)
            self.unsent[event.stream_id] = self.data[event.stream_id]
        elif hasattr(event, "headers"):
            self.headers[event.stream_id].update(event.headers)

    def write(self, stream):
        data = self.unsent.pop(stream)
        while (size := min(len(data), self.h2.local_flow_control_window(stream) - 4, 16_000)) > 0:
            self.h2.send_data(stream, data[:size], pad_length=3 if size % 2 else None)
            data = data[size:]
        if data:
            self.unsent[stream] = data
        elif self.is_client:
            self.h2.end_stream(stream)
        else:
            self.h2.send_headers(stream, [("grpc-status", "0"), ("call", str(stream))], end_stream=True)


class Pair:
    def __init__(self, wire, rng=None):
        self.rng = rng or Random(1)
        self.client = Peer(True, wire.from_client, wire.at_client)
        self.server = Peer(False, wire.from_server, wire.at_server)

    def call(self, method, data, note="", content_type="application/grpc"):
        stream = self.client.h2.get_next_available_stream_id()
        head = {":method": "POST", ":scheme": "http", ":authority": "n", ":path": f"/pb.Raft/{method}"}
        self.client.h2.send_headers(stream, [*head.items(), ("content-type", content_type), ("note", note)])
        self.client.unsent[stream] = data
        return stream

    def step(self):
        is_busy = [peer.step(self.rng) for peer in self.rng.sample([self.client, self.server], 2)]
        return any(is_busy)

    def settle(self):
        while self.step():
            pass

    def status(self, stream):
        self.settle()
        return self.client.headers[stream].get("grpc-status")


@pytest.mark.full
@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(rng=st.randoms(use_true_random=True), action=st.sampled_from([("drop", "Absent"), ("hold", "A", "B:reply")]))
def test_calls_that_are_split_at_any_byte_arrive_unchanged(new_wire, rng, action):
    wire, calls = new_wire("grpc"), {}
    pair, begins_at = Pair(wire, rng), rng.randrange(40)
    for peer in (pair.client, pair.server):
        peer.h2.update_settings({SettingCodes.HEADER_TABLE_SIZE: 4096})
        peer.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: rng.choice([65_535, 200_000])})
    for step in range(40):
        if step == begins_at:
            attached = wire.attach(*action)
        if step % 7 == 0:
            data = framed(*(rng.randbytes(rng.choice([0, 9, 90_000])) for _ in range(rng.randrange(4))))
            calls[pair.call(rng.choice("AB"), data, str(len(data)))] = data
        pair.step()
    pair.settle()
    if action[0] == "hold":
        wire.heal()
    for stream, data in calls.items():
        assert (pair.status(stream), attached.error) == ("0", "")
        assert pair.server.data[stream] == pair.client.data[stream] == data
        assert pair.server.headers[stream]["note"] == str(len(data))
        assert pair.client.headers[stream]["call"] == str(stream)


def test_a_held_call_that_exceeds_the_window_does_not_block_others(new_wire):
    pair = Pair(wire := new_wire("grpc"))
    wire.attach("hold", "Snapshot")
    held = pair.call("Snapshot", framed(bytes(300_000)))
    assert pair.status(held) is None
    assert pair.status(pair.call("Append", framed(b"entry"), note="x" * 20_000)) == "0"
    assert pair.server.data[held] == b""
    wire.heal()
    assert pair.status(held) == "0"


@pytest.mark.parametrize(("pattern", "arrived"), [("Vote", b""), ("Vote:reply", framed(bytes(40_000)))], ids="ab")
def test_a_dropped_message_fails_only_its_call(new_wire, pattern, arrived):
    pair = Pair(wire := new_wire("grpc"))
    wire.attach("drop", pattern)
    for _ in range(4):  # Together they exceed the window.
        dropped = pair.call("Vote", framed(bytes(40_000)))
        assert (pair.status(dropped), pair.server.data[dropped], pair.client.data[dropped]) == ("14", arrived, b"")
    assert pair.status(pair.call("Append", framed(b"entry"))) == "0"
    assert pair.server.h2.open_inbound_streams == pair.client.h2.open_outbound_streams == 0


@pytest.mark.parametrize(("method", "status", "rest"), [("Batch", "0", [b"MsgBeat"]), ("Other", "14", [])])
def test_only_a_declared_stream_continues_after_a_dropped_message(new_wire, method, status, rest):
    pair = Pair(wire := new_wire("grpc", name="formats.py:first_word", allows=["drop"], streams=["Batch"]))
    wire.attach("drop", "MsgSnap")
    stream = pair.call(method, framed(b"MsgApp") + framed(gzip.compress(b"MsgSnap"), flag=b"\1") + framed(b"MsgBeat"))
    assert (pair.status(stream), pair.server.data[stream]) == (status, framed(b"MsgApp", *rest))


def test_an_error_in_the_users_function_fails_the_filter_and_not_the_call(new_wire):
    pair = Pair(wire := new_wire("grpc", name="formats.py:first_word"))
    attached = wire.attach("count")
    assert pair.status(pair.call("Vote", framed(b"Msg\xff"))) == "0"
    assert "UnicodeDecodeError" in attached.error


def test_a_call_that_is_cancelled_while_held_never_arrives(new_wire):
    pair = Pair(wire := new_wire("grpc"))
    wire.attach("hold")
    stream = pair.call("Vote", framed(b"vote"))
    pair.settle()
    pair.client.h2.reset_stream(stream)
    pair.settle()
    wire.heal()
    assert (pair.status(stream), pair.server.resets, pair.server.data[stream]) == (None, {stream}, b"")


@pytest.mark.parametrize(
    ("send", "error"),
    [
        (lambda pair: pair.call("A", b"\0\xff\0\0\0"), "exceeds the limit of 64 MiB"),
        (lambda pair: pair.call("A", b"plain text"), "not valid gRPC"),
        (lambda pair: pair.call("A", framed(b"text")[:-1]), "ends in the middle"),
        (lambda pair: pair.call("A", b"{}", content_type="application/json"), "HTTP/2 but not gRPC"),
        (lambda pair: pair.client.send(b"\xff\0\0\0\0\0\0\0\1"), "frame of 16,711,680 bytes exceeds the limit"),
        (lambda pair: pair.client.send(b"\0\0\1\1\4\0\0\0\1\xff"), "not valid HTTP/2"),
        (lambda pair: pair.client.send(b"\0\0\0\x09\4\0\0\0\1"), "not valid HTTP/2"),
    ],
)
def test_a_malformed_or_oversized_frame_is_an_error(new_wire, send, error):
    pair = Pair(wire := new_wire("grpc"))
    attached = wire.attach("count")
    pair.settle()
    send(pair)
    pair.settle()
    assert error in attached.error
    assert wire.ends == ["CLOSE"]
