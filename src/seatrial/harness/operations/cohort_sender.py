"""Sends the changes of a cohort, for several objects at a time, and records them in the history and in the log."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from seatrial.checkers.access import DECLARED_CHANGE
from seatrial.checkers.answers.http_fields import is_queued
from seatrial.checkers.answers.log import PREFIX, ChangeOutcome, Sent
from seatrial.checkers.answers.sequences import Step, Timing
from seatrial.harness.operations.cohort import Cohort, Member
from seatrial.harness.operations.operation_log import OperationLog, outcome_of
from seatrial.harness.operations.operation_requests import OperationRequests
from seatrial.harness.operations.queue_wait import QueueWait
from seatrial.harness.workloads.base import Client, Completion, Request
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.runner import attempt
from seatrial.history import OpType
from seatrial.lifetimes.cancellation import gather_or_cancel

WIDTH: Final = 8  # objects at a time
DRAWING_S_MAX: Final = 15.0  # A slow system gets fewer changes in each episode.
# A long sequence of costly changes ends once it has both this length and this time.
LONG_ENOUGH: Final = 24
LONG_ENOUGH_S: Final = 0.6
TIMEOUTS_PER_CLIENT_MAX: Final = 4  # in a row


@dataclass(slots=True)
class _Connection:
    """A client, and its number in the history."""

    client: Client
    number: int


@dataclass(eq=False)
class CohortSender:
    """The sender of the changes with one timing in one episode. It learns which nodes accept changes by then.

    Attributes:
        absent: The nodes that get no requests, such as those that a fault has stopped.
        on_response: Is called after each change.
        queue: The wait for each change that is answered with 202, if the sender can afford that.
    """

    cohort: Cohort
    requests: OperationRequests
    log: OperationLog
    new_client: Callable[[], Client]
    recorder: Recorder
    timing: Timing
    absent: Collection[int] = ()
    on_response: Callable[[], None] = lambda: None
    queue: QueueWait | None = None

    def __post_init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._deadline = self._now() + DRAWING_S_MAX
        self._nodes = [node for node in self.requests.nodes if node not in self.absent] or list(self.requests.nodes)
        self._accepting: set[int | None] = set()
        self._declining: set[int | None] = set()  # These have refused a change that another node then accepted.

    async def send(self, members: Sequence[Member]) -> None:
        remaining = iter(members)
        width = 1 if self.cohort.is_small and self.timing is Timing.BEFORE else WIDTH
        await gather_or_cancel(self._work(remaining) for _ in members[:width])

    async def _work(self, members: Iterator[Member]) -> None:
        pair = [_Connection(self.new_client(), self.recorder.new_client()) for _ in range(2)]
        timeouts = 0
        try:
            for member in members:
                timeouts = 0 if await self._change(member, pair) else timeouts + 1
                if timeouts >= (1 if self.cohort.is_small else TIMEOUTS_PER_CLIENT_MAX):
                    return
        finally:
            await asyncio.gather(*(connection.client.close() for connection in pair))

    async def _change(self, member: Member, pair: Sequence[_Connection]) -> bool:
        """Send the changes that are due for one object. Return false if one of them timed out."""
        began = self._now()
        # A recovered object keeps to one node. Otherwise, a lagging replica could make it differ from its twin.
        fixed_nodes = self._shuffled_nodes(member) if member.was_changed else None
        queued = ""  # the operation of the last change, if that was answered with 202
        for sent, batch in enumerate(self.cohort.batches(member, self.timing)):
            if not self.log.settings.declared[batch[0].operation].adds_read:
                await self._await_queue(member, queued)
                queued = ""
            deadline = self._deadline if sent < LONG_ENOUGH else began + LONG_ENOUGH_S
            if member.is_drawn and self._now() > deadline:
                member.put_back(batch)
                break
            member.was_changed = True
            for step in batch:
                self.log.add(Sent(member.key, step))
            sending = []
            for step, connection in zip(batch, pair, strict=False):
                nodes = fixed_nodes if fixed_nodes and not step.overlaps else self._shuffled_nodes(member)
                sending.append(self._send(member.key, step, connection, nodes, is_concurrent=len(batch) > 1))
            completions = [await sending[0]] if len(batch) == 1 else await asyncio.gather(*sending)
            for step, completion in zip(batch, completions, strict=True):
                self._note(member, step, completion)
                queued = step.operation if is_queued(completion.value) else queued
            if any(completion.timed_out for completion in completions):
                return False
        await self._await_queue(member, queued)
        return True

    async def _await_queue(self, member: Member, operation: str) -> None:
        if self.queue and operation:
            await self.queue.await_change(member.key, operation)

    def _note(self, member: Member, step: Step, completion: Completion) -> None:
        is_accepted = completion.type is OpType.OK
        if member.profile and self.timing is Timing.BEFORE:
            operation = self.requests.operations[DECLARED_CHANGE + step.operation]
            self.requests.choice.learn(member.profile, operation, is_accepted=is_accepted)
        self.on_response()

    def _shuffled_nodes(self, member: Member) -> list[int | None]:
        return member.rng.sample(self._nodes, len(self._nodes))

    async def _send(
        self, key: str, step: Step, connection: _Connection, nodes: Sequence[int | None], *, is_concurrent: bool
    ) -> Completion:
        """Send a change to the first node. If that may be a follower that accepts none, try the others."""
        nodes = sorted(nodes, key=self._declining.__contains__)
        log = partial(self.log.responded, key, step, is_concurrent=is_concurrent)
        declared, rejections = self.log.settings.declared[step.operation], []
        for tried, node in enumerate(nodes):
            request = Request(declared.f, PREFIX + key, step.arguments, node)
            completion = Completion(type=OpType.INFO, error="cancelled")
            try:
                completion = await attempt(connection.client, request, self.recorder, connection.number)
            finally:
                if completion.type is not OpType.FAIL:
                    log(completion)
            if outcome_of(completion) is ChangeOutcome.REJECTED:
                rejections.append(completion)
            if completion.type is OpType.INFO:
                connection.number = self.recorder.new_client()
            if completion.type is OpType.OK and declared.adds_read:  # Even a follower may serve it.
                break
            if completion.type is OpType.OK:
                self._accepting.add(node)
                self._declining.update(nodes[:tried])
            if completion.timed_out or node in self._accepting:
                break
        if completion.type is OpType.FAIL:  # Otherwise, only followers have rejected it.
            for rejection in rejections:
                log(rejection)
        return completion
