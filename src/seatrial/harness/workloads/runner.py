"""Runs a workload's clients against a cluster and records everything they do.

Each client waits for a response before it sends the next request, and does not catch up if it falls behind. A stalled
cluster therefore causes fewer operations, not more slow ones (coordinated omission), although `arrivals` makes up for
some of them. Measure a stall by the gap between acknowledgements, not by latency percentiles.

Invariant: the event loop is never blocked, a client has one operation at a time, every wait has a deadline, and every
invocation gets a completion, which is `info` if the outcome is unknown.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from seatrial.env import RealClock, Rng
from seatrial.harness.workloads.arrivals import STALLED_S, Arrivals
from seatrial.harness.workloads.base import Client, Completion, Converging, Endpoint, Generator, Request, Workload
from seatrial.harness.workloads.floods import Floods
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.load import LoadShape, PaddingClient
from seatrial.harness.workloads.reading_back import ReadingBack
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.resting import rest
from seatrial.harness.workloads.thinning import NOT_SENT, WriteThinning
from seatrial.history import Json, OpType
from seatrial.lifetimes.cancellation import cancel_and_wait

IDLE_S = 0.01
ERROR_PAUSE_MIN_S = 0.005
ERROR_PAUSE_MAX_S = 0.1
BACK_OFF_AFTER_S = 5.0  # of errors. Until then, requests also meet the first moments of a restart.
GRACE_S = 5.0  # The time that operations in flight get to finish at the end. It is longer than any client's timeout.
FINAL_CLIENTS_PER_NODE = (4, 24)  # minimum and maximum
FINAL_READS_PER_CLIENT = 40
FINAL_PAUSE_MAX_S = 1.0
QUIET_PAUSE_S = 1.0
QUIET_S_MAX = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class FinalOutcome:
    """The result of the reads at the end of a run.

    `complete` is the number of reads that succeeded. `missing` holds each of the other reads with its last error.
    `disagree` is whether two reads of one register returned different numbers, or a number and no value.
    """

    complete: int
    missing: tuple[tuple[Request, str], ...] = ()
    disagree: bool = False


async def run_workload(
    workload: Workload,
    endpoints: Sequence[Endpoint],
    *,
    record: Recorder,
    rng: Rng,
    stop: asyncio.Event,
    shape: LoadShape | None = None,
    value_size: int | None = None,
) -> None:
    """Run all clients of a workload until `stop` is set, then wait for the operations in flight.

    The workload must already be set up. `shape` varies the request rate, and `value_size` pads the written values to
    that many bytes.

    An exception in a client is a harness bug. The other clients are stopped and the exception is raised here.
    """
    shape = shape or LoadShape()
    load = _Load(workload, workload.generator(rng.child("generator")), record, stop, shape, value_size)
    clients = [workload.client(endpoints, number, rng.child(f"client {number}")) for number in range(workload.clients)]
    tasks = [asyncio.ensure_future(load.run_client(number, client)) for number, client in enumerate(clients)]
    if isinstance(workload, KvWorkload) and workload.has_spares and not workload.needs_quiet:
        arrivals = Arrivals(workload, endpoints, rng.child("spares"), load.perform)
        tasks.append(asyncio.ensure_future(arrivals.run(load.missed_rate, stop)))
        shape.handovers.listeners.append(arrivals.send_errand)
        if shape.floods:
            floods = Floods(workload, endpoints, rng.child("floods"), load.perform)
            tasks.append(asyncio.ensure_future(floods.run(shape, stop)))
    try:
        await _all_ended(tasks, load)
    finally:
        shape.handovers.listeners.clear()
        await cancel_and_wait(tasks)
        await asyncio.gather(*(client.close() for client in clients))
    for task in tasks:
        if not task.cancelled():
            task.result()


@dataclass
class _Load:
    """The running clients of one workload."""

    workload: Workload
    generator: Generator
    record: Recorder
    stop: asyncio.Event
    shape: LoadShape
    value_size: int | None

    def __post_init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._clients = self.workload.clients
        self._interval_s = self._clients / self.workload.rate if self.workload.rate else 0.0
        # The generators of other workloads count on each request being sent.
        self._thinning = WriteThinning(self.shape, self._clients) if isinstance(self.workload, KvWorkload) else None
        self._waiting_since: dict[int, float] = {}  # by the index of each client that has a request in flight
        self._pausing: dict[int, asyncio.Task[Any] | None] = {}  # by the index of each client between two requests

    def end_pauses(self) -> None:
        """End the clients that only wait for their next turn, because an idle cluster costs time too."""
        for task in filter(None, self._pausing.values()):
            task.cancel()

    async def perform(self, client: Client, request: Request, logical: int | None = None) -> Completion:
        """Perform a request, and record it under the client number `logical`, or a new one."""
        padded = client if self.value_size is None else PaddingClient(client, self.value_size)
        return await attempt(padded, request, self.record, self.record.new_client() if logical is None else logical)

    def missed_rate(self) -> float:
        """Return the requests per second that spare clients should send, because the others wait for responses."""
        now = self._now()
        if self.shape.is_quiet(now) or self.shape.is_eased:
            return 0.0
        if isinstance(self.workload, KvWorkload) and self.workload.registers.only_writes:
            return 0.0  # The clients already send as fast as the system answers.
        stalled = sum(now - since >= STALLED_S for since in self._waiting_since.values())
        interval_s = self.shape.interval(self._interval_s, now)  # between two requests of one client
        missed = stalled / max(interval_s, IDLE_S)  # The lower limit prevents a division by zero.
        return missed * self.shape.spare_share(now)

    def _is_silent(self, number: int, now: float) -> bool:
        """Return whether a client must send nothing now, because the load is paused or reduced."""
        has_equal_clients = isinstance(self.workload, KvWorkload)  # Only interchangeable clients can be left out.
        return self.shape.is_quiet(now) or (has_equal_clients and self.shape.sits_out(number, self._clients))

    async def _await_turn(self, number: int, unanswered: Request) -> None:
        """Wait for the client's turn if the load is eased. One whose writes thin out goes on reading instead."""
        if self._thinning and unanswered.f != "read":
            return
        while self.shape.must_wait(number, self._clients, self._now()) and not self.stop.is_set():
            await asyncio.sleep(IDLE_S)

    async def run_client(self, number: int, client: Client) -> None:
        shape, generator = self.shape, self.generator
        logical = self.record.new_client()  # The client's number in the history.
        offset_s = self._interval_s * number / self._clients  # Stagger the clients over one interval.
        due = self._now() + offset_s
        errors, failing_since = 0, 0.0
        is_connected = False
        while True:
            is_urgent = isinstance(generator, ReadingBack) and generator.is_urgent(number)
            self._pausing[number] = asyncio.current_task()
            await asyncio.sleep(0 if is_urgent else max(due - self._now(), _pause_s(errors)))
            del self._pausing[number]
            if self.stop.is_set():
                return
            now = self._now()
            # The clients of other workloads may hold locks or partitions by their connections.
            if shape.must_disconnect and is_connected and isinstance(self.workload, KvWorkload):
                logical, is_connected = self.record.new_client(), False
                await client.reconnect()  # It connects again only for its next request.
                continue
            if self._is_silent(number, now):
                await shape.wait_while_quiet()
                due = self._now() + shape.interval(offset_s, self._now())
                continue
            due = max(due + shape.interval(self._interval_s, now), now)
            request = generator.next(number)
            if request is None:
                await asyncio.sleep(IDLE_S)
                continue
            failing_since = failing_since if errors else now
            pause_s = self._thinning.pause_instead_of(number, request, now) if self._thinning else None
            if pause_s is not None:
                generator.completed(request, NOT_SENT)
                errors += 1
                due = max(due, now + pause_s + _pause_s(errors))
                continue
            self._waiting_since[number] = now
            is_connected = True
            completion = await self.perform(client, shape.direct(request, number), logical)
            del self._waiting_since[number]
            generator.completed(request, completion)
            if self._thinning:
                self._thinning.note(number, request, completion, self._now() - now)
            errors = 0 if completion.type is OpType.OK else errors + 1
            if completion.type is OpType.INFO:
                logical = self.record.new_client()
                await client.reconnect()
                await self._await_turn(number, request)
            if errors and self._now() - failing_since >= BACK_OFF_AFTER_S:
                await shape.back_off()


