"""The control API of `seatrial up`, which reports leaders and injects faults by name.

    GET    /                           the web page that shows and controls the cluster
    GET    /state                      the page's data: nodes, their groups, faults and recent events
    GET    /nodes                      each node's state, addresses and the groups that it leads
    GET    /leader/GROUP               the leader of a partition (`orders/0`), `kv` or `metadata`
    POST   /leader                     {"other_than": [1]}: wait for a leader
    POST   /consensus                  wait until all nodes agree on the leader and the log's positions
    POST   /members                    add a new node to the cluster; DELETE /members/NODE removes one
    GET    /faults                     the active faults
    POST   /faults                     {"fault": "kill", "target": "leader:orders/0", "duration_s": 5, "settings": {}}
                                       or for single links: {"fault": "cut", "links": [[1, 2], [2, 1]]}, also latency
                                       or for groups: {"fault": "partition", "groups": [[1], [2, 3]]}
    GET    /faults/ID                  one fault; a message filter also has the number of `matched` messages
    POST   /faults/ID/wait             {"count": 2}: wait until a message filter has matched that many messages
    DELETE /faults/ID, /faults         heal one or all; responds with the evidence when everything runs again
    POST   /traffic                    {"workloads": ["kv"], "rate": 50}: start workloads with the system's own client
    GET    /traffic/ID, /traffic       the number of acknowledged operations; DELETE stops the workloads
    POST   /traffic/ID/progress        {"more": 100}: wait for further acknowledged operations
    GET    /traffic/ID/performance     throughput, latencies and longest gap; ?fault=ID: before, during and after it
    POST   /traffic/ID/verdict         stop the workloads, check them and the nodes, and write a report
    POST   /records                    {"topic": "orders", "count": 1000, "rate": 100, "value": "order {n}"}
                                       or requests to an application: {"url": "http://127.0.0.1:8000/payments/{n}"}
    POST   /drain                      {"input": "orders", "group": "shop"}: wait until the group has committed it all
    POST   /verdict                    {"input": "orders", "output": "shipped", "group": "shop", "id": "header:number"}
                                       or for requests: {"results": "SELECT id FROM payments"}
    GET    /events                     the fault events as JSON lines; ?follow=true keeps streaming
    POST   /verify                     heal the cluster and check the whole run; after a failure, keep a report

`scripted_routes` has the routes for keys, topics, nodes and logs. Every error is JSON {"error"}.
`harness.output.view.http` checks access.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Annotated, Any, TypeAlias, TypeVar

import msgspec
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from seatrial.applications.feed import FeedRequest
from seatrial.applications.shape import Shape
from seatrial.exit_status import explain
from seatrial.harness.cluster.errors import CannotRunHere, ClusterError
from seatrial.harness.cluster.node import through_client_proxies
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.faults.messages import Messages
from seatrial.harness.faults.registry import by_name
from seatrial.harness.output.report.spacetime import draw_messages
from seatrial.harness.output.view.frame import MESSAGES_NS, SHOWN, commit_rates, events_at, faults_at, on_links, shades
from seatrial.harness.output.view.http import PAGE, JsonResponse, refusal, refused
from seatrial.harness.scripted.errors import NotSupported, OperationError, Refused
from seatrial.history import Json, to_json
from seatrial.inputs import plugins
from seatrial.inputs.structs import parse_struct_json
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.control.active_faults import ActiveFault, ActiveFaults
from seatrial.scenario.control.keys import Keys
from seatrial.scenario.control.planned_faults import PlannedFaults
from seatrial.scenario.control.scripted_routes import NotFound, ScriptedRoutes, require_nodes
from seatrial.scenario.control.traffics import Traffics
from seatrial.scenario.control.verification import Verification
from seatrial.scenario.proxy_load import with_proxy_overload
from seatrial.text.terminal import printable

Endpoint: TypeAlias = Callable[[Request], Awaitable[Response]]
Body = TypeVar("Body", bound=msgspec.Struct)
Count = Annotated[int, msgspec.Meta(ge=1)]

API_VERSION = 2  # It grows when routes are added, so that a library can tell whether this release is too old for it.
EVENTS_PAUSE_S = 0.1
RATES_NS = 60_000_000_000
RATES_PAUSE_S = 1.0
PAUSE_PER_SAMPLE = 20
MESSAGES_KEPT = 5000
ACTIONS = (  # the faults for which the page has a button
    *("kill", "pause", "isolate", "cut-clients", "slow-disk", "disk-full", "clock-skew"),
    *("request-error", "drop-response", "drop-request", "rebalance"),
)


class FaultRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /faults`.

    If `links` is given, the fault applies to those links and `target` is ignored. `groups` stands for the links between
    those groups, where the remaining nodes are one more group. Without `duration_s`, the fault lasts until a DELETE
    request heals it.
    """

    fault: str
    target: str | int | list[int] = "one"
    links: list[tuple[int, int]] | None = None
    groups: list[list[int]] | None = None
    duration_s: float | None = None
    settings: dict[str, Any] = {}


class VerdictRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /verdict`. The fields are the arguments of `ScenarioCluster.check_application`."""

    input: str | list[str] | None = None
    output: str | list[str] | None = None
    group: str | None = None
    id: str = "value"
    output_id: str | None = None
    expect: list[Any] | dict[str, list[Any]] | None = None
    results: list[Any] | dict[str, Any] | str | None = None
    final: dict[str, Any] | None = None
    final_key: str = "key"
    final_value: str = "value"
    exactly_once: bool | None = None
    settle_s: float = 10.0
    pending: str | None = None
    ignore: list[str] = []


class DrainRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /drain`, which waits until the consumer group has committed all records of the input topics.

    Without both, it waits only until everything that `POST /records` requested has been sent.
    """

    input: str | list[str] | None = None
    group: str | None = None
    timeout_s: float = 60.0


class TrafficRequest(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /traffic`. The fields are the arguments of `ScenarioCluster.traffic`."""

    workloads: list[str] = []
    rate: Annotated[float, msgspec.Meta(gt=0, le=1e6)] = 50.0
    consistency: str | None = None


class Wait(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The body of a request that waits for the cluster."""

    timeout_s: Annotated[float, msgspec.Meta(gt=0, le=86_400)] = 30.0


class ProgressWait(Wait):
    more: Count = 1


class MessageWait(Wait):
    count: Count = 1


class LeaderWait(Wait):
    among: list[int] | None = None
    other_than: int | list[int] | None = None
    group: str | None = None


class VerifyRequest(Wait):
    """The body of `POST /verify`. The fields are the arguments of `Verification.verify`."""

    failure: str = ""
    blames_system: bool = True
    keep: bool = False
    own_client: bool = True
    shows_notices: bool = False


class ControlApi:
    """The API's routes, with one method per route."""

    def __init__(
        self,
        cluster: ScenarioCluster,
        token: str = "",
        user_faults: Sequence[str] = (),
        *,
        runs: Path = Path("runs"),
        about: Mapping[str, Json] | None = None,
        test: str = "",
    ) -> None:
        """Create the API.

        Args:
            user_faults: The only user-defined faults (`file.py:Name`) that a request may name.
            runs: The directory for reports.
            about: The fields of verdict.json that describe the cluster.
            test: The name of the test to which the cluster belongs, if it has one.
        """
        self._user_faults = user_faults
        self._cluster = cluster
        self._token = token
        self.faults = ActiveFaults(cluster, rejects_bypasses=bool(test))
        self.traffics = Traffics(cluster, runs, about or {})
        self.keys = Keys(cluster)
        self.verification = Verification(
            cluster, self.faults, self.traffics, directory=runs, about=about or {}, test=test
        )
        self.is_verified = False  # whether `POST /verify` was the last request that could change anything
        self._test = test
        self.planned: PlannedFaults | None = None  # the faults of `--faults`
        self._committed: deque[tuple[int, int]] = deque(maxlen=1000)  # (time, total commit index) per sample
        self._application: dict[str, Any] | None = None  # the last verdict, for the page
        self._waits: set[asyncio.Timeout] = set()  # one for each request that waits for an application
        self._changing_members = asyncio.Lock()
        self.app = Starlette(
            routes=self._routes(),
            exception_handlers={404: self._guarded(self._no_route), 405: self._guarded(self._no_route), 500: _internal},
        )

    @property
    def expects_verdict(self) -> bool:
        """Whether a later request may ask for a verdict, which needs the statuses and reports any crash."""
        return bool(self._test or self.traffics.by_id or self._cluster.kv.keys or self._cluster._logs)

    def _routes(self) -> list[Route]:
        scripted = ScriptedRoutes(self._cluster, self.keys)
        waits = {
            "/leader": self.wait_for_leader,
            "/consensus": self.wait_for_consensus,
            "/members": self.add_member,
            "/faults/{number:int}/wait": self.wait_for_messages,
            "/traffic/{number:int}/progress": self.wait_for_progress,
            "/traffic/{number:int}/verdict": self.traffic_verdict,
            "/records": self.records,
            "/drain": self.drain,
            "/verdict": self.verdict,
            "/verify": self.verify,
            "/nodes/{action}": scripted.change_nodes,
            "/kv/put": scripted.put,
            "/kv/get": scripted.get,
            "/kv/delete": scripted.delete,
            "/kv/unchecked": scripted.unchecked,
            "/transfer": scripted.transfer,
            "/topics": scripted.create_topic,
            "/topics/produce": scripted.produce,
            "/topics/fetch": scripted.fetch,
            "/topics/leader": scripted.partition_leader,
        }
        return [
            *PAGE,
            Route("/state", self._guarded(self.state)),
            Route("/nodes", self._guarded(self.nodes)),
            Route("/nodes/{node:int}/log", self._guarded(scripted.log)),
            Route("/status", self._guarded(scripted.status)),
            Route("/leader", self._guarded(scripted.leader)),
            Route("/leader/{group:path}", self._guarded(self.leader)),
            Route("/faults", self._guarded(self.all_faults), methods=["GET", "POST", "DELETE"]),
            Route("/faults/{number:int}", self._guarded(self.one_fault), methods=["GET", "DELETE"]),
            Route("/traffic", self._guarded(self._interruptible(self.all_traffic)), methods=["GET", "POST", "DELETE"]),
            Route("/traffic/{number:int}", self._guarded(self.one_traffic), methods=["GET", "DELETE"]),
            Route("/traffic/{number:int}/performance", self._guarded(self.performance)),
            Route("/members/{node:int}", self._guarded(self._interruptible(self.remove_member)), methods=["DELETE"]),
            *(Route(path, self._guarded(self._interruptible(wait)), methods=["POST"]) for path, wait in waits.items()),
            Route("/events", self._guarded(self.events)),
        ]

    async def _no_route(self, request: Request) -> Response:
        asked, routes = f"{request.method} {request.url.path}", self._routes()[len(PAGE) :]
        on_path = [route for route in routes if route.path_regex.match(request.url.path)]
        known = [
            f"{method} {re.sub(r'{(.*?)(:.*?)?}', lambda found: found[1].upper(), route.path)}"
            for route in on_path or routes
            for method in sorted({*(route.methods or ())} - {"HEAD"})
        ]
        return refused(405 if on_path else 404, f"the control API has no route {asked}; use one of: {', '.join(known)}")

    def _guarded(self, endpoint: Endpoint) -> Callable[..., Awaitable[Response]]:
        async def guarded(request: Request, _: Exception | None = None) -> Response:
            refuses = refusal(request, self._token)
            if refuses is not None:
                return refuses
            self.is_verified &= request.method == "GET"
            try:
                with plugins.restricted(self._user_faults, "start `seatrial up` with --allow-fault FILE.py:NAME"):
                    return await endpoint(request)
            except NotFound as error:
                return _error(404, str(error))
            except ValueError as error:
                return _error(400, str(error))
            except Refused as error:
                return _error(409, str(error), code="refused", definite=error.definite)
            except OperationError as error:
                text = await with_proxy_overload(self._cluster, str(error))
                return _error(409, text, code="unavailable", definite=error.definite)
            except TimeoutError as error:
                return _error(409, await with_proxy_overload(self._cluster, str(error)), code="timeout")
            except (NotSupported, CannotRunHere) as error:
                return _error(409, str(error), code="not-supported")
            except ClusterError as error:
                return _error(409, str(error))

        return guarded

    def _interruptible(self, endpoint: Endpoint) -> Endpoint:
        async def interruptible(request: Request) -> Response:
            wait = asyncio.timeout(None)
            try:
                async with wait:
                    self._waits.add(wait)
                    return await endpoint(request)
            except TimeoutError:
                if not wait.expired():
                    raise
                return refused(409, "the cluster was stopped before the application had finished")
            finally:
                self._waits.discard(wait)

        return interruptible

    async def stop(self) -> None:
        """Stop the feeds and workloads, and fail the requests that are still waiting."""
        while self._waits:
            self._waits.pop().reschedule(0)
        await self._cluster.applications.cancel()
        await self.traffics.stop_all()

    async def _nodes(self) -> list[tuple[dict[str, Any], Sequence[NodeStatus]]]:
        """Query every node, and return a (JSON description, Raft group statuses) pair for each.

        The cluster records every status that it queries. That list is cleared here, because it would grow with each
        poll, unless a verdict needs it.
        """
        statuses = await self._cluster.statuses()
        if not self.expects_verdict:
            self._cluster.records.statuses.clear()
        return [
            (
                describe(self._cluster, node)
                | {"leads": sorted(status.group for status in statuses[node] if status.role == "leader")},
                statuses[node],
            )
            for node in self._cluster.nodes
        ]

    async def _sample(self) -> list[dict[str, Any]]:
        """Query the nodes, and return their state and Raft groups for the web page.

        This also records the sum of the groups' commit indexes, from which the page's commit rate is computed.
        """
        nodes = [
            described
            | {
                "groups": {
                    status.group: {name: getattr(status, name) for name in SHOWN}
                    for status in statuses_of_node
                    if status.error is None
                }
            }
            for described, statuses_of_node in await self._nodes()
        ]
        self._committed.append((self._cluster.records.now_ns(), _committed(nodes)))
        return nodes

    async def keep_rates(self) -> None:
        """Sample the commit rate until cancelled, so that the web page can show the last minute when it is opened.

        The pause between samples grows with the time that a sample takes, which is long with thousands of partitions.
        """
        pause_s, now = 0.0, asyncio.get_running_loop().time
        while True:
            await asyncio.sleep(max(RATES_PAUSE_S, pause_s))
            if not self._committed or self._cluster.records.now_ns() - self._committed[-1][0] > RATES_PAUSE_S * 5e8:
                began = now()
                with contextlib.suppress(ClusterError, TimeoutError):
                    await self._sample()
                pause_s = (now() - began) * PAUSE_PER_SAMPLE

    async def state(self, request: Request) -> Response:
        nodes = await self._sample()
        events, now_ns = self._cluster.records.faults, self._committed[-1][0]
        await self._cluster.record_messages()
        messages = self._cluster.records.messages
        del messages[:-MESSAGES_KEPT]
        begin_ns = max(self._committed[0][0], now_ns - RATES_NS)
        shaded = shades(events, begin_ns, now_ns)
        requested = [self._with_links(fault.to_json()) for fault in self.faults.active()]
        recorded = faults_at(events, now_ns, self._cluster.nodes) if self.planned else []
        described = {fault.get("description") for fault in requested}
        return JsonResponse(
            {
                "system": self._cluster.system,
                "variables": self._cluster.variables,
                "actions": [name for name in ACTIONS if by_name(name)().unavailable(self._cluster) is None],
                "is_sql": bool(self._cluster.database_proxies),
                "now_ns": now_ns,
                "nodes": nodes,
                "faults": [*requested, *(one for one in recorded if one["description"] not in described)],
                "events": events_at(events, now_ns),
                "application": self._application,
                "messages": draw_messages(messages, self._cluster.nodes, now_ns - MESSAGES_NS, now_ns),
                "rates": commit_rates(self._committed, begin_ns, now_ns) | {"faults": shaded},
            }
        )

    def _with_links(self, described: dict[str, Any]) -> dict[str, Any]:
        return described | on_links(
            described["fault"], described.get("targets", []), self._cluster.nodes, described.get("links", [])
        )

    async def nodes(self, request: Request) -> Response:
        return JsonResponse([described for described, _ in await self._nodes()])

    async def leader(self, request: Request) -> Response:
        group = request.path_params["group"]
        leader = await self._cluster.leader(group)
        return refused(404, f"{group!r} has no leader") if leader is None else JsonResponse({"node": leader})

    async def all_faults(self, request: Request) -> Response:
        if request.method == "POST":
            body = parse_struct_json(await request.body(), FaultRequest)
            links = body.links if body.groups is None else self._links_between(body)
            target = body.target if links is None else links
            begun = await self.faults.begin(body.fault, target, body.settings, body.duration_s)
            return JsonResponse(begun.to_json(), 201)
        if request.method == "DELETE":
            return JsonResponse([fault.to_json() for fault in await self.faults.end_all()])
        return JsonResponse([fault.to_json() for fault in self.faults.active()])

    def _links_between(self, body: FaultRequest) -> list[tuple[int, int]]:
        groups = body.groups or []
        nodes = [node for group in groups for node in group]
        require_nodes(self._cluster, nodes)
        if body.links is not None:
            raise ValueError("give either `groups` or `links`")
        if len(set(nodes)) < len(nodes):
            raise ValueError(f"the groups {groups} overlap; give each node at most once, or cut single `links`")
        if not (links := list(self._cluster.links_between(*groups))):
            raise ValueError(f"the groups {groups} leave all nodes on one side")
        return links

    async def one_fault(self, request: Request) -> Response:
        if request.method != "DELETE":
            return await self._describe_fault(self._fault_of(request))
        number = request.path_params["number"]
        ended = await self.faults.end(number)
        return refused(404, f"fault {number} is not active") if ended is None else JsonResponse(ended.to_json())

    def _fault_of(self, request: Request) -> ActiveFault:
        if (number := request.path_params["number"]) not in self.faults.by_id:
            raise NotFound(f"there is no fault {number}")
        return self.faults.by_id[number]

    async def _describe_fault(self, fault: ActiveFault) -> Response:
        described = fault.to_json()
        if fault.fault == Messages.name and fault.injection is not None:
            described["matched"] = await fault.injection.matched()
        return JsonResponse(described)

    async def wait_for_messages(self, request: Request) -> Response:
        fault, body = self._fault_of(request), await _optional_body(request, MessageWait)
        assert fault.injection is not None
        await fault.injection.wait_for_messages(body.count, body.timeout_s)
        return await self._describe_fault(fault)

    async def wait_for_leader(self, request: Request) -> Response:
        body = await _optional_body(request, LeaderWait)
        wait = self._cluster.wait_for_leader
        leader = await wait(body.timeout_s, among=body.among, other_than=body.other_than, group=body.group)
        return JsonResponse({"node": leader, "followers": [node for node in self._cluster.nodes if node != leader]})

    async def wait_for_consensus(self, request: Request) -> Response:
        await self._cluster.wait_for_consensus((await _optional_body(request, Wait)).timeout_s)
        return JsonResponse({})

    async def add_member(self, request: Request) -> Response:
        body = await _optional_body(request, Wait)
        async with self._changing_members:
            node = await self._cluster.members.add(timeout=body.timeout_s)
        added = {"ports": ports_of(self._cluster, node), "members": self._cluster.nodes}
        return JsonResponse(describe(self._cluster, node) | added, 201)

    async def remove_member(self, request: Request) -> Response:
        node, body = request.path_params["node"], await _optional_body(request, Wait)
        async with self._changing_members:
            if node not in self._cluster.nodes:
                raise NotFound(f"node {node} is not a member; the members are {list(self._cluster.nodes)}")
            await self._cluster.members.remove(node, timeout=body.timeout_s)
        return JsonResponse({"members": self._cluster.nodes})

    async def performance(self, request: Request) -> Response:
        number, wanted = self._traffic_id(request), request.query_params.get("fault")
        faults = {str(fault_id): fault for fault_id, fault in self.faults.by_id.items()}
        if wanted is not None and wanted not in faults:
            raise NotFound(f"there is no fault {wanted}")
        return JsonResponse(self.traffics.performance(number, faults.get(wanted or "")))

    async def all_traffic(self, request: Request) -> Response:
        if request.method == "POST":
            body = await _optional_body(request, TrafficRequest)
            number = await self.traffics.start(body.workloads, body.rate, body.consistency)
            return JsonResponse(self.traffics.describe(number), 201)
        if request.method == "DELETE":
            await self.traffics.stop_all()
        return JsonResponse([self.traffics.describe(number) for number in self.traffics.by_id])

    def _traffic_id(self, request: Request) -> int:
        if (number := int(request.path_params["number"])) not in self.traffics.by_id:
            raise NotFound(f"there is no traffic {number}")
        return number

    async def one_traffic(self, request: Request) -> Response:
        number = self._traffic_id(request)
        if request.method == "DELETE":
            await self.traffics.stop(number)
        return JsonResponse(self.traffics.describe(number))

    async def wait_for_progress(self, request: Request) -> Response:
        number, body = self._traffic_id(request), await _optional_body(request, ProgressWait)
        await self.traffics.progress(number, body.more, body.timeout_s)
        return JsonResponse(self.traffics.describe(number))

    async def traffic_verdict(self, request: Request) -> Response:
        number, body = self._traffic_id(request), await _optional_body(request, Wait)
        await self.faults.until_expired()
        async with self._without_planned_faults():
            remarks = await self.faults.review(self.traffics.by_id[number].began_ns)
            if self.planned and self.planned.error:
                remarks.doubts.append(self.planned.error)
            verdict = await self.traffics.verdict(number, body.timeout_s, remarks)
        return JsonResponse(verdict)

    async def verify(self, request: Request) -> Response:
        return JsonResponse(await self.verify_run(await _optional_body(request, VerifyRequest)))

    async def verify_run(self, asked: VerifyRequest, doubts: Sequence[str] = ()) -> dict[str, Any]:
        """Suspend the faults of `--faults`, and make the check of `Verification.verify`."""
        async with self._without_planned_faults():
            doubts = [*doubts, *self.planned.doubts()] if self.planned else doubts
            verdict = await self.verification.verify(**msgspec.structs.asdict(asked), doubts=doubts)
        self.is_verified = True
        return verdict

    async def records(self, request: Request) -> Response:
        body = parse_struct_json(await request.body(), FeedRequest)
        if body.url:
            _require_local(request, "`url`")
        await self._cluster.applications.feed(self._cluster.bootstrap_servers, body.feed())
        return JsonResponse({}, 202)

    async def drain(self, request: Request) -> Response:
        """Handle `POST /drain`, which waits until a consumer group has committed its whole input.

        It first waits until all records requested by `POST /records` have been sent.
        """
        body = parse_struct_json(await request.body(), DrainRequest)
        if (body.input is None) != (body.group is None):
            raise ValueError("give both `input` and `group`, or neither")
        await self._cluster.applications.finish()
        if body.input is not None and body.group is not None:
            await self._cluster.wait_for_commits(body.input, body.group, body.timeout_s)
        return JsonResponse({})

    async def verdict(self, request: Request) -> Response:
        """Handle `POST /verdict`. It first waits until everything that `POST /records` requested has been sent."""
        shape = Shape.of(**msgspec.structs.asdict(parse_struct_json(await request.body(), VerdictRequest)))
        if isinstance(shape.results, str) or shape.pending:
            _require_local(request, "a SQL query")
        applications = self._cluster.applications
        if applications.requests.endless_since_ns is None:
            await applications.finish()
        await self.faults.until_expired()  # Their evidence is complete only then.
        async with self._without_planned_faults(shape) as kinds:
            await applications.finish()
            found = await applications.verdict(self._cluster.bootstrap_servers, shape, kinds)
        names = {"input": ", ".join(shape.inputs) or "requests", "output": ", ".join(shape.outputs) or "results"}
        stats = dict(found.stats)
        described = {
            "validity": found.validity.name,
            "reason": found.reason,
            "anomalies": [{"name": a.name, "message": a.message, **a.detail} for a in found.anomalies],
            "stats": stats,
            "not_checked": stats.pop("not_checked"),
            "approximate": stats.pop("approximate"),
            "stood_still_ms": stats.pop("stood_still_ms"),
        }
        self._application = {**names, "time_ns": self._cluster.records.now_ns(), **described}
        return JsonResponse(described)

    @contextlib.asynccontextmanager
    async def _without_planned_faults(self, shape: Shape | None = None) -> AsyncIterator[Sequence[str]]:
        """Wait until the application has met the faults of `--faults`, and suspend them. Yield their kinds."""
        if self.planned is None:
            yield ()
            return
        if shape and (since_ns := self._cluster.applications.requests.endless_since_ns) is not None:
            await self.planned.until_each_took_effect(since_ns, shape.ignore)
        try:
            await self.planned.stop()
            yield self.planned.kinds
        finally:
            self.planned.start()

    async def events(self, request: Request) -> Response:
        follow = request.query_params.get("follow", "false") == "true"

        async def lines() -> AsyncIterator[str]:
            faults, sent = self._cluster.records.faults, 0
            while True:
                new = faults[sent:]
                sent += len(new)
                if new:
                    yield "".join(f"{to_json(event)}\n" for event in new)
                if not follow:
                    return
                await asyncio.sleep(EVENTS_PAUSE_S)

        return StreamingResponse(lines(), media_type="application/x-ndjson")


def _error(status: int, message: str, **fields: Json) -> Response:
    """Return an error response. A test prints its message, which may hold a key or a node's output."""
    return JsonResponse({"error": printable(message), **fields}, status)


async def _internal(request: Request, error: Exception) -> Response:
    return refused(500, explain(error))


async def _optional_body(request: Request, kind: type[Body]) -> Body:
    return parse_struct_json(await request.body() or b"{}", kind)


def _require_local(request: Request, what: str) -> None:
    """Raise ValueError for a caller on another host, which must not reach this host's files and ports."""
    if request.client is None or not ip_address(request.client.host).is_loopback:
        raise ValueError(f"{what} is accepted only from a client on this host")


def _committed(nodes: Sequence[Mapping[str, Any]]) -> int:
    """Return the sum of all groups' commit indexes."""
    by_group: dict[str, int] = {}
    for group, statuses_of_node in (pair for node in nodes for pair in node["groups"].items()):
        by_group[group] = max(by_group.get(group, 0), statuses_of_node["commit_index"] or 0)
    return sum(by_group.values())


def ports_of(cluster: ScenarioCluster, node: int) -> dict[str, str]:
    """Return the address at which a client reaches each port of a node."""
    place = cluster.addresses(node)
    return {name: str(address) for name, address in {**place.ports, **place.clients}.items()}


def describe(cluster: ScenarioCluster, node: int) -> dict[str, Any]:
    """Return a node's number, endpoints, client addresses and process state."""
    reached = cluster.addresses(node).clients
    reached = {"client" if name == "peer" else name: address for name, address in reached.items()}
    addresses = {name: f"http://{address}" if name == "http" else address for name, address in reached.items()}
    place = through_client_proxies(cluster.addresses(node))
    known = {**place.endpoints, "http": place.http, "kafka": place.kafka}
    endpoints = {name: address for name, address in known.items() if address and name != "node"}
    state = cluster.node_state(node)
    return {"node": node, **endpoints, **addresses, "state": state.state, "pid": state.pid}
