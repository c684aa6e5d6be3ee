"""Sends the steps of a recording of HTTP requests. `http_requests` describes their arguments."""

from __future__ import annotations

import re
from base64 import b64decode
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

import httpx
import msgspec

from seatrial.checkers.replays import ReplayedStep
from seatrial.env import Rng
from seatrial.harness.operations.recorded.http_logins import Login, Sessions
from seatrial.harness.operations.recorded.http_requests import KEY, KIND, PLACEHOLDER, Request, Template, request_of
from seatrial.harness.operations.recorded.http_slices import OWN_ID, Rules, http_slices_of
from seatrial.harness.operations.recorded.http_values import MEMBER, Value, in_body, is_form, is_json, returned_at
from seatrial.harness.operations.recorded.library import Understanding
from seatrial.harness.operations.recorded.step_tally import StepTally
from seatrial.harness.operations.recorded.summary import summary_rows
from seatrial.harness.operations.sources import READ, Call, Row, Settings, Source, Supply
from seatrial.harness.workloads.described_http import text_of
from seatrial.harness.workloads.http_outcomes import NEVER_SENT
from seatrial.harness.workloads.http_responses import text_or_digest
from seatrial.harness.workloads.lean_http import Chunked
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.history import Json
from seatrial.inputs.suggestions import unknown_name_message

_LONG_TEXT: Final = re.compile(r"(?!\d{4}-)[^{]{20,}")  # The server's own times may begin like a date.
MISSING: Final = (404, 410)
# A read may depend on a change that the object has not had. Its error is then its answer.
ERRORS_OF_STATE: Final = frozenset({304, *range(400, 501)}) - {401, 403, 408, 429}


class Judge(Protocol):
    async def served(self, attempt: Callable[[], Awaitable[Any]], *, reads: bool) -> Any:
        """Send a request, repeat it while the node is busy, and return the last response."""

    def answer_in(self, response: Any, *, reads: bool) -> Json:
        """Return the answer in a response, or raise the exception that describes its outcome."""


class _Arguments(Template, frozen=True):
    returns: dict[str, str] = msgspec.field(default_factory=dict)
    login: Login | None = None


@dataclass(slots=True)
class _Memory:
    """The ids of one object, each read that it has been sent, and the numbers of its sent and refused changes."""

    sent: int = 0
    refused: int = 0
    ids: dict[str, str] = field(default_factory=dict)
    reads: dict[Request, tuple[Call, Login | None]] = field(default_factory=dict)


