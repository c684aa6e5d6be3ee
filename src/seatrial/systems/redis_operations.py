"""The commands of Redis for keys of any type, for scripts and for its files. The class also inherits all others.

A release that lacks a command rejects it.
"""

from typing import Any, ClassVar

from seatrial.api import Failed, abridged, operation
from seatrial.systems.redis_commands import fields_of
from seatrial.systems.redis_streams import StreamOperations
from seatrial.systems.redis_values import DAYS, UNIT, ValueOperations, time_in

TYPES = ("string", "counter", "list", "set", "zset", "hash", "stream")
EXPIRE_COMMANDS = {"EX": "EXPIRE", "PX": "PEXPIRE", "EXAT": "EXPIREAT", "PXAT": "PEXPIREAT"}
EXISTING = "{exists.types.*}"
SCRIPT = "return redis.call('APPEND', KEYS[1], redis.call('SPOP', KEYS[2]) or ARGV[1])"
LIBRARY = "#!lua name={key}\nredis.register_function('{key}', function() return '{text}' end)"
# The fields that depend on each server's own clock, and those that show the layout in memory.
CLOCKS = ("XINFO STREAM.*-time", "XINFO STREAM.*-tracked")  # A stream forgets the ids of its producers with age.
LAYOUTS = ("XINFO STREAM.radix-tree-*", "ARINFO", "VINFO", "VLINKS")


class DataOperations(StreamOperations, ValueOperations):
    """Each key stands for a value of each type, and for a library of functions."""

    # The exceptions for the commands that the server describes.
    described_commands: ClassVar = {"object": {"ignore": [*CLOCKS, *LAYOUTS]}}

    @operation(reads=True)
    async def exists(self, key: str) -> Any:
        counts = await self.read_all(*(["EXISTS", f"{key}:{kind}"] for kind in TYPES))
        types = [kind for kind, count in zip(TYPES, counts, strict=True) if count]
        return {"types": types} if types else None

    @operation(arguments={"kind": EXISTING, "unit": UNIT, "days": f"{DAYS}|{DAYS}|-1", "flag": "optional NX|XX|GT|LT"})
    async def expire(self, key: str, kind: str, unit: str, days: int, flag: str = "") -> None:
        await self.change(EXPIRE_COMMANDS[unit], f"{key}:{kind}", time_in(unit, days), *flag.split())

    @operation(arguments={"kind": EXISTING, "ms": "1..3000"}, expires=True, weight=0.3)
    async def expire_soon(self, key: str, kind: str, ms: int) -> None:
        await self.change("PEXPIRE", f"{key}:{kind}", ms)

    @operation(arguments={"field": "{hset.fields.*}", "ms": "1..3000"}, expires=True, weight=0.15)
    async def expire_field_soon(self, key: str, field: str, ms: int) -> None:
        await self.change("HPEXPIRE", f"{key}:hash", ms, "FIELDS", 1, field)

    @operation(arguments={"kind": EXISTING}, after=["expire"], weight=0.3)
    async def persist(self, key: str, kind: str) -> None:
        await self.change("PERSIST", f"{key}:{kind}")

    @operation(arguments={"kind": EXISTING, "by": "RENAME|COPY"}, weight=0.7)
    async def move_and_return(self, key: str, kind: str, by: str) -> None:
        name, other = f"{key}:{kind}", f"{key}:moved"
        await self.change_all(["MULTI"], [by, name, other], ["RENAME", other, name], ["EXEC"])

    @operation(arguments={"kind": EXISTING, "days": f"optional {DAYS}"}, weight=0.5)
    async def dump_and_restore(self, key: str, kind: str, days: int = 0) -> None:
        (dump,) = await self.read_all(["DUMP", f"{key}:{kind}"])
        if dump is None:
            raise Failed("the key does not exist")
        await self.change("RESTORE", f"{key}:{kind}", time_in("PX", days), dump, "REPLACE")

    @operation(arguments={"text": "text 1..100"}, after=["sadd"], weight=0.3, ignore=["*"])
    async def run_script(self, key: str, text: str) -> None:
        await self.change("EVAL", SCRIPT, 2, f"{key}:string", f"{key}:set", text)

    @operation(arguments={"text": "text 0..5000"}, weight=0.2)
    async def load_function(self, key: str, text: str) -> None:
        await self.change("FUNCTION", "LOAD", "REPLACE", LIBRARY.format(key=key, text=text))

    @operation(arguments={}, after=["load-function"], weight=0.1)
    async def delete_function(self, key: str) -> None:
        await self.change("FUNCTION", "DELETE", key)

    @operation(reads=True, after=["load-function"])
    async def function(self, key: str) -> Any:
        (libraries,) = await self.read_all(["FUNCTION", "LIST", "LIBRARYNAME", key, "WITHCODE"])
        return abridged(fields_of(libraries[0])["library_code"]) if libraries else None

    # This is rare, because a rewrite replaces the logged commands of all objects, which a restart would have tested.
    @operation(arguments={"command": "BGREWRITEAOF|BGSAVE"}, weight=0.02, ignore=["*"])
    async def rewrite_file(self, key: str, command: str) -> None:
        await self.change(command)

    @operation(arguments={"kind": EXISTING, "command": "DEL|UNLINK"}, weight=0.3)
    async def delete_value(self, key: str, kind: str, command: str) -> None:
        await self.change(command, f"{key}:{kind}")

    @operation(arguments={}, resets=True, weight=0.1)
    async def delete_all(self, key: str) -> None:
        await self.change("DEL", *(f"{key}:{kind}" for kind in TYPES))
