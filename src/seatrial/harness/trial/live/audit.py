"""Audits the recovery of a healed cluster: each node must accept a fresh value for each key, and show it.

Many systems accept writes only at their leader. So one node is enough for a key, unless the system has been seen to
accept writes at several nodes at the same time. Even then, a node that has never accepted one counts as read-only.

Invariant: the audit overwrites no key before its final reads, and its operations are not part of the history. The
checkers therefore see the state that the faults left behind.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from seatrial.checkers.recovery_audit import AuditRecord, StaleRead
from seatrial.env import Rng
from seatrial.harness.trial.judge.recovery import next_steps
from seatrial.harness.trial.live.retries import RetryCheck
from seatrial.harness.workloads.base import Client, Completion, Endpoint, Request, Workload
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import Json, OpType
from seatrial.lifetimes.cancellation import gather_or_cancel
from seatrial.text.wording import node_names

KEYS_MIN: Final = 24
KEYS_MAX: Final = 512
KEYS_PER_SHARD: Final = 8  # The owner of a key is unknown. A sample this large misses a shard with a chance of 0.03 %.
FAILED_WRITES_MAX: Final = 512
SPARE_KEYS: Final = 3
CLIENTS_PER_NODE: Final = 2
PAUSE_S_MIN: Final = 0.05
PAUSE_S_MAX: Final = 1.0
NAMED_KEYS_MAX: Final = 6

Outcomes = dict[Request, Completion]


def auditable(workloads: Iterable[Workload]) -> list[KvWorkload]:
    """Return the workloads whose recovery can be audited."""
    return [workload for workload in workloads if isinstance(workload, KvWorkload)]


def linearizable(workloads: Iterable[Workload]) -> list[KvWorkload]:
    """Return the workloads on registers whose reads may never be stale."""
    return [workload for workload in auditable(workloads) if not workload.needs_quiet]


async def audit_recovery(
    workloads: Iterable[Workload],
    endpoints: Sequence[Endpoint],
    *,
    rng: Rng,
    timeout: float,
    advise: Callable[[], str],
    shards: int,
    retries: RetryCheck | None = None,
    recorder: Recorder | None = None,
) -> AuditRecord:
    """Audit a sample of the keys in use, and then the failed writes, after the final reads. Raises BadExtension.

    Args:
        timeout: The seconds for which requests are repeated while none of them succeeds.
        advise: Returns the words that tell the user how to raise the timeout, if that could help.
        shards: The number of groups that the nodes report.
        retries: The retries between the episodes, whose results are added.
        recorder: A recorder for the audit's own operations.
    """
    audits = [Audit(one, endpoints, rng.child(one.name), timeout, advise, recorder) for one in auditable(workloads)]
    size = min(max(KEYS_MIN, KEYS_PER_SHARD * shards), KEYS_MAX)
    for audit in audits:
        await audit.check_keys_in_use(size)
        if audit.stale_reads or audit.refusals:
            break
    for audit in audits:
        if not any(one.stale_reads or one.refusals for one in audits):
            await audit.check_failed_writes()
    read_only = {node for audit in audits for node in audit.read_only if node is not None}
    stale_reads = [read for audit in audits for read in audit.stale_reads]
    return AuditRecord(
        keys=sum(audit.keys for audit in audits),
        requests=sum(audit.requests for audit in audits),
        unchecked_writes=sum(audit.unchecked_writes for audit in audits),
        stale_reads=stale_reads,
        refusals=[text for audit in audits for text in audit.refusals],
        read_only_nodes=sorted(read_only),
        acknowledged_by=sorted({node for audit in audits for node in audit.acknowledged_by if node is not None}),
        retries=None if retries is None else tuple(retries.observed),
        advice=advise(),
        events=tuple(recorder.history) if recorder and stale_reads else (),
    )


class Audit:
    """One audit of one workload. Its results are `stale_reads`, and a sentence in `refusals` for each failure."""

    def __init__(
        self,
        workload: KvWorkload,
        endpoints: Sequence[Endpoint],
        rng: Rng,
        timeout: float,
        advise: Callable[[], str],
        recorder: Recorder | None = None,
    ) -> None:
        self.stale_reads: list[StaleRead] = []
        self.refusals: list[str] = []
        self.read_only: set[int | None] = set()
        self.acknowledged_by: set[int | None] = set()  # after any redirects
        self.keys = 0
        self.requests = 0
        self.unchecked_writes = 0
        self._workload = workload
        self._registers = workload.registers
        self._endpoints = endpoints
        self._rng = rng
        self._timeout = timeout
        self._advise = advise
        self._recorder = recorder
        self._nodes = workload.addressed_nodes(endpoints)
        self._sent: defaultdict[str | None, list[Json]] = defaultdict(list)  # the fresh values of each key
        self._accepted: defaultdict[str | None, dict[int | None, Json]] = defaultdict(dict)  # by key and node
        self._was_redirected = False
        self._last_writer: int | None = None  # the node to which the last accepted write was sent
        self._clients: dict[tuple[int | None, int], Client] = {}

    async def check_keys_in_use(self, count: int) -> None:
        """Write up to `count` keys, each first through another node, and read them. Then write through the rest."""
        keys = self._registers.sample(count, self._rng)
        keys += self._spare_keys(len(self._nodes) - len(keys))
        self.keys = len(keys)
        try:
            await self._write_once(keys)
            if not self.refusals:
                await self._read_everywhere(keys)
            if not (self.refusals or self.stale_reads):
                await self._write_everywhere(self._keys_for_every_node(keys))
        finally:
            await self._close()

    async def check_failed_writes(self) -> None:
        """Repeat the writes that failed during the run, because a sample would miss a key that stays locked.

        The sample has shown that the system accepts writes. If it now refuses a new key too, then these further writes
        have filled a quota, and their refusals show no lock.
        """
        failed = self._registers.failed_writes()
        self.unchecked_writes = max(0, len(failed) - FAILED_WRITES_MAX)
        try:
            refused = await self._repeat_failed_writes(failed[self.unchecked_writes :])
            locked = await self._among_locked_keys(refused) if refused else {}
        finally:
            await self._close()
        self.unchecked_writes += len(refused) - len(locked)
        self._report_writes(locked)

    async def check_spare_keys(self) -> None:
        """Only write, to a few keys that the workload does not use. This may be done in the middle of a run."""
        try:
            await self._write_everywhere(self._spare_keys(SPARE_KEYS))
        finally:
            await self._close()

    async def check_any_write(self) -> None:
        """Write one spare key, through any node that accepts it."""
        try:
            await self._write_once(self._spare_keys(1))
        finally:
            await self._close()

    async def find_writers(self) -> None:
        """Send one write to each node that has not accepted any yet. This is done before the faults."""
        unknown = [node for node in self._nodes if node not in self._registers.writers]
        try:
            await self._send_all([Request("write", self._registers.spare_key(), node=node) for node in unknown])
        finally:
            await self._close()

    def _keys_for_every_node(self, keys: Sequence[str]) -> Sequence[str]:
        """If one leader serves all keys, a few of them show that the other nodes pass requests on to it."""
        passes_requests_on = self._workload.is_leader_only or self._was_redirected
        has_one_server = passes_requests_on and not self._workload.needs_quiet and len(keys) <= KEYS_MIN
        return keys[:SPARE_KEYS] if has_one_server and not self._registers.has_several_writers else keys

    def _spare_keys(self, count: int) -> list[str]:
        return [self._registers.spare_key() for _ in range(count)]

    async def _write_once(self, keys: Sequence[str]) -> None:
        self._report_writes(await self._write_anywhere(keys))

    async def _write_anywhere(self, keys: Sequence[str], *, starts_at_writer: bool = False) -> Outcomes:
        """Try one node after another for each key, until one accepts it. By default, each key starts at another."""
        starts = [self._nodes.index(self._last_writer) if starts_at_writer else place for place in range(len(keys))]

        def next_writes(_: Outcomes) -> list[Request]:
            return [
                Request("write", key, node=self._nodes[(start + len(self._sent[key])) % len(self._nodes)])
                for start, key in zip(starts, keys, strict=True)
                if not self._accepted[key]
            ]

        return await self._repeat(next_writes)

    async def _write_everywhere(self, keys: Sequence[str]) -> None:
        def next_writes(outcomes: Outcomes) -> list[Request]:
            accepted = self._accepted
            needs_all = self._has_several_writers(keys)
            writers = self._registers.writers
            self.read_only = set(self._nodes) - writers if needs_all else set()
            required = [node for node in self._nodes if node in writers] if needs_all else []
            writes = []
            for key in keys:
                nodes = required if outcomes and accepted[key] else self._nodes
                writes += [Request("write", key, node=node) for node in nodes if node not in accepted[key]]
            return writes

        self._report_writes(await self._repeat(next_writes))

    def _has_several_writers(self, keys: Iterable[str | None]) -> bool:
        return self._registers.has_several_writers or any(len(self._accepted[key]) > 1 for key in keys)

    async def _repeat_failed_writes(self, failed: Sequence[tuple[str, int | None]]) -> Outcomes:
        """Write each key through the node at which it failed, or through any node if only one need accept it."""
        writers = self._registers.writers if self._has_several_writers(list(self._accepted)) else set()
        writes = [Request("write", key, node=node) for key, node in failed if node in writers and node in self._nodes]
        refused = await self._repeat(lambda _: [one for one in writes if one.node not in self._accepted[one.key]])
        keys = list(dict.fromkeys(key for key, _ in failed))
        return refused | await self._write_anywhere(keys, starts_at_writer=True)

    async def _among_locked_keys(self, refused: Outcomes) -> Outcomes:
        """Return the refused writes that a new key would not share: it is accepted at their node, or at any node."""
        key = self._registers.spare_key()
        await self._send_all([Request("write", key, node=node) for node in self._nodes])
        takers = self._accepted[key]
        return {
            write: outcome
            for write, outcome in refused.items()
            if write.node in takers or (takers and not self._accepted[write.key])
        }

    async def _read_everywhere(self, keys: Sequence[str], *, may_rewrite: bool = True) -> None:
        everywhere = self._keys_for_every_node(keys)
        reads = self._workload.reads_of(everywhere, self._endpoints)
        reads += self._workload.one_read_of_each(keys[len(everywhere) :], self._endpoints)
        stale: Outcomes = {}

        def next_reads(outcomes: Outcomes) -> list[Request]:
            if not outcomes:
                return reads
            pending = {read: outcome for read, outcome in outcomes.items() if not self._is_fresh(read, outcome)}
            if not self._workload.needs_quiet:  # The first response must have the fresh value.
                stale.update(_answered(pending))
            return [read for read in reads if read in pending and read not in stale]

        left = await self._repeat(next_reads)
        stale.update(_answered(left))
        if unanswered := {read: outcome for read, outcome in left.items() if read not in stale}:
            self._refuse(f"{_nodes_of(unanswered)} answered no read", unanswered)
        # A write whose outcome was unknown may take effect even now, but only once.
        is_late = all(self._registers.may_take_effect(read.key, outcome.value) for read, outcome in stale.items())
        if stale and is_late and may_rewrite:
            await self._check_again(_keys_of(stale))
        else:
            first = {read.key: self._stale_read(read, outcome) for read, outcome in reversed(stale.items())}
            self.stale_reads += first.values()

    async def _check_again(self, keys: Sequence[str]) -> None:
        for key in keys:
            self._accepted[key].clear()
        await self._write_once(keys)
        if not self.refusals:
            await self._read_everywhere(keys, may_rewrite=False)

    def _is_fresh(self, read: Request, outcome: Completion) -> bool:
        return outcome.type is OpType.OK and outcome.value in self._sent[read.key]

    async def _repeat(self, next_requests: Callable[[Outcomes], list[Request]]) -> Outcomes:
        """Send the requests that follow from the latest outcomes until there are none, or they stop becoming fewer.

        Return the last outcomes of those that are left.
        """
        now = asyncio.get_running_loop().time
        outcomes: Outcomes = {}
        requests = next_requests(outcomes)
        fewest = len(requests)
        progress_at = now()
        while requests:
            is_last = now() - progress_at >= self._timeout
            outcomes |= await self._send_all(requests)
            requests = next_requests(outcomes)
            if len(requests) < fewest:
                fewest = len(requests)
                progress_at = now()
            elif is_last and outcomes.keys() >= set(requests):
                break
            else:
                await asyncio.sleep(min(max((now() - progress_at) / 3, PAUSE_S_MIN), PAUSE_S_MAX))
        return {request: outcomes[request] for request in requests}

    async def _send_all(self, requests: Sequence[Request]) -> Outcomes:
        """Send each request once. Of several equal reads, the outcome of one without a fresh value is returned."""
        outcomes: Outcomes = {}

        async def work(node: int | None, number: int, queue: list[Request]) -> None:
            while queue:
                request = queue.pop(0)
                outcome = await self._send(self._client(node, number), request)
                if request not in outcomes or self._is_fresh(request, outcomes[request]):
                    outcomes[request] = outcome

        works = []
        for node in self._nodes:
            queue = [request for request in requests if request.node == node]
            count = 1 if len(queue) <= SPARE_KEYS else CLIENTS_PER_NODE * len(self._endpoints) // len(self._nodes)
            works += [work(node, number, queue) for number in range(count)]
        await gather_or_cancel(works)
        return outcomes

    async def _send(self, client: Client, request: Request) -> Completion:
        """Perform a request. Each attempt at a write has a fresh value."""
        self.requests += 1
        if request.f == "write":
            request = Request("write", request.key, self._registers.fresh_value(), request.node)
            self._sent[request.key].append(request.value)
        outcome = await self._perform(client, request)
        if outcome.type is not OpType.OK:
            await client.reconnect()
        elif request.f == "write":
            self._accepted[request.key][request.node] = request.value
            self._registers.writers.add(request.node)
            self._last_writer = request.node
            self.acknowledged_by.add(outcome.node)
            self._was_redirected |= request.node is not None and outcome.node not in (None, request.node)
        return outcome

    async def _perform(self, client: Client, request: Request) -> Completion:
        if self._recorder is None:
            return await client.perform(request)
        number = self._recorder.new_client()
        self._recorder.invoke(number, request)
        outcome = await client.perform(request)
        self._recorder.complete(number, outcome)
        return outcome

    def _client(self, node: int | None, number: int) -> Client:
        if (node, number) not in self._clients:
            rng = self._rng.child(f"client {node} {number}")
            self._clients[node, number] = self._workload.client(self._endpoints, self._workload.clients + number, rng)
        return self._clients[node, number]

    async def _close(self) -> None:
        await asyncio.gather(*(client.close() for client in self._clients.values()))
        self._clients.clear()

    def _report_writes(self, refused: Outcomes) -> None:
        nowhere = {write: outcome for write, outcome in refused.items() if not self._accepted[write.key]}
        if nowhere:
            self._refuse("no node accepted a write", nowhere)
        elif refused:
            self._refuse(f"{_nodes_of(refused)} accepted no write", refused)

    def _refuse(self, what: str, refused: Outcomes) -> None:
        keys = _keys_of(refused)
        more = f" and {len(keys) - NAMED_KEYS_MAX} more" if len(keys) > NAMED_KEYS_MAX else ""
        error = " ".join(str(next(iter(refused.values())).error).split())[:120]
        self.refusals.append(
            f"{what} of {', '.join(keys[:NAMED_KEYS_MAX])}{more} for {self._timeout:g} s while no fault was active "
            f"(last error: {error}): {next_steps(self._advise())}"
        )

    def _stale_read(self, read: Request, outcome: Completion) -> StaleRead:
        writer, value = next(iter(self._accepted[read.key].items()))
        waited_s = self._timeout if self._workload.needs_quiet else 0
        return StaleRead(
            key=read.key, written=value, writer=writer, read=outcome.value, reader=read.node, waited_s=waited_s
        )


def _answered(outcomes: Outcomes) -> Outcomes:
    return {request: outcome for request, outcome in outcomes.items() if outcome.type is OpType.OK}


def _keys_of(requests: Iterable[Request]) -> list[str]:
    return list(dict.fromkeys(request.key or "" for request in requests))


def _nodes_of(requests: Iterable[Request]) -> str:
    return _named({request.node for request in requests})


def _named(nodes: Iterable[int | None]) -> str:
    known = sorted(node for node in nodes if node is not None)
    return node_names(known) if known else "the system"
