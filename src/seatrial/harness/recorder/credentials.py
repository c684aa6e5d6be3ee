"""Removes credentials from a recorded message. They are recognized by their names, or as values of variables.

In a JSON body, a secret name covers every string and number inside its field, and the `value` of an object whose `name`
it is. The value of a secret variable must have at least six characters. From eight characters on, it is also removed
from longer texts, binary bodies and RESP commands, unless it is a number or a plain word.
"""

from __future__ import annotations

import os
import re
from base64 import b64decode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache, partial
from typing import Final
from urllib.parse import parse_qsl, quote, quote_plus

from seatrial.harness.operations.recorded import http_values
from seatrial.harness.operations.recorded.file import REDACTED
from seatrial.harness.operations.recorded.http_logins import PARAMETER
from seatrial.harness.operations.recorded.http_values import MEMBER, SEGMENT, Value
from seatrial.harness.recorder.logins import Pairs
from seatrial.history import Json
from seatrial.secret_names import SECRET_NAME, secrets_in

# These may also name data. A short value counts as that, and so does one from a path or from the server.
_DOUBTFUL_FIELD: Final = re.compile(r"(?:php|j)?sess(?:ion)?[_-]?(?:id|key)?|sid", re.IGNORECASE)
DOUBTFUL_LENGTH_MIN: Final = 12
_SECRET_HEADER: Final = re.compile(r"auth(?!ors?\b)|session")
# Any other header that ends in "-key" is taken for a credential.
_KEY_OF_DATA: Final = re.compile(
    r"(?:^|-)(?:idempotency|partition(?:ing)?|routing|shard(?:ing)?|sort|row|range|cache|surrogate|object|message"
    r"|record|document|item|entity|ordering|group(?:ing)?|dedup(?:e|lication)?|correlation|lookup|start|end|next)-key$"
)
_LOGIN_IN_URL: Final = re.compile(r"(:\\?/\\?/|%3A%2F%2F)[^\s/\"]{1,300}(@|%40)", re.IGNORECASE)
# A named value in any text: in a part of a multipart form, or after "=", ":" or an XML tag.
_NAMED_VALUE: Final = re.compile(
    rf"((?:{SECRET_NAME.pattern})[\w.-]{{0,50}}+"
    r"""(?:"(?:\r\n[^\r\n]{1,200}+){0,5}\r\n\r\n|["']? ?[=:>] ?["']?))([^\s&<"'][^&<"'\r\n]*)""",
    re.IGNORECASE,
)
_PRIVATE_KEY: Final = re.compile(
    r"-----BEGIN [A-Z ]{0,20}PRIVATE KEY[^-]{0,9}-----.*?(?:-----END [A-Z ]+-----|\Z)", re.DOTALL
)
_WORD: Final = re.compile(r"\w[\w.~+-]{6,}\w")
_COOKIE: Final = re.compile(r'="?([^;"]+)')


