"""Simulated clients, which run one operation at a time, retry with sessions, and record the history.

An operation is `ok` if a node responded, `fail` if it definitely had no effect, and `info` otherwise. A write with a
session is retried until its deadline, and one without a session is never retried. Each client has its own RNG stream.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, TypeAlias

from seatrial.history import History, Op, OpType
from seatrial.sim.case import Load
from seatrial.sim.world import World
from seatrial.simtest.core.apply import Request
from seatrial.simtest.core.host import Host
from seatrial.simtest.core.machine import Command

RETRY_US: Final = 100_000  # an operation is resent to another node after this time
DEADLINE_US: Final = 1_000_000  # an operation times out after this time
BACK_OFF_US: Final = 20_000  # backoff after a node that knows no leader
ANYWHERE: Final = 0.15  # fraction of operations sent to a random node instead of the last successful one
SESSIONLESS: Final = 0.1  # fraction of writes without a session
VALUES_A_CLIENT: Final = 10_000_000  # each client writes values from its own range of this size, so all are unique


# One history event in a compact form: (time in µs, client, type, f, key, value, node).
Event: TypeAlias = tuple[int, int, OpType, str, int, int | None, int | None]


class Recorder:
    """The history of all clients' operations.

    As in Jepsen, a client continues under a new id after an operation with an unknown outcome (`info`).
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.events: list[Event] = []
        self.counts = {"ok": 0, "fail": 0, "info": 0}
        self.acknowledged: list[tuple[int, int, int]] = []  # (index of the entry, key, value) of each write
        self._next_number = 1

    def number(self) -> int:
        """Return an unused client number."""
        number = self._next_number
        self._next_number += 1
        return number

    def add(self, client: int, type_: OpType, f: str, key: int, value: int, node: int | None) -> None:
        self.events.append((self.world.now_us, client, type_, f, key, value or None, node))

    def history(self) -> History:
        return History(
            Op(index=index, time_ns=at_us * 1000, client=client, type=type_, f=f, key=str(key), value=value, node=node)
            for index, (at_us, client, type_, f, key, value, node) in enumerate(self.events)
        )


class Operation:
    """An operation in progress."""

    __slots__ = ("key", "reads", "repeatable", "request", "resend_us", "sent", "until_us", "value")

    def __init__(self, key: int, value: int, until_us: int) -> None:
        self.key = key
        self.value = value  # the value to write, or 0 for a read
        self.reads = value == 0
        self.until_us = until_us
        self.resend_us = 0
        self.repeatable = False
        self.sent = False
        self.request: Request | None = None


class Client:
    """A client that issues random operations sequentially, at its rate, until it is stopped."""

    def __init__(
        self,
        world: World,
        name: int,
        hosts: Mapping[int, Host],
        load: Load,
        recorder: Recorder,
        take: Callable[[], bool],
    ) -> None:
        self._world = world
        self._random = world.stream(f"client {name}").random
        self._hosts = hosts
        self._ids = sorted(hosts)
        self._load = load
        self._recorder = recorder
        self._take = take
        self._every_us = load.clients * 1e6 / load.rate if load.rate > 0 else 0.0
        self._number = recorder.number()
        self._session = name
        self._sequence = 0
        self._values = 0
        self._turns = 0
        self._asks = self._ids[name % len(self._ids)]
        self._operation: Operation | None = None
        self._next_us = 0.0
        self.stopped = self._every_us == 0
        if not self.stopped:
            self._next_us = self._random() * 2 * self._every_us
            self._come_back(int(self._next_us))

    def _turn(self, number: int) -> None:
        """Start the next operation, or retry or time out the current one, then schedule the next call.

        `number` identifies this scheduled call. The call is ignored if another one has been scheduled since.
        """
        if number != self._turns:
            return
        now = self._world.now_us
        operation = self._operation
        if operation is None:
            if self.stopped:
                return
            self._begin(now)
            operation = self._operation
            self._next_us = max(self._next_us, now - self._every_us) + self._random() * 2 * self._every_us
        elif now >= operation.until_us:
            self._end(operation, OpType.INFO if operation.sent and not operation.reads else OpType.FAIL, None, None)
            operation = None
        elif now >= operation.resend_us and (operation.repeatable or not operation.sent):
            self._send(operation)
            operation = self._operation
        due = int(self._next_us)
        if operation is not None and due <= now:
            due = operation.until_us if operation.sent and not operation.repeatable else operation.resend_us
            due = min(due, operation.until_us)
        self._come_back(due)

    def _come_back(self, time_us: int) -> None:
        """Schedule the client's next action at `time_us`, cancelling any action that was scheduled before."""
        self._turns += 1
        self._world.at(time_us, self._turn, self._turns)

    def _begin(self, now: int) -> None:
        if not self._take():
            self.stopped = True
            return
        self._values += 1
        value = self._session * VALUES_A_CLIENT + self._values
        random, load = self._random, self._load
        key = int(random() * load.keys)
        reads = random() < load.reads
        operation = self._operation = Operation(key, 0 if reads else value, now + DEADLINE_US)
        self._recorder.add(self._number, OpType.INVOKE, "read" if reads else "write", key, operation.value, None)
        data = b""
        operation.repeatable = reads or random() >= SESSIONLESS
        if not reads:
            self._sequence += 1
            sequence = self._sequence if operation.repeatable else 0
            data = Command(self._session, sequence, key, value).encode(load.payload_bytes)
        if random() < ANYWHERE:
            self._asks = self._any_node()
        operation.request = Request(key, data, self._answered, not operation.repeatable)
        self._send(operation)

    def _any_node(self) -> int:
        return self._ids[int(self._random() * len(self._ids))]

    def _send(self, operation: Operation) -> None:
        request = operation.request
        assert request is not None
        if operation.resend_us:
            self._asks = self._any_node()
        operation.resend_us = self._world.now_us + RETRY_US
        host = self._hosts[self._asks]
        if not host.up:
            return  # the node is down, so the connection is refused and nothing is sent
        operation.sent = True
        if operation.reads:
            host.read(request)
        else:
            host.submit(request)

    def _answered(self, request: Request, node_id: int, result: int | None) -> None:
        operation = self._operation
        if operation is None or operation.request is not request:
            return  # a late response to an earlier operation
        if result is None:
            # This attempt was rejected without effect, but an earlier one may still be in flight.
            operation.resend_us = self._world.now_us + BACK_OFF_US
            self._asks = self._any_node()
            if not operation.reads and not operation.repeatable:
                operation.sent = False
            return
        self._asks = self._hosts[node_id].core.leader or node_id
        self._end(operation, OpType.OK, result, node_id)

    def _end(self, operation: Operation, type_: OpType, result: int | None, node: int | None) -> None:
        self._operation = None
        recorder = self._recorder
        recorder.counts[type_._value_] += 1  # `_value_` avoids the cost of the `value` property
        value = operation.value
        if result is not None:
            if operation.reads:
                value = result
            else:
                recorder.acknowledged.append((result, operation.key, operation.value))
        f = "read" if operation.reads else "write"
        recorder.add(self._number, type_, f, operation.key, value, node)
        if type_ is OpType.INFO:
            self._number = recorder.number()
        if self._next_us <= self._world.now_us:
            self._come_back(self._world.now_us)

    def stop(self) -> None:
        """Stop issuing operations. The current one ends by its deadline."""
        self.stopped = True

    @property
    def is_idle(self) -> bool:
        return self._operation is None
