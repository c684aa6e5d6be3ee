"""The table of workloads. `run`, `check`, `explore` and `cluster.traffic` all create their workloads from it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal, TypeVar

from seatrial.checkers.base import Checker
from seatrial.checkers.txn.levels import canonical
from seatrial.checkers.weak_registers import REGISTER_LEVELS
from seatrial.harness.operations.declaration import operations_of
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.harness.workloads import gossip
from seatrial.harness.workloads.bad_answers import TolerantWorkload
from seatrial.harness.workloads.bank import Bank
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.etcd.range_txn import TxnWorkload
from seatrial.harness.workloads.etcd.watch import WatchWorkload
from seatrial.harness.workloads.isolation import IsolatedWorkload
from seatrial.harness.workloads.kafka.compacted import CompactedWorkload
from seatrial.harness.workloads.kafka.groups import GroupsWorkload
from seatrial.harness.workloads.kafka.log import LogWorkload, ReadFrom
from seatrial.harness.workloads.kafka.transactions import TransactionsWorkload
from seatrial.harness.workloads.kv_register import SET, KvWorkload
from seatrial.harness.workloads.list_append import Txn
from seatrial.harness.workloads.program import split_command
from seatrial.harness.workloads.program_client import program_client
from seatrial.harness.workloads.queues import Queue, Stream
from seatrial.harness.workloads.template import TemplateWorkload
from seatrial.harness.workloads.user_client import Client
from seatrial.harness.workloads.user_workload import UserWorkload, is_transactional, scoped_checkers
from seatrial.harness.workloads.user_workload import Workload as Script
from seatrial.inputs import plugins
from seatrial.inputs.suggestions import unknown_name_message

T = TypeVar("T")
Arguments = Mapping[str, Any]
Clients = Mapping[str, type[Client]]
_SIMULATED_RATE: Final = 40.0  # operations per second that a simulation can sustain
_OWN, _SIZED = ("--client", "--clients"), ("--clients", "--value-size")  # _OWN: those of user-defined workloads
_ALL = ("--client", *_SIZED)


@dataclass(frozen=True, slots=True)
class _Row:
    """One workload.

    Attributes:
        make: The workload's class. A subclass of `api.Workload` takes no arguments and always uses a client.
        options: The options that apply to it, besides `--rate`.
        arguments: The arguments of `make`. The next three fields replace some of them.
        sim: For one thread and virtual time. None means that the workload cannot be simulated.
        test: For the background traffic of a test.
        explore: Few clients and partitions, so that a short run puts enough data into each file.
    """

    make: Callable[..., Any]
    summary: str
    options: Sequence[str] = ()
    arguments: Arguments = field(default_factory=dict)
    sim: Arguments | None = None
    test: Arguments = field(default_factory=dict)
    explore: Arguments = field(default_factory=dict)


_TABLE: Mapping[str, _Row] = {
    "log": _Row(
        LogWorkload,
        "append unique values to a Kafka topic, poll them, and finally read them from every node",
        (*_SIZED, "--read-from"),
        sim={"appenders": 4, "pollers": 2, "threads": False},
        test={"partitions": 2, "appenders": 3, "pollers": 2, "threads": False},
        explore={"partitions": 2, "appenders": 2, "pollers": 0, "threads": False},
    ),
    "log-leader-acks": _Row(
        LogWorkload,
        "like log, at the maximum rate and with acks=1 producers",
        _SIZED,
        {"topic": "leader-acks", "appenders": 16, "rate": 0.0, "name": "log-leader-acks", "leader_acks": True},
    ),
    "kv": _Row(
        KvWorkload,
        "read, write and compare-and-set registers over HTTP (Seatrial's API or etcd's gateway)",
        _ALL,
        sim={"clients": 6, "per_key": 150, "tours": False},  # Stored simulations must keep their histories.
        test={"clients": 4, "per_key": 150},
    ),
    "set": _Row(
        KvWorkload,
        "like kv, but write each key only once, so that no lost write is hidden",
        _ALL,
        SET,
        sim={"clients": 6},
        test={"clients": 4},
    ),
    "groups": _Row(
        GroupsWorkload,
        "consumer groups: members share a topic, commit and rejoin; no record may be missed",
        sim={"appenders": 2},
    ),
    "consumers": _Row(
        GroupsWorkload,
        "like groups, but two of three members use the consumer protocol (KIP-848)",
        arguments={"consumers": 2, "name": "consumers"},
        sim={"appenders": 2},
    ),
    "transactions": _Row(
        TransactionsWorkload,
        "Kafka transactions that must process each input record exactly once",
        sim={"transformers": 2, "appenders": 2},
        explore={"transformers": 1, "outputs": 2, "appenders": 1},
    ),
    "compacted": _Row(
        CompactedWorkload,
        "write to a compacted Kafka topic, which must keep the last record of each key",
        sim={"writers": 2},
        explore={"partitions": 1, "writers": 6},
    ),
    "kv-txn": _Row(TxnWorkload, "etcd transactions that compare a range of 1,000 keys and put one of them", _SIZED),
    "watch": _Row(WatchWorkload, "watch etcd keys while changing them; each change must arrive once and in order"),
    "txn": _Row(Txn, "list-append transactions, checked for Adya's anomalies (on etcd, or through a client)", _OWN),
    "bank": _Row(Bank, "transfer money between accounts of a database, and check that the total never changes", _OWN),
    "queue": _Row(Queue, "enqueue, dequeue and finally drain a queue through a client; no element may be lost", _ALL),
    "template": _Row(
        TemplateWorkload, "run the Antithesis test template in a Compose project's images", ("--clients",)
    ),
    "stream": _Row(Stream, "append records through a client, and finally read them from every node", _ALL),
    "operations": _Row(OperationsWorkload, "send the operations that the system declares, and compare answers", _OWN),
    "echo": _Row(gossip.Echo, "Maelstrom: each reply repeats its request", _OWN),
    "unique-ids": _Row(gossip.UniqueIds, "Maelstrom: no ID is generated twice", _OWN),
    "broadcast": _Row(gossip.Broadcast, "Maelstrom: every message reaches every node; reports cost and delay", _OWN),
    "g-set": _Row(gossip.GrowingSet, "Maelstrom: an eventually consistent set that only grows", _OWN),
    "g-counter": _Row(gossip.GrowingCounter, "Maelstrom: an eventually consistent counter that only grows", _OWN),
    "pn-counter": _Row(gossip.Counter, "Maelstrom: like g-counter, with decrements", _OWN),
    "kafka": _Row(gossip.Log, "Maelstrom: logs with sends, polls and committed offsets", _OWN),
    "lin-kv": _Row(KvWorkload, "Maelstrom: like kv", _OWN, {"name": "lin-kv", "prefix": "lin-kv.", "rate": 50.0}),
    "txn-list-append": _Row(gossip.ListTransactions, "Maelstrom: like txn", _OWN),
    "txn-rw-register": _Row(gossip.RegisterTransactions, "Maelstrom: transactions that read and write registers", _OWN),
}


# What the built-in client of a workload speaks.
_PROTOCOLS: Mapping[str, Literal["http", "kafka"]] = {
    **dict.fromkeys(("kv", "set", "lin-kv", "kv-txn", "watch", "txn"), "http"),
    **dict.fromkeys(("log", "log-leader-acks", "groups", "consumers", "transactions", "compacted"), "kafka"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The options that apply to the chosen workloads.

    Attributes:
        use: The entry point, which determines the number of clients and keys.
        isolated: Whether librdkafka runs in a child process, because the system may send answers that crash it.
        client: The value of `--client`, which takes precedence over `clients`.
        clients: The client classes that come with the system under test, by workload name.
        driver: The system's driver, which supplies the commands of a test template.
        open_http: A function that opens an HTTP client, in place of httpx's.
    """

    use: Literal["run", "test", "explore"] = "run"
    simulated: bool = False
    isolated: bool = False
    read_from: ReadFrom = "leader"
    client: str | None = None
    clients: Clients = field(default_factory=dict)
    driver: object = None
    open_http: Callable[[], Any] | None = None

    def client_of(self, name: str) -> type[Client] | None:
        """Return the client class of a workload, or None if the workload brings its own. Raises ValueError."""
        if self.client is not None and self.client.startswith("exec:"):
            if self.simulated:
                raise UnknownWorkload("a client program cannot be simulated; use --env local")
            return program_client(split_command(self.client))
        if self.client is not None:
            return found(self.client, Client, "client")
        if plugins.file_of(name) and name not in self.clients:  # A stored trial names its own copy of the file.
            return next((client for other, client in self.clients.items() if Path(other).name == Path(name).name), None)
        return self.clients.get(name) or (self.clients.get("kv") if name in ("set", "lin-kv") else None)

    def operations_client(self) -> type[Client] | None:
        """Return the first client class that declares operations, or None. Raises ValueError."""
        return next(filter(operations_of, (self.client_of("operations"), *self.clients.values())), None)


