"""Logs in to an application, and adds the session's headers to each request."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, Callable, Mapping
from typing import Any, Final

import httpx

NOT_LOGGED_IN: Final = (401, 403)


class Login(httpx.Auth):
    """A session. `log_in` returns its headers, and is called again if the application has forgotten the session."""

    def __init__(self, log_in: Callable[[], Any]) -> None:
        self._log_in = log_in
        self._headers: Mapping[str, str] = {}

    async def renew(self) -> None:
        """Log in, and keep the session's headers. Raises ValueError if the user's function returns anything else."""
        # The user's function may block, so it runs in a thread. If it is async, that only creates its coroutine.
        headers = await asyncio.to_thread(self._log_in)
        if inspect.isawaitable(headers):
            headers = await headers
        if not isinstance(headers, Mapping):
            raise ValueError(f"`login` must return a mapping of headers, not {type(headers).__name__}")
        self._headers = headers

    async def async_auth_flow(self, request: httpx.Request) -> AsyncGenerator[httpx.Request, httpx.Response]:
        """Send a request with the session's headers. If it is rejected, log in again and repeat it once."""
        request.headers.update(self._headers)
        response = yield request
        if response.status_code in NOT_LOGGED_IN:
            await self.renew()
            request.headers.update(self._headers)
            yield request
