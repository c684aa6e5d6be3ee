"""The lean transport gives the same results as httpx's own, on generated exchanges with a real server."""

import asyncio
import gzip
import random
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx

from seatrial.harness.environments.exact.lean_transport import LeanTransport


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        rng = random.Random(self.path)
        sent = self.rfile.read(int(self.headers["content-length"]))
        body = f"{self.path} {self.headers['authorization']} é".encode() + sent * rng.choice((0, 1, 9000))
        self.send_response(rng.choice((200, 404, 503)))
        if rng.random() < 0.5:
            body = gzip.compress(body)
            self.send_header("content-encoding", "gzip")
        framing = rng.choice([("content-length", len(body)), ("transfer-encoding", "chunked"), ("connection", "close")])
        self.send_header(*framing)
        self.end_headers()
        self.wfile.write(b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body) if "chunked" in framing else body)


def test_responses_equal_those_of_httpx():
    async def results(transport):
        async with httpx.AsyncClient(transport=transport, timeout=30) as http:
            responses = []
            for number in range(15):
                urls = [f"http://user:secret@127.0.0.1:{server.server_port}/a b/{number}?acc=$G{n}" for n in range(3)]
                responses += await asyncio.gather(*(http.post(url, json={"n": number}) for url in urls))
            return [(response.status_code, response.text) for response in responses]

    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            assert asyncio.run(results(LeanTransport(30))) == asyncio.run(results(httpx.AsyncHTTPTransport()))
        finally:
            server.shutdown()
