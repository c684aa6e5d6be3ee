"""Faults of single Kafka requests, which tests attach to a node through `--test-hooks`.

Invariant: a request that receives an injected error is not applied. A request whose response is dropped or delayed is
applied as usual. Each fault counts the requests that it affected, in total and under the name of their API.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Final, Literal, TypeAlias

import msgspec

from seatrial.server.kafka.backend import Backend, Sendable
from seatrial.server.kafka.context import CloseConnection
from seatrial.server.kafka.error_responses import BUILDERS, error_response
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode

Response: TypeAlias = list[Sendable]
Outcome: TypeAlias = Response | asyncio.Future[Response] | None

FENCE_TIMEOUT_MS: Final = 60_000  # the transaction timeout that the `fence` action registers for the producer
# For each heartbeat API, the error that makes a member rejoin its group.
REJOIN: Final = {"Heartbeat": ErrorCode.REBALANCE_IN_PROGRESS, "ConsumerGroupHeartbeat": ErrorCode.FENCED_MEMBER_EPOCH}


class RequestRule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A rule that selects Kafka requests and the fault to inject into them. Raises ValueError if it is invalid.

    Attributes:
        action: "error" rejects the request. "drop" and "delay" affect its response. "rebalance" makes group members
            rejoin, and "fence" fences a transactional producer when it sends EndTxn.
        api: The name of the Kafka API to affect. It is not needed for "rebalance" and "fence".
        count: The number of requests to affect. "rebalance" ignores it and affects each member once.
        name: The group to rebalance or the transactional id to fence. Empty means any.
        client_id: The only client to affect. Empty means all clients except those in `spared`.
    """

    action: Literal["error", "drop", "delay", "rebalance", "fence"]
    api: str = ""
    error: str = ""
    count: Annotated[int, msgspec.Meta(ge=1)] = 1
    delay_ms: Annotated[float, msgspec.Meta(ge=0)] = 0
    name: str = ""
    client_id: str = ""
    spared: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if self.action in ("error", "drop", "delay") and self.api not in BUILDERS:
            raise ValueError(f"request faults do not support the API {self.api!r}; choose from: {', '.join(BUILDERS)}")
        if self.action == "error" and not ErrorCode.__members__.get(self.error):
            raise ValueError(f"{self.error!r} is not the name of a Kafka error, such as NOT_LEADER_OR_FOLLOWER")


@dataclass(frozen=True, slots=True, kw_only=True)
class Incoming:
    """A received Kafka request that has not been handled yet, so that a fault can intercept it.

    `serve` handles the request normally. `reply` adds the length prefix and header to a response body.
    """

    api: str
    version: int
    client_id: str
    body: memoryview
    backend: Backend
    serve: Callable[[], Outcome]
    reply: Callable[[Sequence[Sendable]], Response]

    def decode(self) -> Any:
        return message(f"{self.api}Request").decode(self.body, 0, self.version)[0]


class RequestFault:
    """An active fault that applies a `RequestRule` to incoming Kafka requests.

    It adds itself to the list `attached`. It has the same interface as the filters for Raft messages, so that
    `http.test_hooks` can manage both.
    """

    held = ()

    def __init__(self, rule: RequestRule, attached: list[RequestFault]) -> None:
        self.counters: Counter[str] = Counter()
        self._rule = rule
        self._left = rule.count
        self._rejoined: set[tuple[str, str]] = set()  # group and member
        self._attached = attached
        attached.append(self)

    @property
    def bit(self) -> bool:
        return any(self.counters.values())

    def release(self) -> int:
        return 0

    def remove(self, *, release: bool = True) -> None:
        self._attached.remove(self)

    def claim(self, incoming: Incoming) -> Callable[[], Outcome] | None:
        """Return the function that serves the request under this fault, or None if the fault does not apply."""
        rule = self._rule
        is_chosen = incoming.client_id == rule.client_id if rule.client_id else incoming.client_id not in rule.spared
        if not is_chosen or not self._left:
            return None
        if rule.action == "rebalance":
            return self._claim_heartbeat(incoming) if incoming.api in REJOIN else None
        if incoming.api != ("EndTxn" if rule.action == "fence" else rule.api):
            return None
        request = incoming.decode()
        if incoming.api == "Produce" and request.acks == 0:
            return None  # it has no response
        if rule.action == "fence" and rule.name not in ("", request.transactional_id):
            return None
        self._left -= 1
        if rule.action == "error":
            self.counters.update(("requests_failed", rule.api))
            return lambda: _rejected(incoming, request, ErrorCode[rule.error])
        if rule.action == "fence":
            return lambda: asyncio.ensure_future(self._fence(incoming, request.transactional_id))
        return lambda: self._withhold(incoming.serve())

    def _claim_heartbeat(self, incoming: Incoming) -> Callable[[], Outcome] | None:
        request = incoming.decode()
        member = request.group_id, request.member_id
        is_member = incoming.api == "Heartbeat" or request.member_epoch > 0  # neither joining nor leaving
        if not is_member or member in self._rejoined or self._rule.name not in ("", request.group_id):
            return None
        self._rejoined.add(member)
        self.counters["members_told_to_rejoin"] += 1
        return lambda: _rejected(incoming, request, REJOIN[incoming.api])

    def _withhold(self, outcome: Outcome) -> Outcome:
        async def later() -> Response:
            response = await _finished(outcome)
            if self._rule.action == "drop":
                self.counters.update(("responses_dropped", self._rule.api))
                raise CloseConnection(
                    "an injected request fault dropped the response"
                )  # the protocol cannot skip a response
            self.counters.update(("responses_delayed", self._rule.api))
            await asyncio.sleep(self._rule.delay_ms / 1000)
            return response

        return asyncio.ensure_future(later())

    async def _fence(self, incoming: Incoming, transactional_id: str) -> Response:
        """Fence the producer that sent an EndTxn request, and then handle that request.

        Fencing is done by initializing `transactional_id` again, as a new instance of the producer would.
        """
        coordinator = incoming.backend.transactions.coordinator_of(transactional_id)
        error = coordinator
        if not isinstance(coordinator, ErrorCode):
            error = (await coordinator.begin_producer(transactional_id, None, FENCE_TIMEOUT_MS)).error
        # CONCURRENT_TRANSACTIONS means that the abort has started.
        if error in (ErrorCode.NONE, ErrorCode.CONCURRENT_TRANSACTIONS):
            self.counters["producers_fenced"] += 1
        else:
            self._left += 1
        return await _finished(incoming.serve())


def _rejected(incoming: Incoming, request: Any, error: ErrorCode) -> Response:
    return incoming.reply((error_response(incoming.api, request, incoming.version, error),))


async def _finished(outcome: Awaitable[Response] | Response | None) -> Response:
    assert outcome is not None, "only a Produce with acks=0 has no response"
    return outcome if isinstance(outcome, list) else await outcome


def serve_under(faults: Sequence[RequestFault], incoming: Incoming) -> Outcome:
    """Handle a request, injecting the first of `faults` that matches it. If none matches, handle it normally."""
    claims = (fault.claim(incoming) for fault in faults)
    return next((serve for serve in claims if serve is not None), incoming.serve)()
