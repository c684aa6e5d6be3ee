"""Finds the logins of a recording: the requests whose responses issue the credentials that later requests carry.

Invariant: a row names only the place of a credential in a response, and never its value.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from seatrial.harness.operations.recorded.http_logins import COOKIE, COOKIES
from seatrial.harness.operations.recorded.http_values import WHOLE, json_or_none, returned_values

Pairs = Sequence[tuple[str, str]]  # headers, with their names in lower case
TOKEN_LENGTH_MIN: Final = 8
ISSUED_MAX: Final = 50_000  # The values that no request has used for the longest are forgotten.
_TOKEN: Final = re.compile(r"(?P<scheme>(?:[A-Za-z]{1,12} )?)(?P<token>[!-~]+)")


class _Issued(NamedTuple):
    """The origin of a value. A fixed credential, which a request had before any response, has session 0."""

    session: int
    place: str


class Use(NamedTuple):
    """The session of a request, and the templates of the headers that carry its credentials."""

    session: int
    credentials: dict[str, str]


class Logins:
    """The sessions of one recording. Any response may open one, so only those in `used` are real."""

    def __init__(self) -> None:
        self.used: set[int] = set()
        self._issued: OrderedDict[str, _Issued] = OrderedDict()
        self._sessions = 0

    def use_by(self, secrets: Pairs) -> Use:
        """Return the newest session whose credentials are among these headers and parameters of a request."""
        found: list[tuple[int, str, str]] = []
        for name, scheme, value in _credentials_in(secrets):
            session, place = self._issued.setdefault(value, _Issued(0, ""))
            self._issued.move_to_end(value)
            if session:
                found.append((session, name, f"{scheme}{{{place}}}"))
        newest = max((session for session, _, _ in found), default=0)
        self.used.add(newest)
        return Use(newest, {name: template for session, name, template in found if session == newest})

    def open(self, headers: Pairs, body: str) -> int:
        """Note all that the response to a possible login has issued, and return the number of its session."""
        self._sessions += 1
        self.renew(self._sessions, headers)
        fields = json_or_none(body)
        tokens = {value.text: place for place, value in returned_values(fields, dict(headers))}
        if fields is None:
            tokens[body.strip()] = WHOLE
        for token, place in tokens.items():
            if len(token) >= TOKEN_LENGTH_MIN:
                self._issue(token, _Issued(self._sessions, place))
        return self._sessions

    def renew(self, session: int, headers: Pairs) -> None:
        """Note the cookies of a response. A server may replace those of a session at any time."""
        for name, text in headers:
            if name == "set-cookie":
                self._issue(cookie := text.partition(";")[0].strip(), _Issued(session, COOKIES))
                cookie_name, _, value = cookie.partition("=")
                if len(value) >= TOKEN_LENGTH_MIN:  # A token against CSRF comes back in a header of its own.
                    self._issue(value, _Issued(session, COOKIE + cookie_name))

    def _issue(self, value: str, origin: _Issued) -> None:
        self._issued.setdefault(value, origin)
        while len(self._issued) > ISSUED_MAX:
            self._issued.popitem(last=False)


def _credentials_in(headers: Pairs) -> Iterator[tuple[str, str, str]]:
    """Yield the header's name, the scheme such as "Bearer ", and the value of each credential."""
    for name, text in headers:
        if name == "cookie":
            yield from ((name, "", cookie.strip()) for cookie in text.split(";"))
        elif found := _TOKEN.fullmatch(text):
            yield name, found["scheme"], found["token"]
