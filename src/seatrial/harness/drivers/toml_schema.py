"""The schema of a system's TOML file. All errors in a file are reported together."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from types import UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, get_args, get_origin

import msgspec
from msgspec import Meta

from seatrial.harness.cluster.driver import OPERATIONS, TOTAL_CRASHES, Companion, Failpoints
from seatrial.harness.cluster.spec import NODES_MAX
from seatrial.harness.drivers.packages.installer import Packages
from seatrial.harness.operations.recorded.http_requests import KIND
from seatrial.harness.operations.resp.commands import NAME
from seatrial.harness.operations.sources import READ
from seatrial.harness.proxy.messages.format import MessageFormat
from seatrial.inputs.durations import seconds
from seatrial.inputs.files import read_settings, text_of, toml_of
from seatrial.inputs.misplaced_keys import MisplacedKey, misplaced_keys, suits_top_level
from seatrial.inputs.structs import parse_struct
from seatrial.inputs.suggestions import nearest, unknown_name_message

DAY_S: Final = 24 * 3600
IMAGE_KEYS: Final = ("entrypoint", "user", "data", "working_dir", "stop_signal")  # fields of `Container`
DRIVER_METHODS: Final = tuple(dict.fromkeys(method for methods in OPERATIONS.values() for method in methods))
GRPC_STATUS_KEYS: Final = ("proto", "include", "address", "json")
GRPC_ENDPOINT: Final = 'grpc under [endpoints], as in grpc = "{peer_address}"'

# The description of a type completes the sentence "KEY must be ...".
Text = Annotated[str, Meta(description="text in quotes")]
Name = Annotated[str, Meta(min_length=1, description="text in quotes")]
Flag = Annotated[bool, Meta(description="true or false")]
Names = Annotated[tuple[Name, ...], Meta(description="a list of names")]
Directories = Annotated[tuple[Name, ...], Meta(description="a list of directories")]
Command = Annotated[tuple[str, ...], Meta(min_length=1, description="a list of strings, program first")]
Arguments = Annotated[tuple[str, ...], Meta(description="a list of strings")]
Action = Annotated[Name | Command, Meta(description="a URL in quotes or a command as a list of strings")]
Duration = Annotated[str | float, Meta(description='a duration, such as "30s"')]
Port = Annotated[
    Annotated[int, Meta(ge=1024, le=65535)] | Annotated[str, Meta(pattern=r"^[0-9]{4,5}( *\+ *\{node\})?$")],
    Meta(description='a number between 1024 and 65535, or a text such as "7000 + {node}"'),
]
Content = Annotated[
    str | Annotated[dict[Literal["template"], str], Meta(min_length=1)],
    Meta(description='text in quotes, or { template = "FILE" }'),
]
MessagesEntry = Annotated[Name | MessageFormat, Meta(description='"http", "grpc", "udp", "FILE.py:split" or a table')]


class Table(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A table with a fixed set of keys."""


class Peers(Table, frozen=True):
    format: Text = "{node}@{address}"
    separator: Text = ","
    include_self: Flag = True


class Health(Table, frozen=True):
    url: Name = ""
    command: Command = ()


class DescribedRequest(Table, frozen=True):
    path: Annotated[str, Meta(pattern=r"^/[!-~]*$", description='a path without spaces, such as "/keys/{key}"')] = ""
    rpc: Name = ""
    method: Annotated[str, Meta(pattern=r"^[A-Za-z]*$", description='an HTTP method, such as "PUT"')] = ""
    json: Any = None
    body: Annotated[str | None, Meta(description="text in quotes")] = None


