"""The HTTP API: Raft group status, the key-value store, health and metrics.

It runs uvicorn's protocol on the node's own event loop and socket, without uvicorn's signal handlers or periodic timer,
and without a thread.

Invariant: every error is JSON {"error", "definite", "leader_id"}. `definite` is true only if the operation was not and
will not be applied.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

import uvicorn
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp
from uvicorn.server import ServerState

from seatrial.server.errors import (
    BadFilter,
    DeadlinePassed,
    NoLeader,
    NoSuchFilter,
    OutcomeUnknown,
    ProposalLost,
    Refused,
)
from seatrial.server.http.connections import HttpConnection, HttpConnections
from seatrial.server.http.responses import BadRequest, RefusedRequest, bounded_bodies, json_response, same_site_only
from seatrial.server.json_logging import Logger
from seatrial.server.key_value import CONSISTENCIES, KeyValueService, Precondition, Session
from seatrial.server.option_parsers import Address
from seatrial.server.raft.ids import NodeId
from seatrial.server.replication.replica import Replica

if TYPE_CHECKING:
    from seatrial.server.http.members_api import MembersApi
    from seatrial.server.http.test_hooks import TestHooks

TIMEOUT_S_DEFAULT = 5.0
TIMEOUT_S_MAX = 60.0
VALUE_BYTES_MAX = 1 << 20
KEY_BYTES_MAX = 1024


class Status(Protocol):
    """The node state that the API reports."""

    @property
    def key_value(self) -> KeyValueService: ...

    def info(self) -> dict[str, Any]: ...

    def group_info(self, replica: Replica) -> dict[str, Any]: ...

    def leader_of(self, name: str) -> int | None: ...

    def replica_named(self, name: str) -> Replica | None: ...

    def is_ready(self) -> str | None:
        """Return None if the node is ready, or else what it is waiting for."""

    def metrics_text(self) -> bytes: ...

    @property
    def hooks(self) -> TestHooks | None:
        """The test hooks, or None without --test-hooks."""


class AdminApi:
    """The API's routes, with one method per route."""

    def __init__(
        self,
        status: Status,
        logger: Logger,
        token: str,
        members: MembersApi | None = None,
        *,
        warnings: Sequence[str] = (),
        known_callers: Callable[[ASGIApp], ASGIApp] | None = None,
        on_loopback: bool = False,
    ) -> None:
        """Build the routes.

        Args:
            warnings: Permanent warnings for the operator, returned by the health routes.
            known_callers: ASGI middleware that authenticates requests by user name and password, or by the token. By
                default, only the token is accepted.
            on_loopback: Whether the server listens on a loopback address. If it does and there is no token, a request's
                `Host` header must name a loopback host, which prevents DNS rebinding.
        """
        self._status = status
        self._warnings = warnings
        self._logger = logger
        group = "/api/v1/raft/groups/{name:path}"
        # Routes are matched in order, so the most frequent one comes first.
        routes = [Route("/api/v1/kv/{key:path}", self._guarded(self.key_value), methods=["GET", "PUT", "DELETE"])]
        routes += members.routes(self._guarded) if members is not None else []
        routes += [
            Route("/api/v1/raft/info", self._guarded(self.raft_info)),
            Route(group + "/transfer", self._guarded(self.transfer), methods=["POST"]),
            Route(group + "/snapshot", self._guarded(self.snapshot), methods=["POST"]),
            Route(group, self._guarded(self.raft_group)),
            Route("/healthz", self._guarded(self.healthz)),
            Route("/readyz", self._guarded(self.readyz)),
            Route("/metrics", self._guarded(self.metrics)),
        ]
        if status.hooks is not None:
            routes += self._hook_routes(status.hooks)
        app = bounded_bodies(Starlette(routes=routes, exception_handlers={HTTPException: _routing_error}))
        if known_callers is None and token:
            from seatrial.server.http.auth import KnownCallers  # only if authentication is enabled

            known_callers = partial(KnownCallers, token=token)
        if known_callers is not None:
            app = known_callers(app)
        # The Origin check applies with a token too, because a browser resends a cached password by itself.
        self.app = same_site_only(app, loopback_only=on_loopback and not token)

    def _hook_routes(self, hooks: TestHooks) -> list[Route]:
        """Return the test hook routes. Without --test-hooks, these paths give 404."""

        def number(request: Request) -> int:
            return int(request.path_params["number"])

        def release(request: Request) -> bool:
            return request.query_params.get("release", "true") != "false"

        async def filters(request: Request) -> Response:
            if request.method == "POST":
                return json_response(201, hooks.attach(await request.body()))
            if request.method == "DELETE":
                return json_response(200, hooks.detach_all(release=release(request)))
            return json_response(200, hooks.to_json())

        async def one_filter(request: Request) -> Response:
            return json_response(200, hooks.detach(number(request), release=release(request)))

        async def released(request: Request) -> Response:
            return json_response(200, hooks.release(number(request)))

        path = "/api/v1/test/filters"
        return [
            Route(path, self._guarded(filters), methods=["GET", "POST", "DELETE"]),
            Route(path + "/{number:int}", self._guarded(one_filter), methods=["DELETE"]),
            Route(path + "/{number:int}/release", self._guarded(released), methods=["POST"]),
        ]

    def _guarded(self, endpoint: Callable[[Request], Awaitable[Response]]) -> Callable[[Request], Awaitable[Response]]:
        """Map errors to HTTP statuses: 4xx for a bad request, 503 for unavailability and 504 for a timeout."""

        async def guarded(request: Request) -> Response:
            try:
                return await endpoint(request)
            except (BadRequest, BadFilter) as error:
                return self._error(400, str(error), definite=True)
            except RefusedRequest as error:
                return self._error(error.status, str(error), definite=True, code=error.code)
            except NoSuchFilter as error:
                return self._error(404, str(error), definite=True)
            except (NoLeader, ProposalLost, Refused) as error:
                return self._error(503, str(error), definite=True)
            except OutcomeUnknown as error:
                return self._error(503, str(error), definite=False)
            except DeadlinePassed as error:
                return self._error(504, str(error), definite=error.definite)
            except Exception as error:  # a bug: log it, and never report it as definite
                self._logger.error("http_request_failed", path=request.url.path, error=repr(error))
                return self._error(500, f"internal error: {error!r}", definite=False)

        return guarded

    def _error(self, status: int, message: str, *, definite: bool, code: str | None = None) -> Response:
        body: dict[str, Any] = {"error": message, "definite": definite, "leader_id": self._status.leader_of("kv")}
        if code is not None:
            body["code"] = code
        return json_response(status, body)

    # ---- Raft ------------------------------------------------------------------------------------------------------

    async def raft_info(self, request: Request) -> Response:
        return json_response(200, self._status.info())

    async def raft_group(self, request: Request) -> Response:
        """Return a group's `raft_info` entry, its last snapshot and, on a leader, each peer's progress."""
        replica = self._replica(request)
        status = replica.status()
        more = {
            "snapshot_index": status.snapshot_index,  # 0 if there is none
            "peers": {str(node_id): asdict(progress) for node_id, progress in status.peers.items()},
        }
        return json_response(200, {**self._status.group_info(replica), **more})

    async def transfer(self, request: Request) -> Response:
        replica = self._replica(request)
        to = request.query_params.get("to", "")
        if not to.isdigit() or NodeId(int(to)) not in replica.node.configuration.voters:
            voters = ", ".join(map(str, replica.node.configuration.voters))
            raise BadRequest(f"?to={to} is not a voter of {replica.name}; the voters are {voters}")
        if not replica.node.is_leader:
            raise Refused(f"this node does not lead {replica.name}; send the request to node {replica.node.leader}")
        replica.transfer_leadership(NodeId(int(to)))
        return json_response(202, {"group": replica.name, "to": int(to)})

    async def snapshot(self, request: Request) -> Response:
        """Take a snapshot and respond with 202. `made` is false in the response if another snapshot was being saved.

        `?keep=N` keeps only N log entries before the snapshot. A follower that is further behind receives the snapshot.
        """
        replica = self._replica(request)
        keep = request.query_params.get("keep")
        if keep is not None and not (keep.isdigit() and len(keep) < 10):
            raise BadRequest(f"?keep={keep} is not a number of entries; write, for example, ?keep=100")
        if keep is not None and replica.options.keep_entries is None:
            raise BadRequest(
                f"?keep does not apply to {replica.name}, because a snapshot never truncates a partition's log"
            )
        made = replica.make_snapshot(keep_entries=None if keep is None else int(keep))
        return json_response(202, {"group": replica.name, "last_applied": replica.last_applied, "made": made})

    def _replica(self, request: Request) -> Replica:
        name = request.path_params["name"]
        replica = self._status.replica_named(name)
        if replica is None:
            raise BadRequest(f"this node has no group {name!r}; GET /api/v1/raft/info lists its groups")
        return replica

    # ---- the key-value store ---------------------------------------------------------------------------------------

    async def key_value(self, request: Request) -> Response:
        key = request.path_params["key"].encode()
        if not 0 < len(key) <= KEY_BYTES_MAX:
            raise BadRequest(f"a key must have 1 to {KEY_BYTES_MAX} bytes")
        timeout_s = self._timeout(request)
        if request.method in ("GET", "HEAD"):
            return await self._read(request, key, timeout_s)
        expected = _precondition(request)
        session = _session(request)
        service = self._status.key_value
        if request.method == "PUT":
            value = await request.body()
            if len(value) > VALUE_BYTES_MAX:
                raise BadRequest(f"a value must have at most {VALUE_BYTES_MAX} bytes")
            result = await service.put(key, value, expected, session, timeout_s)
        else:
            result = await service.delete(key, expected, session, timeout_s)
        if not result.applied:
            body = {"error": "the key does not have the expected version", "definite": True, "version": result.version}
            return json_response(412, body, {"ETag": f'"{result.version}"'})
        body = {"version": result.version, "existed": result.existed}
        return json_response(200, body, {"ETag": f'"{result.version}"'})

    async def _read(self, request: Request, key: bytes, timeout_s: float) -> Response:
        consistency = request.query_params.get("consistency", "linearizable")
        if consistency not in CONSISTENCIES:
            raise BadRequest(f"?consistency={consistency} is not one of {', '.join(CONSISTENCIES)}")
        found = await self._status.key_value.get(key, consistency, timeout_s)
        if found is None:
            return json_response(404, {"error": "no such key", "definite": True})
        value, version = found
        return Response(value, 200, {"ETag": f'"{version}"'}, media_type="application/octet-stream")

    def _timeout(self, request: Request) -> float:
        text = request.query_params.get("timeout_ms")
        if text is None:
            return TIMEOUT_S_DEFAULT
        if not text.isdigit() or not 0 < int(text) <= TIMEOUT_S_MAX * 1000:
            raise BadRequest(f"?timeout_ms={text} is not between 1 and {TIMEOUT_S_MAX * 1000:.0f}")
        return int(text) / 1000

    # ---- health ----------------------------------------------------------------------------------------------------

    async def healthz(self, request: Request) -> Response:
        return json_response(200, {"status": "ok", **({"warnings": self._warnings} if self._warnings else {})})

    async def readyz(self, request: Request) -> Response:
        missing = self._status.is_ready()
        if missing is None:
            return json_response(200, {"status": "ready"})
        return json_response(503, {"status": "starting", "error": missing, "definite": True})

    async def metrics(self, request: Request) -> Response:
        return Response(self._status.metrics_text(), media_type="text/plain; version=0.0.4; charset=utf-8")