async def _all_ended(tasks: Sequence[asyncio.Task[None]], load: _Load) -> None:
    """Wait until all tasks have finished or one has raised, but at most `GRACE_S` seconds after the load's stop."""

    async def grace() -> None:
        await load.stop.wait()
        load.shape.wake()
        if load.shape.stops_at_once:
            load.end_pauses()
        await asyncio.sleep(GRACE_S)

    watch = asyncio.ensure_future(grace())
    pending: set[asyncio.Task[None]] = set(tasks)
    try:
        while pending and not watch.done():
            done, _ = await asyncio.wait({*pending, watch}, return_when=asyncio.FIRST_COMPLETED)
            pending -= done
            if any(task.exception() for task in done if not task.cancelled()):
                return
    finally:
        watch.cancel()


def _pause_s(errors: int) -> float:
    """Return the seconds to wait after `errors` consecutive errors.

    The backoff is short, so that the client finds a new leader quickly.
    """
    return min(ERROR_PAUSE_MIN_S * 2 ** min(errors - 1, 10), ERROR_PAUSE_MAX_S) if errors else 0.0


async def run_one(
    workload: Workload, endpoints: Sequence[Endpoint], request: Request, *, record: Recorder, rng: Rng
) -> Completion:
    """Send one request from a new client, and record it."""
    client = workload.client(endpoints, workload.clients, rng)
    try:
        return await attempt(client, request, record, record.new_client())
    finally:
        await client.close()


