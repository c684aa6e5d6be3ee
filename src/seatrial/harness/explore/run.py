"""The steps that a run of a single node and a run of a cluster have in common."""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Collection, Coroutine
from dataclasses import replace
from functools import partial
from typing import Any, Final

from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.errors import DeadlineExceeded, NodeExited
from seatrial.harness.explore.bench import NODE, Bench
from seatrial.harness.explore.conversation import Conversation, NotCompleted
from seatrial.harness.explore.records import Harm, Injection, RecoverySymptom, Step
from seatrial.harness.explore.registers import Abilities, Registers
from seatrial.harness.trial.live.phases import endpoints_of
from seatrial.harness.workloads.base import Request, SetupFailed
from seatrial.harness.workloads.detect_protocol import find_dialect, with_http
from seatrial.history import OpType
from seatrial.inputs import plugins
from seatrial.lifetimes import cancellation

# The time to wait after a maintenance operation, which may continue in the background after it has responded.
SETTLE_S: Final = 0.05
WRITES_AFTER: Final = 3  # The number of requests to send after a maintenance operation or an injected error.
NEW_WRITES: Final = 2
WATCH_S: Final = 0.02


class Run(ABC):
    """One run of a bench's nodes, with at most one fault. `timeout` limits each wait for a node."""

    def __init__(
        self, bench: Bench, fault: Injection | None, timeout: float, steps: list[Step], omitted: Collection[int] = ()
    ) -> None:
        self.bench = bench
        self.cluster = bench.cluster
        self.fault = fault
        self.timeout = timeout
        self.omitted = frozenset(omitted)  # See `Injection.omitted`.
        self.symptoms: list[RecoverySymptom] = []
        self.stage = Harm.NO_START  # The kind of symptom to report if the current step fails.
        self.suspect = NODE  # The node whose log is most likely to explain a failure.
        self.talk = self.converse(steps)
        self.cluster.unexpected_exits.clear()

    def converse(self, steps: list[Step]) -> Conversation:
        workload = self.bench.subject.new_workload()
        if isinstance(workload, Registers):
            workload.omitted = self.omitted
        return Conversation(workload, endpoints_of(self.cluster), steps, self.bench.subject.seed)

    @abstractmethod
    async def is_over(self) -> bool:
        """Return whether the rest of the script can be skipped, because the node has reacted to the fault."""

    async def supervise(self, script: Coroutine[Any, Any, None]) -> None:
        """Run `script` until it ends, a node exits, or `is_over`. A failure before the fault becomes a symptom."""
        task = asyncio.ensure_future(script)
        try:
            while not (await asyncio.wait([task], timeout=WATCH_S))[0]:
                self.require_running()
                if await self.is_over():
                    return
            task.result()
            self.require_running()
        except (NotCompleted, NodeExited, DeadlineExceeded, SetupFailed) as error:
            if exited := self.bench.unexpected_exit():
                self.suspect = exited.node or self.suspect
            reason = f"{exited.who} {exited.how}" if exited else " ".join(str(error).partition("\n  | ")[0].split())
            if not await self.bench.victim():  # After the fault, a node may stop or reject requests.
                self.symptoms.append(RecoverySymptom(self.stage, (reason,), timed_out=exited is None))
        finally:
            await cancellation.cancel_or_abandon([task])

    def require_running(self) -> None:
        if exited := self.bench.unexpected_exit():
            raise exited

    async def set_up(self, *, recovering: bool) -> None:
        """Let the driver form the cluster, and run the workload's setup. Raises Refused or SetupFailed."""

        async def form() -> bool:
            if not self.cluster.driver.implements("form") or await self._attempt(self.cluster.form()):
                return True
            # After a crash, `form` may fail because it succeeded before. A node that serves a read is formed.
            reads = self.talk.workload.final(self.talk.endpoints) if recovering else ()
            return bool(reads) and await self.talk.succeeds(reads[0], scripted=False)

        await self.talk.until(form, self.timeout)
        await self.talk.workload.setup(self.talk.endpoints, timeout=self.timeout)

    async def maintain(self, operation: str, node: int) -> None:
        """Retry a maintenance operation until it succeeds or the fault has been injected. Raises Refused."""

        async def attempt() -> bool:
            return await self._attempt(self.cluster.maintain(operation, node)) or bool(await self.bench.victim())

        try:
            await self.talk.until(attempt, self.timeout)
        except NotCompleted as error:
            raise NotCompleted(f"the maintenance operation {operation} failed: {error}") from None

    async def _attempt(self, call: Awaitable[object]) -> bool:
        try:
            await call
        except NoAnswer as error:
            self.talk.last_error = str(error)
            return False
        return True

    async def detect_abilities(self) -> None:
        """Detect which protocol a running key-value store uses, and whether it supports long values and deletion.

        Raises Refused if a written value cannot be read back.
        """
        found = Abilities()
        if self.bench.subject.register_client() is None:
            found = Abilities(dialect=await find_dialect(with_http(self.talk.endpoints, "kv"), timeout=self.timeout))
        if obstacle := await self._obstacle_to(found):
            raise NotCompleted(f"a value that was written cannot be read back ({obstacle})")
        long_values = not await self._obstacle_to(replace(found, long_values=True))
        deletes = not await self._obstacle_to(replace(found, deletes=True))
        self.bench.learn(abilities=replace(found, long_values=long_values, deletes=deletes))

    async def _obstacle_to(self, wanted: Abilities) -> str:
        """Write a value and read it back. Return the reason if that fails."""
        subject = self.bench.subject
        talk = Conversation(Registers(subject.register_client(), wanted, subject.seed), self.talk.endpoints, [], 0)
        write = Request("write", "kv.probe", 0 if wanted.long_values else 1)
        try:
            await talk.read_everything(self.timeout)
            began = time.monotonic()
            if not (wanted.long_values or wanted.deletes):  # The node may serve reads before it accepts writes.
                await talk.until(partial(talk.succeeds, write), self.timeout)
            elif not await talk.succeeds(write):
                return talk.last_error
            self.bench.write_s = min(self.bench.write_s or self.timeout, time.monotonic() - began)
            if wanted.deletes and not await talk.succeeds(Request("delete", write.key)):
                return talk.last_error
            found = await talk.perform(Request("read", write.key))
        except plugins.BadExtension as error:
            if not wanted.long_values:
                raise
            return repr(error)
        finally:
            await talk.close()
        if found.type is not OpType.OK:
            return talk.last_error
        return "" if found.value == (None if wanted.deletes else write.value) else f"the read returned {found.value}"
