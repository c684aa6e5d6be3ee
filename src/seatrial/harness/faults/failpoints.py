"""The fault `failpoint`, for programs that were built with gofail, pingcap/failpoint or fail-rs.

Invariant: the libraries accept any name, so only a hit count or a line in the node's log is evidence. An exit without
the failpoint's own message in the log is a crash.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, aclosing, suppress
from typing import Annotated, Any, ClassVar, Final, Literal
from urllib.parse import quote

import httpx
import msgspec

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.driver import FAILPOINT_VARIABLES
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded, NodeExited
from seatrial.harness.faults.base import GIVE_UP_S, Effect, Fault, NoTarget, start_again
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.text.wording import node_names

REQUEST_S: Final = 10.0  # in addition to a sleep, during which the Go libraries hold the failpoint's lock
SURVEY_S: Final = 0.3  # how long hits are counted to find the failpoints that the workload reaches
SURVEYS_MAX: Final = 10


class Failpoint(Fault):
    """Make the targets panic, sleep or return a value at a failpoint, from its `nth` hit on."""

    needs: ClassVar[str] = "failpoints"
    point: Annotated[str, msgspec.Meta(pattern=r"^[^\s;=()\"\\]*$")] = ""  # by default, one is chosen at random
    action: Literal["panic", "sleep", "return"] = "panic"
    nth: Annotated[int, msgspec.Meta(ge=1, le=10**9)] = 1
    delay_ms: Annotated[int, msgspec.Meta(ge=1, le=30_000)] = 100
    value: bool | int | Annotated[str, msgspec.Meta(pattern=r"^[ !#-'*-:<?-\[\]-~]*$")] | None = None
    log: str = ""  # text that the node logs when it handles the returned value; the default is a string `value`
    at_start: bool = False  # restart the node with the failpoint set, which is the default without a port

    @classmethod
    def draw(cls, rng: Rng) -> dict[str, Any]:
        action, nth = rng.choice(("panic", "sleep")), rng.choice((1, 1, 3))
        return {"action": action, "nth": nth, "delay_ms": rng.choice((20, 200))}

    def unavailable(self, cluster: Cluster) -> str | None:
        if (system := cluster.driver.failpoints) is None or super().unavailable(cluster):
            return super().unavailable(cluster)
        if not (self.point or system.points or (system.library == "gofail" and system.port)):
            return f"{system.library} cannot list the failpoints: name them in `points`, or set the fault's `point`"
        if system.library == "pingcap" and self.action == "return" and (self.nth > 1 or not self.logged_text()):
            return "pingcap/failpoint cannot count or skip returns: omit `nth`, and set `log` or a string `value`"
        return None

    def logged_text(self) -> str:
        """Return the text by which the node's log shows that a value was returned, or an empty string."""
        return self.log or (self.value if self.action == "return" and isinstance(self.value, str) else "")

    async def inject(self, cluster: Cluster, nodes: tuple[int, ...], rng: Rng) -> AsyncGenerator[Effect, None]:
        effect = Effect(counted=Counter(hits=0))
        async with aclosing(cluster.open_http()) as http, AsyncExitStack() as stack:
            http.timeout = httpx.Timeout(REQUEST_S + self.delay_ms / 1e3)
            targets = [_Target(self, cluster, node, http, effect) for node in nodes]
            point = self.point or await targets[0].choose(rng)
            effect.description = f"{self.action} at the failpoint {point} on {node_names(nodes)}"
            effect.details["point"] = point
            cluster.may_exit.update(nodes)
            stack.callback(cluster.may_exit.subtract, nodes)
            stack.push_async_callback(start_again, cluster, nodes)
            for target in targets:
                if await target.enable(point):
                    stack.push_async_callback(target.disable, point)
            yield effect
        if not any(effect.counted.values()):
            effect.details.setdefault("note", f"no hit of {point} was observed: check its name and the workload")


class _NoResponse(NoTarget):
    """A request was sent, and may have taken effect."""


