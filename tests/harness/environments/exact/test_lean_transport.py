"""The lean client and transport give the same results as httpx's own, on generated exchanges with a real server."""

import asyncio
import gzip
import random
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import httpx

from seatrial.harness.environments.exact.lean_transport import LeanClient, LeanTransport


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        rng = random.Random(self.path)
        sent = self.rfile.read(int(self.headers["content-length"]))
        body = f"{self.path} {self.headers['authorization']} {self.headers['cookie']} é".encode() + sent * rng.choice(
            (0, 1, 9000)
        )
        self.send_response(rng.choice((200, 404, 503)))
        if self.path.startswith("/a%20b/12"):
            self.send_header("set-cookie", "session=1; Path=/")
        if rng.random() < 0.5:
            body = gzip.compress(body)
            self.send_header("content-encoding", "gzip")
        framing = rng.choice([("content-length", len(body)), ("transfer-encoding", "chunked"), ("connection", "close")])
        self.send_header(*framing)
        self.end_headers()
        self.wfile.write(b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body) if "chunked" in framing else body)


def test_responses_equal_those_of_httpx():
    async def results(kind, transport):
        async with kind(mounts={"http://": transport}, timeout=30, trust_env=False) as http:
            responses = []
            for number in range(15):
                hosts = [f"{login}127.0.0.1:{server.server_port}" for login in ("", "", "user:secret@")]
                urls = [f"http://{host}/a b/{number // 2 * 2}?acc=$G{n}" for n, host in enumerate(hosts)]
                sent = (http.request("POST", url, json={"n": number // 3}) for url in urls)
                responses += await asyncio.gather(*sent)
            return [(response.url, response.status_code, response.text) for response in responses]

    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            expected = asyncio.run(results(httpx.AsyncClient, httpx.AsyncHTTPTransport()))
            assert asyncio.run(results(LeanClient, LeanTransport(30))) == expected
        finally:
            server.shutdown()
