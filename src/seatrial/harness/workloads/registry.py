"""The registry of workloads, for `--workload log,kv` and `seatrial list workloads`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from seatrial.harness.workloads.bank import Bank
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.etcd.range_txn import TxnWorkload
from seatrial.harness.workloads.etcd.watch import WatchWorkload
from seatrial.harness.workloads.kafka.compacted import CompactedWorkload
from seatrial.harness.workloads.kafka.groups import GroupsWorkload
from seatrial.harness.workloads.kafka.log import LogWorkload, ReadFrom
from seatrial.harness.workloads.kafka.transactions import TransactionsWorkload
from seatrial.harness.workloads.kv_register import SET, KvWorkload
from seatrial.harness.workloads.list_append import Txn
from seatrial.harness.workloads.queues import Queue, Stream
from seatrial.harness.workloads.user_client import Client as UserClient
from seatrial.harness.workloads.user_workload import RegistersOnClient, UserWorkload
from seatrial.harness.workloads.user_workload import Workload as BroughtWorkload
from seatrial.inputs import plugins
from seatrial.inputs.suggestions import unknown_name_message

T = TypeVar("T")
_SIMULATED_RATE: Final = 40.0  # operations per second that a simulation can sustain

_MAKERS: Mapping[str, tuple[Callable[[], Workload], str]] = {
    "log": (LogWorkload, "append unique values to a Kafka topic, poll them, and finally read them from every node"),
    "log-leader-acks": (
        lambda: LogWorkload(topic="leader-acks", appenders=16, rate=0.0, name="log-leader-acks", leader_acks=True),
        "like log, at the maximum rate and with acks=1 producers",
    ),
    "kv": (KvWorkload, "read, write and compare-and-set registers over HTTP (Seatrial's API or etcd's gateway)"),
    "set": (lambda: KvWorkload(**SET), "like kv, but write each key only once, so that no lost write is hidden"),
    "groups": (GroupsWorkload, "consumer groups: members share a topic, commit and rejoin; no record may be missed"),
    "consumers": (
        lambda: GroupsWorkload(members=3, consumers=2, name="consumers"),
        "like groups, but two of three members use the consumer protocol (KIP-848)",
    ),
    "transactions": (TransactionsWorkload, "Kafka transactions that must process each input record exactly once"),
    "compacted": (
        CompactedWorkload,
        "write to a compacted Kafka topic, which must keep the last record of each key",
    ),
    "kv-txn": (TxnWorkload, "etcd transactions that compare a range of 1,000 keys and put one of them"),
    "watch": (WatchWorkload, "watch etcd keys while changing them; each change must arrive once and in order"),
}

# These are written against the public API and use the user's client if there is one.
_BROUGHT: Mapping[str, tuple[Callable[[], BroughtWorkload], str]] = {
    "txn": (Txn, "list-append transactions, checked for Adya's anomalies (on etcd, or through a client)"),
    "bank": (Bank, "transfer money between accounts of a database, and check that the total never changes"),
    "queue": (Queue, "enqueue, dequeue and finally drain a queue through a client; no element may be lost"),
    "stream": (Stream, "append records through a client, and finally read them from every node"),
}

_REGISTERS: Mapping[str, Mapping[str, Any]] = {"kv": {}, "set": SET}
_PADDED: Final = ("kv", "set", "kv-txn", "log", "log-leader-acks", "queue", "stream")

# Settings for one thread and virtual time.
_SIMULATED_REGISTERS: Mapping[str, Mapping[str, Any]] = {
    "kv": {"clients": 6, "rate": _SIMULATED_RATE, "per_key": 150},
    "set": {**SET, "clients": 6, "rate": _SIMULATED_RATE},
}
_SIMULATED: Mapping[str, Callable[[Callable[[], Any], ReadFrom], Workload]] = {
    "log": lambda _, read_from: LogWorkload(
        threads=False, appenders=4, pollers=2, rate=_SIMULATED_RATE, read_from=read_from
    ),
    "groups": lambda *_: GroupsWorkload(appenders=2, members=3, rate=_SIMULATED_RATE),
    "consumers": lambda *_: GroupsWorkload(appenders=2, members=3, consumers=2, rate=_SIMULATED_RATE, name="consumers"),
    "transactions": lambda *_: TransactionsWorkload(transformers=2, appenders=2, rate=_SIMULATED_RATE),
    "compacted": lambda *_: CompactedWorkload(writers=2, rate=_SIMULATED_RATE),
    "kv": lambda open_http, _: KvWorkload(**_SIMULATED_REGISTERS["kv"], open_http=open_http),
    "set": lambda open_http, _: KvWorkload(**_SIMULATED_REGISTERS["set"], open_http=open_http),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The options that apply to the chosen workloads.

    Attributes:
        client: A user-defined client class, named as `file.py:Name`, for `kv` and user-defined workloads.
        clients: The client classes that come with the system under test, by workload name.
        open_http: A function that opens an HTTP client in the simulator. If None, clients use real sockets and threads.
    """

    read_from: ReadFrom = "leader"
    client: str | None = None
    clients: Mapping[str, type[UserClient]] = field(default_factory=dict)
    open_http: Callable[[], Any] | None = None


class UnknownWorkload(ValueError):
    """No workload has this name. The message lists the valid names."""


def names() -> dict[str, str]:
    """Return each workload's name with a one-line description."""
    return {name: line for name, (_, line) in (*_MAKERS.items(), *_BROUGHT.items())}