class _Target:
    """The failpoints of one node during one fault."""

    def __init__(self, fault: Failpoint, cluster: Cluster, node: int, http: httpx.AsyncClient, effect: Effect) -> None:
        self._fault, self._cluster, self._node, self._http, self._effect = fault, cluster, node, http, effect
        assert cluster.driver.failpoints is not None
        self._system = cluster.driver.failpoints
        self._has_counts = self._system.library == "gofail" and bool(self._system.port)
        self._at_start = fault.at_start or not self._system.port
        self._exits = cluster.exits_of(node)
        self._log_starts = {path: path.stat().st_size for path in cluster.log_files(node) if path.exists()}

    async def _request(self, method: str, name: str, body: str | None = None) -> str:
        address = self._cluster.addresses(self._node).address(self._system.port)
        url = f"http://{address}/{self._system.path.strip('/')}".rstrip("/") + f"/{quote(name)}"
        try:
            response = await self._http.request(method, url, content=body)
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            raise NoTarget(f"no connection to {url}: {str(error) or type(error).__name__}") from error
        except httpx.HTTPError as error:
            raise _NoResponse(f"no response from {url}: {str(error) or type(error).__name__}") from error
        if not response.is_success:
            raise NoTarget(f"{method} {url} returned HTTP status {response.status_code}: {response.text!r:.200}")
        return response.text

    async def _count(self, point: str) -> int:
        return int(await self._request("GET", f"{point}/count"))

    async def _listed(self) -> dict[str, str]:
        """Return gofail's failpoints with their current actions."""
        return dict(line.partition("=")[::2] for line in (await self._request("GET", "")).splitlines() if line)

    async def choose(self, rng: Rng) -> str:
        """Choose a failpoint: with gofail one that the node reaches now, and otherwise one that the driver names."""
        if not self._has_counts or (self._at_start and self._system.points):
            return rng.choice(self._system.points)
        listed = await self._listed()
        names = [name for name in self._system.points or listed if listed.get(name) == ""]
        if not names:
            raise NoTarget(f"node {self._node} has no unset failpoint among {', '.join(self._system.points or listed)}")
        await self._request("PUT", "failpoints", ";".join(f"{name}=off" for name in names))  # `off` only counts hits.
        try:
            for _ in range(SURVEYS_MAX):
                await asyncio.sleep(SURVEY_S)
                if reached := [name for name in names if await self._count(name)]:
                    self._effect.details["points_reached"] = f"{len(reached)} of {len(names)}"
                    return rng.choice(reached)
        finally:
            for name in names:
                await self._request("DELETE", name)
        raise NoTarget(f"node {self._node} reached none of its {len(names)} failpoints")

    def _terms(self, point: str) -> str:
        """Return the fault in the library's syntax."""
        fault, library = self._fault, self._system.library

        def call(action: str, argument: object) -> str:
            is_bare = library == "fail-rs" and isinstance(argument, str)
            return action if argument is None else f"{action}({argument if is_bare else json.dumps(argument)})"

        arguments = {"panic": _marker("panic", point), "sleep": fault.delay_ms, "return": fault.value}
        terms = call(fault.action, arguments[fault.action])
        # Without a counter, the second hit logs a line, which proves that the first hit performed the action.
        # pingcap/failpoint would give that hit's code no value, which a block that expects one does not survive.
        if fault.action != "panic" and not self._has_counts and (library, fault.action) != ("pingcap", "return"):
            terms = f"1*{terms}->1*{call('print', _marker('hit', point))}->{terms}"
        return terms if fault.nth == 1 else f"{fault.nth - 1}*off->{terms}"

    async def enable(self, point: str) -> bool:
        """Set the failpoint. Return False if the node is known not to have it."""
        cluster, node = self._cluster, self._node
        if self._has_counts and point not in (listed := await self._listed()):
            self._effect.details["note"] = unknown_name_message("failpoint", point, listed)
            return False
        if not self._at_start:
            try:
                await self._request("PUT", point, self._terms(point))
            except _NoResponse as error:  # The failpoint may have ended the node. `disable` finds out.
                self._effect.details["note"] = str(error)
            return True
        if cluster.node_state(node).state != "down":
            await cluster.kill(node)
        cluster.next_environment[node] = {FAILPOINT_VARIABLES[self._system.library][0]: f"{point}={self._terms(point)}"}
        with suppress(NodeExited, DeadlineExceeded):  # `disable` decides whether the failpoint explains an exit.
            await cluster.start(node)
        return True

    async def disable(self, point: str) -> None:
        """Collect the evidence and clear the failpoint. A node that may still have it set is left stopped."""
        cluster, node, counted = self._cluster, self._node, self._effect.counted
        is_clear, refusal = False, ""
        try:
            if self._has_counts:
                counted["hits"] += max(0, await self._count(point) - self._fault.nth + 1)
            if self._system.port:
                await self._request("DELETE", point)
                is_clear = True
        except (ClusterError, ValueError) as error:  # The node has exited or hangs, and is restarted below.
            refusal = str(error)
        await asyncio.sleep(GIVE_UP_S)
        parts = [(await asyncio.to_thread(path.read_bytes))[start:] for path, start in self._log_starts.items()]
        log = b"".join(parts).decode(errors="replace")
        text = self._fault.logged_text()
        panicked = _marker("panic", point) in log
        handled = bool(text) and text in log
        # gofail ignores the argument of `print`, and prints the name of the point.
        printed = _marker("hit", point) in log or f"failpoint print: {point}\n" in log
        counted.update(Counter(panics=panicked, logged_hits=handled or printed) + Counter())
        # A thread's panic may leave the process running, but not in a state in which it is expected to work.
        if (panicked or not is_clear) and cluster.node_state(node).state != "down":
            if refusal and not panicked:
                self._effect.details[f"node {node}"] = f"killed, because it did not clear the point: {refusal}"
            await cluster.kill(node)
        if panicked or handled:
            cluster.excuse_exits(node, self._exits)


def _marker(event: str, point: str) -> str:
    return f"seatrial {event} at [{point}]"
