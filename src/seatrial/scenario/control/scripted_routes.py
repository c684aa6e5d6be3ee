"""The routes of the control API with which a test scripts a scenario: keys, topics, nodes, statuses and logs.

GET    /status                     each node's role, term, leader and indexes; ?group=NAME selects a Raft group
GET    /leader                     the leader that a majority confirms now, or null; it takes ?group=NAME too
GET    /nodes/NODE/log             the end of a node's output; ?lines=100
POST   /nodes/ACTION               {"nodes": [1, 2]}: kill, terminate, start, restart, pause, resume, wipe,
                                   power-failure or expect-crash
POST   /transfer                   {"node": 2}: make this node the leader
POST   /kv/put, /kv/get, /kv/delete    {"key": "x", "value": "1", "via": 2}: use the system's own client
POST   /kv/unchecked               {"keys": ["own-*"]}: the test changes these keys or topics with another client
POST   /topics                     {"topic": "t", "partitions": 2}: create a Kafka topic whose records are checked
POST   /topics/produce, /topics/fetch, /topics/leader    {"topic": "t", "partition": 0, "value": "a"}
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.output.view.http import JsonResponse
from seatrial.inputs.structs import parse_struct_json
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.lifetimes.cancellation import finish_all
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.control.keys import Keys
from seatrial.scenario.control.leadership import transfer_leadership
from seatrial.scenario.control.topics import Topics

LOG_BYTES_MAX: Final = 1 << 24  # of each of a node's two outputs
Seconds = Annotated[float, msgspec.Meta(gt=0, le=86_400)]


class NotFound(Exception):
    """A path has an id that does not exist."""


class KeyRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /kv/get` and `POST /kv/delete`. The fields are the arguments of `KeyValue`."""

    key: Annotated[str, msgspec.Meta(min_length=1)]
    via: int | None = None
    retries: bool = True
    timeout_s: Seconds = 30.0


class PutRequest(KeyRequest, kw_only=True):
    value: str


class UncheckedRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    keys: list[str]


class TopicRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /topics`."""

    topic: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9._-]{1,249}\Z")]
    partitions: Annotated[int, msgspec.Meta(ge=1, le=1000)] = 1
    timeout_s: Seconds = 30.0


class PartitionRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /topics/leader`. Only `POST /topics/produce` heeds `retries`."""

    topic: str
    partition: Annotated[int, msgspec.Meta(ge=0)] = 0
    via: int | None = None
    retries: bool = True
    timeout_s: Seconds = 30.0


class ProduceRequest(PartitionRequest, kw_only=True):
    value: str


class FetchRequest(PartitionRequest, kw_only=True):
    offset: Annotated[int, msgspec.Meta(ge=0)] = 0


class TransferRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    node: int
    group: str | None = None
    timeout_s: Seconds = 30.0


class NodesRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /nodes/ACTION`. Without `timeout_s`, a start has the system's `start_timeout`."""

    nodes: list[int]
    timeout_s: Seconds | None = None


def require_nodes(cluster: ScenarioCluster, nodes: Iterable[int]) -> None:
    """Raise ValueError unless the cluster has or had all of these nodes."""
    known = {*cluster.all_nodes, *cluster._inner.all_nodes}
    for node in nodes:
        if node not in known:
            raise ValueError(f"there is no node {node}; the cluster has {list(cluster.all_nodes)}")


