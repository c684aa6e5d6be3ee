"""A client of registers whose HTTP requests and responses are described in a system's TOML file.

Invariant: a write is acknowledged only by a 2xx response without an error, and definitely fails only if it was never
sent or the response matches `refused`.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from hashlib import sha256
from typing import Any, ClassVar, Final
from urllib.parse import quote

from seatrial.harness.workloads.http_outcomes import NEVER_SENT
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.inputs.json_paths import value_at
from seatrial.inputs.plugins import PlainError

ERROR_FIELDS: Final = ("error", "errors", "err", "Error", "Err")
SUCCESS_FIELDS: Final = ("ok", "success")
# The other forms of a key or a value, as in {key:hex}.
FORMS: Final[Mapping[str, Callable[[bytes], object]]] = {
    "hex": bytes.hex,
    "base64": lambda data: b64encode(data).decode(),
    "hash": lambda data: int.from_bytes(sha256(data).digest()) >> (256 - 53),  # A JSON number holds 53 bits exactly.
}
PLACEHOLDER: Final = re.compile(r"\{(?P<name>\w+)(?::(?P<form>\w+))?\}")
_DECODERS: Final[Mapping[str, Callable[[str], bytes]]] = {
    "hex": bytes.fromhex,
    "base64": partial(b64decode, validate=True),
}
STATUS_DIGITS: Final = 3
_STATUS_FIELD: Final = re.compile(r"code|status|err|message|msg|reason|^(rc|ret|http)$", re.IGNORECASE)
_COUNTER: Final = re.compile(
    r"(index|entry|term|epoch|revision|version|seq|offset|commit|applied|time|stamp|took|ms|id)\W{1,4}\d[\w.:-]*",
    re.IGNORECASE,
)
_STATUS_TEXT: Final = re.compile(r"(?:\W|error|err|e|http|status|code)*(?P<status>\d{3}\b.*)", re.IGNORECASE)
_NO_ERROR: Final[tuple[object, ...]] = (None, False, "", [], {})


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


class DescribedClient(Client):
    """A client that a subclass describes by its attributes.

    Attributes:
        value: The path of the value in the JSON response to a read. If it is empty, the body is the value.
        encoding: "hex" or "base64", if that value is encoded.
        error: The path of a field that is set if a request has failed. By default, it is any of `ERROR_FIELDS`, and a
            request has also failed if one of `SUCCESS_FIELDS` is false.
        acknowledged, missing, refused: Patterns of the responses which mean that a write has succeeded, that a key has
            no value, and that a request had no effect. See `matches`.
        is_verbatim: Whether `read` returns the value as it is. Otherwise it expects a number, which a body may quote.
    """

    read_request: ClassVar[RequestTemplate]
    write_request: ClassVar[RequestTemplate]
    headers: ClassVar[Mapping[str, str]] = {}
    value: ClassVar[str] = ""
    encoding: ClassVar[str] = ""
    error: ClassVar[str] = ""
    acknowledged: ClassVar[str] = ""
    missing: ClassVar[str] = ""
    refused: ClassVar[str] = ""
    is_verbatim: ClassVar[bool] = False

    async def read(self, key: str) -> object:
        response = await send(self, self.read_request, self.headers, {"key": key})
        if self._is_missing(response, key):
            return None
        self._require_success(response, key=key)
        # The value is the whole body, unless `self.value` gives its path in a JSON body.
        value: object = response.content.decode(errors="replace")
        if self.value:
            value = value_at(response.json(), _fill(self.value, {"key": key}))
        elif self.encoding or not self.is_verbatim:
            body = str(value).lstrip().rstrip("\r\n")  # Trailing spaces may be padding.
            value = body.rstrip().strip('"') if '"' in body else body
        if self.encoding and value is not None:
            value = _DECODERS[self.encoding](str(value)).decode(errors="replace")
        return None if value == "" and not self.is_verbatim else value

    async def write(self, key: str, value: int) -> None:
        # In a JSON body, {value} becomes a string, and {number} on its own becomes a number.
        response = await send(self, self.write_request, self.headers, {"key": key, "value": value, "number": value})
        self._require_success(response, self.acknowledged)

    def _require_success(self, response: Any, pattern: str = "", key: str | None = None) -> None:
        """Raise Failed if the node refused the request, and PlainError if the outcome is unknown.

        A successful response has a status of 2xx, reports no error and matches `pattern`.
        """
        text = text_of(response)
        message = f"HTTP {' '.join(text.split()):.200}"
        if self.refused and self._describes(self.refused, response, key):
            raise Failed(message, reconnect=True)
        has_failed = not 200 <= response.status_code < 300 or self._reports_error(response)
        if has_failed or not self._describes(pattern, response):
            raise PlainError(message)

    def _is_missing(self, response: Any, key: str) -> bool:
        """Return whether a read found no key. A successful response without a value may say so in any words."""
        if self._describes(self.missing or "^404 ", response, key):
            return True
        if not (self.missing and 200 <= response.status_code < 300) or self._has_value(_body_of(response), key):
            return False
        words = _COUNTER.sub("", text_of(response).replace(key, ""))
        starts = (match.start() for match in re.compile(self.missing).finditer(words, STATUS_DIGITS))
        return bool(re.search(self.missing, text_of(response))) and any(not words[at - 1].isdigit() for at in starts)

    def _describes(self, pattern: str, response: Any, read_key: str | None = None) -> bool:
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
        value = _field(body, _fill(self.value, {"key": key})) if self.value else body
        if not isinstance(value, str | int):
            return False
        return bool(re.fullmatch(r"[\w+/=]+" if self.encoding else r"\d+", str(value).strip()))

    def _reports_error(self, response: Any) -> bool:
        try:
            answer = response.json()
        except ValueError:  # Plain text has no fields.
            return False
        if self.error:
            return _field(answer, self.error) not in _NO_ERROR
        has_error = any(_field(answer, name) not in _NO_ERROR for name in ERROR_FIELDS)
        return has_error or any(_field(answer, name) is False for name in SUCCESS_FIELDS)


async def send(client: Client, template: RequestTemplate, extra: Mapping[str, str], words: Mapping[str, object]) -> Any:
    """Send a request with `words` in its placeholders, and `extra` headers. Raises Failed if it was never sent.

    A word of None is absent. The query parameters, JSON fields and list elements that use it are omitted.
    """
    path = _fill(_without_absent_parameters(template.path, words), words, partial(quote, safe=""))
    headers, content = {name.lower(): text for name, text in extra.items()}, None
    if template.json is not None:
        headers.setdefault("content-type", "application/json")
        content = json.dumps(_fill_json(template.json, words, template.typed)).encode()
    elif template.body is not None:
        content = _fill(template.body, words).encode()
    try:
        return await client.http.request(template.method, f"{client.node.http}{path}", content=content, headers=headers)
    except NEVER_SENT as error:
        raise Failed(f"not connected: {error}", reconnect=True) from error


def _field(answer: object, path: str) -> object:
    """Return the value at `path` in a JSON response, or None if there is none."""
    with suppress(LookupError):
        return value_at(answer, path)
    return None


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


def _fill(text: str, words: Mapping[str, object], escape: Callable[[str], str] = str) -> str:
    """Replace placeholders such as {key} and {key:hash} with their values in `words`."""

    def replacement(match: re.Match[str]) -> str:
        if match["name"] not in words:
            return match[0]
        word = _as_text(words[match["name"]])
        if match["form"]:
            convert = FORMS[match["form"]]
            word = str(convert(word.encode()))
        return escape(word)

    return PLACEHOLDER.sub(replacement, text)


def _as_text(word: object) -> str:
    if isinstance(word, list):
        return ",".join(map(_as_text, word))
    if isinstance(word, bool | dict):
        return json.dumps(word)
    return "" if word is None else str(word)


def _is_absent(template: object, words: Mapping[str, object]) -> bool:
    """Return whether this is a string with the placeholder of an absent word."""
    return isinstance(template, str) and any(words.get(name, "") is None for name, _ in PLACEHOLDER.findall(template))


def _without_absent_parameters(path: str, words: Mapping[str, object]) -> str:
    if None not in words.values():
        return path
    resource, _, query = path.partition("?")
    query = "&".join(parameter for parameter in query.split("&") if not _is_absent(parameter, words))
    return f"{resource}?{query}" if query else resource


def _fill_json(template: object, words: Mapping[str, Any], typed: Collection[str]) -> object:
    """Replace the placeholders throughout a JSON value. Alone in a string, {number} and {key:hash} become numbers."""
    match template:
        case str() if template[1:-1] in typed and PLACEHOLDER.fullmatch(template):
            return words[template[1:-1]]
        case "{number}":
            return int(words["number"])
        case "{key:hash}":
            return int(_fill("{key:hash}", words))
        case str():
            return _fill(template, words)
        case list():
            return [_fill_json(item, words, typed) for item in template if not _is_absent(item, words)]
        case dict():
            present = (pair for pair in template.items() if not any(_is_absent(part, words) for part in pair))
            return {_fill(name, words): _fill_json(item, words, typed) for name, item in present}
    return template
