"""The schema of a system's TOML file. All errors in a file are reported together."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from types import UnionType
from typing import Annotated, Any, Literal, get_args

import msgspec
from msgspec import Meta

from seatrial.harness.cluster.driver import Companion
from seatrial.inputs.durations import seconds
from seatrial.inputs.files import toml_of
from seatrial.inputs.structs import parse_struct
from seatrial.inputs.suggestions import nearest, unknown_name_message

# The description of a type completes the sentence "KEY must be ...".
Text = Annotated[str, Meta(description="text in quotes")]
Name = Annotated[str, Meta(min_length=1, description="text in quotes")]
Flag = Annotated[bool, Meta(description="true or false")]
Names = Annotated[tuple[Name, ...], Meta(description="a list of names")]
Command = Annotated[tuple[str, ...], Meta(min_length=1, description="a list of strings, program first")]
Action = Annotated[Name | Command, Meta(description="a URL in quotes or a command as a list of strings")]
Duration = Annotated[str | float, Meta(description='a duration, such as "30s"')]
Port = Annotated[Annotated[int, Meta(ge=1024, le=65535)], Meta(description="a number between 1024 and 65535")]
Content = Annotated[
    str | Annotated[dict[Literal["template"], str], Meta(min_length=1)],
    Meta(description='text in quotes, or { template = "FILE" }'),
]


class Table(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A table with a fixed set of keys."""


class Peers(Table, frozen=True):
    format: Text = "{node}@{address}"
    separator: Text = ","
    include_self: Flag = True


class Health(Table, frozen=True):
    url: Name


class StatusQuery(Table, frozen=True):
    url: Name = ""
    command: Command = ()
    leader: Text = ""
    leader_format: Text = "{node}"
    term: Text = ""
    commit_index: Text = ""
    last_applied: Text = ""
    digest: Text = ""


class Operations(Table, frozen=True):
    transfer_leadership: Action = ""
    remove_member: Action = ""
    add_member: Action = ""
    send_invalid_requests: Action = ""


class SystemFile(Table, frozen=True):
    """A system's TOML file. `toml_driver` documents the keys."""

    name: Name
    command: Command
    ports: dict[str, Port]
    first_command: Command = ()
    version_command: Command = ()
    links: Annotated[Literal["per_link", "per_destination"], Meta(description="per_link or per_destination")] = (
        "per_link"
    )
    install: Text = ""
    packages: dict[str, Any] = {}
    start_timeout: Duration = 0
    failover_time: Duration = 0
    client_ports: Names = ()
    critical_processes: Names = ()
    unprivileged: Flag = False
    leaderless: Flag = False
    rolls_back: Flag = False
    connects_to_itself: Flag = False
    restart_needs_all_nodes: Flag = False
    restart_after_disk_errors: Flag = False
    restart_after_clock_faults: Flag = False
    default_workloads: Names = ()
    environment: dict[str, Any] = {}
    peers: Peers = Peers()
    files: dict[str, Content] = {}
    health: Health | None = None
    status: StatusQuery | None = None
    endpoints: dict[str, Annotated[str | bool, Meta(description="text in quotes")]] = {}
    maintenance: dict[str, Action] = {}
    operations: Operations = Operations()
    companions: dict[str, Companion] = {}
    tunables: dict[str, Any] = {}
    explore_options: dict[str, Any] = {}
    log_events: dict[str, Text] = {}


def load(file: Path) -> tuple[SystemFile, list[str]]:
    """Return the valid part of a system's TOML file, and the errors in the rest.

    Raises ValueError if the file cannot be read as TOML.
    """
    try:
        table = toml_of(file.read_bytes())
    except OSError as error:
        meant = nearest(file.name, [other.name for other in file.parent.glob("*.toml")])
        hint = f"; did you mean {file.with_name(meant)}?" if meant else ""
        raise ValueError(f"cannot read the system's description {file}: {error.strerror}{hint}") from error
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from error
    problems = list(_unrelated_keys(table))
    valid = _valid_part(table, SystemFile, "", problems)
    return parse_struct({"name": file.stem, "command": [""], "ports": {}, **valid}, SystemFile), problems


def _valid_part(table: Mapping[str, Any], kind: Any, path: str, problems: list[str]) -> dict[str, Any]:
    """Return the entries of a table that match `kind`, a struct or a dict. Add the others to `problems`."""
    fields = msgspec.structs.fields(kind) if _is_struct(kind) else ()
    kinds = {field.name: field.type for field in fields} or dict.fromkeys(table, get_args(kind)[1])
    where, valid = f"[{path}] " if path else "", {}
    for key, value in table.items():
        if key not in kinds:
            problems.append(where.replace("] ", "]: ") + unknown_name_message("key", key, kinds))
            continue
        inner = get_args(kinds[key])[0] if isinstance(kinds[key], UnionType) else kinds[key]  # without None
        expected = next((one.description for one in reversed(get_args(inner)) if isinstance(one, Meta)), None)
        is_table = expected is None and inner is not Any and isinstance(value, dict)
        part = _valid_part(value, inner, f"{path}.{key}".lstrip("."), problems) if is_table else value
        try:
            parse_struct(part, inner)
            valid[key] = part
        except ValueError as error:
            if not is_table:
                said = f"must be {expected or 'a table'}, not {value!r:.100}"
                problems.append(
                    f"{where}{key} {said}" if expected or "object" in str(error) else f"{where}{key}: {error}"
                )
    problems += [f"{where}{field.name} is missing" for field in fields if field.required and field.name not in table]
    return valid


def _is_struct(kind: object) -> bool:
    return isinstance(kind, type) and issubclass(kind, msgspec.Struct)


def _unrelated_keys(table: Mapping[str, Any]) -> Iterator[str]:
    """Yield the errors that the types cannot express."""
    ports, status, endpoints = (table.get(key) for key in ("ports", "status", "endpoints"))
    if isinstance(ports, dict) and "peer" not in ports:
        yield "[ports] needs `peer`, the port over which the nodes communicate"
    if isinstance(status, dict) and ("url" in status) == ("command" in status):
        yield "[status] needs either url or command"
    elif isinstance(status, dict) and "url" in status and "leader" not in status and not table.get("leaderless"):
        yield "[status] needs leader"
    for key, value in endpoints.items() if isinstance(endpoints, dict) else ():
        if isinstance(value, bool) != (key == "sessions"):
            expected = "true or false" if key == "sessions" else "text in quotes"
            yield f"[endpoints] {key} must be {expected}, not {value!r}"
    for key in ("start_timeout", "failover_time"):
        try:
            seconds(str(table.get(key, 0)))
        except ValueError as error:
            yield f"{key}: {error}"
