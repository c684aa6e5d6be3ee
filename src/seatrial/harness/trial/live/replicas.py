"""The live checks of the replicas: while the clients are idle, they must reach the same index and state.

Invariant: if the replicas do not agree, the clients stay quiet, so that the checkers see the replicas as they are. If
there is not even a leader, they first show whether writes still succeed.
"""

from __future__ import annotations

import asyncio
from functools import partial
from itertools import chain
from typing import Final

from seatrial.checkers.stops import StopKind
from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.cluster.status import StatusByNode
from seatrial.harness.trial.live.audit import auditable
from seatrial.harness.trial.live.context import LAST_LOOK_S, RunContext
from seatrial.harness.trial.live.convergence import Difference, converged, have_unequal_indexes, newest_states
from seatrial.harness.trial.live.serving import require_writes
from seatrial.text.wording import node_names

BUSY_WAIT_S: Final = 3.0  # for replicas that other clients keep writing to
OVERDUE_NODE_S: Final = 8.0  # The extra time that a node gets after it has already exceeded its start timeout.
BUSY: Final = "other clients kept writing"


class Replicas:
    """The comparisons of one run. `were_busy` is whether other clients were writing during the last one."""

    def __init__(self, run: RunContext, *, has_other_clients: bool, are_compared: bool) -> None:
        self.were_busy = False
        self._run = run
        self._has_other_clients = has_other_clients
        self._are_compared = are_compared
        self._last_statuses: StatusByNode = {}

    def are_compared(self) -> bool:
        return self._are_compared

    def had_unequal_indexes(self) -> bool:
        return have_unequal_indexes(self._last_statuses)

    async def require_agreement(self) -> str | None:
        """Wait for the replicas to converge, and end the run if they do not."""
        run = self._run
        began_ns = run.collected.recorder.now_ns()
        difference = await self._difference()
        if difference is None:
            return None
        if self.were_busy:
            return BUSY
        self._note_wait_in_vain(began_ns)
        # In many systems, the final reads add to the log, which can free a stuck replica.
        run.poll.is_recording = difference.in_state
        try:
            if not auditable(run.workloads) and self._has_lost_its_leader():  # Registers are tried at the end.
                await self._try_the_load()
        finally:
            could_wait_longer = run.may_be_slow() and not difference.is_proven
            advice = f": the limit is {run.timeout:g} s, so {run.advice}" if could_wait_longer else ""
            run.collected.stop(
                StopKind.DIVERGED if difference.in_state else StopKind.NOT_CONVERGED,
                f"the replicas did not converge while the clients were idle after {run.last_fault()} "
                f"({difference.text}){advice}",
            )
        return None

    async def await_consensus(self, *, keeps_difference: bool) -> None:
        """Wait even after a violation, because reading a replica too early would produce false anomalies.

        With `keeps_difference`, a replica that stays behind is judged as it would be after an episode.
        """
        run, collected = self._run, self._run.collected
        run.announce("waiting for consensus")
        overdue = run.cluster.overdue_nodes()
        began_ns = collected.recorder.now_ns()
        timeout = run.timeout_for_statuses()
        try:
            await run.cluster.wait_for_consensus(OVERDUE_NODE_S if overdue else timeout)
        except DeadlineExceeded as error:
            self._note_wait_in_vain(began_ns)
            collected.write_off(overdue)
            kind = StopKind.NO_CONSENSUS
            if keeps_difference and not overdue and have_unequal_indexes(await self.statuses(digests=False)):
                kind, run.poll.is_recording = StopKind.NOT_CONVERGED, False
            collected.stop(kind, f"after the earlier wait, {error}" if timeout < run.timeout else str(error))

    async def record_last_statuses(self) -> None:
        """Record the last statuses. If the replicas do not converge, the checkers will see that these differ."""
        collected = self._run.collected
        timeout = LAST_LOOK_S if collected.is_ending else self._run.timeout_for_statuses()
        await self._compare(0 if collected.have_replicas_differed else timeout, requests_follow=False)

    async def record_unless_busy(self) -> str | None:
        """Record the last statuses of a cluster that other clients may be using."""
        difference = await self._difference_with_other_clients(requests_follow=False)
        return BUSY if difference and self.were_busy else None

    async def count_shards(self) -> int:
        statuses = await self.statuses(digests=False)
        groups = {status.group for status in chain.from_iterable(statuses.values())}
        return len(groups) if self._run.cluster.driver.sharded else 1

    async def statuses(self, *, digests: bool = True) -> StatusByNode:
        """Record and return every member's statuses."""
        nodes = self._run.cluster.membership.replicas
        statuses = await asyncio.gather(*(self._run.poll.ask(node, last=digests) for node in nodes))
        self._last_statuses = dict(zip(nodes, statuses, strict=True))
        return self._last_statuses

    def _has_lost_its_leader(self) -> bool:
        statuses = chain.from_iterable(self._last_statuses.values())
        return self._run.cluster.driver.tells_leader and all(status.role != "leader" for status in statuses)

    async def _try_the_load(self) -> None:
        """Let the idle clients send until a write succeeds, and record an outage if none does."""
        self._run.has_waited_for_replicas = False  # These writes need time to spread.
        shape = self._run.collected.shape
        shape.resume()
        shape.ease()
        try:
            await require_writes(self._run)
        finally:
            shape.hold()

    def _note_wait_in_vain(self, since_ns: int) -> None:
        """If the whole timeout has passed since this time, record that, and an outage if a node has given no status."""
        run = self._run
        has_waited = run.collected.recorder.now_ns() - since_ns >= run.timeout * 1e9
        run.has_waited_for_replicas |= has_waited
        silent = run.poll.silent_since(since_ns)
        if silent and has_waited and run.is_healed():
            run.note_outage(f"{node_names(silent)} gave no status within {run.timeout:g} s{run.after_last_fault()}")

    async def _difference(self) -> Difference | None:
        """Wait for the replicas to converge, and return how they still differ."""
        if self._has_other_clients:
            return await self._difference_with_other_clients()
        # Digests can be expensive, so they are requested only once the indexes agree.
        run, ask = self._run, partial(self.statuses, digests=False)
        difference = await converged(ask, run.outage_timeout)
        if difference and run.shortens_outages:
            if self._has_lost_its_leader():
                run.stop_if_wait_was_cut()
            else:  # A replica that lags is no outage of the cluster.
                difference = await converged(ask, run.timeout - run.outage_timeout)
        return await self._compare(0 if difference else run.timeout)

    async def _compare(self, timeout: float, *, requests_follow: bool = True) -> Difference | None:
        """Wait until the replicas have equal indexes and digests, and return how they still differ."""
        expects_digests = self._run.cluster.driver.gives_digests
        return await converged(self.statuses, timeout, requests_follow=requests_follow, expects_digests=expects_digests)

    async def _difference_with_other_clients(self, *, requests_follow: bool = True) -> Difference | None:
        """Like `_difference`, but give up soon if other clients keep writing, because the replicas may never agree."""
        wait = partial(self._compare, requests_follow=requests_follow)
        before = newest_states(await self.statuses())
        difference = await wait(min(BUSY_WAIT_S, self._run.timeout))
        self.were_busy = newest_states(self._last_statuses) != before
        if difference is None or self.were_busy:
            return difference
        return await wait(self._run.timeout - BUSY_WAIT_S)