class UnknownWorkload(ValueError):
    """No workload has this name. The message lists the valid names."""


def names() -> dict[str, str]:
    """Return each workload's name with a one-line description."""
    return {name: row.summary for name, row in _TABLE.items()}


def protocol_of(name: str, settings: Settings) -> Literal["http", "kafka"] | None:
    """Return the protocol that the nodes must speak for a workload, or None if the user's client decides that."""
    if name not in _PROTOCOLS or (takes(name, "--client") and settings.client_of(name)):
        return None
    return _PROTOCOLS[name]


def create(name: str | Script, settings: Settings, **arguments: Any) -> Workload:
    """Return a new workload for a name, a `file.py:Name` reference or an `api.Workload`. Raises ValueError.

    `arguments` replace those in the table.
    """
    if settings.open_http is not None and takes(name, "--client"):
        arguments["open_http"] = settings.open_http
    script = _script(name) if isinstance(name, str) else name
    if script is not None:
        if settings.simulated:
            arguments.setdefault("rate", min(script.rate or _SIMULATED_RATE, _SIMULATED_RATE))
        client = settings.client_of(name) if isinstance(name, str) else None
        return UserWorkload(script, client=client, threads=not settings.simulated, **arguments)
    row = _TABLE[str(name)]
    chosen = dict(row.arguments)
    if settings.simulated:
        if row.sim is None:
            supported = ", ".join(other for other, each in _TABLE.items() if each.sim is not None)
            raise UnknownWorkload(f"workload {name!r} cannot be simulated; the simulator supports: {supported}")
        chosen |= {**row.sim, "rate": _SIMULATED_RATE}
    chosen |= {"run": {}, "test": row.test, "explore": row.explore}[settings.use]
    if "--read-from" in row.options:
        chosen["read_from"] = settings.read_from
    if "--client" in row.options:
        chosen |= {"kind": settings.client_of(str(name)), "threads": not settings.simulated}
    if row.make is OperationsWorkload:
        chosen["kind"] = settings.operations_client()
    if row.make is TemplateWorkload:
        chosen["driver"] = settings.driver
    workload: Workload = row.make(**chosen | arguments)
    if settings.isolated and row.make is LogWorkload and chosen.get("threads", True):
        return IsolatedWorkload(workload)
    return workload if isinstance(workload, KvWorkload | OperationsWorkload) else TolerantWorkload(workload)


