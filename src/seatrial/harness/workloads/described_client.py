"""A client of registers whose requests and responses are described in a system's TOML file, for any protocol.

Invariant: a write is acknowledged only by a successful response without an error, and definitely fails only if it was
never sent or the response matches `refused`.
"""

from __future__ import annotations

import json
import re
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from functools import cached_property, partial
from hashlib import sha256
from typing import Any, ClassVar, Final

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
_NO_ERROR: Final[tuple[object, ...]] = (None, False, "", "OK", [], {})


def _client_ids() -> Iterator[int]:
    """Yield the numbers for {client}, which fit 31 bits.

    They follow the clock, because a store may remember the clients of an earlier process, and would then discard the
    writes of a new one as duplicates.
    """
    last = 0
    while True:
        last = max(last + 1, time.monotonic_ns() // 1_000_000 % 2**30)
        yield last


_CLIENT_IDS: Final = _client_ids()


class DescribedClient(Client):
    """A client that a subclass describes by its attributes. Each protocol implements the last five methods.

    Attributes:
        value: The path of the value in the response to a read.
        encoding: "hex" or "base64", if that value is encoded.
        error: The path of a field that is set if a request has failed. By default, it is any of `ERROR_FIELDS`, and a
            request has also failed if one of `SUCCESS_FIELDS` is false.
        acknowledged, missing, refused: Patterns of the responses which mean that a write has succeeded, that a key has
            no value, and that a request had no effect.
        is_verbatim: Whether `read` returns the value as it is. Otherwise it expects a number, which a body may quote.
        leaves_after_refusal: Whether a refusal ends the connection, so that the next request goes to another node.
        transcript: If it is a list, it receives the description of each response.
    """

    read_request: ClassVar[Any]
    write_request: ClassVar[Any]
    delete_request: ClassVar[Any]
    headers: ClassVar[Mapping[str, str]] = {}
    value: ClassVar[str] = ""
    encoding: ClassVar[str] = ""
    error: ClassVar[str] = ""
    acknowledged: ClassVar[str] = ""
    missing: ClassVar[str] = ""
    refused: ClassVar[str] = ""
    is_verbatim: ClassVar[bool] = False
    leaves_after_refusal: ClassVar[bool] = True
    transcript: ClassVar[list[str] | None] = None

    _sequence = 0

    @cached_property
    def _id(self) -> int:
        return next(_CLIENT_IDS)

    async def read(self, key: str) -> object:
        return self.value_in(await self._exchange(self.read_request, {"key": key}), key)

    async def write(self, key: str, value: int) -> None:
        # In a JSON body, {value} becomes a string, and {number} on its own becomes a number.
        response = await self._exchange(self.write_request, {"key": key, "value": value, "number": value})
        self.require_success(response, self.acknowledged)

    async def _exchange(self, request: Any, words: Mapping[str, object]) -> Any:
        # A store may expect consecutive numbers, so a request without one is not counted.
        if "{sequence}" in repr(request):
            self._sequence += 1
        response = await self._send(request, {**words, "client": self._id, "sequence": self._sequence})
        if self.transcript is not None:
            self.transcript.append(self._describe(response))
        return response

    def require_success(self, response: Any, pattern: str = "", key: str | None = None) -> None:
        """Raise Failed if the node refused the request, and PlainError if the outcome is unknown.

        A successful response reports no error and matches `pattern`. `key` is given for a read.
        """
        self._require_no_refusal(response, key)
        if self._has_failed(response) or not self._fits(pattern, response):
            raise PlainError(self._describe(response))

    def _require_no_refusal(self, response: Any, key: str | None) -> None:
        if self.refused and self._fits(self.refused, response, key):
            raise Failed(self._describe(response), reconnect=self.leaves_after_refusal)

    def _error_fields(self, answer: object) -> list[str]:
        """Return the paths of the fields with which a JSON answer reports an error."""
        paths = (self.error,) if self.error else ERROR_FIELDS
        flags = () if self.error else SUCCESS_FIELDS
        errors = [path for path in paths if field_of(answer, path) not in _NO_ERROR]
        return errors + [flag for flag in flags if field_of(answer, flag) is False]

    def _decoded(self, value: object) -> object:
        """Undo the `encoding` of a value. Raises ValueError."""
        if not self.encoding or value is None:
            return value
        return _DECODERS[self.encoding](str(value)).decode(errors="replace")

    def value_in(self, response: Any, key: str) -> object:
        """Return the value in the response to a read, or None for a missing key. Raises like `require_success`."""
        raise NotImplementedError

    async def _send(self, request: Any, words: Mapping[str, object]) -> Any:
        """Send a request with `words` in its placeholders. Raises Failed if it was never sent."""
        raise NotImplementedError

    def _describe(self, response: Any) -> str:
        """Return the name of the protocol, and the start of the text that patterns are matched against."""
        raise NotImplementedError

    def _fits(self, pattern: str, response: Any, read_key: str | None = None) -> bool:
        raise NotImplementedError

    def _has_failed(self, response: Any) -> bool:
        """Return whether the response reports an error, by its status or by a field."""
        raise NotImplementedError


class DeletingClient(DescribedClient):
    """A described client that has a `delete_request`. The workloads delete keys only if a client has the method."""

    async def delete(self, key: str) -> None:
        # The response for a missing key may come from a stale replica, so its outcome is unknown.
        self.require_success(await self._exchange(self.delete_request, {"key": key}), self.acknowledged)


def field_of(answer: object, path: str) -> object:
    """Return the value at `path` in a JSON response, or None if there is none."""
    with suppress(LookupError):
        return value_at(answer, path)
    return None


def fill(text: str, words: Mapping[str, object], escape: Callable[[str], str] = str) -> str:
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


def is_absent(template: object, words: Mapping[str, object]) -> bool:
    """Return whether this is a string with the placeholder of an absent word."""
    return isinstance(template, str) and any(words.get(name, "") is None for name, _ in PLACEHOLDER.findall(template))


def fill_json(template: object, words: Mapping[str, Any], typed: Collection[str]) -> object:
    """Replace the placeholders throughout a JSON value. Alone in a string, {number} and {key:hash} become numbers."""
    match template:
        case str() if template[1:-1] in typed and PLACEHOLDER.fullmatch(template):
            return words[template[1:-1]]
        case "{number}":
            return int(words["number"])
        case "{key:hash}":
            return int(fill("{key:hash}", words))
        case str():
            return fill(template, words)
        case list():
            return [fill_json(item, words, typed) for item in template if not is_absent(item, words)]
        case dict():
            present = (pair for pair in template.items() if not any(is_absent(part, words) for part in pair))
            return {fill(name, words): fill_json(item, words, typed) for name, item in present}
    return template
