"""Filters on HTTP/1.1 and on custom protocols."""

import ssl
from collections import Counter
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from seatrial.harness.proxy.messages.filters import matches
from seatrial.harness.proxy.stages import End

LINES, PREFIXED = {"split": "formats.py:lines"}, {"split": "formats.py:prefixed"}
HTTP, NAMED_HTTP = {"protocol": "http"}, {"protocol": "http", "name": "formats.py:first_word"}
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


def with_body(head, body, is_chunked=False):
    if not is_chunked:
        return head + b"Content-Length: %d\r\n\r\n%s" % (len(body), body)
    chunks = b"".join(b"%x\r\n%s\r\n" % (len(part), part) for part in (body[:3], body[3:]) if part)
    return head + b"Transfer-Encoding: chunked\r\n\r\n" + chunks + b"0\r\n\r\n"


def post(path, body=b"", is_chunked=False):
    return with_body(b"POST %s?term=1 HTTP/1.1\r\nHost: n\r\n" % path.encode(), body, is_chunked)


def exchange(declared, rng):
    """Return a random request and its response, each as (type, bytes)."""
    name = rng.choice("ab")
    body = rng.choice([b"", OK, post("/inner"), rng.randbytes(9), bytes(20_000)])
    if declared is LINES:
        return [(name, f"{name} {body.hex()}\n".encode())] * 2
    if declared is PREFIXED:
        return [(name, name.encode() + len(body).to_bytes(4) + body)] * 2
    if rng.randrange(5) == 0:
        return ("/h", b"HEAD /h HTTP/1.1\r\nHost: n\r\n\r\n"), ("/h:reply", OK.replace(b": 0", b": 7"))
    response = with_body(b"HTTP/1.1 200 OK\r\n", body, rng.randrange(2))
    return (f"/{name}", post(f"/{name}", body, rng.randrange(2))), (f"/{name}:reply", response)


def chunks(data, rng):
    while data:
        size = rng.choice([1, 1, 2, 7, rng.randint(1, len(data))])
        yield data[:size]
        data = data[size:]


@pytest.mark.full
@pytest.mark.parametrize("declared", [LINES, PREFIXED, HTTP, NAMED_HTTP])
@settings(max_examples=40, deadline=None)
@given(rng=st.randoms(use_true_random=True), is_steady=st.booleans())
def test_streams_that_are_split_at_any_byte_arrive_unchanged(new_wire, declared, rng, is_steady):
    wire, requests, responses = new_wire(**declared), [], []
    first = wire.attach("drop", "absent")
    changes = [wire.heal, wire.heal, lambda: wire.attach("drop", "absent"), lambda: wire.attach("hold", "*:reply")]
    for _ in range(3):
        pipelined = zip(*(exchange(declared, rng) for _ in range(rng.randint(1, 3))), strict=True)
        for send, sent, batch in zip(
            (wire.from_client, wire.from_server), (requests, responses), pipelined, strict=True
        ):
            sent += batch
            for chunk in chunks(b"".join(data for _, data in batch), rng):
                if not is_steady and rng.randrange(4) == 0:
                    rng.choice(changes)()
                send(chunk)
    if is_steady:
        assert first.report().types == Counter(name for name, _ in requests + responses)
    else:
        wire.heal()
    assert wire.at_server == b"".join(data for _, data in requests)
    assert wire.at_client == b"".join(data for _, data in responses)
    assert (wire.attach("count").error, wire.ends) == ("", [])


@pytest.mark.parametrize(
    ("action", "allows", "during", "afterwards", "ends"),
    [
        ("drop", (), "a1", "a1", ["CLOSE"]),
        ("drop", ("drop",), "a1 b3", "a1 b3", ["FIN"]),
        ("hold", (), "a1", "a1 a2 b3", ["FIN"]),
        ("hold", ("drop",), "a1", "a1 a2 b3", ["FIN"]),
        ("hold", ("reorder",), "a1 b3", "a1 b3 a2", ["FIN"]),
        ("duplicate", ("duplicate",), "a1 a2 a2 b3", "a1 a2 a2 b3", ["FIN"]),
        ("count", (), "a1 a2 b3", "a1 a2 b3", ["FIN"]),
    ],
)
def test_a_stream_changes_only_as_its_format_allows(new_wire, action, allows, during, afterwards, ends):
    wire = new_wire(**LINES, allows=allows)
    attached = wire.attach(action, "a*", after=1)
    wire.from_client(b"a1\na2\nb3\n")
    wire.upstream.source_end(End.FIN)
    assert wire.at_server.decode().split() == during.split()
    assert wire.ends == ([] if action == "hold" else ends)
    wire.heal()
    assert (wire.at_server.decode().split(), wire.ends) == (afterwards.split(), ends)
    assert attached.report().counters["matched"] == 2


def test_a_delay_affects_one_direction_and_keeps_the_order(new_wire):
    wire = new_wire(**LINES)
    wire.attach("delay", "a", delay_s=1, links=[(1, 2)])
    wire.from_client(b"a\nb\n")
    wire.from_server(b"a\n")
    wire.advance(0.9)
    assert (wire.at_server, wire.at_client) == (b"", b"a\n")
    wire.advance(0.1)
    assert wire.at_server == b"a\nb\n"


