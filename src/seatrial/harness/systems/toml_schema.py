"""The schema of a system's TOML file, and its validation errors."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from seatrial.harness.cluster.driver import OPERATIONS, LinkStyle, check_declarations
from seatrial.harness.systems.companions import Companion
from seatrial.inputs.durations import seconds
from seatrial.inputs.files import toml_of
from seatrial.inputs.plugins import file_of
from seatrial.inputs.structs import parse_struct
from seatrial.inputs.suggestions import invalid_choice_message, nearest, unknown_name_message

KEYS: Mapping[str, type] = {
    "name": str,
    "command": list,
    "links": str,
    "install": str,
    "ports": dict,
    "environment": dict,
    "peers": dict,
    "health": dict,
    "status": dict,
    "endpoints": dict,
    "first_command": list,
    "start_timeout": str,
    "failover_time": str,
    "files": dict,
    "critical_processes": list,
    "maintenance": dict,
    "companions": dict,
    "operations": dict,
    "tunables": dict,
    "log_events": dict,
    "rolls_back": bool,
}
TABLES: Mapping[str, Mapping[str, type]] = {  # the tables with a fixed set of keys
    "peers": {"format": str, "separator": str, "include_self": bool},
    "health": {"url": str},
    "status": {
        **dict.fromkeys(("url", "leader", "leader_format", "term", "commit_index", "last_applied", "digest"), str),
        "command": list,
    },
}
KINDS: Mapping[type, str] = {str: "text in quotes", list: "a list", dict: "a table", bool: "true or false"}


def load(file: Path) -> dict[str, Any]:
    """Read and validate a system's TOML file. Raises ValueError that names the file, the key and the expected value."""
    try:
        description = toml_of(file.read_bytes())
    except OSError as error:
        meant = nearest(file.name, [other.name for other in file.parent.glob("*.toml")])
        hint = f"; did you mean {file.with_name(meant)}?" if meant else ""
        raise ValueError(f"cannot read the system's description {file}: {error.strerror}{hint}") from error
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from error
    # Numbers may be quoted or unquoted.
    if isinstance(ports := description.get("ports"), dict):
        description["ports"] = {name: int(port) if str(port).isdecimal() else port for name, port in ports.items()}
    for key in ("start_timeout", "failover_time"):
        if isinstance(description.get(key), int | float):
            description[key] = str(description[key])
    problem = _problem(description) or _operations_problem(description)
    if problem is not None:
        raise ValueError(f"{file}: {problem}")
    return description


def declared_companions(file: Path, description: Mapping[str, Any]) -> dict[str, Companion]:
    """Return the `[companions]` table of a system's TOML file, with paths resolved relative to it.

    Raises ValueError.
    """
    companions = {}
    for name, table in description.get("companions", {}).items():
        try:
            companion = parse_struct(table, Companion)
        except ValueError as error:
            raise ValueError(f"{file}: [companions.{name}]: {error}") from error
        if isinstance(companion.system, str) and file_of(companion.system) is not None:
            companion = replace(companion, system=str(file.parent / companion.system))
        companions[name] = companion
    return companions


def _operations_problem(description: Mapping[str, Any]) -> str | None:
    known = [name for names in OPERATIONS.values() for name in names if name != "send_invalid_requests"]
    for name, how in description.get("operations", {}).items():
        if name not in known:
            return f"[operations]: {unknown_name_message('key', name, known)}"
        if not how or not isinstance(how, str | list) or not all(isinstance(word, str) for word in how):
            return f"[operations] {name} must be a URL in quotes or a command as a list of strings, not {how!r}"
    try:
        check_declarations(description.get("tunables", {}), description.get("log_events", {}))
    except ValueError as error:
        return str(error)
    return None


def _problem(description: Mapping[str, Any]) -> str | None:
    for key, value in description.items():
        if key not in KEYS:
            return unknown_name_message("key", key, KEYS)
        if not isinstance(value, KEYS[key]):
            return f"{key} must be {KINDS[KEYS[key]]}, not {value!r}"
    for table, known in TABLES.items():
        for key, value in description.get(table, {}).items():
            if key not in known:
                return f"[{table}]: {unknown_name_message('key', key, known)}"
            if not isinstance(value, known[key]):
                return f"[{table}] {key} must be {KINDS[known[key]]}, not {value!r}"
    for key in ("name", "command", "ports"):
        if not description.get(key):
            return f"{key} is missing"
    commands = {key: description[key] for key in ("command", "first_command") if key in description}
    commands |= (
        {"[status] command": description["status"]["command"]} if "command" in description.get("status", {}) else {}
    )
    for name, words in commands.items():
        if not words or not all(isinstance(word, str) for word in words):
            return f"{name} must be a list of strings, program first"
    for key, value in description.get("endpoints", {}).items():
        kind = bool if key == "sessions" else str
        if not isinstance(value, kind):
            return f"[endpoints] {key} must be {KINDS[kind]}, not {value!r}"
    for name, url in description.get("maintenance", {}).items():
        if not isinstance(url, str):
            return f"[maintenance] {name} must be a URL in quotes, not {url!r}"
    for name, content in description.get("files", {}).items():
        if not isinstance(content, str) and not (isinstance(content, dict) and list(content) == ["template"]):
            return f'[files] {name!r} must be text in quotes, or {{ template = "FILE" }}'
    if not all(isinstance(name, str) and name for name in description.get("critical_processes", ())):
        return "critical_processes must be a list of program names"
    for key in ("start_timeout", "failover_time"):
        try:
            seconds(description.get(key, "0s"))
        except ValueError as error:
            return f"{key}: {error}"
    if "peer" not in description["ports"]:
        return "[ports] needs `peer`, the port over which the nodes communicate"
    if not all(isinstance(port, int) and 1024 <= port <= 65535 for port in description["ports"].values()):
        return "[ports] must be numbers between 1024 and 65535"
    styles = [style.value for style in LinkStyle]
    if description.get("links", styles[0]) not in styles:
        return f"links: {invalid_choice_message(description['links'], styles)}"
    if "health" in description and "url" not in description["health"]:
        return "[health] needs url"
    status = description.get("status")
    if status is not None and ("url" in status) == ("command" in status):
        return "[status] needs either url or command"
    if status is not None and "url" in status and "leader" not in status:
        return "[status] needs leader"
    return None
