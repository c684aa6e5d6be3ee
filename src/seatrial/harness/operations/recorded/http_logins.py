"""Replays the logins of a recording, and gives each request the credentials that its login has been issued.

Each step holds its whole login, so a script needs no recording. A session may end at any time, as in a restart. That
is not damage to an object, so a request that is then rejected is sent again after a new login.
"""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Annotated, Any, Final

import msgspec

from seatrial.harness.operations.recorded import http_values
from seatrial.harness.operations.recorded.file import REDACTED, Carrier, HeaderValue, HttpExchange
from seatrial.harness.operations.recorded.http_requests import (
    KIND,
    Request,
    Template,
    arguments_of,
    path_with_secrets,
    redacted_names,
    request_of,
)
from seatrial.harness.operations.recorded.http_values import MEMBER, Value
from seatrial.harness.workloads.described_http import text_of
from seatrial.harness.workloads.user_client import Failed
from seatrial.history import Json

COOKIES: Final = "cookies"  # in place of a path in the response
COOKIE: Final = "cookie:"  # This precedes the name of a single one.
PARAMETER: Final = "?"  # This precedes a name that is not that of a header.
UNAUTHORIZED: Final = (401, 403)
SIGNUPS_MAX: Final = 50  # A login's user is looked for among so many of the latest requests with a secret.
_PLACE: Final = re.compile(r"\{(.+)\}")
# Both clients join repeated headers by commas. The comma in a date is not followed by a name and "=".
_COOKIE: Final = re.compile(r"(?:^|,)\s*([^\s;,=]+)=([^;,]*)")
Send = Callable[[Request], Awaitable[Any]]


class _Preparation(Template, frozen=True, kw_only=True):
    """A request outside any object."""

    operation: Annotated[str, msgspec.Meta(pattern=rf"\A{KIND.pattern}\Z")]


class Login(_Preparation, frozen=True, kw_only=True):
    """The argument `login` of a step.

    Attributes:
        grants: The credentials that the step gets, as in the field `credentials` of a recording.
        signup: The request that creates the user. It is sent only if the login is rejected.
    """

    grants: dict[Carrier, HeaderValue]
    signup: _Preparation | None = None

    def secrets(self) -> list[str]:
        """Return the names of the values that it needs from the system's file."""
        return redacted_names(self.path or "", self.json or self.body)


class RecordedLogins:
    """The logins among the rows of a recording so far."""

    def __init__(self) -> None:
        self._by_session: dict[int, dict[str, Json]] = {}
        self._with_secrets: deque[HttpExchange] = deque(maxlen=SIGNUPS_MAX)

    def add(self, row: HttpExchange) -> None:
        """Add an accepted request that may be replayed."""
        if row.opens_session:
            login = self._by_session[row.opens_session] = _preparation_of(row)
            user, resource = _plain_texts(row), row.path.partition("?")[0]
            others = (one for one in reversed(self._with_secrets) if one.path.partition("?")[0] != resource)
            if signup := next((one for one in others if user and user <= _plain_texts(one)), None):
                login["signup"] = _preparation_of(signup)
        if REDACTED in row.body and not row.session:
            self._with_secrets.append(row)

    def of(self, row: HttpExchange) -> dict[str, Json] | None:
        """Return the argument `login` for a request, or None if it needs none, or if that cannot be replayed."""
        login = self._by_session.get(row.session)
        return login and {**login, "grants": row.credentials}


def _preparation_of(row: HttpExchange) -> dict[str, Json]:
    kind = f"{row.method} {row.path.partition('?')[0]}"
    return {"operation": kind, **arguments_of(row, kind)}


def _plain_texts(row: HttpExchange) -> set[str]:
    values: list[Value] = []
    http_values.in_body(row.body, values.append)
    return {value.text for value in values if value.name != MEMBER} - {REDACTED}


class Sessions:
    """The sessions of one run. A node may know only those that it has opened itself."""

    def __init__(self, headers: Mapping[str, str], secrets: Mapping[str, str]) -> None:
        self._headers, self._secrets = headers, secrets
        self._responses: defaultdict[Request, dict[int, Any]] = defaultdict(dict)  # to each login, by node
        self._locks: defaultdict[tuple[Request, int], asyncio.Lock] = defaultdict(asyncio.Lock)

    async def send(self, request: Request, login: Login, node: int, send: Send) -> Any:
        """Send a request with the credentials of its login. Raises Failed if the node needs those and issues none."""
        if missing := [name for name in login.secrets() if name not in self._secrets]:
            response = await send(request)  # The headers under [client] may be enough.
            if response.status_code not in UNAUTHORIZED:
                return response
            advice = f"{login.operation} needs {' and '.join(missing)} under [recording.secrets]"
            raise Failed(f"HTTP {response.status_code}, because {advice}")
        opening = self._request_of(login)
        by_node = self._responses[opening]
        session = by_node.get(node) or next(iter(by_node.values()), None)
        if session is not None:
            response = await send(_with_credentials(request, login, session))
            if response.status_code not in UNAUTHORIZED:
                return response
        async with self._locks[opening, node]:
            if by_node.get(node, session) is session:  # Otherwise, another client has just logged in.
                by_node[node] = await self._log_in(login, send)
        return await send(_with_credentials(request, login, by_node[node]))

    async def _log_in(self, login: Login, send: Send) -> Any:
        response = await send(self._request_of(login))
        if 400 <= response.status_code < 500 and login.signup:
            await send(self._request_of(login.signup))
            response = await send(self._request_of(login))
        if response.status_code >= 400:
            raise Failed(f"not sent, because {login.operation} got HTTP {' '.join(text_of(response).split()):.200}")
        return response

    def _request_of(self, preparation: _Preparation) -> Request:
        return request_of(preparation.operation, preparation, "", {}, self._secrets).with_headers(self._headers)


def _with_credentials(request: Request, login: Login, response: Any) -> Request:
    """Add the credentials in the response to a login. Raises Failed if it lacks one."""
    cookies = dict(_COOKIE.findall(response.headers.get("set-cookie", "")))

    def value(place: re.Match[str]) -> str:
        if place[1] == COOKIES:
            text: str | None = "; ".join(map("=".join, cookies.items()))
        elif place[1].startswith(COOKIE):
            text = cookies.get(place[1].removeprefix(COOKIE))
        else:
            text = http_values.returned_at(place[1], response)
        if not (text and text.isprintable()):
            raise Failed(f"not sent, because the response to {login.operation} has no {place[0]}")
        return text

    granted = {name: _PLACE.sub(value, template) for name, template in login.grants.items()}
    parameters = {name[1:]: granted.pop(name) for name in list(granted) if name.startswith(PARAMETER)}
    return request._replace(path=path_with_secrets(request.path, parameters)).with_headers(granted)