class ClientTable(Table, frozen=True):
    command: Command = ()
    python: Name = ""
    proto: Name = ""
    include: Directories = ()
    read: DescribedRequest | None = None
    write: DescribedRequest | None = None
    delete: DescribedRequest | None = None
    headers: dict[str, Text] = {}
    value: Text = ""
    encoding: Annotated[Literal["", "base64", "hex"], Meta(description="base64 or hex")] = ""
    error: Text = ""
    acknowledged: Text = ""
    missing: Text = ""
    refused: Text = ""
    timeout: Duration = 0
    consistency: Text = ""
    any_node: Flag = False
    workloads: Names = ()
    protocol: Annotated[Literal["", "resp"], Meta(description='"resp"')] = ""
    port: Name = "peer"
    user: Text = ""
    password: Text = ""

    @property
    def requests(self) -> dict[str, DescribedRequest]:
        given = {"read": self.read, "write": self.write, "delete": self.delete}
        return {name: request for name, request in given.items() if request is not None}

    @property
    def speaks_grpc(self) -> bool:
        return bool(self.proto or self.include) or any(request.rpc for request in self.requests.values())

    @property
    def keeps_default_client(self) -> bool:
        """Whether it only adds headers or a consistency level to the default HTTP interface."""
        return self == ClientTable(headers=self.headers, consistency=self.consistency)

    @property
    def attributes(self) -> dict[str, Any]:
        """The attributes of `Client` that it sets."""
        given = {"any_node": self.any_node, "timeout": seconds(str(self.timeout)), "consistency": self.consistency}
        return {name: value for name, value in given.items() if value}


class RecordingTable(Table, frozen=True):
    file: Name
    object: Annotated[str | tuple[str, ...], Meta(description='a path such as "/tables/{key}", or a list of them')] = ()
    secrets: dict[str, Text] = {}

    @property
    def objects(self) -> tuple[str, ...]:
        return (self.object,) if isinstance(self.object, str) else self.object


class StatusQuery(Table, frozen=True):
    url: Name = ""
    command: Command = ()
    rpc: Name = ""
    proto: Name = ""
    include: Directories = ()
    address: Name = ""
    json: Any = None
    leader: Text = ""
    leader_format: Text = "{node}"
    role: Text = ""
    leader_role: Annotated[str | bool | int, Meta(description="text in quotes")] = "leader"
    shards: Annotated[str | None, Meta(description="text in quotes")] = None
    shard: Text = ""
    term: Text = ""
    commit_index: Text = ""
    last_index: Text = ""
    last_applied: Text = ""
    digest: Text = ""
    atomic: Flag = False


class ServiceTable(Table, frozen=True):
    port: Name
    variables: dict[str, Text]
    protocol: Annotated[Literal["", "postgres", "mysql", "redis"], Meta(description="postgres, mysql or redis")] = ""


class OperationTable(Table, frozen=True):
    path: Annotated[str, Meta(pattern=r"^(/[!-~]*)?$", description='a path without spaces, such as "/t/{key}"')] = ""
    method: Annotated[str, Meta(pattern=r"^[A-Za-z]*$", description='an HTTP method, such as "PUT"')] = ""
    json: Any = None
    body: Annotated[str | None, Meta(description="text in quotes")] = None
    reads: Annotated[bool | None, Meta(description="true or false")] = None
    ignore: Names = ()
    unordered: Names = ()
    volatile: Names = ()
    settles_within: Annotated[float, Meta(ge=0, description="a number of seconds")] = 0
    grows: Names = ()
    expires: Flag = False
    resets: Flag = False
    deferred: Flag = False
    atomic: Flag = True
    omit: Flag = False
    after: Names = ()
    arguments: Annotated[dict[str, Any] | None, Meta(description='a table, such as { size = "1..1000" }')] = None
    weight: Annotated[float, Meta(gt=0, description="a number above 0")] = 1.0


OperationEntry = Annotated[
    Name | Command | OperationTable, Meta(description="a URL in quotes, a command as a list of strings, or a table")
]


