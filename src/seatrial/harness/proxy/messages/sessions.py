"""The message filters of one proxy server, and the connections that they may act on."""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from typing import Any, Final

import msgspec

from seatrial.harness.proxy.errors import ApiError, bad_request_body
from seatrial.harness.proxy.messages.filters import Filter, FilterRule, Filters
from seatrial.harness.proxy.messages.format import MessageFormat
from seatrial.harness.proxy.messages.reading import Functions
from seatrial.harness.proxy.messages.session import MessageSession, Wire
from seatrial.harness.proxy.routes import Route

# Backlogs are read in short turns, which take at most a twentieth of the time.
TURN_S: Final = 0.001
PAUSE_S: Final = 0.02


class MessageSessions:
    """The sessions of all connections. `declared` is a `MessageFormat` as JSON. Raises ValueError."""

    def __init__(self, declared: str) -> None:
        self.declared = msgspec.json.decode(declared, type=MessageFormat)
        self._functions = Functions(self.declared)
        self._filters = Filters()
        self._sessions: OrderedDict[Wire, MessageSession] = OrderedDict()

    def covers(self, route: Route | None) -> bool:
        return route is not None and route.port in self.declared.ports

    def open(self, wire: Wire) -> MessageSession:
        self._sessions[wire] = MessageSession(wire, self.declared, self._functions, self._filters)
        return self._sessions[wire]

    def close(self, wire: Wire) -> None:
        self._sessions.pop(wire, None)

    def keep_reading(self) -> None:
        """Read the backlogs from now on, so that a new filter seldom has to wait for them."""
        asyncio.get_running_loop().call_later(PAUSE_S, self.keep_reading)
        deadline = time.monotonic() + TURN_S
        for wire, session in list(self._sessions.items()):
            self._sessions.move_to_end(wire)
            while session.backlog:
                session.read_oldest()
                if time.monotonic() > deadline:
                    return

    async def attach(self, number: int, body: object) -> None:
        """Attach a filter. It applies to every message that begins after this returns. Raises ApiError."""
        try:
            rule = msgspec.convert(body, FilterRule)
        except msgspec.ValidationError as error:
            raise bad_request_body(str(error)) from None
        affected = [session for session in self._sessions.values() if rule.links.intersection(session.links)]
        for session in affected:
            await _read_backlog(session)
        self._filters.by_id[number] = Filter(rule)
        self._sync()

    def report(self, number: int) -> Any:
        if number not in self._filters.by_id:
            raise ApiError("filter not found", 404)
        return msgspec.to_builtins(self._filters.by_id[number].report())

    def detach(self, number: int) -> Any:
        """Remove a filter, deliver the messages that it holds, and return its report."""
        report = self.report(number)
        self._filters.remove(number)
        self._sync()
        return report

    def end_all(self) -> None:
        self._filters.end_all()
        self._sync()

    def _sync(self) -> None:
        for session in list(self._sessions.values()):
            session.sync()


async def _read_backlog(session: MessageSession) -> None:
    """Read the present backlog, and let the traffic flow meanwhile."""
    deadline = time.monotonic() + PAUSE_S
    for _ in range(len(session.backlog)):
        session.read_oldest()
        if time.monotonic() > deadline:
            await asyncio.sleep(0)
            deadline = time.monotonic() + PAUSE_S
