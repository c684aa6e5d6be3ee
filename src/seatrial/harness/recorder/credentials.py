"""Removes credentials from a recorded message. They are recognized by the name of their header, parameter or field."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Final
from urllib.parse import parse_qsl

from seatrial.harness.operations.recorded import http_values
from seatrial.harness.operations.recorded.file import REDACTED
from seatrial.harness.operations.recorded.http_logins import PARAMETER
from seatrial.harness.operations.recorded.http_values import Value
from seatrial.harness.recorder.logins import Pairs

_SECRET: Final = re.compile(
    r"passw|passphrase|\b(?:pass|pwd|sig|auth)\b|secret(?!ar[iy])|credential|(?:api|access|private)[_-]?key|authoriz"
    r"|cookie|signature|jwt|(?<!page)(?<!page[_-])(?<!next)(?<!next[_-])(?<!continuation)(?<!continuation[_-])"
    r"(?!(?<=max[_-])tokens|(?<=max)tokens|(?<=separator)tokens|(?<=separator[_-])tokens)token(?!i[sz](?:er|ation))",
    re.IGNORECASE,
)
_SECRET_HEADER: Final = re.compile(r"auth(?!ors?\b)|session")
# Any other header that ends in "-key" is taken for a credential.
_KEY_OF_DATA: Final = re.compile(
    r"(?:^|-)(?:idempotency|partition(?:ing)?|routing|shard(?:ing)?|sort|row|range|cache|surrogate|object|message"
    r"|record|document|item|entity|ordering|group(?:ing)?|dedup(?:e|lication)?|correlation|lookup|start|end|next)-key$"
)
_LOGIN_IN_URL: Final = re.compile(r"(:\\?/\\?/|%3A%2F%2F)[^\s/\"]{1,300}(@|%40)", re.IGNORECASE)
# A named value in any text: in a part of a multipart form, or after "=", ":" or an XML tag.
_NAMED_VALUE: Final = re.compile(
    rf"((?:{_SECRET.pattern})[\w.-]{{0,50}}+"
    r"""(?:"(?:\r\n[^\r\n]{1,200}+){0,5}\r\n\r\n|["']? ?[=:>] ?["']?))([^\s&<"'][^&<"'\r\n]*)""",
    re.IGNORECASE,
)
_WORD: Final = re.compile(r"\w[\w.~+-]{6,}\w")
_COOKIE: Final = re.compile(r'="?([^;"]+)')


class Credentials:
    """The credentials of one recording. Once a value is known as one, it is also removed where it has no such name.

    Attributes:
        headers: The names of the request headers that were omitted.
    """

    def __init__(self) -> None:
        self.headers: set[str] = set()
        self._values: set[str] = set()
        self._in_headers: set[str] = set()  # Even a plain word among these is removed where it is a whole value.

    def in_request_headers(self, headers: Pairs) -> Pairs:
        kept = self.in_headers(headers)
        for name, text in headers:
            if is_secret_header(name):
                self.headers.add(name)
                if len(value := text.rpartition(" ")[2]) >= len(REDACTED):
                    self._in_headers.add(value)
        return kept

    def in_headers(self, headers: Pairs) -> Pairs:
        for name, text in headers:
            for value in _carried_by(name, text) if is_secret_header(name) else ():
                self._learn(value)
        return [(name, self._in_text(_without_logins(text))) for name, text in headers if not is_secret_header(name)]

    def in_path(self, path: str) -> str:
        resource, mark, query = _without_logins(path).partition("?")
        segments = [http_values.in_segment(segment, self._replacement) for segment in resource.split("/")]
        return "/".join(segments) + mark + http_values.in_query(query, self._replacement)

    def in_body(self, body: str) -> str:
        body = http_values.in_body(_without_logins(body), self._replacement, covers=_is_secret)
        return self.without_known(body) if http_values.is_json(body) else self._in_text(body)

    def without_known(self, text: str) -> str:
        """Remove each word that is known as a credential by now."""
        return _WORD.sub(lambda word: REDACTED if word[0] in self._values else word[0], text) if self._values else text

    def _in_text(self, text: str) -> str:
        def redacted(found: re.Match[str]) -> str:
            self._learn(found[2])
            return found[1] + REDACTED

        return self.without_known(_NAMED_VALUE.sub(redacted, text))

    def _replacement(self, value: Value) -> str | None:
        is_named = bool(value.text) and _is_secret(value.name)
        if value.is_number:  # It becomes a string, so that the text remains JSON.
            return f'"{REDACTED}"' if is_named or value.text in self._in_headers else None
        if is_named:
            self._learn(value.text)
            return REDACTED
        is_known = value.text in self._values or value.text in self._in_headers
        return REDACTED if is_known or _NAMED_VALUE.search(value.text) else None

    def _learn(self, value: str) -> None:
        """A short value, a number or a plain word may also be ordinary data."""
        is_word = value.isalpha() and len(value) < 2 * len(REDACTED)
        if len(value) >= len(REDACTED) and not (is_word or value.replace(".", "").isdecimal()):
            self._values.add(value)


@lru_cache(maxsize=256)
def _is_secret(name: str) -> bool:
    return bool(_SECRET.search(name))


@lru_cache(maxsize=256)
def is_secret_header(name: str) -> bool:
    is_key = name.endswith("-key") and not _KEY_OF_DATA.search(name)
    return is_key or _is_secret(name) or bool(_SECRET_HEADER.search(name))


def secret_parameters(path: str) -> Pairs:
    parameters = parse_qsl(path.partition("?")[2])
    return [(PARAMETER + name, text) for name, text in parameters if name.isprintable() and _is_secret(name)]


def _carried_by(name: str, header: str) -> Iterator[str]:
    """Yield the credentials in a header. Only the first pair of Set-Cookie is the cookie."""
    if name.endswith("cookie"):
        yield from _COOKIE.findall(header if name == "cookie" else header.partition(";")[0])
        return
    scheme, _, value = header.rpartition(" ")
    yield value
    if scheme.lower() == "basic":
        with suppress(ValueError):
            yield b64decode(value).decode().partition(":")[2]


def _without_logins(text: str) -> str:
    return _LOGIN_IN_URL.sub(rf"\1{REDACTED}\2", text)