def test_the_seed_decides_which_messages_are_lost(new_wire):
    def survivors(seed):
        wire = new_wire(**LINES, allows=["drop"])
        wire.attach("drop", probability=0.25, seed=seed)
        wire.from_client(b"".join(b"a %d\n" % number for number in range(200)))
        return wire.at_server.splitlines()

    assert survivors(1) == survivors(1) != survivors(2)
    assert 130 < len(survivors(1)) < 170


def test_a_dropped_response_follows_a_request_that_arrived(new_wire):
    wire = new_wire(**NAMED_HTTP)
    wire.attach("drop", "MsgVote:reply")
    for body in (b"MsgApp", b"MsgVote"):
        wire.from_client(post("/raft", body))
        wire.from_server(OK)
    assert wire.at_server.endswith(b"MsgVote")
    assert (wire.at_client, wire.ends) == (OK, ["CLOSE"])


def test_a_message_that_began_before_the_filter_passes(new_wire):
    wire = new_wire(**LINES, allows=["drop"])
    wire.from_client(b"a 1")
    wire.attach("drop", "a")
    wire.from_client(b"\na 2\n")
    assert wire.at_server == b"a 1\n"


def test_a_filter_sees_what_a_partition_has_held(new_wire):
    wire = new_wire(**LINES)
    wire.cut(True)
    wire.from_client(b"append\nvote\nappend\n")
    wire.attach("drop", "vote")
    wire.cut(False)
    assert (wire.at_server, wire.ends) == (b"append\n", ["CLOSE"])


def test_a_partition_stops_what_a_filter_has_held(new_wire):
    wire = new_wire(**LINES)
    wire.attach("hold")
    wire.from_client(b"first\n")
    wire.cut(True)
    wire.from_client(b"second\n")
    wire.heal()
    assert wire.at_server == b""
    wire.cut(False)
    assert wire.at_server == b"first\nsecond\n"


def client_hello():
    output = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), output, server_hostname="n").do_handshake()
    return output.read()


@pytest.mark.parametrize("is_attached_first", [True, False])
@pytest.mark.parametrize(
    ("declared", "data", "error"),
    [
        (HTTP, client_hello(), "encrypted with TLS"),
        (PREFIXED, client_hello(), "encrypted with TLS"),
        (HTTP, b"\x01\x02binary", "not valid HTTP/1.1"),
        (HTTP, post("/a", b"body", True).replace(b"3\r", b"z\r"), "not valid HTTP/1.1"),
        (PREFIXED, b"a\xff\0\0\0", "4,278,190,085 bytes exceeds the limit of 64 MiB"),
        (LINES, b"a\n\nb\n", "formats.py:6: IndexError"),
        (LINES, bytes(17 << 20), "no message within 16 MiB"),
        ({"split": "formats.py:empty"}, b"a", "a positive size, not ('nothing', 0)"),
    ],
    ids=range(8),
)
def test_unreadable_traffic_is_an_error_and_still_arrives(new_wire, declared, data, error, is_attached_first):
    wire = new_wire(**declared)
    attached = is_attached_first and wire.attach("drop", "absent")
    wire.from_client(data)
    attached = attached or wire.attach("drop", "absent")
    wire.from_client(b"more")
    assert error in attached.error
    assert wire.at_server == data + b"more"


def test_a_pattern_matches_a_whole_type_or_its_end():
    patterns = ["/pb.Raft/Vote", "pb.Raft/Vote", "Vote", "/pb.Raft/*", "ote", "vote", "pb.Raft", "Vot?", "[V]ote"]
    assert [pattern for pattern in patterns if matches("/pb.Raft/Vote", [pattern])] == patterns[:4]
    assert not matches("/pb.Raft/Vote:reply", ["Vote"])


@pytest.mark.parametrize(
    ("declared", "error"),
    [
        ({"protocol": "gprc"}, "grpc"),
        ({}, "give the function"),
        ({"split": "formats.py"}, "must name a file and a function"),
        ({"split": "formats.py:line"}, "lines"),
        ({"split": lambda data, stream: None}, "top level of a file"),
        ({"split": client_hello}, r"parameters \(data, stream\)"),
        ({**HTTP, "allows": ["drop"]}, "exactly one response"),
        ({"protocol": "grpc", "allows": ["drop"]}, "streaming methods"),
    ],
)
def test_a_bad_format_is_rejected(new_wire, declared, error):
    with pytest.raises(ValueError, match=error):
        new_wire(**declared)


@pytest.mark.parametrize(("after", "arrived"), [(0, "b2 a4 a5"), (1, "a1 b2 a5")])
def test_a_filter_with_a_limit_lets_later_messages_pass(new_wire, after, arrived):
    wire = new_wire(**LINES, allows=("drop",))
    attached = wire.attach("drop", "a*", after=after, limit=2)
    wire.from_client(b"a1\nb2\na3\na4\na5\n")
    assert wire.at_server.decode().split() == arrived.split()
    assert attached.report().counters == {"matched": 4, "dropped": 2}
