"""Membership changes as faults. A simulated operator sends HTTP requests to random nodes until they succeed.

    add-voter, add-learner, promote, remove, replace     the same as `seatrial members`
    joint-explicit                                       move each partition's replica from one node to another
    wipe                                                 a node loses its disk and is replaced by a new one

A rejection is not a failure, and the request is retried while the fault lasts. A removed id is never reused, so a wiped
node gets a new one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Final

import httpx
import msgspec

from seatrial.harness.environments.simulated.server_host import HTTP_PORT, host_name
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.sim.case import FaultSpec
from seatrial.simtest.full.active_fault import Carriers, Injected
from seatrial.simtest.full.cluster import Cluster

ASK_AGAIN_S: Final = 0.25
GIVE_UP_S: Final = 5.0  # for faults without a duration
WIPE_GIVE_UP_S: Final = 20.0

Ask = tuple[str, str, Mapping[str, Any] | None]  # method, path, body


class Request:
    """A sequence of HTTP requests, each retried until it is accepted. `agreed` counts the accepted ones."""

    def __init__(self, cluster: Cluster, parts: Callable[[], list[Ask]], give_up_s: float) -> None:
        self._cluster = cluster
        self._parts = parts
        self._chance = cluster.world.stream("operator")
        self.given_up = False
        self.agreed = 0
        cluster.operator.spawn(self._ask_until_agreed(give_up_s))

    async def _ask_until_agreed(self, give_up_s: float) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + give_up_s
        http, parts = LeanHttp(), self._parts()
        while parts and not self.given_up and loop.time() < deadline:
            if await self._agreed(http, *parts[0]):
                self.agreed += 1
                parts.pop(0)
            else:
                await asyncio.sleep(ASK_AGAIN_S)
        await http.aclose()

    async def _agreed(self, http: LeanHttp, method: str, path: str, body: Mapping[str, Any] | None) -> bool:
        node = self._chance.choice([slot for slot, server in self._cluster.nodes.items() if server.enabled])
        content = b"" if body is None else msgspec.json.encode(body)
        url = f"http://{host_name(node)}:{HTTP_PORT}{path}"
        headers = {"content-type": "application/json"}
        try:
            response = await http.request(method, url, content=content, headers=headers)
        except httpx.HTTPError:
            return False
        return response.status_code < 300


def _urls(cluster: Cluster) -> tuple[str, ...]:
    """Return the HTTP URLs of the initial members, which a new node contacts to join the cluster."""
    return tuple(f"http://{host_name(n)}:{HTTP_PORT}" for n in range(1, cluster.case.nodes + 1))


def _membership(cluster: Cluster, fault: FaultSpec) -> Injected:
    leaves, comes = fault.nodes[0], fault.nodes[-1]
    if fault.mode == "add-voter":
        joined = cluster.nodes[comes]
        fresh = not joined.enabled
        joined.bring_in(_urls(cluster))
        yield lambda: fresh
        return
    if fault.mode in ("add-learner", "replace"):
        cluster.nodes[comes].bring_in(())
    request = Request(cluster, lambda: _parts(cluster, fault.mode, leaves, comes), fault.duration_us / 1e6 or GIVE_UP_S)
    yield lambda: request.agreed > 0
    request.given_up = True


def _parts(cluster: Cluster, mode: str, leaves: int, comes: int) -> list[Ask]:
    """Return, in order, the HTTP requests that perform the membership change `mode`.

    `leaves` and `comes` are the host numbers of the leaving and the joining server. The requests use the node ids that
    those hosts currently have.
    """
    old, new = cluster.nodes[leaves].node_id, cluster.nodes[comes].node_id
    where = {"node_id": new, **cluster.nodes[comes].addresses()}
    match mode:
        case "add-learner":
            return [("POST", "/api/v1/members", {**where, "learner": True})]
        case "promote":
            return [("POST", f"/api/v1/members/{new}/promote", None)]
        case "remove":
            return [("DELETE", f"/api/v1/members/{old}", None)]
        case "replace":
            return [("POST", f"/api/v1/members/{old}/replace", where)]
        case _:
            assert mode == "joint-explicit", mode
            load = cluster.case.load
            return [
                ("POST", f"/api/v1/raft/groups/t{topic}/{partition}/members", {"add": [new], "remove": [old]})
                for topic in range(load.topics)
                for partition in range(load.partitions)
            ]


def _wipe(cluster: Cluster, fault: FaultSpec) -> Injected:
    requests: list[Request] = []
    for slot in fault.nodes:
        server = cluster.nodes[slot]
        server.hold()
        lost = server.lose_disk(())
        cluster.observer.damaged.update((lost, server.node_id))
        where = {"node_id": server.node_id, **server.addresses()}
        replace: Ask = ("POST", f"/api/v1/members/{lost}/replace", where)
        requests.append(Request(cluster, [replace].copy, WIPE_GIVE_UP_S))
    yield lambda: any(request.agreed for request in requests)
    for slot in fault.nodes:
        cluster.nodes[slot].release()


CARRIERS: Final[Carriers] = {"membership": _membership, "wipe": _wipe}