class HttpSource(Source):
    """A recording has no credentials, so every request gets the `headers`, and `secrets` replace redacted values."""

    def __init__(
        self,
        settings: Settings,
        recording: Path,
        rules: Rules,
        headers: Mapping[str, str],
        judge: Judge,
        secrets: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(settings)
        self._recording, self._rules, self._judge = recording, rules, judge
        self._headers = {name.lower(): text for name, text in headers.items()}
        self._secrets = secrets or {}
        self._sessions = Sessions(self._headers, self._secrets)
        self._understanding = Understanding()
        self._tally = StepTally(self._understanding.library)
        self._memories: defaultdict[str, _Memory] = defaultdict(_Memory)

    def is_change(self, name: str) -> bool:
        return bool(KIND.fullmatch(name))

    def traits(self, name: str) -> dict[str, Any]:
        return {"resets": self._deletes(name), "adds_read": self._rules.is_read(name)}

    def texts(self, arguments: Json) -> list[str]:
        if "base64" in arguments:
            return [text_or_digest(b64decode(arguments["base64"]))]
        body = arguments.get("json") or arguments.get("body", "")
        if not (is_json(body) or is_form(body)):
            return [body] if body and not PLACEHOLDER.search(body) else []
        values: list[Value] = []
        in_body(body, values.append)
        strings = (value.text for value in values if value.name != MEMBER and not value.is_number)
        return list(filter(_LONG_TEXT.fullmatch, strings))

    def _deletes(self, kind: str) -> bool:
        return kind.removeprefix("DELETE ") in self._rules.objects

    def load(self) -> None:
        found = self._understanding = http_slices_of(self._recording, self._rules)
        self._tally = StepTally(found.library, lambda key: self.is_queued(key))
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

    def replayed(self) -> list[ReplayedStep]:
        return self._tally.steps()

    def note_health(self, *, is_healthy: bool) -> None:
        self._tally.note_health(is_healthy=is_healthy)

    def changes(self) -> list[str]:
        return list(dict.fromkeys([*self._understanding.library.kinds, *self._understanding.deletions]))

    def supply(self, rng: Rng) -> Supply:
        return self._understanding.library.supply(rng)

    def draw(self, name: str, rng: Rng) -> Json:
        found = self._understanding
        return found.deletions[name] if name in found.deletions else found.library.draw(name, rng).arguments

    def simpler(self, name: str, arguments: Json) -> list[Json]:
        """Return the arguments without their headers, without each single header, and without their encoding."""
        headers = arguments.get("headers", {})
        candidates = [_without(arguments, name) for name in ("headers", "encoding") if name in arguments]
        return candidates + [arguments | {"headers": _without(headers, name)} for name in headers if len(headers) > 1]

    def check(self, name: str, arguments: Json) -> None:
        msgspec.convert(arguments, _Arguments)

    async def send(self, client: Client, key: str, call: Call) -> Json:
        memory, arguments = self._memories[key], msgspec.convert(call.arguments, _Arguments)
        if OWN_ID in arguments.returns and KEY not in call.operation and OWN_ID in memory.ids:
            raise Failed("not sent, because the object already exists")
        if self._rules.is_read(call.operation):
            try:
                request = self._request_of(call, arguments, key)
            except Failed as error:
                self._tally.note(key, call, client.node.id, str(error))
                raise
            self._answer_of(response := await self._send_read(client, key, request, call, arguments.login))
            memory.reads[request] = call, arguments.login
            answer: Json = {}
        else:
            with self._tally.changing(key, call, client.node.id):
                response, answer = await self._send_change(client, key, call, arguments)
        if response.status_code < 300:
            ids = {name: returned_at(place, response) for name, place in arguments.returns.items()}
            memory.ids |= {name: text for name, text in ids.items() if text is not None}
        return answer

    def _request_of(self, call: Call, arguments: _Arguments, key: str) -> Request:
        return request_of(call.operation, arguments, key, self._memories[key].ids, self._secrets)

    async def _send_change(self, client: Client, key: str, call: Call, arguments: _Arguments) -> tuple[Any, Json]:
        """Return the response and its answer."""
        memory, request = self._memories[key], self._request_of(call, arguments, key)
        if self._deletes(call.operation) and 0 < memory.sent == memory.refused:  # Many servers would accept it.
            raise Failed("not sent, because the object was not created")
        memory.sent += 1
        # The server may give the id of a deleted object to another one, even before it responds.
        if self._deletes(call.operation) and f"{{@{OWN_ID}}}" in (arguments.path or ""):
            del self._memories[key]
        try:
            response = await self._exchange(client, request, arguments.login, reads=False)
            return response, self._judge.answer_in(response, reads=False)
        except Failed:
            self._memories[key] = memory
            memory.refused += 1
            raise

    async def _send_read(self, client: Client, key: str, request: Request, call: Call, login: Login | None) -> Any:
        response = await self._exchange(client, request, login, reads=True)
        error = f"HTTP {' '.join(text_of(response).split()):.200}" if response.status_code >= 400 else ""
        self._tally.note(key, call, client.node.id, error)
        return response

    async def read(self, client: Client, key: str) -> Json:
        """Return a list for each field of each kind of read, so that bugs in two fields get two signatures."""
        answer: dict[str, list[Json]] = {}
        exists, memory = False, self._memories[key]
        for request, (call, login) in list(memory.reads.items()):
            response = await self._send_read(client, key, request, call, login)
            exists |= response.status_code not in MISSING
            # The segments before the name may have a version, which looks like an id.
            _, _, rest = call.operation.partition(KEY)
            for name, value in self._answer_of(response).items():
                answer.setdefault(f"{request.method} {KEY}{rest}.{name}", []).append(value)
        return answer if exists else None

    def _answer_of(self, response: Any) -> Json:
        """The text of an error is not compared, because it often has a time or the id of the request."""
        if response.status_code in ERRORS_OF_STATE:
            return {"http_status": response.status_code}
        return self._judge.answer_in(response, reads=True)

    async def _exchange(self, client: Client, request: Request, login: Login | None, *, reads: bool) -> Any:
        async def transmit(request: Request) -> Any:
            return await self._judge.served(partial(_transmit, client, request), reads=reads)

        request = request.with_headers(self._headers)
        return await (self._sessions.send(request, login, client.node.id, transmit) if login else transmit(request))


async def _transmit(client: Client, request: Request) -> Any:
    is_chunked = any(name == "transfer-encoding" for name, _ in request.headers)
    content = Chunked(request.content) if is_chunked else request.content or None
    headers = httpx.Headers(request.headers, encoding="utf-8")
    try:
        return await client.http.request(
            request.method, f"{client.node.http}{request.path}", content=content, headers=headers
        )
    except NEVER_SENT as error:
        raise Failed(f"not connected: {error}", reconnect=True) from error


def _without(fields: Mapping[str, Json], omitted: str) -> dict[str, Json]:
    return {name: value for name, value in fields.items() if name != omitted}
