"""Finds the writes on a connection to Redis: single commands, transactions and scripts.

While commits are watched, the session reads the server's count of changes before and after each request that can write.
Redis cannot roll back, so the toxics that act before a write also hit a request that would have changed nothing.
"""

from __future__ import annotations

import hashlib
import re
from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.harness.proxy.database_session import (
    DELAY_REQUEST,
    DROP_REQUEST,
    DatabaseSession,
    Response,
    Route,
    Steps,
    Wire,
)
from seatrial.harness.proxy.sql_text import SEPARATOR, SHAPES_MAX

BLOCKING: Final = re.compile(r"B[LRZ]M?(?:POP\w*|MOVE)|XREADGROUP")
SCRIPTS: Final = ("EVAL", "EVALSHA", "FCALL")
WRITES: Final = re.compile(
    r"H?[LMPX]?SET\w*|H?(?:INCR|DECR)\w*|H?GET(?:DEL|EX|SET)|[HX]?DEL\w*|H?P?EXPIRE(?:AT)?|H?PERSIST|\w+STORE"
    r"|[LR]PUSHX?|[LRSZ]M?POP\w*|[LS]?MOVE|[LSZ]REM\w*|[LX]TRIM|(?:[SZXV]|GEO|PF)ADD|RENAME(?:NX)?|FLUSH\w+|XACK\w*"
    r"|X(?:AUTO)?CLAIM|XGROUP|ZINCRBY|LINSERT|APPEND|BITOP|BITFIELD|COPY|UNLINK|SORT|PFMERGE|SWAPDB|MIGRATE"
    r"|GEORADIUS(?:BYMEMBER)?|\w+\.\w+"  # The commands of modules have a dot.
)
_INFO: Final = b"*2\r\n$4\r\nINFO\r\n$11\r\npersistence\r\n"
_CHANGES: Final = re.compile(rb"rdb_changes_since_last_save:(\d+)")
_NOTHING: Final = (b"-", b"!", b"_", b"$-1", b"*-1")  # errors and nulls
_PUBLISHED: Final = re.compile(rb"\*[34]\r\n\$\d+\r\n[ps]?(?:message|(?:un)?subscribe)\r\n")
_IDENTIFIER: Final = re.compile(r"[^:{}]*\d[^:{}]*|(?=[\w-]*[A-Z])[\w-]{16,}")


@dataclass(eq=False, kw_only=True)
class _Response(Response):
    """The response to a command. A write has a `name`, and may have the server's counters from around it."""

    name: str = ""
    before: Response | None = None
    after: Response | None = None

    @property
    def is_complete(self) -> bool:
        return bool((self.after or self).messages)

    @property
    def has_written(self) -> bool:
        if self.before and self.after:
            before = _CHANGES.search(self.before.messages[0])
            after = _CHANGES.search(self.after.messages[0])
            if before and after and not self.messages[0].startswith((b"-NOSCRIPT", b"-EXECABORT", b"*-1")):
                return before[1] != after[1]
        return not self.messages[0].startswith(_NOTHING)


class _Framer:
    """Finds the end of a RESP value, and continues where it stopped when more has arrived."""

    def __init__(self) -> None:
        self._position = 0
        self._values_due = 1

    def size_of(self, data: bytearray) -> int:
        while self._values_due:
            end = data.find(b"\n", self._position)
            if end < 0:
                return len(data) + 1
            kind = data[self._position]
            count = int(data[self._position + 1 : end]) if kind in b"$!=*~>%|" else -1
            self._position = end + 1
            self._values_due -= kind != ord("|")  # Attributes precede a value.
            if count >= 0 and kind in b"$!=":
                self._position += count + 2
            elif count > 0:
                self._values_due += 2 * count if kind in b"%|" else count
        size = self._position
        if size <= len(data):
            self._position = 0
            self._values_due = 1
        return size