class Credentials:
    """The credentials of one recording. Once a value is known as one, it is also removed where it has no such name.

    Attributes:
        headers: The names of the request headers that were omitted.
    """

    def __init__(self, variables: Mapping[str, str] = os.environ) -> None:
        self._of_variables = secrets_in(variables)
        distinct = filter(_is_distinct, self._of_variables)
        spellings = {
            one for value in distinct for one in (value, quote(value), quote(value, safe=""), quote_plus(value))
        }
        self._anywhere = sorted(spellings, key=len, reverse=True)  # These are removed even from a longer text.
        self._data: set[int] = set()  # the hashes of the values of paths and responses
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
        segments = [http_values.in_segment(segment, self._in_segment) for segment in resource.split("/")]
        return self._without_variables("/".join(segments) + mark + http_values.in_query(query, self._in_query))

    def in_body(self, body: str, *, is_response: bool = False) -> str:
        paired = set(_paired_secrets(http_values.json_or_none(body))) if '"value"' in body.lower() else set()
        replacement = partial(self._in_field, paired, is_response)
        body = http_values.in_body(_without_logins(body), replacement, covers=_is_secret)
        return self.without_known(body) if http_values.is_json(body) else self._in_text(body)

    def in_bytes(self, content: bytes) -> bytes:
        """Overwrite the values of secret variables. The length stays, because a binary format may have stored it."""
        for secret in map(os.fsencode, self._anywhere):
            content = content.replace(secret, REDACTED.encode().ljust(len(secret), b"_"))
        return content

    def without_known(self, text: str) -> str:
        """Remove each word that is known as a credential by now."""
        return _WORD.sub(lambda word: REDACTED if word[0] in self._values else word[0], text) if self._values else text

    def _in_text(self, text: str) -> str:
        def redacted(found: re.Match[str]) -> str:
            self._learn(found[2])
            return found[1] + REDACTED

        text = _PRIVATE_KEY.sub(REDACTED, self._without_variables(text))
        return self.without_known(_NAMED_VALUE.sub(redacted, text))

    def _without_variables(self, text: str) -> str:
        for secret in self._anywhere:
            text = text.replace(secret, REDACTED)
        return text

    def _in_segment(self, value: Value) -> str | None:
        self._data.add(hash(value.text))
        return self._replacement(value)

    def _in_query(self, value: Value) -> str | None:
        name = re.sub(r"_|(?<=[a-z])(?=[A-Z])", "-", value.name).lower()
        is_doubtful = name == "key" or _is_credential_key(name) or bool(_DOUBTFUL_FIELD.fullmatch(value.name))
        return self._replacement(value, is_named=is_doubtful and not self._is_data(value.text))

    def _in_field(self, paired: set[str], is_response: bool, value: Value) -> str | None:
        if is_response and len(value.text) >= DOUBTFUL_LENGTH_MIN:
            self._data.add(hash(value.text))
        is_paired = value.name.lower() == "value" and value.text in paired
        is_session = bool(_DOUBTFUL_FIELD.fullmatch(value.name)) and not self._is_data(value.text)
        return self._replacement(value, is_named=is_paired or (is_session and not value.is_number))

    def _is_data(self, text: str) -> bool:
        return len(text) < DOUBTFUL_LENGTH_MIN or hash(text) in self._data

    def _replacement(self, value: Value, *, is_named: bool = False) -> str | None:
        is_named = bool(value.text) and (is_named or _is_secret(value.name))
        # A password such as "postgres" may also be the name of a field or a resource.
        is_of_variable = value.text in self._of_variables and value.name not in (MEMBER, SEGMENT)
        is_known = is_of_variable or value.text in self._in_headers
        if value.is_number:  # It becomes a string, so that the text remains JSON.
            return f'"{REDACTED}"' if is_named or is_known else None
        if is_named:
            self._learn(value.text)
            return REDACTED
        is_known = is_known or value.text in self._values or any(secret in value.text for secret in self._anywhere)
        return REDACTED if is_known or _NAMED_VALUE.search(value.text) or _PRIVATE_KEY.search(value.text) else None

    def _learn(self, value: str) -> None:
        if _is_distinct(value):
            self._values.add(value)


def _is_distinct(value: str) -> bool:
    """A short value, a number or a plain word may also be ordinary data."""
    is_plain = value.islower() or value.istitle() or value.isupper()
    is_word = value.isalpha() and is_plain and len(value) < 2 * len(REDACTED)
    return len(value) >= len(REDACTED) and not (is_word or value.replace(".", "").isdecimal())


def _paired_secrets(body: Json) -> Iterator[str]:
    """Yield the values of objects such as {"name": "DB_PASSWORD", "value": "x"}. A `key` must look like a name."""
    parts = [body]
    for part in parts:  # The list grows meanwhile.
        if isinstance(part, list):
            parts += part
        elif isinstance(part, dict):
            parts += part.values()
            fields = {name.lower(): str(value) for name, value in part.items() if isinstance(value, str | int)}
            name = fields.get("name") or fields.get("key", "")
            is_variable = name.replace("_", "").isalpha() and _is_secret(name)
            if "value" in fields and (is_variable or _is_secret(fields.get("name", ""))):
                yield fields["value"]


@lru_cache(maxsize=256)
def _is_secret(name: str) -> bool:
    return bool(SECRET_NAME.search(name))


@lru_cache(maxsize=256)
def is_secret_header(name: str) -> bool:
    return _is_credential_key(name) or _is_secret(name) or bool(_SECRET_HEADER.search(name))


def _is_credential_key(name: str) -> bool:
    return name.endswith("-key") and not _KEY_OF_DATA.search(name)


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