class SystemFile(Table, frozen=True):
    """A system's TOML file. Each key has an entry in text/names/keys.toml."""

    name: Name
    command: Command = ()
    edition: Any = None  # ignored
    image: Name = ""
    entrypoint: Command = ()
    user: Name = ""
    data: Names = ()
    working_dir: Name = ""
    stop_signal: Name = ""
    node_count: Annotated[
        Annotated[int, Meta(ge=1, le=NODES_MAX)] | None, Meta(description=f"a number from 1 to {NODES_MAX}")
    ] = None
    ports: dict[str, Port] = {}
    first_command: Command = ()
    bootstrap_arguments: Arguments = ()
    join_arguments: Arguments = ()
    starts_in_order: Annotated[bool | None, Meta(description="true or false")] = None
    join_command: Command = ()
    form_command: Command = ()
    after_start_command: Command = ()
    env: Annotated[Literal["netns"] | None, Meta(description='"netns"')] = None
    version_command: Command = ()
    links: Annotated[Literal["per_link", "per_destination"], Meta(description="per_link or per_destination")] = (
        "per_link"
    )
    install: Text = ""
    packages: dict[str, Any] = {}
    start_timeout: Duration = 0
    failover_time: Duration = 0
    survives_on_all_nodes: Names = TOTAL_CRASHES
    survives_disk_loss: Flag = False
    client_ports: Names = ()
    critical_processes: Names = ()
    unprivileged: Flag = False
    leaderless: Flag = False
    serves: Annotated[Literal["all", "leader"] | None, Meta(description='"all" or "leader"')] = None
    witnesses: Annotated[
        tuple[Annotated[int, Meta(ge=1, le=NODES_MAX)], ...], Meta(description="a list of node numbers, such as [3]")
    ] = ()
    sessions_span_nodes: Flag = False
    rolls_back: Flag = False
    busy_polling: Flag = False
    threads_die_at_eof: Flag = False
    leaders_share_terms: Annotated[bool | None, Meta(description="true or false")] = None
    allows_slow_operations: Flag = False
    majority_serves: Flag = True
    removed_nodes: Annotated[
        Literal["running", "refusing", "stopped"], Meta(description='"running", "refusing" or "stopped"')
    ] = "running"
    members_min: Annotated[int, Meta(ge=2, description="a number of nodes, at least 2")] = 2
    stops_promptly: Flag = True
    supports_deletion: Annotated[bool | None, Meta(description="true or false")] = None
    write_quota: Annotated[Annotated[int, Meta(ge=1)] | None, Meta(description="a number of writes, such as 4096")] = (
        None
    )
    allows_downgrade: Flag = False
    connects_to_itself: Flag = False
    restart_needs_all_nodes: Flag = False
    restart_after_disk_errors: Flag = False
    restart_after_clock_faults: Flag = False
    default_workloads: Names = ()
    search_workloads: Names = ()
    environment: dict[str, Any] = {}
    peers: Peers = Peers()
    lists: dict[str, Peers] = {}
    files: dict[str, Content] = {}
    health: Health | None = None
    status: StatusQuery | None = None
    endpoints: dict[str, Annotated[str | bool, Meta(description="text in quotes")]] = {}
    client: ClientTable | None = None
    recording: RecordingTable | None = None
    service: ServiceTable | None = None
    maintenance: dict[str, Action] = {}  # the earlier place of the URLs and commands in `operations`
    operations: dict[str, OperationEntry] = {}
    companions: dict[str, Companion] = {}
    tunables: dict[str, Any] = {}
    explore_options: dict[str, Any] = {}
    log_events: dict[str, Text] = {}
    excused_assertions: dict[str, Names] = {}
    documented: dict[str, Name] = {}
    failpoints: Failpoints | None = None
    messages: MessagesEntry = ""

    @property
    def declares_deletion_of_keys(self) -> bool:
        """Whether it describes a deletion, or has the default client's request for one among its operations."""
        if self.client is not None and self.client.delete is not None:
            return True
        tables = [entry for entry in self.operations.values() if isinstance(entry, OperationTable)]
        requests = {(table.method.upper(), table.path) for table in tables}
        return (self.client or ClientTable()).keeps_default_client and ("DELETE", "/api/v1/kv/{key}") in requests

    @property
    def has_grpc_calls(self) -> bool:
        return bool((self.client and self.client.speaks_grpc) or (self.status and self.status.rpc))

    @property
    def speaks_resp(self) -> bool:
        return self.client is not None and self.client.protocol == "resp"

    @property
    def has_source(self) -> bool:
        """Whether it has changes that are not declared under [operations]."""
        return self.speaks_resp or self.recording is not None

    @property
    def sourced_operations(self) -> dict[str, OperationTable]:
        """The entries of [operations] that only describe the source's read, or one of its kinds of request."""
        form = NAME if self.speaks_resp else KIND
        entries = self.operations.items() if self.has_source else ()
        tables = {name: entry for name, entry in entries if isinstance(entry, OperationTable)}
        return {name: entry for name, entry in tables.items() if name == READ or form.fullmatch(name)}

    @property
    def actions(self) -> dict[str, str | tuple[str, ...]]:
        """The operations that faults perform: the driver's methods, and those of the fault `maintenance`."""
        entries = self.operations.items()
        return self.maintenance | {name: entry for name, entry in entries if not isinstance(entry, OperationTable)}


