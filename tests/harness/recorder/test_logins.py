"""Records a test that logs in, and replays it on a server that has forgotten its sessions and users."""

import json
import secrets
from urllib.parse import parse_qsl

import httpx
import pytest
from tests.harness.recorder.servers import Replay, record, serving

from seatrial.harness.workloads.user_client import Failed

PASSWORD = 'hunter "12"&'
USER = {"user": "ada", "password": PASSWORD}
# The response that issues a token, and the header or parameter that carries it.
STYLES = {
    "bearer": (lambda token: (200, [], json.dumps({"data": {"jwt": token}}).encode()), "Authorization", "Bearer "),
    "text": (lambda token: (200, [], token.encode() + b"\n"), "Authorization", "Token "),
    "header": (lambda token: (204, [("X-Subject-Token", token)], b""), "X-Auth-Token", ""),
    "query": (lambda token: (200, [], json.dumps({"token": token}).encode()), "?token", ""),
    "csrf": (lambda token: (200, [("Set-Cookie", f"csrf={token}; Path=/")], b""), "X-CSRF-Token", ""),
    "cookie": (
        lambda token: (
            303,
            [
                ("Set-Cookie", "theme=dark; Expires=Tue, 01 Jan 2047 00:00:00 GMT"),
                ("Set-Cookie", f"sid={token}; Path=/"),
            ],
            b"",
        ),
        "Cookie",
        "theme=dark; sid=",
    ),
}


class Store:
    def __init__(self, style):
        self.issue, self.header, self.prefix = STYLES[style]
        self.users, self.tokens, self.changed = [], [], []

    def respond(self, request):
        if request.path in ("/users", "/login"):
            fields = json.loads(request.body) if request.path == "/users" else dict(parse_qsl(request.body.decode()))
            if request.path == "/users":
                self.users.append(fields)
                return 201, [], b""
            if fields not in self.users:
                return 401, [], b"no such user"
            self.tokens.append(secrets.token_hex(8) + "x")
            return self.issue(self.tokens[-1])
        path, _, query = request.path.partition("?token=")
        if (query or request.header(self.header.lower())) not in [self.prefix + token for token in self.tokens]:
            return 401, [], b""
        self.changed.append(path)
        return 200, [], b""

    def test(self, address):
        with httpx.Client(base_url=f"http://{address}", trust_env=False, timeout=60) as client:
            client.post("/users", json=USER)
            client.post("/login", data=USER)
            credential = {self.header.removeprefix("?"): self.prefix + self.tokens[0]}
            client.put("/docs/a", **{"params" if "?" in self.header else "headers": credential}).raise_for_status()


@pytest.fixture(params=STYLES)
def recorded(request, tmp_path):
    store, path = Store(request.param), tmp_path / "requests.jsonl"
    with serving(store.respond) as address:
        record(path, address, store.test)
        assert "hunter" not in path.read_text()
        assert store.tokens[0] not in path.read_text()
        store.__init__(request.param)
        yield store, path, address


@pytest.mark.slow
def test_a_login_is_repeated_once_and_again_after_the_session_has_ended(recorded):
    store, path, address = recorded
    replay = Replay(path, address, secrets={"password": PASSWORD})
    path.unlink()  # A script must not need it.
    replay.send("n2")
    replay.send("n3")
    assert (replay.found.logins, store.users, len(store.tokens)) == ({"POST /login": ["password"]}, [USER], 1)
    store.tokens.clear()
    replay.send("n4")
    assert store.changed == ["/docs/n2", "/docs/n3", "/docs/n4"]


@pytest.mark.slow
@pytest.mark.parametrize("recorded", ["cookie"], indirect=True)
def test_no_login_is_sent_without_its_secret(recorded):
    store, path, address = recorded
    with pytest.raises(Failed, match=r"HTTP 401, because POST /login needs password under \[recording.secrets\]"):
        Replay(path, address).send("n2")
    assert (store.users, store.tokens) == ([], [])