def by_names(spec: str, **options: Any) -> tuple[Workload, ...]:
    """Create the workloads in a comma-separated list such as "log,kv,mine.py:Sets". Raises ValueError.

    `options` are the fields of `Settings`.
    """
    settings = Settings(**options)
    wanted = [name.strip() for name in spec.split(",") if name.strip()]
    if not wanted:
        raise UnknownWorkload(f"no workload was named; choose from {', '.join(names())}")
    for name in wanted:
        if wanted.count(name) > 1:
            raise UnknownWorkload(f"workload {name!r} is named twice; its keys would collide")
    if settings.read_from != "leader" and "log" not in wanted:
        raise UnknownWorkload(
            f"reading from {settings.read_from} applies only to the log workload; add --workload log, or omit "
            "--read-from"
        )
    workloads = tuple(create(name, settings) for name in wanted)
    if settings.client is not None and not any(takes(name, "--client") for name in wanted):
        raise UnknownWorkload(
            f"--client applies only to the workloads {_takers('--client')} and to user-defined workloads; add one "
            "of them, or omit --client"
        )
    on_clients = [workload for workload in workloads if isinstance(workload, KvWorkload | UserWorkload)]
    for place, workload in enumerate(on_clients):
        workload.creates_schema = all(workload.kind is not other.kind for other in on_clients[:place])
    for sender in workloads:
        if isinstance(sender, OperationsWorkload) and sender.kind:  # A system file extends its client's class.
            sender.creates_schema = all(other.kind not in sender.kind.__mro__ for other in on_clients)
    return workloads


