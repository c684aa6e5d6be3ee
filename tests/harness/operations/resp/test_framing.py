import asyncio

import hiredis
import pytest
from hypothesis import given
from hypothesis import strategies as st

from seatrial.harness.cluster.node import Address
from seatrial.harness.operations.resp.connection import Connection, Login
from seatrial.harness.operations.resp.framing import LINE_BYTES_MAX, Conversation, Parser, is_error, packed
from seatrial.harness.trial.settings.model import VALUE_SIZE_MAX

WORDS = st.text("abQ :", max_size=5).map(str.encode)
STRINGS = st.binary(max_size=8) | st.sampled_from([b"\r\n", b"QUEUED", b"*1\r\n"])
PLAIN = st.one_of(
    STRINGS.map(lambda text: b"$%d\r\n%b\r\n" % (len(text), text)),
    WORDS.map(lambda text: b"+%b\r\n" % text),
    WORDS.map(lambda text: b"=%d\r\ntxt:%b\r\n" % (len(text) + 4, text)),
    st.integers(-(2**63), 2**63 - 1).map(lambda number: b":%d\r\n" % number),
    st.sampled_from([b"_\r\n", b"$-1\r\n", b"*-1\r\n", b"#t\r\n", b"#f\r\n", b",1.5\r\n", b",-inf\r\n", b"(12\r\n"]),
)


def aggregates(inner):
    def joined(kind, items):
        names = [b"+%d\r\n" % number if kind == b"%" else b"" for number in range(len(items))]
        return kind + b"%d\r\n" % len(items) + b"".join(map(bytes.__add__, names, items))

    return st.builds(joined, st.sampled_from([b"*", b"~", b"%"]), st.lists(inner, max_size=3))


def parsed(data, size=1, **options):
    parser = Parser(**options)
    return [value for start in range(0, len(data), size) for value in parser.feed(data[start : start + size])]


@given(st.lists(st.recursive(PLAIN, aggregates, max_leaves=8), max_size=3), st.integers(1, 40))
def test_replies_are_parsed_as_by_hiredis_however_they_are_split(replies, size):
    reader = hiredis.Reader()
    reader.feed(b"".join(replies))
    assert parsed(b"".join(replies), size) == [reader.gets() for _ in replies]


def test_attributes_and_empty_lines_are_no_values():
    attribute = b"|1\r\n+ttl\r\n*1\r\n:3\r\n"
    assert parsed(attribute + b"\r\n*2\r\n:1\r\n" + attribute + b"|0\r\n:2\r\n\n+OK\r\n") == [[1, 2], b"OK"]


def test_a_command_may_be_inline():
    commands = parsed(b'PING\r\n\r\n  SET a"b \\x41\\n" \'c\\\'d\'\n$1 ""\r\n*0\r\n' + packed([b"A"]), of_commands=True)
    assert list(filter(None, commands)) == [[b"PING"], [b"SET", b"ab A\n", b"c'd"], [b"$1", b""], [b"A"]]


@pytest.mark.parametrize("data", [b"HTTP/1.1 400 Bad\r\n", b"$x\r\n", b"$1\r\nab\r\n", b"*1\r\n" * 200], ids=range(4))
def test_other_bytes_are_rejected(data):
    with pytest.raises(ValueError, match="RESP"):
        parsed(data, size=1 << 19)


def answered(lines, *replies):
    conversation = Conversation()
    conversation.unanswered.extend(line.encode().split() for line in lines)
    return [(b" ".join(command).decode(), reply) for command, reply in conversation.received(b"".join(replies))]


@pytest.mark.parametrize("kind", [b"*", b">"])
def test_a_subscription_has_one_reply_and_a_list_that_resembles_a_message_is_one_too(kind):
    pushes = ["subscribe x 1", "subscribe y 2", "message x a", "psubscribe p 3", "unsubscribe y 2", "unsubscribe x 1"]
    replies = [kind + packed(push.encode().split())[1:] for push in (*pushes, "pmessage p x a", "punsubscribe p 0")]
    lines = ["SUBSCRIBE x y", "PSUBSCRIBE p", "UNSUBSCRIBE", "PUNSUBSCRIBE", "LRANGE a 0 -1"]
    pairs = answered(lines, *replies, packed([b"message", b"x", b"a"]))
    assert [(line, b" ".join(reply[:2]).decode()) for line, reply in pairs] == list(
        zip(lines, ["subscribe y", "psubscribe p", "unsubscribe x", "punsubscribe p", "message x"], strict=True)
    )


@pytest.mark.parametrize("line", ["MONITOR", "client reply off"])
def test_a_command_after_which_replies_cannot_be_paired_is_named(line):
    with pytest.raises(ValueError, match=r"no longer correspond to the commands after (MONITOR|CLIENT REPLY)"):
        answered([line], b"+OK\r\n")


@pytest.mark.parametrize("dialect", ["pushes", "closes", "rejects and closes", "crashes"])
def test_the_client_uses_resp2_only_if_a_running_server_lacks_hello(dialect):
    async def serve(reader, writer):
        parser = Parser(of_commands=True)
        while dialect != "crashes" and (data := await reader.read(100)):
            if b"HELLO" in data and dialect != "pushes":
                writer.write(b"-ERR unknown command\r\n" if dialect == "rejects and closes" else b"")
                break
            writer.writelines(b">1\r\n+notice\r\n+%b\r\n" % name for name, *_ in parser.feed(data))
        writer.close()

    async def get():
        async with asyncio.timeout(60), await asyncio.start_server(serve, "127.0.0.1") as server:
            connection = await Connection.open(Address(*server.sockets[0].getsockname()), Login())
            try:
                return await connection.exchange([[b"GET", b"a"]])
            finally:
                connection.close()

    if dialect == "crashes":
        with pytest.raises(ConnectionError):
            asyncio.run(get())
    else:
        assert asyncio.run(get()) == [b"GET"]


def test_the_error_of_another_client_library_is_an_error_too():
    assert list(map(is_error, [*parsed(b"-ERR a\r\n+ERR\r\n"), hiredis.ReplyError("ERR")])) == [True, False, True]


def test_a_simple_string_may_be_as_long_as_the_largest_value():
    parser, value = Parser(), b"v" * VALUE_SIZE_MAX
    data = b"+%b\r\n:1\r\n" % value
    assert [one for at in range(0, len(data), 1000) for one in parser.feed(data[at : at + 1000])] == [value, 1]


def test_an_endless_line_is_rejected():
    with pytest.raises(ValueError, match="longer than 64 MiB"):
        list(Parser().feed(b"+" * (LINE_BYTES_MAX + 1)))
