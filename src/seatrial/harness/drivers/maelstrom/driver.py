"""The driver of a Maelstrom node program, and the clients of each workload."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import string
import zlib
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, Final

from seatrial.env import Rng
from seatrial.harness.cluster.cluster import LinkControl, RoutedDriver
from seatrial.harness.cluster.driver import NotReady
from seatrial.harness.cluster.node import Node
from seatrial.harness.drivers.maelstrom.leniency import Leniency
from seatrial.harness.drivers.maelstrom.pipes import pipe_paths
from seatrial.harness.drivers.maelstrom.router import DISTRIBUTIONS, TOPOLOGIES, Router
from seatrial.harness.workloads import program
from seatrial.harness.workloads.program_client import MessageClient
from seatrial.harness.workloads.resting import Probe, RestingClient
from seatrial.inputs.durations import seconds
from seatrial.inputs.suggestions import unknown_name_message

LATENCY_S_MAX: Final = 1.0
RECOVERY_S: Final = 10.0  # Maelstrom's pause before the final reads
SILENCE_S: Final = 1.0  # Nodes that send nothing for this long are not made to wait for the rest of it.
_LOGS_PER_POLL: Final = 4
_OPTIONS: Final = ("latency", "latency_dist", "topology")
_NO_OPERATIONS: Final = ("init", "topology", "commit_offsets")  # Maelstrom counts a commit as part of its poll.
_LAUNCH: Final = 'exec >"$2" <"$1" && cd "$3" && shift 3 && exec "$@"'
# The running routers, by the directory of all nodes. Workloads get their clients from another instance of the driver.
_routers: dict[Path, Router] = {}


def key_number(key: str) -> int:
    """Return an integer for a key such as "kv.12", because typed programs accept no other keys."""
    stem = key.rstrip(string.digits)
    return zlib.crc32(stem.encode()) % 2000 * 1_000_000 + int(key[len(stem) :] or 0)


def _method(request: str, argument: str = "", result: str = "") -> Any:
    """Return a client's method that sends its value in the field `argument`, and returns the field `result`."""

    async def perform(self: MessageClient, _: str, value: Any = None) -> Any:
        reply = await self.ask(request, {argument: value} if argument else {}, *filter(None, [result]))
        return reply.get(result)

    return perform


class _Node(MessageClient, RestingClient):
    """Registers, transactions, echoes and IDs."""

    reads = frozenset({"read", "final-read", "echo", "generate", "poll", "assign"})
    timeout = 5.0
    echo, generate = _method("echo", "echo", "echo"), _method("generate", result="id")

    async def open(self) -> None:
        self._router = _routers[self.node.directory.parents[1]]
        self._source = self._router.new_client()

    @classmethod
    async def rest(cls, nodes: Sequence[Node], limit_s: float, probe: Probe) -> None:
        """Leave the nodes alone for as long as Maelstrom does, if that can change the verdict or the message count."""
        router, now = _routers[nodes[0].directory.parents[1]], asyncio.get_running_loop().time
        began = now()
        messages = router.messages.total()
        await asyncio.sleep(SILENCE_S)
        # Each read brings a node's view of seq-kv closer to the present, which would hide a stale final read.
        is_changed_by_reads = "seq-kv" in router.used_services
        if is_changed_by_reads or router.messages.total() > messages:
            await asyncio.sleep(min(RECOVERY_S, limit_s) - SILENCE_S * (1 if is_changed_by_reads else 2))
        if is_changed_by_reads:
            router.serve_oldest_states()
            return
        await probe(began + limit_s - now())  # It begins with a pause.
        if RECOVERY_S + SILENCE_S < now() - began < limit_s:
            router.leniency.note(
                f"waits {RECOVERY_S:g} s for the nodes to converge, and they got {now() - began:.0f} s"
            )

    async def create_schema(self) -> None:
        if self._router.failure is not None:
            raise program.ProgramFailed(self._router.failure)

    async def exchange(self, request: str, fields: Mapping[str, Any], *required: str) -> program.Body:
        call = partial(self._router.call, self._source, self.node.id, request)
        if request not in ("read", "write", "cas") or "key" not in fields:
            return await call(fields, *required)
        now = asyncio.get_running_loop().time
        began = now()
        reply = await call({**fields, "key": key_number(fields["key"])}, *required)
        if now() - began > (limit_s := max(1.0, 10 * self._router.latency_s)):
            self._router.leniency.note(f"waits only {limit_s:g} s for a reply in lin-kv")
        return reply

    async def txn(self, operations: Any) -> Any:
        keys = {key_number(key): key for _, key, _ in operations}
        done = await super().txn([[f, key_number(key), value] for f, key, value in operations])
        try:
            # Maelstrom accepts 0, which no client writes, for a key without a value.
            return [[f, keys[key], None if value == 0 else value] for f, key, value in done]
        except (TypeError, ValueError, KeyError):
            return done  # The workload reports this answer.


class _Adding(_Node):
    """As in Maelstrom, an addition may have happened whatever error a node answers, such as one of a service."""

    argument: ClassVar[str]

    async def add(self, _: str, value: int) -> None:
        send = self.exchange if self.node.id in self._router.ready else self.ask
        await send("add", {self.argument: value})


class _Counter(_Adding):
    argument = "delta"

    async def read(self, key: Any) -> Any:
        value = (await self.ask("read", {}, "value"))["value"]
        if type(value) is not int:
            self._router.leniency.note("rejects a counter's value that is not an integer")
        return value


class _Set(_Adding):
    argument = "element"
    result: ClassVar[str] = "value"

    async def read(self, key: Any) -> Any:
        """Return the elements without repetitions, which Maelstrom ignores."""
        elements = (await self.ask("read", {}, self.result))[self.result]
        return [*{repr(one): one for one in elements}.values()] if isinstance(elements, list) else elements


