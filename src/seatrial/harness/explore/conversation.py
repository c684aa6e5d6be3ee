"""One sequential client of a workload, whose history continues across the incarnations of a node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from seatrial.checkers.base import Anomaly, Evidence, Validity, run_checkers
from seatrial.env import Rng
from seatrial.harness.explore.records import Step, Symptom
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Request, Workload
from seatrial.harness.workloads.http_outcomes import READ_ONLY
from seatrial.history import History, Op, OpType

RETRY_S = 0.02


class Refused(Exception):
    """The node did not complete a request before the deadline."""


class Undecided(Exception):
    """A checker could not decide whether the history is valid."""


class Conversation:
    """Sends the workload's requests and appends them to `steps`, which may hold those of earlier incarnations."""

    def __init__(
        self,
        workload: Workload,
        endpoint: Endpoint,
        steps: list[Step],
        position: Callable[[], Awaitable[int]],
        seed: int,
    ) -> None:
        self.workload = workload
        self.endpoints = [endpoint]
        self.last_error = "no response"
        self._steps = steps
        self._position = position
        self._rng = Rng(seed)
        self._clients: dict[int, Client] = {}
        self._reads: list[Step] = []
        self._generator = workload.generator(self._rng.child("generator"))
        for step in steps:  # Generators are deterministic, so this restores the state after the earlier steps.
            if step.scripted and (request := self._generator.next(0)) is not None:
                self._generator.completed(request, step.completion)

    async def close(self) -> None:
        await asyncio.gather(*(client.close() for client in self._clients.values()))

    async def advance(self) -> bool:
        """Send the next request of the workload, and return whether it succeeded."""
        request = self._generator.next(0)
        if request is None:
            return True
        completion = await self.perform(request)
        self._generator.completed(request, completion)
        return completion.type is OpType.OK

    async def perform(self, request: Request, *, scripted: bool = True) -> Completion:
        """Send one request. It is recorded as indeterminate if this call is cancelled."""
        number = 0 if scripted else self.workload.clients
        if number not in self._clients:
            rng = self._rng.child(f"client {number} after {len(self._steps)}")
            self._clients[number] = self.workload.client(self.endpoints, number, rng)
        # The reads of a check are judged once. In a later incarnation they would look like stale final reads.
        kept = scripted or request.f not in READ_ONLY
        steps, sent = (self._steps, await self._position()) if kept else (self._reads, 0)
        steps.append(Step(request, Completion(type=OpType.INFO, error="no response"), sent, sent, scripted))
        completion = await self._clients[number].perform(request)
        steps[-1] = Step(request, completion, sent, await self._position() if kept else 0, scripted)
        if completion.type is not OpType.OK:
            self.last_error = completion.error or completion.type.value
            await self._clients[number].reconnect()
        return completion

    async def read_everything(self, timeout: float) -> None:
        """Perform the workload's final reads. Raises Refused if one of them fails for `timeout` seconds."""
        for request in self.workload.final(self.endpoints):

            async def read(request: Request = request) -> bool:
                return (await self.perform(request, scripted=False)).type is OpType.OK

            await self.until(read, timeout)

    async def until(self, attempt: Callable[[], Awaitable[bool]], timeout: float) -> None:
        """Repeat an attempt until it succeeds. Raises Refused with the last error."""
        pause = RETRY_S
        try:
            async with asyncio.timeout(timeout):
                while not await attempt():
                    await asyncio.sleep(pause)
                    pause = min(pause * 1.5, 10 * RETRY_S)
        except TimeoutError:
            raise Refused(self.last_error) from None

    def check(self) -> list[Symptom]:
        """Run the workload's checkers, and return one symptom for each kind of anomaly. Raises Undecided."""
        evidence = Evidence(history=history_of([*self._steps, *self._reads]), nodes=(1,))
        verdicts = run_checkers(self.workload.checkers(), evidence)
        by_name: dict[str, list[Anomaly]] = {}
        for verdict in verdicts:
            for anomaly in verdict.anomalies:
                by_name.setdefault(anomaly.name, []).append(anomaly)
        # Before the first acknowledgement there is nothing to lose, and checkers report that as UNKNOWN.
        if not by_name and any(step.scripted and step.completion.type is OpType.OK for step in self._steps):
            for verdict in verdicts:
                if verdict.validity is Validity.UNKNOWN:
                    raise Undecided(f"{verdict.checker}: {verdict.reason}")
        return [
            Symptom(name, tuple(one.message for one in found), frozenset((one.key, *one.ops[:1]) for one in found))
            for name, found in by_name.items()
        ]


def history_of(steps: Sequence[Step]) -> History:
    """Return the steps as a history in which no two operations overlap."""
    history, client = History(), 0
    for request, completion, *_ in steps:
        for kind, value, error in (
            (OpType.INVOKE, request.value, None),
            (completion.type, completion.value, completion.error),
        ):
            index = len(history)
            op = Op(index=index, time_ns=index * 1_000_000, client=client, type=kind, f=request.f, key=request.key)
            history.append(replace(op, value=value, error=error, node=1))
        client += completion.type is OpType.INFO
    return history
