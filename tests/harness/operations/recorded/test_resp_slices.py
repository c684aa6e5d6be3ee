import pytest

from seatrial.harness.operations.recorded.resp_slices import resp_slices_of


def row(line, keys=(0,), **fields):
    command, _, arguments = line.partition(" ")
    return {"command": command, "arguments": arguments, "keys": keys if arguments else (), **fields}


def lines(path, omitted=()):
    slices = resp_slices_of(path, frozenset(omitted)).library.slices
    return [[" ".join(step.call) for step in one] for one in slices]


def test_a_key_lives_until_it_is_deleted_or_flushed(recording):
    rows = [row("GET a", reads=True), row("SET a a"), row("SADD b x"), row("GET a", reads=True), row("DEL a")]
    rows += [row("INCR a"), row("FLUSHALL"), row("LPUSH b {key}"), row("LPOP b")]
    assert lines(recording("resp", rows), omitted=["LPOP"]) == [
        ["SET {key} a", "GET {key}"],
        ["SADD {key} x"],
        ["INCR {key}"],
        ['LPUSH {key} "{key}"'],
    ]


def test_a_command_with_two_keys_joins_their_slices(recording):
    rows = [row("SADD a 1"), row("SADD b 2"), row("SADD b 3"), row("SMOVE a b 1", keys=(0, 1))]
    assert lines(recording("resp", rows)) == [
        ["SADD {key}:b 1", "SADD {key} 2", "SADD {key} 3", "SMOVE {key}:b {key} 1"]
    ]


def test_an_id_that_the_server_chose_refers_to_its_reply(recording):
    rows = [row("XADD s 12345-678 f v", reply="12345-678"), row("XADD s * f v", reply="1700000000000-0")]
    rows += [row("XDEL s 12345-678 1700000000000-0")]
    assert lines(recording("resp", rows))[0][-1] == "XDEL {key} 12345-678 {XADD:2}"


@pytest.mark.parametrize(
    "line", ["SETRANGE a {} x", "SETBIT a {} 1", "BITFIELD a GET u8 0 set u8 {} 1", "BITFIELD a INCRBY u8 #{} 1"]
)
def test_a_write_at_a_far_offset_is_omitted_and_counted(recording, line):
    far = [row(line.format(offset)) for offset in (65_537, 2**32 - 1, "9" * 5000)]
    near = [line.format(65_536), "SETRANGE a 0 4294967295", "BITFIELD a SET u32 0 4294967295", "INCRBY a 4294967295"]
    path = recording("resp", [*far, *map(row, near)])
    assert lines(path) == [[one.replace(" a ", " {key} ") for one in near]]
    assert resp_slices_of(path).omitted == {"write at an offset over 65,536": 3}


@pytest.mark.parametrize("bad", [row("SET a 1", keys=(2,)), row('SET a "1'), row("set a 1"), row("GET a", read=True)])
def test_a_malformed_command_is_named_by_its_line(recording, bad):
    with pytest.raises(ValueError, match="line 2: "):
        lines(recording("resp", [bad]))
