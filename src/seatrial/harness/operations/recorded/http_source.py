"""Sends the steps of a recording of HTTP requests. `http_slices` describes their arguments."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple, Protocol
from urllib.parse import quote

import msgspec

from seatrial.env import Rng
from seatrial.harness.operations.recorded.file import HeaderName, HeaderValue
from seatrial.harness.operations.recorded.http_slices import (
    JSON_TYPE,
    KEY,
    METHOD,
    OWN_ID,
    PLACEHOLDER,
    Rules,
    http_slices_of,
)
from seatrial.harness.operations.recorded.http_values import HEADER, MEMBER, Value, header_value, in_body, json_or_none
from seatrial.harness.operations.recorded.library import Understanding
from seatrial.harness.operations.recorded.summary import summary_rows
from seatrial.harness.operations.sources import READ, Call, Row, Settings, Source, Supply
from seatrial.harness.workloads.http_outcomes import NEVER_SENT
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.history import Json
from seatrial.inputs.json_paths import value_at
from seatrial.inputs.suggestions import unknown_name_message

KIND: Final = re.compile(rf"{METHOD.pattern} /[!-~]*")
_LONG_TEXT: Final = re.compile(r"(?!\d{4}-)[^{]{20,}")  # The server's own times may begin like a date.
MISSING: Final = (404, 410)
# A read may depend on a change that the object has not had. Its error is then its answer.
ERRORS_OF_STATE: Final = frozenset({*range(400, 501)}) - {401, 403, 408, 429}


class Judge(Protocol):
    async def served(self, attempt: Callable[[], Awaitable[Any]], *, reads: bool) -> Any:
        """Send a request, repeat it while the node is busy, and return the last response."""

    def answer_in(self, response: Any, *, reads: bool) -> Json:
        """Return the answer in a response, or raise the exception that describes its outcome."""


class _Arguments(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    path: Annotated[str, msgspec.Meta(pattern=r"\A/[!-~]*\Z")] | None = None
    headers: dict[HeaderName, HeaderValue] = {}
    json: str = ""
    body: str = ""
    base64: Annotated[str, msgspec.Meta(pattern=r"\A(?:[A-Za-z0-9+/=]{4})*\Z")] = ""
    returns: dict[str, str] = {}


class _Request(NamedTuple):
    method: str
    path: str
    headers: tuple[tuple[str, str], ...]
    content: bytes


@dataclass(slots=True)
class _Memory:
    """The ids of one object, and the kind of each read that it has been sent."""

    ids: dict[str, str] = field(default_factory=dict)
    reads: dict[_Request, str] = field(default_factory=dict)


class HttpSource(Source):
    """`headers` are sent with every request, because a recording has no credentials."""

    def __init__(
        self, settings: Settings, recording: Path, rules: Rules, headers: Mapping[str, str], judge: Judge
    ) -> None:
        super().__init__(settings)
        self._recording, self._rules, self._judge = recording, rules, judge
        self._headers = {name.lower(): text for name, text in headers.items()}
        self._understanding = Understanding()
        self._memories: defaultdict[str, _Memory] = defaultdict(_Memory)

    def is_change(self, name: str) -> bool:
        return bool(KIND.fullmatch(name))

    def traits(self, name: str) -> dict[str, Any]:
        return {"resets": self._deletes(name), "adds_read": self._rules.is_read(name)}

    def texts(self, arguments: Json) -> list[str]:
        values: list[Value] = []
        in_body(arguments.get("json") or arguments.get("body", ""), values.append)
        strings = (value.text for value in values if value.name != MEMBER and not value.is_number)
        return list(filter(_LONG_TEXT.fullmatch, strings))

    def _deletes(self, kind: str) -> bool:
        return kind.removeprefix("DELETE ") in self._rules.objects

    def load(self) -> None:
        found = self._understanding = http_slices_of(self._recording, self._rules)
        kinds = [*found.changes, *found.reads, *found.omitted_kinds]
        for name in sorted({*self._settings, *self._rules.omitted} - {READ, *kinds}):
            raise ValueError(f"{self._recording}: {unknown_name_message('kind of request', name, kinds)}")
        if not found.library.slices:
            paths = " or ".join(self._rules.objects)
            raise ValueError(f"{self._recording} has no accepted change of an object at {paths}; correct `object`")
        if not found.reads:
            raise ValueError(f"{self._recording} has no read of an object, so nothing could be compared")

    def summary(self) -> list[Row]:
        return list(summary_rows(self._recording, self._understanding, self._rules.objects))

    def changes(self) -> list[str]:
        return [*self._understanding.library.kinds, *self._understanding.deletions]

    def supply(self, rng: Rng) -> Supply:
        return self._understanding.library.supply(rng)

    def draw(self, name: str, rng: Rng) -> Json:
        found = self._understanding
        return found.deletions[name] if name in found.deletions else found.library.draw(name, rng).arguments

    def simpler(self, name: str, arguments: Json) -> list[Json]:
        return [
            {other: value for other, value in arguments.items() if other != omitted}
            for omitted in ("headers",)
            if omitted in arguments
        ]

    def check(self, name: str, arguments: Json) -> None:
        msgspec.convert(arguments, _Arguments)

    async def send(self, client: Client, key: str, call: Call) -> Json:
        memory, arguments = self._memories[key], msgspec.convert(call.arguments, _Arguments)
        if OWN_ID in arguments.returns and KEY not in call.operation and OWN_ID in memory.ids:
            raise Failed("not sent, because the object already exists")
        request = _request_of(call.operation, arguments, key, memory.ids)
        if self._rules.is_read(call.operation):
            self._answer_of(response := await self._exchange(client, request, reads=True))
            memory.ids |= _ids_in(response, arguments.returns)
            memory.reads[request] = call.operation
            return {}
        # The server may give the id of a deleted object to another one, even before it responds.
        if self._deletes(call.operation) and f"{{@{OWN_ID}}}" in (arguments.path or ""):
            del self._memories[key]
        try:
            response = await self._exchange(client, request, reads=False)
            answer = self._judge.answer_in(response, reads=False)
        except Failed:
            self._memories[key] = memory
            raise
        memory.ids |= _ids_in(response, arguments.returns)
        return answer

    async def read(self, client: Client, key: str) -> Json:
        """Return a list for each field of each kind of read, so that bugs in two fields get two signatures."""
        answer: dict[str, list[Json]] = {}
        exists = False
        for request, kind in list(self._memories[key].reads.items()):
            response = await self._exchange(client, request, reads=True)
            exists |= response.status_code not in MISSING
            _, _, rest = kind.partition(KEY)  # The segments before the name may have a version, which looks like an id.
            for name, value in self._answer_of(response).items():
                answer.setdefault(f"{request.method} {KEY}{rest}.{name}", []).append(value)
        return answer if exists else None

    def _answer_of(self, response: Any) -> Json:
        """The text of an error is not compared, because it often has a time or the id of the request."""
        if response.status_code in ERRORS_OF_STATE:
            return {"http_status": response.status_code}
        return self._judge.answer_in(response, reads=True)

    async def _exchange(self, client: Client, request: _Request, *, reads: bool) -> Any:
        url, headers = f"{client.node.http}{request.path}", dict(request.headers) | self._headers
        attempt = partial(client.http.request, request.method, url, content=request.content or None, headers=headers)
        try:
            return await self._judge.served(attempt, reads=reads)
        except NEVER_SENT as error:
            raise Failed(f"not connected: {error}", reconnect=True) from error


def _request_of(kind: str, arguments: _Arguments, key: str, ids: Mapping[str, str]) -> _Request:
    """Fill in the placeholders. Raises Failed if an id has no value."""

    def filled(text: str, escape: Callable[[str], str]) -> str:
        def value(placeholder: re.Match[str]) -> str:
            if placeholder["id"] and placeholder["id"] not in ids:
                raise Failed(f"not sent, because {placeholder[0]} has no value")
            return escape(ids[placeholder["id"]] if placeholder["id"] else key)

        return PLACEHOLDER.sub(value, text)

    method, _, path = kind.partition(" ")
    headers = {"content-type": JSON_TYPE} if arguments.json else {}
    headers |= {name: filled(text, _escaped_for_header) for name, text in arguments.headers.items()}
    text = arguments.json or arguments.body
    body = filled(text, _escaped_for_json if text.lstrip().startswith(("{", "[")) else _escaped_for_url)
    content = b64decode(arguments.base64) or body.encode()
    return _Request(method, filled(arguments.path or path, _escaped_for_url), tuple(headers.items()), content)


def _escaped_for_url(text: str) -> str:
    return quote(text, safe="")


def _escaped_for_json(text: str) -> str:
    return json.dumps(text)[1:-1]


def _escaped_for_header(text: str) -> str:
    return text.encode("unicode_escape").decode()


def _ids_in(response: Any, places: Mapping[str, str]) -> dict[str, str]:
    ids = {}
    body = json_or_none(response.content) if places else None
    for name, place in places.items() if response.status_code < 300 else ():
        header = place.removeprefix(HEADER)
        with suppress(LookupError):
            value = header_value(header, response.headers[header]) if header != place else value_at(body, place)
            if type(value) in (str, int):
                ids[name] = str(value)
    return ids
