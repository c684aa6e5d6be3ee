"""A user's functions for the tests."""


def lines(data, stream):
    line, newline, _ = data.partition(b"\n")
    return (line.split()[0].decode(), len(line) + 1) if newline else None


def prefixed(data, stream):
    return (chr(data[0]), 5 + int.from_bytes(data[1:5])) if len(data) >= 5 else None


def empty(data, stream):
    return "nothing", 0


def first_word(message_type, body):
    return body.split()[0].decode() if body.startswith(b"Msg") else None