class LoadedFile(NamedTuple):
    """The valid part of a system's file, the errors in the rest, and the top-level keys that are in its tables."""

    system: SystemFile
    problems: list[str]
    misplaced: list[MisplacedKey]


def load(file: Path, *, needs_peer: bool) -> LoadedFile:
    """Read a system's TOML file. Raises ValueError if it cannot be read as TOML."""
    try:
        data = read_settings(file)
        table = toml_of(data)
    except OSError as error:
        meant = nearest(file.name, [other.name for other in file.parent.glob("*.toml")])
        hint = f"; did you mean {file.with_name(meant)}?" if meant else ""
        raise ValueError(f"cannot read the system's description {file}: {error.strerror}{hint}") from error
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from error
    problems: list[str] = []
    valid = _valid_part(table, SystemFile, "", problems)
    # Stand-ins for rejected values keep them from causing further errors.
    if isinstance(table.get("ports"), dict):
        valid["ports"] = dict.fromkeys(table["ports"], 1024) | valid["ports"]
    for holder, key in ((valid, "start_timeout"), (valid, "failover_time"), (valid.get("client", {}), "timeout")):
        try:
            if seconds(str(holder.get(key, 0))) > DAY_S and key == "failover_time":
                raise ValueError("it is over a day, so no outage could be judged; a bare number is in seconds")
        except ValueError as error:
            problems.append(f"{'' if holder is valid else '[client] '}{key}: {error}")
            del holder[key]
    system = parse_struct({"name": "unnamed", **valid}, SystemFile)
    problems += _mismatched_keys(table, system, needs_peer=needs_peer)
    return LoadedFile(system, problems, _misplaced_in(text_of(data), table))


def _misplaced_in(text: str, table: dict[str, Any]) -> list[MisplacedKey]:
    """Return the top-level keys in tables, except the entries that the file evidently means as such."""

    def is_meant(one: MisplacedKey) -> bool:
        is_placeholder = f"{{{one.key}}}" in text
        is_already_set = one.key in ("name", "command") and one.key in table
        return is_placeholder or is_already_set or one.key == "edition" or not suits_top_level(one, SystemFile)

    return [one for one in misplaced_keys(text, table, SystemFile) if not is_meant(one)]


def absurd_durations(system: SystemFile) -> Iterator[str]:
    """Yield a warning for each duration that outlasts any run. A file may mean "no limit" by it."""
    durations = {"start_timeout": system.start_timeout}
    durations["[client] timeout"] = system.client.timeout if system.client else 0
    durations_s = {key: seconds(str(duration)) for key, duration in durations.items()}
    for name, entry in system.operations.items():
        if isinstance(entry, OperationTable):
            durations_s[f"[operations.{name}] settles_within"] = entry.settles_within
    for key, duration_s in durations_s.items():
        if duration_s > DAY_S:
            yield f"{key} is {duration_s / DAY_S:.3g} days, which outlasts any run; a bare number is in seconds"


def _valid_part(table: Mapping[str, Any], kind: Any, path: str, problems: list[str]) -> dict[str, Any]:
    """Return the entries of a table that match `kind`, a struct or a dict. Add the others to `problems`."""
    fields = fields_of(kind) if _is_struct(kind) else ()
    kinds = {field.name: field.type for field in fields} or dict.fromkeys(table, get_args(kind)[1])
    where, valid = f"[{path}] " if path else "", {}
    for key, value in table.items():
        if key not in kinds:
            problems.append(where.replace("] ", "]: ") + unknown_name_message("key", key, kinds))
            continue
        inner = get_args(kinds[key])[0] if isinstance(kinds[key], UnionType) else kinds[key]  # without None
        inner = OperationTable if inner is OperationEntry and isinstance(value, dict) else inner
        inner = MessageFormat if inner is MessagesEntry and isinstance(value, dict) else inner
        expected = next((one.description for one in reversed(get_args(inner)) if isinstance(one, Meta)), None)
        is_table = isinstance(value, dict) and (_is_struct(inner) or get_origin(inner) is dict)
        part = _valid_part(value, inner, f"{path}.{key}".lstrip("."), problems) if is_table else value
        try:
            parse_struct(part, inner)
            valid[key] = part
        except ValueError as error:
            if not is_table:
                said = f"must be {expected or 'a table'}, not {value!r:.100}"
                problems.append(
                    f"{where}{key} {said}" if expected or "Expected object" in str(error) else f"{where}{key}: {error}"
                )
    problems += [f"{where}{field.name} is missing" for field in fields if field.required and field.name not in table]
    return valid