def checkers_of(
    name: str,
    *,
    read_from: ReadFrom = "leader",
    consistency: str | None = None,
    client: str | None = None,
    clients: Clients | None = None,
) -> Sequence[Checker]:
    """Return the checkers of a workload, without creating the workload's clients. Raises ValueError.

    A client class is loaded only to learn the isolation level of transactions, if `consistency` does not give it.
    `clients` is None if the system's driver is not available.
    """
    script = _script(name)
    of_registers = consistency in REGISTER_LEVELS
    if script is None:
        workload = create(name, Settings(read_from=read_from))
        check_at_level([workload], consistency if of_registers and isinstance(workload, KvWorkload) else None)
        return workload.checkers()
    consistency = None if of_registers else consistency
    if consistency is None and is_transactional(script):
        if client is None and clients is None:
            raise ValueError(f"the workload {name} cannot be checked without the driver's client")
        consistency = (Settings(client=client, clients=clients or {}).client_of(name) or script.client).consistency
    return scoped_checkers(script, consistency)


def check_at_level(workloads: Sequence[Workload], level: str | None) -> None:
    """Set the consistency level of the registers or of the transactions, whichever it applies to.

    Does nothing if `level` is None. Raises ValueError if the level is unknown or applies to none of the workloads.
    """
    if level is None:
        return
    registers = [workload for workload in workloads if isinstance(workload, KvWorkload)]
    chosen: Sequence[KvWorkload | UserWorkload] = registers
    if not (registers and level in REGISTER_LEVELS):
        chosen = [one for one in workloads if isinstance(one, UserWorkload) and one.is_transactional]
        if not chosen:
            raise ValueError(
                f"--consistency {level} applies to none of the workloads: an isolation level applies to transactions "
                f"(--workload txn), and kv and set accept {', '.join(REGISTER_LEVELS)}"
            )
        level = canonical(level)
    for workload in chosen:
        workload.consistency = level


def set_load(
    workloads: Sequence[Workload],
    *,
    clients: int | None,
    rate: float | None,
    value_size: int | None,
    open_fast_http: Callable[[], Any] | None = None,
) -> None:
    """Set the number of clients and the request rate of each workload. None keeps the workload's own setting.

    The built-in key-value workloads open their HTTP clients with `open_fast_http`.

    Raises ValueError if `clients` or `value_size` is given for a workload that does not support it.
    """
    for workload in workloads:
        name = workload.name
        is_padded = value_size is not None and not isinstance(workload, OperationsWorkload)
        if is_padded and not takes(name, "--value-size"):
            raise ValueError(f"--value-size applies to the workloads {_takers('--value-size')}, but not to {name}")
        if clients is not None:
            if not (isinstance(workload, UserWorkload) or takes(name, "--clients")):
                raise ValueError(f"--clients does not apply to {name}, whose clients have fixed roles")
            workload.clients = clients
        if rate is not None:
            workload.rate = rate
        if isinstance(workload, KvWorkload):
            workload.open_fast_http = open_fast_http
            workload.value_size = value_size
        if isinstance(workload, OperationsWorkload):
            workload.open_fast_http = open_fast_http


def found(reference: str, base: type[T], what: str) -> type[T]:
    """Load the class that a `file.py:Name` reference names, and check that it is a subclass of `base`.

    `what` names the kind of class in error messages, such as "workload". Raises ValueError.
    """
    if not plugins.is_reference(reference):
        more = " or 'exec:COMMAND'" if base is Client else ""
        raise UnknownWorkload(f"there is no {what} {reference!r}: write FILE.py:NAME{more}")
    loaded = plugins.find(reference)
    if not (isinstance(loaded, type) and issubclass(loaded, base)):
        raise UnknownWorkload(f"{reference} is not a {what}: extend seatrial.api.{base.__name__}")
    return loaded


def _script(name: str) -> Script | None:
    """Return the `api.Workload` of this name, or None if the workload is of another kind. Raises ValueError."""
    if plugins.is_reference(name):
        return found(name, Script, "workload")()
    if name not in _TABLE:
        raise UnknownWorkload(unknown_name_message("workload", name, names(), more=", or FILE.py:NAME for your own"))
    make = _TABLE[name].make
    return make() if isinstance(make, type) and issubclass(make, Script) else None


def takes(name: str | Script, option: str) -> bool:
    """Return whether an option applies to a workload. One that is not in the table is user-defined."""
    return option in (_TABLE[name].options if isinstance(name, str) and name in _TABLE else _OWN)


def _takers(option: str) -> str:
    return ", ".join(name for name in _TABLE if takes(name, option))
