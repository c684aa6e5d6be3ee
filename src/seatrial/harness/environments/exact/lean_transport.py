"""Sends the requests of drivers through `LeanHttp`. Under the engine, httpx's own transport is a large cost."""

from __future__ import annotations

import httpx

from seatrial.harness.workloads.lean_http import LeanHttp

SET_BY_LEAN_HTTP = ("host", "content-length")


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
