"""Sends a workload's requests in a fixed order, and keeps one history across the restarts of a node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace
from functools import partial

from seatrial.checkers.base import Anomaly, Evidence, Validity
from seatrial.env import Rng
from seatrial.harness.explore.records import RecoverySymptom, Step
from seatrial.harness.explore.registers import Registers
from seatrial.harness.trial.judge.checking import Checks
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Request, Workload
from seatrial.harness.workloads.http_outcomes import READ_ONLY
from seatrial.harness.workloads.user_workload import UserWorkload
from seatrial.history import History, Op, OpType
from seatrial.lifetimes import cancellation

RETRY_S = 0.02
_NO_RESPONSE = Completion(type=OpType.INFO, error="no response")


class NotCompleted(Exception):
    """The node did not complete a request before the deadline."""


class Undecided(Exception):
    """A checker could not decide whether the history is valid."""


class Conversation:
    """A sender of the workload's requests: one at a time, or in rounds if the workload has concurrent writers.

    Each request and its outcome are appended to `steps`, which may already hold requests from before a restart.
    """

    def __init__(self, workload: Workload, endpoints: Sequence[Endpoint], steps: list[Step], seed: int) -> None:
        self.workload = workload
        self.endpoints = self._all_endpoints = endpoints
        self.last_error = "no response"
        self.successes = self.failures = 0
        self._steps = steps
        # It returns the number of file operations that the node has performed so far.
        self.position: Callable[[], Awaitable[int]] = lambda: asyncio.sleep(0, 0)
        self._rng = Rng(seed)
        self._clients: dict[int, tuple[Client, int]] = {}  # Each client has a session number in the history.
        self._sessions = max((step.session for step in steps), default=0)
        self._reads: list[Step] = []
        # The clients of a built-in workload have different roles, so they take turns. A user-defined workload gets a
        # single client, because its clients might wait for each other.
        self._turns, self._turn = 1 if isinstance(workload, UserWorkload) else workload.clients, 0
        self._generator = workload.generator(self._rng.child("generator"))
        for step in steps:  # Replay the earlier steps to restore the generator's state. Generators are deterministic.
            if step.scripted and (request := self._generator.next(step.client)) is not None:
                self._generator.completed(request, step.completion)

    async def close(self) -> None:
        clients, self._clients = self._clients, {}
        await asyncio.gather(*(client.close() for client, _ in clients.values()))

    async def use(self, nodes: Collection[int]) -> None:
        """Send all further requests to these nodes, on new connections."""
        self.endpoints = [endpoint for endpoint in self._all_endpoints if endpoint.node in nodes]
        await self.close()

    async def advance(self) -> bool:
        """Send the next request or round of requests of the workload, and return whether all succeeded."""
        if not isinstance(self.workload, Registers) or self._turns == 1:
            return await self._send_next()
        requests = [asyncio.ensure_future(self._send_next()) for _ in range(self._turns)]
        try:
            return all(await asyncio.gather(*requests))
        finally:
            await cancellation.cancel_or_abandon(requests)

    async def _send_next(self) -> bool:
        client, self._turn = self._turn % self._turns, self._turn + 1
        request = self._generator.next(client)
        if request is None:
            return True
        completion = _NO_RESPONSE
        try:
            completion = await self.perform(request, client=client)
        finally:
            self._generator.completed(request, completion)
        return completion.type is OpType.OK

    async def write(self, count: int, timeout: float) -> None:
        """Send the workload's requests until `count` have succeeded. Raises Refused if none does for `timeout`."""
        for _ in range(count):
            await self.until(self.advance, timeout)

    async def perform(self, request: Request, *, client: int = 0, scripted: bool = True) -> Completion:
        """Send one request, and record it in the history. If this is cancelled, the outcome is recorded as unknown.

        Pass `scripted=False` for a request that belongs to a check. A separate client then sends it.
        """
        number = client if scripted else self.workload.clients
        if number not in self._clients:
            self._sessions += 1
            rng = self._rng.child(f"client {number} after {len(self._steps)} in session {self._sessions}")
            self._clients[number] = self.workload.client(self.endpoints, number, rng), self._sessions
        connection, session = self._clients[number]
        # Keep the reads of a check out of the lasting history. After the next restart, they would look like stale final
        # reads.
        kept = scripted or not _only_reads(request)
        steps, sent = (self._steps, await self.position()) if kept else (self._reads, 0)
        steps.append(step := Step(request, _NO_RESPONSE, sent, sent, scripted, number, session))
        index = len(steps) - 1
        completion = await connection.perform(request)
        steps[index] = step._replace(completion=completion, answered=await self.position() if kept else 0)
        if completion.type is not OpType.OK:
            self.last_error = completion.error or completion.type.value
            self.failures += 1
            await connection.reconnect()
        else:
            self.successes += 1
        return completion

    async def succeeds(self, request: Request, *, scripted: bool = True) -> bool:
        return (await self.perform(request, scripted=scripted)).type is OpType.OK

    async def read_everything(self, timeout: float) -> None:
        """Perform the workload's final reads. Raises Refused if one of them fails for `timeout` seconds."""
        for request in self.workload.final(self.endpoints):
            await self.until(partial(self.succeeds, request, scripted=False), timeout)

    async def await_service(self, timeout: float) -> None:
        """Wait until each node has served the first of its final reads. Raises Refused."""
        reads = [request for request in self.workload.final(self.endpoints) if _only_reads(request)]
        for request in {request.node: request for request in reversed(reads)}.values():
            await self.until(partial(self.succeeds, request, scripted=False), timeout)

    async def until(self, attempt: Callable[[], Awaitable[bool]], timeout: float) -> None:
        """Call `attempt` until it returns True. After `timeout` seconds, raise Refused with the last error."""
        pause = RETRY_S
        try:
            async with asyncio.timeout(timeout):
                while not await attempt():
                    await asyncio.sleep(pause)
                    pause = min(pause * 1.5, 10 * RETRY_S)
        except TimeoutError:
            raise NotCompleted(self.last_error) from None

    async def check(self, timeout: float) -> list[RecoverySymptom]:
        """Read back all data, run the workload's checkers, and return one `RecoverySymptom` for each kind of anomaly.

        Raises Refused if a read keeps failing for `timeout` seconds, or Undecided if a checker cannot reach a verdict.
        """
        self._reads.clear()
        await self.read_everything(timeout)
        nodes = tuple(endpoint.node for endpoint in self.endpoints)
        evidence = Evidence(history=history_of([*self._steps, *self._reads]), nodes=nodes)
        verdicts = Checks(Checks.of(None, [self.workload]).history).judge(evidence)
        by_name: dict[str, list[Anomaly]] = {}
        for verdict in verdicts:
            for anomaly in verdict.anomalies:
                by_name.setdefault(anomaly.name, []).append(anomaly)
        # An UNKNOWN verdict is harmless in two cases. Before the first acknowledged write, there is nothing to lose.
        # And a verdict with statistics means that the checker examined the history and only found it too short.
        if not by_name and any(step.scripted and step.ok for step in self._steps):
            for verdict in verdicts:
                if verdict.validity is Validity.UNKNOWN and not verdict.stats:
                    raise Undecided(f"{verdict.checker}: {verdict.reason}")
        return [
            RecoverySymptom(
                name, tuple(one.message for one in found), frozenset((one.key, *one.ops[:1]) for one in found)
            )
            for name, found in by_name.items()
        ]


def _only_reads(request: Request) -> bool:
    return request.f in READ_ONLY or request.f.startswith("final-")


def _by_key(step: Step) -> list[Step]:
    """Split a successful multi-key read into one read for each key. Return any other operation unchanged."""
    request, completion = step.request, step.completion
    if not request.keys or not step.ok:
        return [step]
    return [
        step._replace(request=Request(request.f, key), completion=replace(completion, value=value))
        for key, value in completion.value.items()
    ]


def history_of(steps: Sequence[Step]) -> History:
    """Return the steps as a history in which no two operations overlap."""
    history = History()
    clients: dict[int, int] = {}
    for number, step in enumerate(part for whole in steps for part in _by_key(whole)):
        request, completion, client = step.request, step.completion, clients.setdefault(step.session, number)
        for kind, value, error in (
            (OpType.INVOKE, request.value, None),
            (completion.type, completion.value, completion.error),
        ):
            index = len(history)
            op = Op(index=index, time_ns=index * 1_000_000, client=client, type=kind, f=request.f, key=request.key)
            history.append(replace(op, value=value, error=error, node=completion.node or request.node))
        if completion.type is OpType.INFO:
            del clients[step.session]
    return history
