"""A client of registers whose HTTP requests and responses are described in a system's TOML file.

Invariant: a write is acknowledged only by a 2xx response without an error, and definitely fails only if it was never
sent or the response matches `refused`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, ClassVar, Final
from urllib.parse import quote

from seatrial.harness.workloads.http_outcomes import NEVER_SENT
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.inputs.json_paths import value_at
from seatrial.inputs.plugins import PlainError

ERROR_FIELDS: Final = ("error", "errors", "err", "Error", "Err")
PLACEHOLDER: Final = re.compile(r"\{(key|value|number)\}")
_NO_ERROR: Final[tuple[object, ...]] = (None, False, "", [], {})


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestTemplate:
    """An HTTP request in which {key} and {value} stand for text, and {number} for the value as a JSON number.

    It has a `json` value, a text `body`, or neither.
    """

    method: str
    path: str
    json: Any = None
    body: str | None = None


class DescribedClient(Client):
    """A client that a subclass describes by its attributes.

    Attributes:
        value: The path of the value in the JSON response to a read. If it is empty, the body is the value.
        error: The path of a field that is set if a request has failed. By default, it is any of `ERROR_FIELDS`.
        missing, refused: Patterns of the responses which mean that a key has no value, and that a request had no
            effect. A response is matched as its status, a space and its body.
    """

    read_request: ClassVar[RequestTemplate]
    write_request: ClassVar[RequestTemplate]
    headers: ClassVar[Mapping[str, str]] = {}
    value: ClassVar[str] = ""
    error: ClassVar[str] = ""
    missing: ClassVar[str] = ""
    refused: ClassVar[str] = ""

    async def read(self, key: str) -> object:
        response = await self._send(self.read_request, {"key": key})
        if re.search(self.missing or "^404 ", _text_of(response)):
            return None
        self._require_success(response)
        if not self.value:
            return response.content.decode(errors="replace").strip().strip('"') or None
        value = value_at(response.json(), _fill(self.value, {"key": key}))
        return None if value == "" else value

    async def write(self, key: str, value: int) -> None:
        self._require_success(await self._send(self.write_request, {"key": key, "value": value, "number": value}))

    async def _send(self, template: RequestTemplate, words: Mapping[str, object]) -> Any:
        path = _fill(template.path, {name: quote(str(word), safe="") for name, word in words.items()})
        headers, content = {name.lower(): text for name, text in self.headers.items()}, None
        if template.json is not None:
            headers.setdefault("content-type", "application/json")
            content = json.dumps(_fill_json(template.json, words)).encode()
        elif template.body is not None:
            content = _fill(template.body, words).encode()
        try:
            return await self.http.request(template.method, f"{self.node.http}{path}", content=content, headers=headers)
        except NEVER_SENT as error:
            raise Failed(f"not connected: {error}", reconnect=True) from error

    def _require_success(self, response: Any) -> None:
        text = _text_of(response)
        message = f"HTTP {' '.join(text.split()):.200}"
        if self.refused and re.search(self.refused, text):
            raise Failed(message, reconnect=True)
        if not 200 <= response.status_code < 300 or self._reports_error(response):
            raise PlainError(message)

    def _reports_error(self, response: Any) -> bool:
        for path in (self.error,) if self.error else ERROR_FIELDS:
            with suppress(LookupError, ValueError):  # The body has no such field, or is not JSON.
                if value_at(response.json(), path) not in _NO_ERROR:
                    return True
        return False


def _text_of(response: Any) -> str:
    return f"{response.status_code} {response.content.decode(errors='replace')}"


def _fill(text: str, words: Mapping[str, object]) -> str:
    return PLACEHOLDER.sub(lambda match: str(words[match[1]]), text)


def _fill_json(template: object, words: Mapping[str, Any]) -> object:
    match template:
        case "{number}":
            return int(words["number"])
        case str():
            return _fill(template, words)
        case list():
            return [_fill_json(item, words) for item in template]
        case dict():
            return {_fill(name, words): _fill_json(item, words) for name, item in template.items()}
    return template