class RedisSession(DatabaseSession):
    """A connection to Redis, in RESP2 or RESP3."""

    def __init__(self, wire: Wire) -> None:
        super().__init__(wire)
        self._request_framer = _Framer()
        self._response_framer = _Framer()
        self._awaited: deque[_Response] = deque()
        self._undelivered: deque[_Response] = deque()
        self._queued: dict[str, None] | None = None  # the names of the writes since MULTI
        self._before_multi: Response | None = None
        self._has_subscribed = False

    def size_of(self, data: bytearray, *, is_request: bool) -> int:
        if data[0] == 0x16:
            raise ValueError("the connection is encrypted")
        return (self._request_framer if is_request else self._response_framer).size_of(data)

    def unfinished(self) -> Collection[Response]:
        return self._undelivered

    def on_response(self, message: bytes) -> None:
        is_pushed = message[:1] == b">" or (self._has_subscribed and _PUBLISHED.match(message))
        if self._awaited and not is_pushed:
            self._awaited.popleft().messages.append(message)
            return
        arrived = sum(bool(response.messages) for response in self._undelivered)
        self._undelivered.insert(arrived, _Response(route=Route.KEPT, messages=[message]))

    def serve(self) -> Steps[None]:
        while True:
            yield from self._deliver_complete()
            if message := self.take_request():
                yield from self._command(message)
            else:
                yield

    def _deliver_complete(self) -> Steps[None]:
        while self._undelivered and self._undelivered[0].is_complete:
            response = self._undelivered.popleft()
            if response.name:
                yield from self.after_commit(response.name, is_applied=self.is_watched and response.has_written)
            self.deliver(response)

    def _catch_up(self) -> Steps[None]:
        while self._undelivered:
            yield
            yield from self._deliver_complete()

    def _command(self, message: bytes) -> Steps[None]:
        words = _words(message)
        command = words[0].decode(errors="replace").upper() if words else ""
        if command in ("MONITOR", "SYNC", "PSYNC") or b" ".join(words[:2]).upper() == b"CLIENT REPLY":
            raise ValueError("the responses no longer match the requests")
        if not command or command.endswith("SUBSCRIBE"):
            self._has_subscribed |= bool(command)
            self.send(message)
            return
        name = _name(command, words)
        if command == "MULTI" and self._queued is None:
            self._queued = {}
            self._before_multi = self._read_counters()
        elif command in ("DISCARD", "RESET"):
            self._queued = None
        elif command == "EXEC" and self._queued is not None:
            name = SEPARATOR.join([*self._queued][:SHAPES_MAX])
            self._queued = None
        elif name and self._queued is not None:
            self._queued[name] = None
            name = ""
        if name:
            yield from self._write(message, command, name)
        else:
            self._request(message, Route.KEPT)

    def _write(self, message: bytes, command: str, name: str) -> Steps[None]:
        is_blocking = bool(BLOCKING.fullmatch(command))
        is_candidate = self.may_hit(name, DROP_REQUEST, DELAY_REQUEST)
        if is_candidate:
            yield from self._catch_up()
            yield from self.before_commit(name)
        if is_blocking:  # Other clients write while it waits, so only its response shows whether it took an item.
            self._request(message, Route.KEPT).name = name
            if self.is_client_disconnected:  # The server would see the end of the connection next.
                yield from self.after_commit(name, is_applied=False)
            return
        before = self._before_multi if command == "EXEC" else self._read_counters()
        response = self._request(message, Route.KEPT)
        response.name = name
        response.before = before
        response.after = self._read_counters()
        if is_candidate:
            yield from self._catch_up()

    def _read_counters(self) -> Response | None:
        return self._request(_INFO, Route.HIDDEN) if self.is_watched else None

    def _request(self, message: bytes, route: Route) -> _Response:
        response = _Response(route=route)
        self._awaited.append(response)
        if route is Route.KEPT:
            self._undelivered.append(response)
        self.send(message)
        return response


def _words(message: bytes) -> list[bytes]:
    """Return the first four words of a command."""
    if message[:1] != b"*":
        return message.split()[:4]
    words: list[bytes] = []
    position = message.index(b"\n") + 1
    while position < len(message) and len(words) < 4:
        start = message.index(b"\n", position) + 1
        end = start + int(message[position + 1 : start])
        words.append(message[start:end])
        position = end + 2
    return words


def _name(command: str, words: Sequence[bytes]) -> str:
    """Return the command with the pattern of its first key, or "" if it cannot write."""
    if command in SCRIPTS and len(words) > 2:
        key = _pattern(words[3]) if words[2] != b"0" and len(words) > 3 else ""
        script = words[1].decode(errors="replace")
        if command == "FCALL":
            return f"FCALL {script} {key}".strip()
        if command == "EVAL":
            script = hashlib.sha1(words[1], usedforsecurity=False).hexdigest()
        return f"EVALSHA {script[:8].lower()} {key}".strip()
    if WRITES.fullmatch(command) or BLOCKING.fullmatch(command):
        return " ".join([command, *map(_pattern, words[1:2])])
    return ""


def _pattern(key: bytes) -> str:
    """Replace the parts of a key that look like ids. A leading word stays, as in `job-?`."""

    def replace(part: re.Match[str]) -> str:
        word = re.match(r"(?:(?![a-f]+[-_./])[a-z]{3,}[-_./])*", part[0])
        return f"{word[0] if word else ''}?"

    return _IDENTIFIER.sub(replace, key[:200].decode(errors="replace"))
