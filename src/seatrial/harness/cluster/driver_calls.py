"""Calls the methods of a driver and validates their results.

Invariant: whatever a driver raises or a node answers, the caller gets a valid result or NoAnswer.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection
from contextvars import ContextVar, copy_context
from dataclasses import replace
from typing import Any

import httpx

from seatrial.harness.cluster.driver import Driver, NoAnswer, Status
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.status import UP, NodeStatus, WitnessStatus
from seatrial.inputs import plugins
from seatrial.lifetimes import cancellation
from seatrial.text.surrogates import encodable

DIGEST_ATTEMPTS = 3
# The cluster's HTTP client. A driver keeps none of its own, because it can outlive the cluster and its event loop.
_http: ContextVar[httpx.AsyncClient] = ContextVar("http")
TIMEOUT_STATUSES = (408, 504)  # With these, a server ends a request that it could not complete in time.


async def ask(http: httpx.AsyncClient, method: Callable[..., Any], *arguments: Any) -> Any:
    """Call a driver's method, and convert any exception into NoAnswer. Within the call, `request` uses `http`."""
    context = copy_context()
    context.run(_http.set, http)
    try:
        answer = context.run(method, *arguments)
        return await cancellation.await_user_code(answer, context) if inspect.isawaitable(answer) else answer
    except NoAnswer:
        raise
    except Exception as error:
        raise NoAnswer(plugins.where(error)) from error


async def request(method: str, url: str, body: object = None) -> httpx.Response:
    """Send a request with an optional JSON body, and return httpx's response. Raises an error if there is none.

    Call this in a method of a `Driver`. It reuses the cluster's connections, so a status poll costs a fraction of what
    it would with a new HTTP client.
    """
    try:
        return await _http.get().request(method, url, json=body)
    except httpx.HTTPError as error:
        raise NoAnswer(f"no response from {url}: {str(error) or type(error).__name__}") from error


async def fetch(method: str, url: str, body: object = None) -> httpx.Response:
    """Like `request`, but also raise NoAnswer unless the status is 2xx."""
    return _successful(await request(method, url, body), url)


def _successful(response: httpx.Response, url: str) -> httpx.Response:
    if not response.is_success:
        cause = TimeoutError() if response.status_code in TIMEOUT_STATUSES else None
        raise NoAnswer(f"HTTP status {response.status_code} from {url}") from cause
    return response


async def fetch_json(method: str, url: str, body: object = None) -> Any:
    """Return the JSON response to a request. Raises NoAnswer on any failure."""
    return json_of(await request(method, url, body), url)


def json_of(response: httpx.Response, url: str) -> Any:
    """Return the JSON of a response from this URL. Raises NoAnswer if it has none, or its status is not 2xx."""
    try:
        return _successful(response, url).json()
    except ValueError as error:
        raise NoAnswer(f"the response from {url} is not JSON: {response.text!r:.200}") from error


async def statuses_of(
    http: httpx.AsyncClient, driver: Driver, node: Node, nodes: Collection[int], *, digest: bool
) -> tuple[NodeStatus, ...]:
    """Return a node's status for each of its groups. `digest` also requests the digest, which may be expensive."""
    if not (driver.implements("status") or driver.implements("leader")):
        await ask(http, driver.ready, node)
        return (NodeStatus(node=node.id, group=driver.group, role=UP),)
    statuses = await _reported(http, driver, node, nodes)
    if not statuses and driver.sharded:
        return (NodeStatus(node=node.id, group=driver.group, role=UP),)
    if node.id in driver.witnesses:
        return tuple(_of_witness(node_status(driver, node.id, status, digest=False)) for status in statuses)
    # A digest is useless if the node's position changed meanwhile, for example through background work. Then try again.
    for left in reversed(range(DIGEST_ATTEMPTS if digest and driver.implements("digest") else 0)):
        # A node that applies entries in batches changes its state before its position, so the state must be at rest.
        first, second = [encodable(str(await ask(http, driver.digest, node))) for _ in range(2)]
        value = first if first == second else None
        applied = {status.group: status.applied for status in statuses}
        # A committed entry may change the state before the node reports it as applied.
        statuses = [
            replace(
                s, digest=value if s.applied == applied.get(s.group) and s.commit_index in (None, s.applied) else None
            )
            for s in await _reported(http, driver, node, nodes)
        ]
        if all(status.digest is not None for status in statuses):
            break
        if not left and value is None and all(s.applied == applied.get(s.group) for s in statuses):
            raise NoAnswer("its digest keeps changing although it reports no new entries")
    return tuple(node_status(driver, node.id, status, digest=digest) for status in statuses)


def _of_witness(status: NodeStatus) -> NodeStatus:
    """Omit the positions and the digest, unless the node claims to lead and must therefore have the data."""
    if status.role == "leader":
        return status
    return WitnessStatus(node=status.node, group=status.group, role=status.role, leader=status.leader, term=status.term)


def node_status(driver: Driver, node: int, status: Status, *, digest: bool = True) -> NodeStatus:
    """Convert what a driver reports to the form that is recorded."""
    leader, role = status.leader, status.role
    if driver.leaderless:
        leader, role = None, UP
    elif not (driver.status_is_atomic and role):
        leader = node if role == "leader" else leader
        role = "leader" if leader == node else role or "follower"
    return NodeStatus(
        node=node,
        group=status.group or driver.group,
        role=role,
        leader=leader,
        term=status.term,
        commit_index=status.commit_index,
        last_applied=status.applied,
        last_index=status.last_index,
        # In a system that rolls back, replicas may temporarily have different states at the same position. So report
        # the digest only if the caller asked for it.
        digest=status.digest if digest or not driver.rolls_back else None,
    )


async def _reported(http: httpx.AsyncClient, driver: Driver, node: Node, nodes: Collection[int]) -> list[Status]:
    """Call the driver's `status` or `leader` method, whichever the most derived class defines."""
    kind = type(driver)
    name = next(name for base in kind.__mro__ for name in ("status", "leader") if name in vars(base))
    result = await ask(http, driver.status if name == "status" else driver.leader, node)
    if name == "leader":
        result = Status(leader=result)
    is_list = isinstance(result, list | tuple) and (result or driver.sharded or driver.status_is_atomic)
    statuses = list(result) if is_list else [result]
    for status in statuses:
        if not isinstance(status, Status):
            raise NoAnswer(f"{kind.__name__}.status returned {result!r:.100} instead of a seatrial.api.Status")
        # The built-in server can have members that were started outside the harness.
        if status.leader is not None and status.leader not in list(nodes) and not driver.status_is_atomic:
            raise NoAnswer(f"{kind.__name__}.{name} gave {status.leader!r:.100}, which is not the id of a node")
        numbers = (status.leader, status.term, status.applied, status.commit_index, status.last_index)
        texts = (status.role, status.digest, status.group)
        has_valid_numbers = all(_is_int64(number) for number in numbers if number is not None)
        has_valid_texts = all(_is_encodable_text(text) for text in texts if text is not None)
        if not (has_valid_numbers and has_valid_texts):
            raise NoAnswer(
                f"{kind.__name__}.status: the leader, the term and the positions must be integers of at most 63 bits, "
                f"and role, digest and group must be text; got {status!r:.300}"
            )
    return statuses


def _is_int64(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value.bit_length() <= 63


def _is_encodable_text(value: object) -> bool:
    return isinstance(value, str) and value == encodable(value)
