"""Maelstrom's workloads. Their clients come from the driver of a Maelstrom program, or from `--client`."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Generator, Sequence
from typing import Any, ClassVar, Final

from seatrial.checkers.eventual import BROADCAST, EventualCounter, SetFull
from seatrial.checkers.gossip import COMMIT, AfterQuiet, Broadcasts, Echoes, LogWithCommits
from seatrial.checkers.registry import by_model
from seatrial.checkers.txn.ops import READ, TRANSACTION, identity
from seatrial.env import Rng
from seatrial.harness.workloads.base import AGREEMENT_S, Completion, Request
from seatrial.harness.workloads.list_append import Txn
from seatrial.harness.workloads.user_client import Client
from seatrial.harness.workloads.user_workload import EveryNodeWorkload, Workload, integer
from seatrial.history import Json, OpType

Requests = Generator[Request, Completion, None]
ACTIVE_KEYS: Final = 4
WRITES_PER_KEY: Final = 32


class Echo(EveryNodeWorkload):
    """Its client has `echo(key, payload)`."""

    name, methods, checkers = "echo", ("echo",), (Echoes(),)

    def requests(self, rng: Rng) -> Requests:
        while True:
            yield Request("echo", value=f"Please echo {rng.integer(0, 1 << 30)}")


class UniqueIds(EveryNodeWorkload):
    """Its client has `generate(key)`."""

    name, methods, checkers = "unique-ids", ("generate",), ("unique-ids",)

    def requests(self, rng: Rng) -> Requests:
        while True:
            yield Request("generate")


class GrowingSet(EveryNodeWorkload):
    """Its client has `add(key, element)` and `read(key)`, which may be stale."""

    name, needs_quiet = "g-set", True
    methods: ClassVar[Sequence[str]] = ("add", "read")
    checkers: ClassVar[Sequence[Any]] = (AfterQuiet(SetFull()),)

    def __init__(self) -> None:
        self._numbers = itertools.count()
        self._acknowledged: list[int] = []

    def requests(self, rng: Rng) -> Requests:
        while True:
            if rng.chance(0.5):
                yield Request("read")
            elif (yield (addition := Request(self.methods[0], value=self._value(rng)))).type is OpType.OK:
                self._acknowledged.append(addition.value)

    def _value(self, rng: Rng) -> int:
        return next(self._numbers)

    def final(self) -> Sequence[Request]:
        return [Request("read")]

    def answer(self, request: Request, answer: Any) -> Any:
        return list(answer or ()) if request.f == "read" else answer

    def has_converged(self, key: str, values: Sequence[Json], waited_s: float) -> bool:
        first, *others = (set(map(identity, value)) for value in values)
        return all(other == first for other in others) and first >= set(map(identity, self._acknowledged))


class Broadcast(GrowingSet):
    """Its client has `broadcast(key, message)` and `read(key)`."""

    name, methods, checkers = BROADCAST, (BROADCAST, "read"), (Broadcasts(),)


class GrowingCounter(GrowingSet):
    """Its client has `add(key, delta)` and `read(key)`, which may be stale."""

    name, checkers = "g-counter", (AfterQuiet(EventualCounter()),)
    least: ClassVar[int] = 0

    def _value(self, rng: Rng) -> int:
        return rng.integer(self.least, 4)

    def answer(self, request: Request, answer: Any) -> Any:
        return integer(answer, "read") if request.f == "read" else answer

    def has_converged(self, key: str, values: Sequence[Json], waited_s: float) -> bool:
        # Another sum is right if additions with an unknown outcome took effect.
        is_settled = values[0] == sum(self._acknowledged) or waited_s >= AGREEMENT_S
        return is_settled and all(value == values[0] for value in values)


class Counter(GrowingCounter):
    name, least = "pn-counter", -5


class ListTransactions(Txn, EveryNodeWorkload):
    name, client, rate = "txn-list-append", Client, EveryNodeWorkload.rate


class RegisterTransactions(ListTransactions):
    """Its client has `txn(operations)`, whose steps read ("r") and write ("w") registers."""

    name, checkers, final = "txn-rw-register", (by_model("rw-register"),), Workload.final

    def _operation(self, rng: Rng) -> Json:
        f, key, value = super()._operation(rng)
        return [f if f == READ else "w", key, value]

    def answer(self, request: Request, answer: Any) -> Any:
        if [(f, key) for f, key, _ in answer] != [(f, key) for f, key, _ in request.value]:
            raise ValueError("the reply must repeat the operations, with the values that were read")
        read = [integer(value, TRANSACTION) for _, _, value in answer]
        return [[f, key, read[n] if f == READ else value] for n, (f, key, value) in enumerate(request.value)]


class Log(EveryNodeWorkload):
    """Its client has the methods of `stream`, `poll(key, offset)`, `offset_commit(key, offset)` and `assign(key)`.

    `assign` returns the committed offset, from which the client then polls.
    """

    name, needs_quiet, checkers = "kafka", True, (LogWithCommits(),)
    methods = ("append", "poll", "offset_commit", "assign", "final_read")

    def __init__(self) -> None:
        self._values = itertools.count(1)
        self._active = list(range(ACTIVE_KEYS))
        self._acknowledged: dict[str, set[int]] = defaultdict(set)

    def requests(self, rng: Rng) -> Requests:
        positions: dict[str, int] = {}
        while True:
            key = str(number := rng.choice(self._active))
            if len(self._acknowledged.get(key, ())) >= WRITES_PER_KEY:
                self._active[self._active.index(number)] = max(self._active) + 1
            elif rng.chance(0.5):
                acknowledged, value = self._acknowledged[key], next(self._values)
                if (yield Request("append", key, value)).type is OpType.OK:
                    acknowledged.add(value)
            elif key not in positions or rng.chance(0.1):
                positions.pop(key, None)
                if (assigned := (yield Request("assign", key))).type is OpType.OK:
                    positions[key] = assigned.value
            elif (polled := (yield Request("poll", key, positions[key]))).type is OpType.OK and polled.value:
                positions[key] = polled.value[-1][0] + 1
                yield Request(COMMIT, key, polled.value[-1][0])

    def final(self) -> Sequence[Request]:
        return [Request("final-read", key) for key in self._acknowledged]

    def answer(self, request: Request, answer: Any) -> Any:
        if request.f in ("poll", "final-read"):
            return [[int(offset), integer(value, "poll")] for offset, value in answer]
        if request.f == "append":
            return [int(answer), request.value]
        return max(0, int(answer)) if request.f == "assign" else answer

    def has_converged(self, key: str, values: Sequence[Json], waited_s: float) -> bool:
        return all({value for _, value in records} >= self._acknowledged[key] for records in values)