class ScriptedRoutes:
    """The handlers of these routes. `ControlApi` adds them, with its checks of access and its errors."""

    def __init__(self, cluster: ScenarioCluster, keys: Keys) -> None:
        self._cluster = cluster
        self._topics = Topics(cluster)
        self._keys = keys

    async def status(self, request: Request) -> Response:
        driver = self._cluster.driver
        group = request.query_params.get("group", None if driver.sharded else driver.group)
        statuses = [status for of_node in (await self._cluster.statuses()).values() for status in of_node]
        return JsonResponse([asdict(status) for status in statuses if status.error or group in (None, status.group)])

    async def leader(self, request: Request) -> Response:
        if not self._cluster.driver.tells_leader:
            raise ClusterError(f"{self._cluster.system} has no status, so only a wait for its leader can find one")
        return JsonResponse({"node": await self._cluster.leader(request.query_params.get("group"))})

    async def log(self, request: Request) -> Response:
        node, lines = request.path_params["node"], request.query_params.get("lines", "")
        if node not in self._cluster._inner.all_nodes:
            raise NotFound(f"there is no node {node}; the cluster has {list(self._cluster.all_nodes)}")
        if lines and not (lines.isdecimal() and int(lines)):
            raise ValueError(f"lines={lines}: expected a positive number")
        outputs = [_end_of(path).splitlines()[-int(lines or 0) :] for path in self._cluster.log_files(node)]
        return JsonResponse({"node": node, "log": "".join(f"{line}\n" for output in outputs for line in output)})

    async def change_nodes(self, request: Request) -> Response:
        """Apply an action to several nodes at the same time, and respond when each has taken effect."""
        cluster, name = self._cluster, request.path_params["action"]

        async def expect_crash(node: int) -> None:
            cluster.expect_crash(node)

        actions: Mapping[str, Callable[[int], Awaitable[object]]] = {
            "kill": cluster.kill,
            "terminate": cluster.terminate,
            "start": lambda node: cluster.start(node, body.timeout_s),
            "restart": lambda node: cluster.restart(node, body.timeout_s),
            "pause": cluster.pause,
            "resume": cluster.resume,
            "wipe": cluster.wipe,
            "expect-crash": expect_crash,
        }
        if name not in (names := [*actions, PowerFailure.name]):
            raise NotFound(unknown_name_message("action on nodes", name, names))
        body = parse_struct_json(await request.body(), NodesRequest)
        if not body.nodes:
            raise ValueError(
                f"{name} needs at least one node; for all nodes, pass `c.Nodes()...` in Go, `cluster.nodes()` in Rust, "
                f"or {list(cluster.nodes)} in a request"
            )
        require_nodes(cluster, body.nodes)
        nodes = list(dict.fromkeys(body.nodes))
        if name == PowerFailure.name:
            await cluster.power_failure(nodes)
        else:
            await finish_all(map(actions[name], nodes))
        return JsonResponse({})

    async def transfer(self, request: Request) -> Response:
        body = parse_struct_json(await request.body(), TransferRequest)
        require_nodes(self._cluster, [body.node])
        await transfer_leadership(self._cluster, body.node, body.group, body.timeout_s)
        return JsonResponse({})

    async def put(self, request: Request) -> Response:
        body = parse_struct_json(await request.body(), PutRequest)
        await self._keys.put(body.key, body.value, **self._how(body))
        return JsonResponse({})

    async def get(self, request: Request) -> Response:
        body = parse_struct_json(await request.body(), KeyRequest)
        return JsonResponse({"value": await self._keys.get(body.key, **self._how(body))})

    async def delete(self, request: Request) -> Response:
        body = parse_struct_json(await request.body(), KeyRequest)
        await self._keys.delete(body.key, **self._how(body))
        return JsonResponse({})

    async def unchecked(self, request: Request) -> Response:
        self._cluster.unchecked(*parse_struct_json(await request.body(), UncheckedRequest).keys)
        return JsonResponse({})

    async def create_topic(self, request: Request) -> Response:
        body = parse_struct_json(await request.body(), TopicRequest)
        await self._topics.create(body.topic, body.partitions, body.timeout_s)
        return JsonResponse({}, 201)

    async def produce(self, request: Request) -> Response:
        body = parse_struct_json(await request.body(), ProduceRequest)
        offset = await self._topics.produce(body.topic, body.partition, body.value, **self._how(body))
        return JsonResponse({"offset": offset})

    async def fetch(self, request: Request) -> Response:
        body = parse_struct_json(await request.body(), FetchRequest)
        records = await self._topics.fetch(body.topic, body.partition, body.offset, **self._where(body))
        return JsonResponse({"records": records})

    async def partition_leader(self, request: Request) -> Response:
        body = parse_struct_json(await request.body(), PartitionRequest)
        return JsonResponse({"node": await self._topics.leader(body.topic, body.partition, **self._where(body))})

    def _how(self, body: KeyRequest | PartitionRequest) -> dict[str, Any]:
        return self._where(body) | {"retries": body.retries}

    def _where(self, body: KeyRequest | PartitionRequest) -> dict[str, Any]:
        require_nodes(self._cluster, () if body.via is None else [body.via])
        return {"via": body.via, "timeout": body.timeout_s}


def _end_of(path: Path) -> str:
    if not path.exists():  # The node has never been started.
        return ""
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - LOG_BYTES_MAX))
        return file.read(LOG_BYTES_MAX).decode("utf-8", "replace")
