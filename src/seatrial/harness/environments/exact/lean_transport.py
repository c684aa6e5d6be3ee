"""Sends the requests of drivers through `LeanHttp`. Under the engine, httpx's own transport is a large cost."""

from __future__ import annotations

from typing import Any, Final

import httpx

from seatrial.harness.workloads.lean_http import LeanHttp

SET_BY_LEAN_HTTP: Final = ("host", "content-length")
REQUESTS_KEPT: Final = 256


class LeanClient(httpx.AsyncClient):
    """A client that builds a repeated request, such as a status poll, only once, and passes it straight to `plain`.

    A request with credentials, cookies or options other than `json` takes httpx's own path.
    """

    def __init__(self, *, mounts: dict[str, httpx.AsyncBaseTransport], **options: Any) -> None:
        super().__init__(mounts=mounts, **options)
        self._http_transport = mounts["http://"]
        self._request_cache: dict[tuple[str, str, str], httpx.Request] = {}  # by method, URL and options

    async def request(self, method: str, url: httpx.URL | str, **options: Any) -> httpx.Response:
        """Send a request. A simple one over plain HTTP is built only once, and goes straight to the transport.

        This skips most of httpx's work for a repeated request, such as a status poll.
        """
        # Credentials in the URL ("@"), cookies and any option but `json` need httpx's full handling.
        is_plain = isinstance(url, str) and url.startswith("http://") and "@" not in url
        if not is_plain or options.keys() - {"json"} or self.cookies:
            return await super().request(method, url, **options)
        key = (method, str(url), repr(options))
        if key not in self._request_cache:
            if len(self._request_cache) >= REQUESTS_KEPT:
                self._request_cache.clear()
            self._request_cache[key] = self.build_request(method, url, **options)
        request = self._request_cache[key]
        response = await self._http_transport.handle_async_request(request)
        response.request = request
        if "set-cookie" in response.headers:
            self.cookies.extract_cookies(response)
        response.read()
        return response


class LeanTransport(httpx.AsyncBaseTransport):
    """A transport for plain HTTP. Concurrent requests get separate connections."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._idle: dict[str, list[LeanHttp]] = {}

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        origin = f"http://{request.url.netloc.decode()}{'' if request.url.port else ':80'}"
        headers = {name: value for name, value in request.headers.items() if name not in SET_BY_LEAN_HTTP}
        content = await request.aread()
        idle = self._idle.setdefault(origin, [])
        http = idle.pop() if idle else LeanHttp(answer_s=self._timeout)
        url = origin + request.url.raw_path.decode()
        response = await http.request(request.method, url, content=content, headers=headers)
        idle.append(http)  # After an error, it has closed its connection.
        response.headers.pop("content-encoding", None)  # The content is already decoded.
        received = [(name.encode(), value.encode()) for name, value in response.headers.items()]
        return httpx.Response(response.status_code, headers=received, stream=httpx.ByteStream(response.content))

    async def aclose(self) -> None:
        for idle in self._idle.values():
            for http in idle:
                await http.aclose()