class _Broadcast(_Set):
    result = "messages"
    broadcast = _method("broadcast", "message")

    async def create_schema(self) -> None:
        await self._router.send_topology()


class _Log(_Node):
    """The logs have keys such as "3", because some programs parse them as numbers."""

    async def open(self) -> None:
        await super().open()
        self._positions: dict[str, int] = {}  # those of the last polls, the latest last

    async def append(self, key: str, value: int) -> Any:
        return (await self.ask("send", {"key": _log(key), "msg": value}, "offset"))["offset"]

    async def poll(self, key: str, offset: int) -> Any:
        """Ask for several logs at once, as Maelstrom does, and return the records of one."""
        others = [item for item in self._positions.items() if item[0] != _log(key)]
        self._positions = dict([*others, (_log(key), offset)][-_LOGS_PER_POLL:])
        offsets = dict(sorted(self._positions.items()))
        return (await self._by_log("poll", {"offsets": offsets}, "msgs")).get(_log(key)) or []

    async def offset_commit(self, key: str, offset: int) -> None:
        await self.ask("commit_offsets", {"offsets": {_log(key): offset}})

    async def assign(self, key: str) -> Any:
        return (await self._by_log("list_committed_offsets", {"keys": [_log(key)]}, "offsets")).get(_log(key)) or 0

    async def _by_log(self, request: str, fields: Mapping[str, Any], result: str) -> dict[str, Any]:
        if not isinstance(found := (await self.ask(request, fields, result))[result] or {}, dict):
            raise program.ProgramFailed(f"a node answered {request} with {found!r:.300}; {result} must be an object")
        return found

    async def final_read(self, key: str) -> Any:
        records: list[Any] = []
        self._positions.clear()  # A node may limit the size of the whole reply.
        while more := await self.poll(key, offset := records[-1][0] + 1 if records else 0):
            records += more
            if more[-1][0] < offset:  # The checker reports this repetition.
                break
        return records


def _log(key: str) -> str:
    return key.rpartition(".")[2]


class MaelstromDriver(RoutedDriver):
    """A Maelstrom node program; options: latency, latency_dist, topology."""

    failover_time = 3.0
    serves = "all"
    clients = {  # noqa: RUF012
        **dict.fromkeys(("kv", "txn", "txn-list-append", "txn-rw-register", "echo", "unique-ids"), _Node),
        **dict.fromkeys(("g-counter", "pn-counter"), _Counter),
        "g-set": _Set,
        "broadcast": _Broadcast,
        "kafka": _Log,
    }

    def __init__(self, system: str, version: str | None, options: Mapping[str, Any]) -> None:
        super().__init__(None, options)
        if version is not None:
            raise ValueError("a Maelstrom program has no version to choose; omit --system-version")
        for name in self.options.keys() - {*_OPTIONS}:
            raise ValueError(unknown_name_message("option", name, _OPTIONS))
        self._topology = self.take_option("topology", TOPOLOGIES)
        self._distribution = self.take_option("latency_dist", DISTRIBUTIONS)
        self._leniency = Leniency()
        latency = str(self.options.get("latency", 0))
        self._latency_s = seconds(f"{latency}ms" if latency.isdecimal() else latency)  # Maelstrom's unit
        if self._latency_s > LATENCY_S_MAX:
            raise ValueError(f"latency={latency}: give at most {LATENCY_S_MAX:g}s")
        # The nodes run in their data directories, so the files that the command names need absolute paths.
        first, *rest = program.split_command(system)
        self._command = [str(Path(first).expanduser().absolute()) if "/" in first else first]
        self._command += map(_absolute, rest)
        program.fill_command(self._command, Node(id=1))  # Report an unknown placeholder before anything starts.
        self.name, self.program = "maelstrom", self._command[0]

    def unavailable(self) -> str | None:
        if shutil.which(self.program) is not None:
            return None
        if Path(self.program).is_file():
            return f"{self.program} is not an executable on the PATH; make it executable, and write ./{self.program}"
        return f"there is no program {self.program!r}"

    @contextlib.asynccontextmanager
    async def routing(self, nodes: Sequence[Node], seed: int) -> AsyncIterator[LinkControl]:
        router = Router(
            nodes,
            Rng(seed).child("maelstrom"),
            latency_s=self._latency_s,
            topology=self._topology,
            distribution=self._distribution,
        )
        self._leniency = router.leniency
        self.messages = router.messages
        _routers[nodes[0].directory.parents[1]] = router
        try:
            yield router
        finally:
            _routers.pop(nodes[0].directory.parents[1]).close()

    def reached(self) -> dict[str, object]:
        operations = sum(count for request, count in self._leniency.requests.items() if request not in _NO_OPERATIONS)
        if not operations:
            return {}
        found: dict[str, object] = {"messages_per_operation": round(sum(self.messages.values()) / operations, 2)}
        if notes := self._leniency.notes():
            found["leniency"] = "unlike this run, Maelstrom " + "; ".join(notes)
        return found

    def start(self, node: Node) -> Sequence[object]:
        command = program.fill_command(self._command, node)
        return ["sh", "-c", _LAUNCH, "sh", *pipe_paths(node), node.directory, *command]

    async def ready(self, node: Node) -> None:
        router = _routers[node.directory.parents[1]]
        if node.id not in router.ready and router.failure is None:  # The clients report a failure.
            raise NotReady("it has not answered init; it must flush stdout after each message")


def _absolute(word: str) -> str:
    exists = os.path.exists if "/" in word else os.path.isfile  # Unlike Path, these accept a word of any length.
    return str(Path(word).absolute()) if exists(word) else word