def _precondition(request: Request) -> Precondition:
    """Parse `If-Match: "7"` as 7, `If-None-Match: *` as 0 (must not exist), and neither as None."""
    match, none_match = request.headers.get("if-match"), request.headers.get("if-none-match")
    if match is not None and none_match is not None:
        raise BadRequest("give If-Match or If-None-Match, not both")
    if none_match is not None:
        if none_match.strip() != "*":
            raise BadRequest("If-None-Match supports only *, which requires that the key does not exist")
        return 0
    if match is None:
        return None
    version = match.strip().strip('"')
    if not version.isdigit():
        raise BadRequest(f"If-Match: {match} is not a version; use the ETag header of an earlier response for this key")
    return int(version)


def _session(request: Request) -> Session:
    client, sequence = request.headers.get("seatrial-client-id"), request.headers.get("seatrial-sequence")
    if client is None and sequence is None:
        return None
    name = (client or "").encode()
    if not 0 < len(name) <= 255 or sequence is None or not sequence.isdigit() or not 0 < int(sequence) < 1 << 63:
        raise BadRequest("Seatrial-Client-Id (1 to 255 bytes) and Seatrial-Sequence (1, 2, 3, …) must be sent together")
    return name, int(sequence)


class _ToLogger(logging.Handler):
    """A handler that forwards uvicorn's warnings and errors to the node's log."""

    def __init__(self, logger: Logger) -> None:
        super().__init__(logging.WARNING)
        self._logger = logger

    def emit(self, record: logging.LogRecord) -> None:
        self._logger.warning("http_server", message=record.getMessage())


