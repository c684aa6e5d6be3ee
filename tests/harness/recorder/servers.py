"""Runs HTTP servers of the standard library on loopback, records requests to them, and replays those."""

import asyncio
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from typing import NamedTuple

from seatrial.harness.cluster.node import Address
from seatrial.harness.drivers.toml_operations import Responses
from seatrial.harness.operations.recorded.http_slices import Rules, http_slices_of
from seatrial.harness.operations.recorded.http_source import HttpSource
from seatrial.harness.recorder.relay import Recorder
from seatrial.harness.workloads.lean_http import LeanHttp


class Seen(NamedTuple):
    method: str
    path: str
    headers: list[tuple[str, str]]
    body: bytes

    def header(self, name):
        return dict(self.headers).get(name, "")


@contextmanager
def serving(respond):
    """Yield the address of a server. `respond` turns what it has `Seen` into a status, headers and a body."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version, wbufsize = "HTTP/1.1", -1

        def serve(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if self.headers["Transfer-Encoding"]:
                while size := int(self.rfile.readline(), 16):
                    body += self.rfile.read(size + 2)[:-2]
                while self.rfile.readline().strip():
                    pass
            headers = [(name.lower(), text) for name, text in self.headers.items()]
            status, returned, content = respond(Seen(self.command, self.path, headers, body))
            self.send_response(status)
            for header in (*returned, ("Content-Length", len(content))):
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_PUT = do_POST = do_PATCH = serve  # noqa: N815

        def log_message(self, *arguments):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield Address(*server.server_address)
        finally:
            server.shutdown()
            thread.join()


def record(path, address, test, keys=None, router=None):
    """Run a blocking function with the address of a recorder, and return that recorder."""

    async def run():
        recorder = Recorder(path, keys, router)
        async with asyncio.timeout(120), recorder.running():
            await asyncio.to_thread(test, await recorder.listen(Address("127.0.0.1", 0), address))
        return recorder

    return asyncio.run(run())


class Replay:
    """The source of a recording whose objects are at /docs/{key}."""

    def __init__(self, path, address, *, secrets=None, open_http=LeanHttp):
        rules = Rules(("/docs/{key}",))
        self.found = http_slices_of(path, rules)
        self.source = HttpSource({}, path, rules, {}, Responses(""), secrets)
        self._node, self._open_http = SimpleNamespace(id=1, http=f"http://{address}"), open_http

    def send(self, key, steps=None):
        """Send these steps, or else those of the first slice, to one object."""

        async def run():
            client = SimpleNamespace(node=self._node, http=self._open_http())
            try:
                for step in steps or self.found.library.slices[0]:
                    await self.source.send(client, key, step.call)
            finally:
                await client.http.aclose()

        asyncio.run(run())