@cache
def fields_of(kind: type[msgspec.Struct]) -> tuple[msgspec.structs.FieldInfo, ...]:
    return msgspec.structs.fields(kind)  # This evaluates every annotation.


def compile_schema() -> None:
    """Do the part of `load` that is the same for all files, and takes most of its time."""
    msgspec.json.Decoder(SystemFile)
    for kind in filter(_is_struct, list(globals().values())):
        fields_of(kind)


def _is_struct(kind: object) -> bool:
    return isinstance(kind, type) and issubclass(kind, msgspec.Struct)


def _mismatched_keys(table: Mapping[str, Any], system: SystemFile, *, needs_peer: bool) -> Iterator[str]:
    """Yield the errors that the types cannot express."""
    if "image" not in table:
        yield from ["command is missing"] if "command" not in table else ()
        yield from (f"{key} requires image" for key in IMAGE_KEYS if key in table)
    yield from (f"data must list absolute paths, not {path!r}" for path in system.data if not path.startswith("/"))
    if needs_peer and "peer" not in system.ports:
        yield "[ports] needs `peer`, the port over which the nodes communicate"
    for name, port in system.ports.items():
        if not 1024 <= int(str(port).partition("+")[0]) <= 65535 - NODES_MAX * ("+" in str(port)):
            yield f"[ports] {name} must be between 1024 and 65535, not {port!r}"
    for name in system.client_ports:
        if name == "peer" or name not in system.ports:
            yield f"client_ports: {unknown_name_message('client port', name, sorted(set(system.ports) - {'peer'}))}"
    if system.service and system.service.port not in system.ports:
        yield f"[service]: {unknown_name_message('port', system.service.port, system.ports)}"
    problems: list[str] = []
    _valid_part(system.packages, Packages, "packages", problems)
    yield from problems
    if isinstance(query := table.get("health"), dict) and ("url" in query) == ("command" in query):
        yield "[health] needs either url or command"
    if isinstance(query := table.get("status"), dict) and len(query.keys() & {"url", "command", "rpc"}) != 1:
        yield "[status] needs either url or command, or rpc for gRPC"
    if system.status:
        yield from _status_errors(system.status, system)
    for name, entry in system.operations.items():
        if name in DRIVER_METHODS:
            yield from [f"[operations] {name} must be a URL or a command"] if isinstance(entry, OperationTable) else ()
        elif not isinstance(entry, OperationTable) and (meant := nearest(name, DRIVER_METHODS)):
            yield f"[operations]: did you mean {meant!r}? If not, give {name!r} a less similar name"
    for key, value in system.endpoints.items():
        if isinstance(value, bool) != (key == "sessions"):
            expected = "true or false" if key == "sessions" else "text in quotes"
            yield f"[endpoints] {key} must be {expected}, not {value!r}"


def _status_errors(status: StatusQuery, system: SystemFile) -> Iterator[str]:
    if (status.url or status.rpc) and not (status.leader or status.role or system.leaderless):
        yield "[status] needs leader or role"
    if not status.rpc:
        yield from (f"[status] {key} requires rpc" for key in GRPC_STATUS_KEYS if getattr(status, key))
        return
    if not (status.proto or (system.client and system.client.proto)):
        yield "[status] rpc requires proto, the .proto file that declares it"
    elif status.include and not status.proto:
        yield "[status] include requires proto"
    if not (status.address or "grpc" in system.endpoints):
        yield f"[status] rpc requires {GRPC_ENDPOINT}"
