"""Turns drawn arguments into the values that are sent: it generates their text, and looks up their references.

Invariant: the values depend only on the requests and responses of the same object, and not on its key. A sequence
therefore does the same on a new object.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import TypeAlias

from seatrial.checkers.answers.drawn import LAST
from seatrial.env import Rng
from seatrial.harness.operations.argument_domains import Field, Reference
from seatrial.harness.operations.arguments import TEXT_MAX
from seatrial.harness.operations.declaration import Operation, reference_errors
from seatrial.harness.workloads.base import Completion, Request
from seatrial.history import Json, OpType
from seatrial.inputs.json_paths import values_at

Perform: TypeAlias = Callable[[Request], Awaitable[Completion]]


class _NoValue(Exception):
    """A reference to a field that the object does not have."""


class _Unread(Exception):
    """A reference to a read that has failed."""

    def __init__(self, read: str, completion: Completion) -> None:
        self.completion = replace(completion, error=f"not sent, because {read} failed: {completion.error}")


@dataclass(slots=True)
class _Memory:
    """The requests and the responses of one object, as far as later requests depend on them.

    Attributes:
        sent: For each operation, the number of requests that may have taken effect.
        values: The values in its responses to which an argument may refer.
        texts: The number of texts that have been generated for it.
        begun, ended: The numbers of its changes that have done so.
    """

    sent: Counter[str] = field(default_factory=Counter)
    values: defaultdict[Field, list[Json]] = field(default_factory=lambda: defaultdict(list))
    texts: int = 0
    begun: int = 0
    ended: int = 0


class Resolver:
    """The resolver of one run, which all clients share."""

    def __init__(self, operations: Iterable[Operation]) -> None:
        """Raises ValueError if a reference names no suitable operation."""
        self._by_f = {one.f: one for one in operations}
        if errors := list(reference_errors(self._by_f.values())):
            raise ValueError("; ".join(errors))
        self._reads = {one.name: one for one in self._by_f.values() if one.reads}
        fields = {field for one in self._by_f.values() for field in one.fields}
        self._remembered = [one for one in sorted(fields) if one.operation not in self._reads]
        self._ids = {field for one in self._reads.values() for field in one.fields}  # Each names an object.
        self._expiring = {one.name for one in self._by_f.values() if one.expires}
        self._owners: dict[tuple[Field, str], _Memory] = {}  # of each id that the server has assigned
        self._memories: defaultdict[str | None, _Memory] = defaultdict(_Memory)

    def declare(self, change: Operation) -> None:
        """Add a change that has no references."""
        self._by_f[change.f] = change

    async def perform(self, request: Request, send: Perform) -> Completion:
        """Send a request with its real arguments. It fails without being sent if a required one has no value."""
        memory = self._memories[request.key]
        if self._by_f[request.f].reads:
            return await self._perform(request, send)
        memory.begun += 1
        begun, texts, is_alone = memory.begun, memory.texts, memory.begun == memory.ended + 1
        try:
            completion = await self._perform(request, send)
        finally:
            memory.ended += 1
        if completion.type is OpType.FAIL and is_alone and memory.begun == begun:
            memory.texts = texts  # Later texts must not depend on how many nodes have refused this change.
        return completion

    async def _perform(self, request: Request, send: Perform) -> Completion:
        operation, memory = self._by_f[request.f], self._memories[request.key]
        if operation.reads and not all(memory.sent[change] for change in operation.after):
            return Completion(type=OpType.OK, node=request.node)
        if memory.sent[operation.name] and any(id.operation == operation.name for id in self._ids):
            return _not_sent(request, "a read refers to its earlier response")
        try:
            request = await self._resolved(operation, request, send)
        except _NoValue as error:
            return _not_sent(request, str(error))
        except _Unread as error:
            return replace(error.completion, timed_out=False)
        memory.sent[operation.name] += 1
        # The server may give the id of a deleted object to another one, even before it responds.
        released = {
            id: memory.values.pop(id, []) for id in self._ids.intersection(operation.fields) if operation.resets
        }
        completion = await send(request)
        if completion.type is OpType.FAIL:
            memory.sent[operation.name] -= 1
            memory.values.update(released)
            return completion
        for id in released:
            del memory.sent[id.operation]
        for one in self._remembered:
            if one.operation == operation.name and completion.type is OpType.OK:
                memory.values[one] += values_at(completion.value, one.path)
                if one.path in operation.ids:
                    self._take_ids(one, memory)
        return completion

    def _take_ids(self, field: Field, owner: _Memory) -> None:
        """Make an object the owner of the ids that the server has just returned for it in this field.

        A server may reuse the id of an expired object, whose reads would then return the new one. So that forgets it.
        """
        for id in map(str, owner.values[field]):
            former = self._owners.get((field, id), owner)
            self._owners[field, id] = owner
            still_uses_id = former is not owner and id in map(str, former.values[field])
            may_have_expired = any(former.sent[name] for name in self._expiring)
            if still_uses_id and may_have_expired:
                del former.values[field]

    async def _resolved(self, operation: Operation, request: Request, send: Perform) -> Request:
        if operation.arguments is None:
            return request
        declared, memory = operation.arguments.by_name, self._memories[request.key]
        answers: dict[str, Json] = {}

        async def look_up(wanted: Field) -> list[Json]:
            if (read := self._reads.get(wanted.operation)) is None:
                return memory.values[wanted]
            if read.name not in answers:
                completion = await self.perform(Request(read.f, request.key, node=request.node), send)
                if completion.type is not OpType.OK:
                    raise _Unread(read.name, completion)
                answers[read.name] = completion.value
            return values_at(answers[read.name], wanted.path)

        drawn, resolution, values = request.value, _Resolution(memory, look_up), {}
        if operation.reads:
            drawn = {name: one.domain.at(LAST) for name, one in declared.items() if isinstance(one.domain, Reference)}
        for name in filter(drawn.__contains__, declared):
            try:
                values[name] = await resolution.value_of(drawn[name])
            except _NoValue:
                if not declared[name].is_optional:
                    raise
        return replace(request, value=values)


def _not_sent(request: Request, reason: str) -> Completion:
    return Completion(type=OpType.FAIL, error=f"not sent, because {reason}", node=request.node, is_refusal=True)


@dataclass(slots=True)
class _Resolution:
    """The sources of the values for one request."""

    memory: _Memory
    look_up: Callable[[Field], Awaitable[list[Json]]]

    async def value_of(self, drawn: Json) -> Json:
        match drawn:
            case {"text": length}:
                self.memory.texts += 1  # Each text is new, so that a lost overwrite shows.
                return _text(Rng(self.memory.texts), await self.value_of(length))
            case {"from": name, "at": percent}:
                values = await self._values(name)
                return values[_between(0, len(values) - 1, percent)]
            case {"between": [low, high], "at": percent}:
                return _between(await self._number(low), await self._number(high), percent)
            case list():
                return [await self.value_of(element) for element in drawn]
        return drawn

    async def _values(self, name: str) -> list[Json]:
        if values := await self.look_up(Field.parse(name)):
            return values
        raise _NoValue(f"{{{name}}} has no value")

    async def _number(self, end: int | str) -> int:
        if isinstance(end, int):
            return end
        value = (await self._values(end))[-1]
        if not (found := re.fullmatch(r"(-?\d{1,20})(\.0)?", str(value))):  # Some APIs put their numbers in quotes.
            raise _NoValue(f"{{{end}}} is {value!r:.40}, which is not an integer")
        return int(found[1])


def _between(low: int, high: int, percent: int) -> int:
    """Return a position. An empty range, as in an empty log, gives its lower end."""
    return low + (max(0, high - low) * percent + LAST // 2) // LAST


def _text(rng: Rng, length: int) -> str:
    """Return letters and digits, which need no escaping and compress poorly."""
    length = min(max(0, length), TEXT_MAX)
    return b64encode(rng.bytes(length * 3 // 4 + 3), altchars=b"xy")[:length].decode()
