"""The coordinator of one transaction shard, which exists while this node leads the shard's Raft group.

Invariant: decisions are appended to the Raft log in the order made, and reach clients and participants only after they
are committed. A response that appends nothing uses a linearizable read, because the coordinator may have been deposed
without knowing it.

When leadership is lost, all waiting requests get NOT_COORDINATOR. The next coordinator finishes the commits and aborts
in progress, and restarts the full timeout of each open transaction.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Mapping
from typing import Any, Final, NamedTuple, Protocol

from msgspec.structs import replace

from seatrial.marks import reached
from seatrial.server.groups.proposals import Decisions
from seatrial.server.kafka import transaction_rules as rules
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.transaction_backend import Joined, Renewed
from seatrial.server.state.transactions import (
    ForgetTransaction,
    Pair,
    Participant,
    SaveTransaction,
    Transaction,
    TransactionsMachine,
    TransactionState,
    encode_command,
)

# How long a request waits for a commit or abort in progress. Asking the client to retry is the last resort, because
# kafkajs does not retry.
SETTLED_WAIT_S: Final = 0.5
CONFIRM_S: Final = 2.0  # timeout for a majority to confirm that this node still leads
RETRY_S: Final = 0.02  # initial backoff for resending a marker
RETRY_S_MAX: Final = 0.5  # maximum backoff
EXPIRY_CHECK_S: Final = 3600.0
EXPIRY_MS: Final = 7 * 24 * 3600 * 1000  # as Kafka's transactional.id.expiration.ms


class Ending(NamedTuple):
    """The outcome of a transaction, as sent to its participants."""

    producer: Pair
    number: int
    commits: bool
    coordinator_epoch: int


class TransactionLog(Protocol):
    """The methods of a Raft group that a coordinator calls. `Replica` implements this protocol."""

    def propose(self, data: bytes) -> asyncio.Future[Any]: ...

    def read_barrier(self) -> asyncio.Future[None]: ...


class Coordinator:
    """The coordinator of the transactions in one shard. It implements `TransactionCoordinator`.

    `new_producer_id` allocates a producer id, or returns None on failure. `tell` sends a transaction's outcome to one
    participant, and returns whether the participant acknowledged it.
    """

    def __init__(
        self,
        log: TransactionLog,
        machine: TransactionsMachine,
        loop: asyncio.AbstractEventLoop,
        *,
        epoch: int,
        wall_ms: Callable[[], int],
        new_producer_id: Callable[[], Coroutine[Any, Any, int | None]],
        tell: Callable[[Participant, Ending], Coroutine[Any, Any, bool]],
    ) -> None:
        self._log = log
        self._machine = machine
        self._loop = loop
        self._epoch = epoch
        self._wall_ms = wall_ms
        self._new_producer_id = new_producer_id
        self._tell = tell
        self._decided: dict[str, Transaction] = {}  # decisions that are not yet committed
        self._decisions = Decisions(log.propose, loop, self._committed)
        self._settled: dict[str, asyncio.Future[None]] = {}  # for ids with a commit or abort in progress
        self._timers: dict[str, asyncio.TimerHandle] = {}  # timeouts of open transactions
        self._tasks: set[asyncio.Task[None]] = set()
        self._closing: asyncio.Future[None] = loop.create_future()
        self._spare_id = -1  # an allocated but unused producer id
        self._expiry = loop.call_later(EXPIRY_CHECK_S, self.expire)
        for transactional_id, known in machine.transactions.items():
            self._follow(transactional_id, known)

    def close(self) -> None:
        """Stop coordinating, because leadership was lost."""
        self._decisions.close()
        self._closing.set_result(None)
        self._expiry.cancel()
        for timer in self._timers.values():
            timer.cancel()
        for task in self._tasks:
            task.cancel()

    # ---- producer requests -----------------------------------------------------------------------------------------

    async def begin_producer(self, transactional_id: str, own: Pair | None, timeout_ms: int) -> Renewed:
        await self._when_settled(transactional_id)
        if not await self._has_spare_id(transactional_id):
            return Renewed(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        known = self._known(transactional_id)
        decision = rules.begin_producer(known, own, timeout_ms, self._spare_id)
        return await self._renewed(transactional_id, decision)

    async def join(
        self, transactional_id: str, producer: Pair, wanted: Collection[Participant], *, may_add: bool
    ) -> Joined:
        known = await self._when_settled(transactional_id)
        decision = rules.join(known, producer, wanted, may_add=may_add)
        error = await self._carry_out(transactional_id, decision)
        # A decision made in the meantime may have ended the transaction that this producer joined.
        joined, now = decision.changed or known, self._known(transactional_id)
        if error or joined is None or now is None or now.number != joined.number or now.state != TransactionState.OPEN:
            return Joined(error or ErrorCode.CONCURRENT_TRANSACTIONS)
        return Joined(ErrorCode.NONE, now.number)

    async def end(self, transactional_id: str, producer: Pair, *, commits: bool, renews: bool) -> Renewed:
        await self._when_settled(transactional_id)
        if renews and not await self._has_spare_id(transactional_id):
            return Renewed(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        known = self._known(transactional_id)
        decision = rules.end(known, producer, commits=commits, renews=renews, new_id=self._spare_id)
        return await self._renewed(transactional_id, decision)

    async def known(self) -> Mapping[str, Transaction] | ErrorCode:
        return self._machine.transactions if await self._still_leads() else ErrorCode.NOT_COORDINATOR

    def expire(self) -> None:
        """Remove the transactional ids that have been idle for too long, and schedule the next check."""
        self._expiry.cancel()
        self._expiry = self._loop.call_later(EXPIRY_CHECK_S, self.expire)
        before_ms = self._wall_ms() - EXPIRY_MS
        for transactional_id, known in list(self._machine.transactions.items()):
            is_idle = known.state != TransactionState.OPEN and known.state not in rules.UNDER_WAY
            if is_idle and known.changed_ms < before_ms and transactional_id not in self._decided:
                command = ForgetTransaction(transactional_id, known.changed_ms)
                self._decisions.write(transactional_id, encode_command(command))

    # ---- deciding --------------------------------------------------------------------------------------------------

    def _known(self, transactional_id: str) -> Transaction | None:
        return self._decided.get(transactional_id) or self._machine.transactions.get(transactional_id)

    async def _when_settled(self, transactional_id: str) -> Transaction | None:
        """Return the transaction, after waiting briefly for a commit or abort in progress."""
        settled = self._settled.get(transactional_id)
        if settled is not None:
            await asyncio.wait((settled, self._closing), timeout=SETTLED_WAIT_S, return_when=asyncio.FIRST_COMPLETED)
        return self._known(transactional_id)

    async def _has_spare_id(self, transactional_id: str) -> bool:
        """Allocate a producer id in advance if the transactional id is new or has used up its epochs.

        Return False if an id is needed and cannot be allocated.
        """
        if self._spare_id < 0 and rules.needs_new_id(self._known(transactional_id)):
            new_id = await self._new_producer_id()
            if new_id is None:
                return False
            self._spare_id = new_id
        return True

    async def _renewed(self, transactional_id: str, decision: rules.Decision) -> Renewed:
        changed = decision.changed or self._known(transactional_id)
        error = await self._carry_out(transactional_id, decision)
        return Renewed(error) if error or changed is None else Renewed(ErrorCode.NONE, changed.producer)

    async def _carry_out(self, transactional_id: str, decision: rules.Decision) -> ErrorCode:
        """Replicate the state change that a request caused, and return the error code for the response.

        This waits until all pending changes to the transactional id are committed. If the request changed nothing, it
        also confirms that this node is still the leader.
        """
        if self._closing.done():
            return ErrorCode.NOT_COORDINATOR
        if decision.changed is not None:
            self._decide(transactional_id, decision.changed)
        written = self._decisions.under_way(transactional_id)
        if written is not None:
            await asyncio.wait((written, self._closing), return_when=asyncio.FIRST_COMPLETED)
            if not written.done():
                reached("a coordinator of transactions lost its lead while somebody waited for it")
                return ErrorCode.NOT_COORDINATOR
        if decision.changed is None and not await self._still_leads():
            return ErrorCode.NOT_COORDINATOR
        return decision.error

    async def _still_leads(self) -> bool:
        """Return whether this node was still the leader at the time of the call, using a linearizable read."""
        reading = self._log.read_barrier()
        await asyncio.wait((reading, self._closing), timeout=CONFIRM_S, return_when=asyncio.FIRST_COMPLETED)
        if not reading.done():
            reading.cancel()
            return False
        return reading.exception() is None and not self._closing.done()

    def _decide(self, transactional_id: str, changed: Transaction) -> None:
        before = self._known(transactional_id)
        now_ms = self._wall_ms()
        is_new = changed.state == TransactionState.OPEN and (before is None or before.number != changed.number)
        changed = replace(changed, changed_ms=now_ms, began_ms=now_ms if is_new else changed.began_ms)
        if changed.producer.producer_id == self._spare_id:
            self._spare_id = -1
        self._decided[transactional_id] = changed
        written = self._decisions.write(transactional_id, encode_command(SaveTransaction(transactional_id, changed)))
        if changed.state in rules.UNDER_WAY:
            self._settled[transactional_id] = self._loop.create_future()
            written.add_done_callback(lambda _: self._follow(transactional_id, changed))
        else:
            self._follow(transactional_id, changed)

    def _committed(self, transactional_id: str) -> None:
        """Drop the in-memory copy of the transactional id's pending state, once all its changes are committed."""
        self._decided.pop(transactional_id, None)

    # ---- timeouts and completion -----------------------------------------------------------------------------------

    def _follow(self, transactional_id: str, known: Transaction) -> None:
        """Start the background work that a transaction's state requires.

        An open transaction gets a timeout. A transaction that is being committed or aborted gets a task that sends the
        outcome to its participants.
        """
        if known.state == TransactionState.OPEN:
            if transactional_id not in self._timers:
                seconds = known.timeout_ms / 1000
                self._timers[transactional_id] = self._loop.call_later(seconds, self._time_is_up, transactional_id)
            return
        timer = self._timers.pop(transactional_id, None)
        if timer is not None:
            timer.cancel()
        if known.state in rules.UNDER_WAY and not self._closing.done():
            self._settled.setdefault(transactional_id, self._loop.create_future())
            task = self._loop.create_task(self._finish(transactional_id, known))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def _time_is_up(self, transactional_id: str) -> None:
        del self._timers[transactional_id]
        known = self._known(transactional_id)
        if known is not None and known.state == TransactionState.OPEN:
            reached("a transaction was aborted because its time was up")
            self._decide(transactional_id, rules.aborted(known, before=known.producer))

    async def _finish(self, transactional_id: str, known: Transaction) -> None:
        """Send the outcome to all participants, retrying indefinitely, and then mark the transaction complete."""
        assert known.markers is not None
        ending = Ending(known.markers, known.number, known.state == TransactionState.COMMITTING, self._epoch)
        await asyncio.gather(*(self._tell_surely(participant, ending) for participant in known.participants))
        self._decide(transactional_id, rules.done(known))
        self._settled.pop(transactional_id).set_result(None)

    async def _tell_surely(self, participant: Participant, ending: Ending) -> None:
        pause_s = RETRY_S
        while not await self._tell(participant, ending):
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, RETRY_S_MAX)
