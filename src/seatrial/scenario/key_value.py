"""`cluster.kv`, the key-value client for tests. It records every operation in the history.

An operation is retried until its deadline, on the requested node or on each running node in turn. With `retries=False`
it is attempted once. A write with an unknown outcome is resent only if the system deduplicates it by session and
sequence number.

A user's system is reached through its own client. Its followers may reject a write in words that the client does not
know, so such a write is recorded with an unknown outcome, and then sent to the next node as a new operation.

If a fault may have lost a key's value, a write first reads the key, so that it does not hide the loss.

Invariant: when an operation raises, both the exception and the history say whether it definitely failed. Each client in
the history runs one operation at a time, so concurrent operations are recorded under different clients.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from seatrial.checkers.durability import QUIET_NS_MIN
from seatrial.checkers.weak_registers import LINEARIZABLE
from seatrial.env import Rng
from seatrial.harness.scripted.errors import NotSupported, OperationError, Refused, Unavailable
from seatrial.harness.scripted.run_records import recorded
from seatrial.harness.scripted.waiting import PAUSE_S, PAUSE_S_MAX, TIMEOUT_S
from seatrial.harness.trial.settings.resolver import register_level_of
from seatrial.harness.workloads.base import AGREEMENT_S, Request
from seatrial.harness.workloads.kv_client import MISMATCH
from seatrial.history import Json, OpType
from seatrial.scenario.key_value_protocols import ABSENT, PROTOCOLS, Consistency, KeyValueProtocol, Session
from seatrial.scenario.recording_cluster import RecordedCluster
from seatrial.scenario.retries import AttemptFailed, until_done
from seatrial.scenario.stored_values import json_in
from seatrial.scenario.system_client import Rejected, SystemClient

T = TypeVar("T")
ATTEMPT_S = 1.2  # timeout of one attempt when retrying
CONVERGENCE_S = 30.0  # A write's own time limit may be too short for replicas to agree.
STALE_READ = "stale-read"  # the operation name of stale reads, which the linearizability checker ignores
# One attempt. Its arguments are the HTTP client, the node and the timeout in seconds.
# It returns its result, and the node that served it.
Attempt = Callable[[Any, int, float], Awaitable[tuple[T, int]]]


@dataclass(slots=True)
class _Client:
    """The state of one sequential client: its id in the history, its session for deduplication and its HTTP client."""

    number: int
    session: str
    http: Any
    sequence: int = 0


class KeyValue:
    """A key-value client. Values are JSON, and a missing key reads as None.

    On a system other than the built-in server and etcd, it uses the client of the workload `kv`. That client gets an
    integer as it is, and any other value as JSON text.

    The keyword arguments and errors below apply to every operation.

    Args:
        via: The only node to use. By default, the client tries another running node after each failure.
        timeout: The seconds for all attempts together.
        retries: If false, there is one attempt, which gets the whole timeout.

    Raises:
        Unavailable: The operation did not complete in time. `definite` says whether it is known to have failed.
        Refused: The system rejected the operation.
    """

    def __init__(
        self,
        cluster: RecordedCluster,
        rng: Rng,
        *,
        via: int | None = None,
        one_client: bool = False,
        system_client: SystemClient | None = None,
    ) -> None:
        self._cluster = cluster
        self._system_client = system_client or SystemClient(cluster, cluster.open_http)
        self._protocol: KeyValueProtocol | None = PROTOCOLS.get(cluster.system)
        self._failed_node = 0  # the node of the last attempt that failed
        self._rng = rng
        self._via = via
        self._one_client = one_client
        self._idle: list[_Client] = []
        self._keys: dict[str, None] = {}
        self._confirmed: dict[str, int] = {}  # for each written key, the number of fault events before its last use
        self._unreadable: dict[str, str] = {}  # the error of each key that could not be read since a fault
        self._hidden: dict[str, str] = {}  # the same for the keys that were then overwritten
        self._settled: list[
            tuple[str, int]
        ] = []  # the times at which the replicas of a key were compared before a write
        self._clients: list[_Client] = []
        self._sessions: list[KeyValue] = []

    @property
    def group(self) -> str | None:
        """The name of the Raft group that holds the key-value store, to pass to `wait_for_leader`.

        It is None for systems other than the built-in server, which selects their default group.
        """
        return "kv" if self._cluster.system == "own" else None

    def session(self, via: int | None = None) -> KeyValue:
        """Return a view that acts as a single sequential client, for testing read-your-writes and monotonic reads.

        Args:
            via: The node to use if an operation names none.
        """
        rng = self._rng.child(f"session {len(self._sessions)}")
        made = KeyValue(self._cluster, rng, via=via, one_client=True, system_client=self._system_client)
        made._keys, made._confirmed = self._keys, self._confirmed
        made._unreadable, made._hidden, made._settled = self._unreadable, self._hidden, self._settled
        self._sessions.append(made)
        return made

    @property
    def keys(self) -> tuple[str, ...]:
        """Every key that was used through this client or its sessions."""
        return tuple(self._keys)

    async def put(
        self, key: str, value: Json, *, via: int | None = None, timeout: float = TIMEOUT_S, retries: bool = True
    ) -> None:
        """Set a key's value.

        Args:
            key: The key.
            value: Any JSON value except None.
            via: The only node to send the request to. By default, the client chooses one.
            timeout: The time limit in seconds for all attempts together.
            retries: Whether to retry after a failure.

        Raises:
            ValueError: The value is None.
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        if value is None:
            raise ValueError("cannot write None, which stands for an absent key; use delete")
        await self._write(key, value, via, timeout, retries)

    async def delete(
        self, key: str, *, via: int | None = None, timeout: float = TIMEOUT_S, retries: bool = True
    ) -> None:
        """Delete the key if it exists.

        Args:
            key: The key.
            via: The only node to send the request to. By default, the client chooses one.
            timeout: The time limit in seconds for all attempts together.
            retries: Whether to retry after a failure.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        await self._write(key, None, via, timeout, retries)

    async def get(
        self,
        key: str,
        *,
        via: int | None = None,
        consistency: Consistency = "linearizable",
        timeout: float = TIMEOUT_S,
        retries: bool = True,
    ) -> Json:
        """Read a key.

        Args:
            key: The key.
            via: The only node to send the request to. By default, the client chooses one.
            consistency: "linearizable", "lease" to read under the leader's lease if the system supports it, or "stale"
                to read whatever the node has.
            timeout: The time limit in seconds for all attempts together.
            retries: Whether to retry after a failure.

        Returns:
            The value, or None if the key does not exist.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        protocol = self._protocol
        if protocol is None:
            if consistency != "linearizable":
                raise NotSupported(f"the client of {self._cluster.system} has no {consistency} reads")
            await self._system_client.require("read")

        async def attempt(http: Any, node: int, seconds: float) -> tuple[Json, int]:
            if protocol is None:
                read = await self._system_client.perform(Request("read", key), node, seconds)
                return self._system_client.values.decode(key, read.value), read.node or node
            found = await protocol.read(http, self._cluster.http_url(node), key, consistency, seconds)
            return self._system_client.values.from_text(found.text), node

        request = Request(f=STALE_READ if consistency == "stale" else "read", key=key, node=self._at(via))
        return await self._perform(self._take(), request, attempt, timeout, retries)

    async def compare_and_set(
        self,
        key: str,
        old: Json,
        new: Json,
        *,
        via: int | None = None,
        timeout: float = TIMEOUT_S,
        retries: bool = True,
    ) -> bool:
        """Set a key only if it has the expected value.

        Args:
            key: The key.
            old: The expected value, or None if the key must not exist.
            new: The value to write.
            via: The only node to send the request to. By default, the client chooses one.
            timeout: The time limit in seconds for all attempts together.
            retries: Whether to retry after a failure.

        Returns:
            Whether the value was written.

        Raises:
            Unavailable: The operation did not complete in time.
            Refused: The system rejected the operation.
        """
        request = Request(f="cas", key=key, value=[recorded(old), recorded(new)], node=self._at(via))
        if (protocol := self._protocol) is None:
            stored = [self._system_client.values.encode(key, value) for value in (old, new)]
            return await self._change(request, stored, timeout, retries)
        client = self._take()
        session = self._next_session(client, protocol)
        seen: list[str] = []  # the expected version of the write in flight

        async def attempt(http: Any, node: int, seconds: float) -> tuple[bool, int]:
            nonlocal session
            base = self._cluster.http_url(node)
            if not seen:
                try:
                    found = await protocol.read(http, base, key, "linearizable", seconds)
                except AttemptFailed as error:
                    raise AttemptFailed(str(error), definite=True) from error  # nothing was written yet
                if json_in(found.text) != old:
                    return False, node
                seen.append(ABSENT if found.version is None else found.version)
            # Once sent, the write is only resent unchanged, because a new read could see its own effect.
            if await protocol.write(http, base, key, json.dumps(new), seen[0], session, seconds):
                return True, node
            # The store deduplicates by session and sequence number, so this mismatch means that no earlier attempt was
            # applied either.
            seen.clear()
            session = self._next_session(client, protocol)
            raise AttemptFailed("the key changed between the read and the write", definite=True)

        return await self._perform(client, request, attempt, timeout, retries)

    async def close(self) -> None:
        """Close all connections."""
        for client in self._clients:
            await client.http.aclose()
        for session in self._sessions:
            await session.close()
        self._clients.clear()
        self._idle.clear()

    async def _read_before_change(self, key: str, *, via: int | None, timeout: float, retries: bool) -> None:
        """Read a key if a fault has begun or ended since its last use. A node without a majority is not asked."""
        records, node = self._cluster.records, self._at(via)
        if key not in self._confirmed or self._confirmed[key] == len(records.faults) or not records.is_checked(key):
            return
        majority = self._cluster.connected_majority()
        if majority is None or (node is not None and node not in majority):
            return
        if not self._is_linearizable:
            await self._settle_before_change(key, max(timeout, CONVERGENCE_S))
            return
        # A node may accept writes but no reads. A test that forbids retries gets one attempt.
        for reader in dict.fromkeys([node, None] if retries else [node]):
            try:
                await self.get(key, via=reader, timeout=timeout, retries=retries)
                return
            except OperationError as error:  # The write may fail too, and then reports that.
                if retries:
                    self._unreadable[key] = str(error)

    async def _settle_before_change(self, key: str, timeout: float) -> None:
        """Compare the replicas of a weakly consistent key. While a fault is active, they may rightly differ."""
        records = self._cluster.records
        if any(event.type == "inject" for event in {event.id: event for event in records.faults}.values()):
            return
        await asyncio.sleep(QUIET_NS_MIN / 1e9)  # An earlier read would not count as final.
        try:
            await self._read_until_replicas_agree(key, asyncio.get_running_loop().time(), timeout)
        except OperationError as error:
            self._unreadable[key] = str(error)
        else:
            self._settled.append((key, records.now_ns()))

    @property
    def _is_linearizable(self) -> bool:
        return register_level_of(self._cluster.driver) in (None, LINEARIZABLE)

    async def _read_until_replicas_agree(self, key: str, began: float, timeout: float) -> None:
        """Read a key from each node until all have the same value, or the time is over. The checker judges that."""
        changes = (op for op in self._cluster.records.history if op.key == key and op.f in ("write", "delete"))
        last_written = [op.value for op in changes if op.type is OpType.OK][-1:]
        while True:
            waited_s = asyncio.get_running_loop().time() - began
            values = [recorded(await self.get(key, via=node, timeout=timeout)) for node in self._cluster.running()]
            do_agree = all(value == values[0] for value in values)
            # An earlier write may rightly win, but the replicas may also all still wait for the last one.
            is_final = values[:1] == last_written or waited_s >= AGREEMENT_S
            if (do_agree and is_final) or waited_s >= timeout:
                return
            await asyncio.sleep(PAUSE_S_MAX)

    async def _write(self, key: str, value: Json, via: int | None, timeout: float, retries: bool) -> None:
        """Set the key, or delete it if `value` is None."""
        await self._read_before_change(key, via=via, timeout=timeout, retries=retries)
        async with self._cluster.data_reach.watching_write():
            await self._send_write(key, value, via, timeout, retries)

    async def _send_write(self, key: str, value: Json, via: int | None, timeout: float, retries: bool) -> None:
        f, text = ("delete", None) if value is None else ("write", self._system_client.values.to_text(value))
        request = Request(f=f, key=key, value=recorded(value), node=self._at(via))
        if (protocol := self._protocol) is None:
            await self._write_until_accepted(request, self._system_client.values.encode(key, value), timeout, retries)
            return
        client = self._take()
        session = self._next_session(client, protocol)

        async def attempt(http: Any, node: int, seconds: float) -> tuple[bool, int]:
            return await protocol.write(http, self._cluster.http_url(node), key, text, None, session, seconds), node

        await self._perform(client, request, attempt, timeout, retries)

    # -- through the system's own client

    async def _write_until_accepted(self, request: Request, value: Json, timeout: float, retries: bool) -> None:
        now = asyncio.get_running_loop().time
        deadline = now() + timeout
        rejection = ""
        while True:
            try:
                await self._change(request, value, max(deadline - now(), PAUSE_S), retries)
                return
            except (Unavailable, Refused) as error:
                is_rejection = isinstance(error.__cause__, Rejected)
                if not (is_rejection and retries and now() + PAUSE_S < deadline):
                    if not rejection:
                        raise
                    cause = "" if is_rejection else f" ({rejection})"  # The last attempt may only have lacked time.
                    text = f"{error}; an earlier attempt may have taken effect{cause}"
                    raise Unavailable(text, definite=False) from error
                rejection = str(error.__cause__)
            await asyncio.sleep(PAUSE_S)

    async def _change(self, request: Request, value: Json, timeout: float, retries: bool) -> bool:
        """Perform a write, a deletion or a compare-and-set. The client gets `value` in place of the recorded one."""
        await self._system_client.require(request.f)

        async def attempt(http: Any, node: int, seconds: float) -> tuple[bool, int]:
            completion = await self._system_client.perform(replace(request, value=value), node, seconds)
            return completion.type is OpType.OK, completion.node or node

        return await self._perform(self._take(), request, attempt, timeout, retries)

    # -- retrying one operation

    async def _perform(
        self, client: _Client, request: Request, attempt: Attempt[T], timeout: float, retries: bool
    ) -> T:
        """Run an operation by calling `attempt`, record it in the history, and return its result."""
        key, fault_events = request.key or "", len(self._cluster.records.faults)
        self._keys[key] = None
        first = self._rng.integer(0, 1 << 20)
        is_read = request.f in ("read", STALE_READ)

        async def at_a_node(turn: int, seconds: float) -> tuple[T, int]:
            node = self._node(request.node, first + turn)
            try:
                return await attempt(client.http, node, seconds)
            except AttemptFailed as error:
                self._failed_node = node
                reason = str(error).removeprefix(f"node {node}: ")
                raise type(error)(f"node {node}: {reason}", definite=error.definite or is_read) from error
            except Refused as error:
                raise Refused(f"node {node}: {error}", code=error.code) from error

        what, again = f"{request.f} of {request.key}", is_read or bool(self._protocol and self._protocol.resends)
        try:
            with self._cluster.records.operation(client.number, request) as operation:
                result, node = await until_done(
                    what, at_a_node, timeout=timeout, attempt_s=ATTEMPT_S, retries=retries, again=again
                )
                if is_read or result:
                    operation.ok(recorded(result) if is_read else request.value, node=node)
                else:
                    operation.fail(MISMATCH, node=node)
                if not is_read or (request.f == "read" and key in self._confirmed):
                    self._confirmed[key] = fault_events
                    if (read_error := self._unreadable.pop(key, "")) and request.f in ("write", "delete"):
                        self._hidden[key] = read_error
                return result
        finally:
            self._give_back(client, operation.completion.type)

    def _node(self, pinned: int | None, turn: int) -> int:
        """Return `pinned` if the caller chose a node. Otherwise the attempts cycle through the running nodes."""
        if pinned is not None:
            return pinned
        running = self._cluster.running()
        if not running:
            raise AttemptFailed("no node is running", definite=True)
        if self._protocol is None:  # The client stays with a node that serves, because the others may all refuse.
            return next((node for node in running if node > self._failed_node), running[0])
        return running[turn % len(running)]

    def _at(self, via: int | None) -> int | None:
        return self._via if via is None else via

    # -- logical clients

    def _take(self) -> _Client:
        if self._idle:
            return self._idle.pop()
        if self._one_client and self._clients:
            raise ValueError("a session runs one operation at a time; await the previous one, or open another session")
        number = self._cluster.records.recorder.new_client()
        client = _Client(number, f"scenario-{self._rng.bytes(8).hex()}", self._cluster.open_http())
        self._clients.append(client)
        return client

    def _give_back(self, client: _Client, ended: OpType) -> None:
        if ended is OpType.INFO:  # After an unknown outcome, the client's number and session must not be reused.
            client.number = self._cluster.records.recorder.new_client()
            client.session, client.sequence = f"scenario-{self._rng.bytes(8).hex()}", 0
        self._idle.append(client)

    def _next_session(self, client: _Client, protocol: KeyValueProtocol) -> Session:
        if not protocol.resends:
            return None
        client.sequence += 1
        return client.session, client.sequence
