"""`cluster.members`, which changes the cluster's membership through the HTTP API as an operator would.

A request is sent to one node after another until it is committed. The call then waits for the change to complete,
unless `wait=False`. Repeating a request is harmless, because the server responds as it did the first time.

A rejection raises Refused with its `code`. A change that is committed but does not complete in time raises Unavailable,
which says what it is waiting for.

On any other system than the built-in server, `add`, `remove` and `replace` call the driver's `add_member` and
`remove_member` instead, and raise DeadlineExceeded if those do not succeed in time.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from typing import Any

import httpx

from seatrial.harness.cluster.driver import operations_lack, options_lack
from seatrial.harness.faults.base import start_again
from seatrial.harness.faults.membership import add_member, change_members
from seatrial.harness.scripted.errors import NotSupported, Refused, Unavailable
from seatrial.scenario.recording_cluster import RecordedCluster
from seatrial.scenario.retries import AttemptFailed, until_done

MEMBERS = "/api/v1/members"
TIMEOUT_S = 20.0
ATTEMPT_S = 3.0  # timeout of one attempt; a node that takes longer has no quorum
LOOK_AGAIN_S = 0.1
PASSING = frozenset({"NOT_LEADER"})  # error codes that go away once there is a leader


class Members:
    """The membership client of one cluster. Each method's `timeout` is in seconds."""

    def __init__(self, cluster: RecordedCluster) -> None:
        self._cluster = cluster
        self._has_api = cluster.driver.has_members_api
        self._http: Any = None

    async def status(self, *, via: int | None = None, timeout: float = TIMEOUT_S) -> dict[str, Any]:
        """Query the cluster's membership.

        Args:
            via: The node to send the request to. By default, the client chooses one.
            timeout: The time limit in seconds.

        Returns:
            The body of `GET /api/v1/members`: the members with their states, removed IDs and pending changes.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        return await self._ask("GET", MEMBERS, via=via, timeout=timeout)

    async def states(self, *, via: int | None = None) -> dict[int, str]:
        """Query each member's state.

        Args:
            via: The node to send the request to. By default, the client chooses one.

        Returns:
            "voter", "joining", "learner" or "leaving" for each node id.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        return _states(await self.status(via=via))

    async def add(
        self, *, learner: bool = False, wait: bool = True, via: int | None = None, timeout: float = TIMEOUT_S
    ) -> int:
        """Start a new node with empty storage and add it. It becomes a voter when it has caught up.

        On your own system, `add`, `remove` and `replace` use the operations `add_member` and `remove_member`, and
        ignore `wait` and `via`. A removed node is then stopped. The other methods require the built-in server.

        Args:
            learner: Keep the node as a learner until it is promoted.
            wait: Whether to wait until the change is complete.
            via: The node to send the request to. By default, the client chooses one.
            timeout: The time limit in seconds.

        Returns:
            The new node's id.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        if not self._has_api and not learner:
            return await self._add_through_driver(timeout)
        self._require_api()
        node, addresses = await self._cluster.new_node()
        body = {"node_id": node, "learner": learner, **addresses}
        await self._ask("POST", MEMBERS, body, via=via, timeout=timeout)
        self._cluster.member_came(node)
        if wait:
            state = "learner" if learner else "voter"
            await self._until({node: state}, f"addition of node {node} as a {state}", timeout)
        return node

    async def promote(
        self, node: int, *, wait: bool = True, via: int | None = None, timeout: float = TIMEOUT_S
    ) -> None:
        """Promote a learner to a voter.

        Args:
            node: The learner's id.
            wait: Whether to retry until the learner has caught up, and wait until it votes.
            via: The node to send the request to. By default, the client chooses one.
            timeout: The time limit in seconds.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        path = f"{MEMBERS}/{node}/promote"
        passing = PASSING | {"NOT_CAUGHT_UP"} if wait else PASSING
        await self._ask("POST", path, via=via, timeout=timeout, passing=passing)
        if wait:
            await self._until({node: "voter"}, f"promotion of node {node}", timeout)

    async def remove(self, node: int, *, wait: bool = True, via: int | None = None, timeout: float = TIMEOUT_S) -> None:
        """Move a node's replicas away and remove it from the cluster. Its process keeps running.

        Args:
            node: The node's id.
            wait: Whether to wait until the change is complete. If not, the node stays in `cluster.nodes`.
            via: The node to send the request to. By default, the client chooses one.
            timeout: The time limit in seconds.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        if not self._has_api:
            await self._remove_through_driver(node, timeout)
            return
        via = via or self._other_than(node)
        self._cluster._may_have_left.add(node)
        await self._ask("DELETE", f"{MEMBERS}/{node}", via=via, timeout=timeout)
        if wait:
            await self._until({node: None}, f"removal of node {node}", timeout)
            self._cluster.member_left(node)

    async def replace(self, node: int, *, wait: bool = True, via: int | None = None, timeout: float = TIMEOUT_S) -> int:
        """Start a new node that takes over all replicas of another node.

        Args:
            node: The id of the node to replace.
            wait: Whether to wait until the change is complete.
            via: The node to send the request to. By default, the client chooses one.
            timeout: The time limit in seconds.

        Returns:
            The new node's id.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        if not self._has_api:
            new = await self._add_through_driver(timeout)
            await self._remove_through_driver(node, timeout)
            return new
        new, addresses = await self._cluster.new_node()
        via = via or self._other_than(node)
        self._cluster._may_have_left.add(node)
        await self._ask("POST", f"{MEMBERS}/{node}/replace", {"node_id": new, **addresses}, via=via, timeout=timeout)
        self._cluster.member_came(new)
        if wait:
            await self._until({node: None, new: "voter"}, f"replacement of node {node} by node {new}", timeout)
            self._cluster.member_left(node)
        return new

    async def move(
        self,
        partition: str,
        *,
        add: tuple[int, ...] = (),
        remove: tuple[int, ...] = (),
        learners: tuple[int, ...] = (),
        wait: bool = True,
        via: int | None = None,
        timeout: float = TIMEOUT_S,
    ) -> None:
        """Change a partition's replicas. The nodes that are named must already be members of the cluster.

        Args:
            partition: The partition, such as "topic/0".
            add: The nodes that get a replica.
            remove: The nodes that lose their replica.
            learners: The nodes that hold a non-voting replica.
            wait: Whether to wait until the change is complete.
            via: The node to send the request to. By default, the client chooses one.
            timeout: The time limit in seconds.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        path = f"/api/v1/raft/groups/{partition}/members"
        body = {"add": add, "remove": remove, "learners": learners}
        await self._ask("POST", path, body, via=via, timeout=timeout)
        if wait:
            await self._until({}, f"reassignment of {partition} ({body})", timeout, path)

    async def group(self, group: str, *, via: int, timeout: float = TIMEOUT_S) -> dict[str, Any]:
        """Query one node's view of a Raft group.

        Args:
            group: The name of a Raft group, such as "metadata" or "topic/0".
            via: The node to query.
            timeout: The time limit in seconds.

        Returns:
            The body of `GET /api/v1/raft/groups/{group}`, with the node's role, term, voters and learners.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        return await self._ask("GET", f"/api/v1/raft/groups/{group}", via=via, timeout=timeout)

    async def snapshot(
        self, group: str, *, via: int, keep_entries: int | None = None, timeout: float = TIMEOUT_S
    ) -> None:
        """Start a snapshot of the group on one node, which then truncates its log. This does not wait for it.

        Args:
            group: The name of a Raft group, such as "metadata" or "topic/0".
            via: The node that makes the snapshot.
            keep_entries: The number of entries to keep before the snapshot. None uses the node's default.
            timeout: The time limit in seconds.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        path = f"/api/v1/raft/groups/{group}/snapshot"
        parameters = None if keep_entries is None else {"keep": str(keep_entries)}
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout
        while not (await self._ask("POST", path, via=via, timeout=timeout, parameters=parameters))["made"]:
            if loop.time() >= deadline:
                raise Unavailable(f"node {via} is still saving another snapshot after {timeout:g} s", definite=True)
            await asyncio.sleep(LOOK_AGAIN_S)

    async def transfer(
        self, to: int, *, group: str = "metadata", wait: bool = True, timeout: float = TIMEOUT_S
    ) -> None:
        """Transfer a group's leadership.

        Args:
            to: The id of the new leader.
            group: The name of a Raft group, such as "metadata" or "topic/0".
            wait: Whether to repeat the transfer until that node leads.
            timeout: The time limit in seconds.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        self._require_api()
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout
        while True:
            leader = await self._cluster.wait_for_leader(max(0.1, deadline - loop.time()), group=group)
            if leader == to:
                return
            path = f"/api/v1/raft/groups/{group}/transfer"
            left = max(0.1, deadline - loop.time())
            try:
                await self._ask("POST", path, via=leader, timeout=left, parameters={"to": str(to)}, retries=not wait)
            except Unavailable:
                if not wait or loop.time() >= deadline:
                    raise
            if not wait:
                return
            # A transfer can fail and leave the old leader in place, so repeat it.
            await asyncio.sleep(LOOK_AGAIN_S * 4)

    async def close(self) -> None:
        """Close the HTTP client."""
        if self._http is not None:
            http, self._http = self._http, None
            await http.aclose()

    # -- through the driver

    async def _add_through_driver(self, timeout: float) -> int:
        self._require_operations()
        node, _ = await self._cluster.new_node()
        await add_member(self._cluster, node, timeout)
        await start_again(self._cluster, [node])
        self._cluster.member_came(node)
        return node

    async def _remove_through_driver(self, node: int, timeout: float) -> None:
        self._require_operations()
        if node not in self._cluster.nodes:
            raise ValueError(f"node {node} is not a member; the members are {list(self._cluster.nodes)}")
        async with self._cluster._retiring(node):
            await change_members(self._cluster, "remove_member", node, timeout)

    def _require_operations(self) -> None:
        """A status is not required, because writes may show the leader."""
        driver = self._cluster.driver
        if reason := operations_lack(driver, "membership") or options_lack(driver, "membership"):
            raise NotSupported(reason)

    # -- requests

    async def _until(self, wanted: Mapping[int, str | None], what: str, timeout: float, path: str = MEMBERS) -> None:
        """Poll `path` until no replica is moving and the nodes have the `wanted` states, where None means removed.

        Without such states, `path` is that of a Raft group, which must have settled. `what` names the change.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout
        leaving = next((node for node, state in wanted.items() if state is None), None)
        while True:
            report = await self._ask("GET", path, via=leaving and self._other_than(leaving), timeout=timeout)
            is_done = all(_states(report).get(node) == wanted[node] for node in wanted) if wanted else report["settled"]
            if is_done and not report.get("moving"):
                return
            if loop.time() >= deadline:
                waits = json.dumps(report.get("waiting_for")) if report.get("waiting_for") else "an unreported step"
                raise Unavailable(
                    f"the {what} did not complete within {timeout:g} s; the cluster is waiting for {waits}",
                    definite=False,
                )
            await asyncio.sleep(LOOK_AGAIN_S)

    async def _ask(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        *,
        via: int | None,
        timeout: float,
        parameters: Mapping[str, str] | None = None,
        passing: frozenset[str] = PASSING,
        retries: bool = True,
    ) -> dict[str, Any]:
        self._require_api()
        if self._http is None:
            self._http = self._cluster.open_http()
        content = b"" if body is None else json.dumps(body).encode()
        headers = {"content-type": "application/json"}

        async def attempt(turn: int, seconds: float) -> dict[str, Any]:
            running = self._cluster.running() if via is None else (via,)
            if not running:
                raise AttemptFailed("no node is running", definite=True)
            node = running[turn % len(running)]
            try:
                async with asyncio.timeout(seconds):
                    url = self._cluster.http_url(node) + path
                    response = await self._http.request(
                        method, url, params=parameters, content=content, headers=headers
                    )
            except (TimeoutError, httpx.HTTPError) as error:
                raise AttemptFailed(f"node {node}: {type(error).__name__}: {error}", definite=False) from error
            answer: dict[str, Any] = response.json()
            if response.status_code < 300:
                return answer
            code = str(answer.get("code", ""))
            text = f"node {node}: HTTP {response.status_code} {code} {answer.get('error', '')}"
            text = text.replace("  ", " ").rstrip()
            if response.status_code >= 500 or code in passing:
                raise AttemptFailed(text, definite=answer.get("definite") is True)
            raise Refused(text, code=code)

        return await until_done(f"{method} {path}", attempt, timeout=timeout, attempt_s=ATTEMPT_S, retries=retries)

    def _other_than(self, node: int) -> int | None:
        """Return another running node to query, because a removed node may never learn of its removal."""
        return next((other for other in self._cluster.running() if other != node), None)

    def _require_api(self) -> None:
        if not self._has_api:
            raise NotSupported(
                f"{self._cluster.system} supports only add, remove and replace, without learners; use system builtin"
            )


def _states(report: Mapping[str, Any]) -> dict[int, str]:
    return {member["node_id"]: member["state"] for member in report["members"]}