class AdminServer:
    """An HTTP server that runs uvicorn's protocol for each connection (see `connections`) on the node's socket."""

    def __init__(self, api: AdminApi, logger: Logger, connections: HttpConnections) -> None:
        self._config = uvicorn.Config(
            api.app,
            lifespan="off",
            log_config=None,
            access_log=False,
            ws="none",
            date_header=False,
            server_header=False,
            proxy_headers=False,  # forwarded client addresses are not used
        )
        self._state = ServerState()
        self.connections = connections
        self._server: asyncio.Server | None = None
        log = logging.getLogger("uvicorn.error")
        log.handlers = [_ToLogger(logger)]
        log.propagate = False

    async def start(self, address: Address, create: Callable[..., Awaitable[asyncio.Server]]) -> None:
        """Start listening. Raises OSError if the address is in use or is not local."""
        self._config.load()
        protocol: Any = self._config.http_protocol_class

        def connection() -> asyncio.Protocol:
            inner = protocol(config=self._config, server_state=self._state, app_state={})
            return HttpConnection(self.connections, inner)

        self._server = await create(connection, address.host, address.port)

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
        for connection in list(self.connections.open):
            connection.shutdown()


async def _routing_error(request: Request, error: Exception) -> Response:
    """Answer like Starlette, whose own handler runs in a thread in version 0.46. The simulator has no threads."""
    assert isinstance(error, HTTPException)
    return PlainTextResponse(error.detail, error.status_code, error.headers)
