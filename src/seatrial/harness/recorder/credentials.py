"""Removes credentials from a recorded message. They are recognized by the name of their header, parameter or field."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from seatrial.harness.workloads.recorded import http_values
from seatrial.harness.workloads.recorded.http_values import MEMBER, Value

REDACTED: Final = "REDACTED"
_SECRET: Final = re.compile(
    r"passw|passphrase|^(?:pass|pwd|sig|auth)$|secret|credential|(?:api|access|private)[_-]?key|authoriz|cookie"
    r"|signature|jwt|(?<!page)(?<!page_)(?<!next)(?<!next_)token",
    re.IGNORECASE,
)
_SECRET_HEADER: Final = re.compile(r"auth|session|(?<!idempotency)-key$")
_LOGIN_IN_URL: Final = re.compile(r"(:\\?/\\?/|%3A%2F%2F)[^\s/\"]{1,300}?(@|%40)", re.IGNORECASE)


class Credentials:
    """The credentials of one recording. A value that a header has carried is also removed from all later messages.

    Attributes:
        headers: The names of the request headers that were omitted.
    """

    def __init__(self) -> None:
        self.headers: set[str] = set()
        self._values: set[str] = set()

    def in_request_headers(self, headers: Mapping[str, str]) -> dict[str, str]:
        kept = self.in_headers(headers)
        for name in headers.keys() - kept.keys():
            self.headers.add(name)
            if len(value := headers[name].rpartition(" ")[2]) >= len(REDACTED):  # A shorter one may be any word.
                self._values.add(value)
        return kept

    def in_headers(self, headers: Mapping[str, str]) -> dict[str, str]:
        public = (name for name in headers if not (_SECRET.search(name) or _SECRET_HEADER.search(name)))
        return {name: _without_logins(headers[name]) for name in public}

    def in_path(self, path: str) -> str:
        resource, mark, query = _without_logins(path).partition("?")
        segments = [http_values.in_segment(segment, self._replacement) for segment in resource.split("/")]
        return "/".join(segments) + mark + http_values.in_query(query, self._replacement)

    def in_body(self, body: str) -> str:
        return http_values.in_body(_without_logins(body), self._replacement)

    def _replacement(self, value: Value) -> str | None:
        is_named = value.name != MEMBER and bool(value.text) and _SECRET.search(value.name)
        return REDACTED if not value.is_number and (is_named or value.text in self._values) else None


def _without_logins(text: str) -> str:
    return _LOGIN_IN_URL.sub(rf"\1{REDACTED}\2", text)