def by_name(name: str) -> Workload:
    """Return a new workload. Raises UnknownWorkload."""
    return _made(name, Settings())


def by_names(
    spec: str,
    *,
    read_from: ReadFrom = "leader",
    client: str | None = None,
    clients: Mapping[str, type[UserClient]] | None = None,
) -> tuple[Workload, ...]:
    """Create the workloads named in a comma-separated list such as "log,kv,mine.py:Sets".

    Args:
        spec: The list of names.
        read_from: The replicas from which the `log` workload reads.
        client: A user-defined client class, named as `file.py:Name`.
        clients: The client classes that come with the system under test, by workload name.

    Raises:
        UnknownWorkload: A name is unknown or repeated, or the list is empty.
    """
    return _chosen(spec, Settings(read_from=read_from, client=client, clients=clients or {}))


def simulated(
    spec: str, open_http: Callable[[], Any], *, read_from: ReadFrom = "leader", client: str | None = None
) -> tuple[Workload, ...]:
    """Create the workloads named in the comma-separated list `spec`, for a run in the simulator.

    They open their HTTP clients with `open_http`. Raises UnknownWorkload.
    """
    return _chosen(spec, Settings(read_from=read_from, client=client, open_http=open_http))


def set_load(
    workloads: Sequence[Workload],
    *,
    clients: int | None,
    rate: float | None,
    value_size: int | None,
    open_fast_http: Callable[[], Any] | None = None,
) -> None:
    """Set the number of clients and the request rate of each workload. None keeps the workload's own setting.

    If `rate` is given, the built-in key-value workloads open their HTTP clients with `open_fast_http`.

    Raises ValueError if `clients` or `value_size` is given for a workload that does not support it.
    """
    for workload in workloads:
        if value_size is not None and workload.name not in _PADDED:
            raise ValueError(f"--value-size applies to the workloads {', '.join(_PADDED)}, but not to {workload.name}")
        if rate is not None:
            workload.rate = rate
            if isinstance(workload, KvWorkload):
                workload.open_fast_http = open_fast_http
        if clients is None:
            continue
        if isinstance(workload, LogWorkload):
            workload.set_clients(clients)
        elif isinstance(workload, KvWorkload | TxnWorkload | UserWorkload):
            workload.clients = clients
        else:
            raise ValueError(f"--clients does not apply to {workload.name}, whose clients have fixed roles")


def _chosen(spec: str, settings: Settings) -> tuple[Workload, ...]:
    wanted = _wanted(spec)
    if settings.read_from != "leader" and "log" not in wanted:
        raise UnknownWorkload(
            f"reading from {settings.read_from} applies only to the log workload; add --workload log, or omit "
            "--read-from"
        )
    workloads = tuple(_made(name, settings) for name in wanted)
    if settings.client is not None and not any(isinstance(made, _ON_CLIENTS) for made in workloads):
        takers = ", ".join((*_REGISTERS, *_BROUGHT))
        raise UnknownWorkload(
            f"--client applies only to the workloads {takers} and to user-defined workloads; add one of them, "
            "or omit --client"
        )
    return workloads


_ON_CLIENTS = (RegistersOnClient, UserWorkload)


def _made(name: str, settings: Settings) -> Workload:
    open_http = settings.open_http
    client = settings.clients.get(name) or (settings.clients.get("kv") if name in _REGISTERS else None)
    if settings.client is not None:
        client = found(settings.client, UserClient, "client")
    if plugins.is_reference(name) or name in _BROUGHT:
        brought = _BROUGHT[name][0]() if name in _BROUGHT else found(name, BroughtWorkload, "workload")()
        if open_http is None:
            return UserWorkload(brought, client=client)
        rate = min(brought.rate or _SIMULATED_RATE, _SIMULATED_RATE)
        return UserWorkload(brought, client=client, open_http=open_http, threads=False, rate=rate)
    if name not in _MAKERS:
        raise UnknownWorkload(unknown_name_message("workload", name, names(), more=", or FILE.py:NAME for your own"))
    if name in _REGISTERS and client is not None:
        if open_http is None:
            return RegistersOnClient(client, **_REGISTERS[name])
        return RegistersOnClient(client, threads=False, open_http=open_http, **_SIMULATED_REGISTERS[name])
    if open_http is not None:
        if name not in _SIMULATED:
            raise UnknownWorkload(
                f"workload {name!r} cannot be simulated; the simulator supports: {', '.join(_SIMULATED)}"
            )
        return _SIMULATED[name](open_http, settings.read_from)
    return LogWorkload(read_from=settings.read_from) if name == "log" else _MAKERS[name][0]()


def found(reference: str, base: type[T], what: str) -> type[T]:
    """Load the class that a `file.py:Name` reference names, and check that it is a subclass of `base`.

    `what` names the kind of class in error messages, such as "workload". Raises ValueError.
    """
    if not plugins.is_reference(reference):
        raise UnknownWorkload(f"there is no {what} {reference!r}: write FILE.py:NAME")
    brought = plugins.find(reference)
    if not (isinstance(brought, type) and issubclass(brought, base)):
        raise UnknownWorkload(f"{reference} is not a {what}: extend seatrial.api.{base.__name__}")
    return brought


def _wanted(spec: str) -> list[str]:
    wanted = [name.strip() for name in spec.split(",") if name.strip()]
    if not wanted:
        raise UnknownWorkload(f"no workload was named; choose from {', '.join(names())}")
    for name in wanted:
        if wanted.count(name) > 1:
            raise UnknownWorkload(f"workload {name!r} is named twice; its keys would collide")
    return wanted
