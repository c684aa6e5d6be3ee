import asyncio

from seatrial.harness.operations.resp.commands import BLOCKING, describe


def test_a_server_without_acl_categories_gets_no_dangerous_or_blocking_command():
    entries = [
        [b"migrate", -6, [b"write", b"random", b"movablekeys"], 0, 0, 0],
        [b"blpop", -3, [b"write", b"noscript"], 1, -2, 1],
        [b"brpoplpush", 4, [b"write", b"noscript"], 1, 2, 1],
        [b"getver", 2],
        [b"lpop", 2, [b"write", b"fast"], 1, 1, 1],
    ]

    async def exchange(commands):
        return [entries, []]

    changes = {one.name: one.has(BLOCKING) for one in asyncio.run(describe(exchange)).values() if one.is_change}
    assert changes == {"BLPOP": True, "BRPOPLPUSH": True, "LPOP": False}
