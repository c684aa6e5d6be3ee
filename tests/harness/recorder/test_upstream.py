"""Records requests to a follower of a cluster whose leader is unknown."""

import httpx
import pytest
from tests.harness.recorder.servers import record, serving

from seatrial.harness.cluster.node import Node
from seatrial.harness.operations.recorded.file import HttpExchange, rows_of
from seatrial.harness.recorder.upstream import Router

pytestmark = pytest.mark.slow


def recorded_at_follower(path, decline, elections=0):
    """Return the statuses that the client and the recording got, and the bodies that the leader has stored."""
    stored, statuses, electing = [], [], [503] * elections

    def lead(request):
        if electing:
            return electing.pop(), [], b""
        stored.append(request.body)
        return 201, [], b"stored"

    def follow(request):
        return (200, [], b"") if request.path == "/health" else decline(f"http://{leader}{request.path}")

    def test(address):
        with httpx.Client(base_url=f"http://{address}", trust_env=False, timeout=60) as client:
            statuses.append(client.get("/health").status_code)
            statuses.extend(client.put("/docs/a", content=body).status_code for body in (b"x" * 200_000, b"y"))

    with serving(lead) as leader, serving(follow) as follower:
        nodes = [Node(id=id, ports={"http": at}, http=f"http://{at}") for id, at in enumerate((follower, leader), 1)]
        record(path, follower, test, router=Router(nodes, "http", refused="not the leader"))
    assert statuses == [row.status for _, row in rows_of(path, HttpExchange)]
    return statuses, stored


@pytest.mark.parametrize("elections", [0, 2])
@pytest.mark.parametrize(
    "decline",
    [lambda url: (307, [("Location", url)], b""), lambda _: (503, [], b""), lambda _: (400, [], b"not the leader")],
    ids=["redirect", "unavailable", "refused"],
)
def test_a_request_is_recorded_once_at_the_node_that_serves_it(tmp_path, decline, elections):
    assert recorded_at_follower(tmp_path / "r.jsonl", decline, elections) == ([200, 201, 201], [b"x" * 200_000, b"y"])


@pytest.mark.parametrize("status", [303, 307, 400, 500])
def test_any_other_response_reaches_the_client(tmp_path, status):
    def respond(url):
        return status, [("Location", url + "/elsewhere")], b""

    assert recorded_at_follower(tmp_path / "r.jsonl", respond) == ([200, status, status], [])
