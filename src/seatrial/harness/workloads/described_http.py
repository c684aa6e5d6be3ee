"""The HTTP requests and responses of a described client."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Final
from urllib.parse import quote

from seatrial.harness.workloads.described_client import DescribedClient, field_of, fill, fill_json, is_absent
from seatrial.harness.workloads.http_outcomes import NEVER_SENT
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.inputs.json_paths import value_at

STATUS_DIGITS: Final = 3
_STATUS_FIELD: Final = re.compile(r"code|status|err|message|msg|reason|^(rc|ret|http)$", re.IGNORECASE)
_COUNTER: Final = re.compile(
    r"(index|entry|term|epoch|revision|version|seq|offset|commit|applied|time|stamp|took|ms|id)\W{1,4}\d[\w.:-]*",
    re.IGNORECASE,
)
_STATUS_TEXT: Final = re.compile(r"(?:\W|error|err|e|http|status|code)*(?P<status>\d{3}\b.*)", re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestTemplate:
    """An HTTP request in which {key} and {value} stand for text, and {number} for the value as a JSON number.

    It has a `json` value, a text `body`, or neither.

    Attributes:
        typed: The placeholders that keep their JSON type if they are alone in a string.
    """

    method: str
    path: str
    json: Any = None
    body: str | None = None
    typed: Collection[str] = ()


class DescribedHttpClient(DescribedClient):
    """A client whose requests are of the class `RequestTemplate`. `matches` explains its patterns.

    A successful response has a status of 2xx. If `value` is empty, the body of a read's response is the value.
    """

    async def _send(self, request: RequestTemplate, words: Mapping[str, object]) -> Any:
        return await send(self, request, self.headers, words)

    def value_in(self, response: Any, key: str) -> object:
        if self._is_missing(response, key):
            return None
        self.require_success(response, key=key)
        # The value is the whole body, unless `self.value` gives its path in a JSON body.
        value: object = response.content.decode(errors="replace")
        if self.value:
            value = value_at(response.json(), fill(self.value, {"key": key}))
        elif self.encoding or not self.is_verbatim:
            body = str(value).lstrip().rstrip("\r\n")  # Trailing spaces may be padding.
            value = body.rstrip().strip('"') if '"' in body else body
        value = self._decoded(value)
        return None if value == "" and not self.is_verbatim else value

    def _describe(self, response: Any) -> str:
        return f"HTTP {' '.join(text_of(response).split()):.200}"

    def _has_failed(self, response: Any) -> bool:
        return not 200 <= response.status_code < 300 or bool(self._error_fields(_body_of(response)))

    def _is_missing(self, response: Any, key: str) -> bool:
        """Return whether a read found no key. A successful response without a value may say so in any words."""
        if self._fits(self.missing or "^404 ", response, key):
            return True
        if not (self.missing and 200 <= response.status_code < 300) or self._has_value(_body_of(response), key):
            return False
        words = _COUNTER.sub("", text_of(response).replace(key, ""))
        starts = (match.start() for match in re.compile(self.missing).finditer(words, STATUS_DIGITS))
        return bool(re.search(self.missing, text_of(response))) and any(not words[at - 1].isdigit() for at in starts)

    def _fits(self, pattern: str, response: Any, read_key: str | None = None) -> bool:
        """Return whether a pattern fits a response, or a status that its body reports, as in `200 {"code": 404}`."""
        text = text_of(response)
        if matches(pattern, text):
            return True
        if not re.search(pattern, text):
            return False
        body = _body_of(response)
        if read_key is not None and self._has_value(body, read_key):
            return False
        is_bare_number = str(body).strip().isdigit()  # A write may be answered with its value or its index.
        return not is_bare_number and any(re.match(pattern, status) for status in _statuses_in(body))

    def _has_value(self, body: object, key: str) -> bool:
        value = field_of(body, fill(self.value, {"key": key})) if self.value else body
        if not isinstance(value, str | int):
            return False
        return bool(re.fullmatch(r"[\w+/=]+" if self.encoding else r"\d+", str(value).strip()))


async def send(client: Client, template: RequestTemplate, extra: Mapping[str, str], words: Mapping[str, object]) -> Any:
    """Send a request with `words` in its placeholders, and `extra` headers. Raises Failed if it was never sent.

    A word of None is absent. The query parameters, JSON fields and list elements that use it are omitted.
    """
    path = fill(_without_absent_parameters(template.path, words), words, partial(quote, safe=""))
    headers, content = {name.lower(): text for name, text in extra.items()}, None
    if template.json is not None:
        headers.setdefault("content-type", "application/json")
        content = json.dumps(fill_json(template.json, words, template.typed)).encode()
    elif template.body is not None:
        content = fill(template.body, words).encode()
    try:
        return await client.http.request(template.method, f"{client.node.http}{path}", content=content, headers=headers)
    except NEVER_SENT as error:
        raise Failed(f"not connected: {error}", reconnect=True) from error


def _body_of(response: Any) -> object:
    try:
        return response.json()
    except ValueError:
        return response.content.decode(errors="replace")


def _statuses_in(body: object) -> Iterator[str]:
    """Yield each status that a body reports, with the text after it. Other numbers, such as indexes, are skipped."""
    if isinstance(body, list):
        for item in body:
            yield from _statuses_in(item) if isinstance(item, dict) else ()
    elif isinstance(body, dict):
        for name, value in body.items():
            if isinstance(value, dict | list) or _STATUS_FIELD.search(name):
                yield from _statuses_in(value)
    elif found := _STATUS_TEXT.match(str(body)):
        yield f"{found['status']} "


def text_of(response: Any) -> str:
    return f"{response.status_code} {response.content.decode(errors='replace')}"


def matches(pattern: str, text: str) -> bool:
    """Search a response, given as its status, a space and its body, without confusing the status with the body.

    A part of the pattern that describes a status, such as "404" or "5..", does not match a value or an index in the
    body. Any other part, such as "0", does not match the last digits of the status.
    """
    expression, position = re.compile(pattern), 0
    while position <= len(text) and (match := expression.search(text, position)):
        is_in_body = match.start() >= STATUS_DIGITS
        if match.start() == 0 or (is_in_body and match[0][:1] not in _classes_of_status(pattern)):
            return True
        position = match.start() + 1
    return False


@cache
def _classes_of_status(pattern: str) -> set[str]:
    """Return the first digit of each status that a pattern describes without any body."""
    found = (re.match(pattern, f"{status} ") for status in range(200, 600))
    return {match[0][0] for match in found if match and match.end() >= STATUS_DIGITS}


def _without_absent_parameters(path: str, words: Mapping[str, object]) -> str:
    if None not in words.values():
        return path
    resource, _, query = path.partition("?")
    query = "&".join(parameter for parameter in query.split("&") if not is_absent(parameter, words))
    return f"{resource}?{query}" if query else resource