async def attempt(client: Client, request: Request, record: Recorder, logical: int) -> Completion:
    """Perform one request, and record it in the history under the client number `logical`.

    A completion is always recorded. If the client raises, the completion is `info` and the exception propagates.
    """
    keyed = (
        [(record.new_client(), key, replace(request, key=key, keys=())) for key in request.keys]
        if request.keys
        else [(logical, "", request)]
    )
    for number, _, one in keyed:
        record.invoke(number, one)
    completion = Completion(type=OpType.INFO, error="cut off: the run ended or the client failed")
    try:
        completion = await client.perform(request)
    finally:
        for number, key, _ in keyed:
            answered = request.keys and completion.type is OpType.OK
            record.complete(number, replace(completion, value=completion.value[key]) if answered else completion)
    return completion


async def run_final(
    workload: Workload,
    endpoints: Sequence[Endpoint],
    *,
    record: Recorder,
    rng: Rng,
    timeout: float,
    only: Sequence[Request] | None = None,
    convergence_timeout: float | None = None,
) -> FinalOutcome:
    """Perform the reads with which the workload ends, or `only` some of them, after all faults are healed.

    A failed read is retried. The retries stop once no read at all has succeeded for `timeout` seconds, so a slow host
    gets more time. The result lists the reads that never succeeded, because the checkers can prove less without them.

    If reads may be stale, the replicas first get up to `convergence_timeout` seconds to agree.
    """
    if only is None and isinstance(workload, Converging) and workload.needs_quiet:
        limit_s = convergence_timeout or QUIET_S_MAX
        probe = partial(_quiet_period, workload, workload.has_converged, endpoints, rng.child("quiet"))
        await rest(workload, endpoints, limit_s, probe)
    reads = _FinalReads(record, timeout)
    queues: dict[int | None, list[Request]] = {}
    for request in workload.final(endpoints) if only is None else only:
        queues.setdefault(request.node, []).append(request)
    total = sum(len(queue) for queue in queues.values())
    readers = [queue for queue in queues.values() for _ in range(_final_clients(len(queue)))]
    # Numbers from `clients` upward identify final readers.
    clients = [workload.client(endpoints, workload.clients + n, rng.child(f"final {n}")) for n in range(len(readers))]
    await asyncio.gather(*map(reads.perform_all, clients, readers))
    return FinalOutcome(complete=total - len(reads.missing), missing=tuple(reads.missing), disagree=reads.disagree)


async def _quiet_period(
    workload: Workload,
    has_converged: Callable[[str | None, Sequence[Json], float], bool],
    endpoints: Sequence[Endpoint],
    rng: Rng,
    limit_s: float,
) -> None:
    """Repeat the final reads, without recording them, until each key has converged or `limit_s` has passed."""
    now = asyncio.get_running_loop().time
    began, reads = now(), workload.final(endpoints)
    while reads and now() - began < limit_s:
        await asyncio.sleep(QUIET_PAUSE_S)
        record, waited_s = Recorder(RealClock()), now() - began
        outcome = await run_final(workload, endpoints, record=record, rng=rng, timeout=GRACE_S, only=reads)
        values: dict[str | None, list[Json]] = {}
        for op in record.history:
            if op.type is OpType.OK:
                values.setdefault(op.key, []).append(op.value)
        unanswered = {request.key for request, _ in outcome.missing}
        done = {key for key in values if key not in unanswered and has_converged(key, values[key], waited_s)}
        reads = [request for request in reads if request.key not in done]


def _final_clients(reads: int) -> int:
    least, most = FINAL_CLIENTS_PER_NODE
    return min(reads, max(least, min(most, reads // FINAL_READS_PER_CLIENT)))


class _FinalReads:
    """The final reads of several clients. They share one deadline, which each successful read restarts."""

    def __init__(self, record: Recorder, timeout: float) -> None:
        self.missing: list[tuple[Request, str]] = []
        self.disagree = False
        self._first_values: dict[str | None, int | None] = {}
        self._record = record
        self._timeout = timeout
        self._now = asyncio.get_running_loop().time
        self._deadline = self._now() + timeout

    async def perform_all(self, client: Client, queue: list[Request]) -> None:
        """Take reads from `queue`, which other clients share, until it is empty."""
        try:
            while queue:
                await self._perform(client, queue.pop(0))
        finally:
            await client.close()

    async def _perform(self, client: Client, request: Request) -> None:
        """Retry a read until it succeeds. At the deadline, add it to `missing` with its last error."""
        errors = 0
        last = "the time limit expired before the first attempt"
        while (left := self._deadline - self._now()) > 0:
            try:
                async with asyncio.timeout(left):
                    # Every attempt needs a new client number, because it may end as `info`.
                    completion = await attempt(client, request, self._record, self._record.new_client())
            except TimeoutError:
                last = f"the time limit expired during a request; the previous error was: {last}"
                continue
            if completion.type is OpType.OK:
                self._deadline = self._now() + self._timeout
                if isinstance(completion.value, int | None):
                    self.disagree |= self._first_values.setdefault(request.key, completion.value) != completion.value
                return
            errors += 1
            last = completion.error or completion.type.value
            await client.reconnect()
            await asyncio.sleep(min(_pause_s(errors) * errors, FINAL_PAUSE_MAX_S))
        self.missing.append((request, last))
