"""Sets the keys that describe a system's behavior from options, such as `--option majority_serves=false`.

They work for every system, and are the only way to describe one that has no file.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable, Mapping
from dataclasses import replace
from difflib import get_close_matches
from typing import Any, Final, get_args, get_origin

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.drivers.toml_schema import DAY_S, OperationTable, SystemFile, Table, fields_of
from seatrial.harness.operations.declaration import operations_of
from seatrial.inputs.durations import seconds
from seatrial.inputs.structs import parse_struct
from seatrial.inputs.suggestions import unknown_name_message

_DURATIONS: Final = ("failover_time", "start_timeout")
# Each is both a key of a system file and an attribute of `Driver`.
KEYS: Final = (
    *_DURATIONS,
    "allows_downgrade",
    "allows_slow_operations",
    "busy_polling",
    "connects_to_itself",
    "critical_processes",
    "leaderless",
    "leaders_share_terms",
    "majority_serves",
    "members_min",
    "removed_nodes",
    "restart_after_clock_faults",
    "restart_after_disk_errors",
    "restart_needs_all_nodes",
    "rolls_back",
    "serves",
    "sessions_span_nodes",
    "stops_promptly",
    "supports_deletion",
    "survives_disk_loss",
    "survives_on_all_nodes",
    "threads_die_at_eof",
    "witnesses",
    "write_quota",
)
OPERATION_KEYS: Final = (
    "atomic",
    "deferred",
    "expires",
    "grows",
    "ignore",
    "resets",
    "settles_within",
    "unordered",
    "volatile",
)
_OF_OPERATION: Final = re.compile(r"operations\.(?P<operation>.+)\.(?P<key>[^.]+)")
_MISSPELLING_SIMILARITY: Final = 0.9  # A server's own setting, such as statement_timeout, must not count as one.


def is_key(option: str) -> bool:
    """Return whether an option sets a key. Any other option belongs to the driver."""
    return option in KEYS or _OF_OPERATION.fullmatch(option) is not None


def reject_misspelled_keys(options: Iterable[str]) -> None:
    """Raise ValueError for an option that is almost a key, which a named system would pass on to its server."""
    for option in options:
        for key in get_close_matches(option.replace("-", "_"), KEYS, n=1, cutoff=_MISSPELLING_SIMILARITY):
            raise ValueError(f"there is no option {option!r}; did you mean {key!r}?")


def set_keys(driver: Driver, options: Mapping[str, object]) -> None:
    """Apply those options that set keys. Raises ValueError."""
    for option in filter(is_key, options):
        given = options[option]
        try:
            if match := _OF_OPERATION.fullmatch(option):
                _set_key_of_operation(driver, match["operation"], match["key"], given)
            else:
                value = _parse(SystemFile, option, given)
                setattr(driver, option, _seconds_of(value) if option in _DURATIONS else value)
        except (ValueError, AttributeError) as error:  # A driver may have a read-only property for the key.
            raise ValueError(f"option {option}={given!s:.100}: {error}") from error


def _seconds_of(duration: object) -> float | None:
    """Return a duration in seconds, or None for the default. Raises ValueError."""
    if (duration_s := seconds(str(duration))) > DAY_S:
        raise ValueError("the value must be at most 24h; a bare number is in seconds")
    return duration_s or None


def _set_key_of_operation(driver: Driver, name: str, key: str, given: object) -> None:
    if key not in OPERATION_KEYS:
        raise ValueError(unknown_name_message("key of an operation", key, OPERATION_KEYS))
    clients = dict(driver.clients)
    declared = {(workload, one.name): one for workload, client in clients.items() for one in operations_of(client)}
    if name not in (names := dict.fromkeys(one.name for one in declared.values())):
        raise ValueError(unknown_name_message("operation", name, names))
    for workload, client in driver.clients.items():
        if operation := declared.get((workload, name)):
            changed = replace(operation, **{key: _parse(OperationTable, key, given)})
            clients[workload] = type(client.__name__, (client,), {f"operation {name}": changed})
    driver.clients = clients


def _parse(table: type[Table], key: str, given: object) -> Any:
    """Return the value of a key. A list is written as in TOML, or as its items with commas between them."""
    annotated = next(field.type for field in fields_of(table) if field.name == key)
    kind, *_, meta = get_args(annotated)
    try:
        if isinstance(given, str) and given.startswith(("[", '"')):
            given = tomllib.loads(f"value = {given}")["value"]
        elif isinstance(given, str) and get_origin(kind) is tuple:
            given = [item.strip() for item in given.split(",") if item]
        return parse_struct(given, annotated)
    except ValueError as error:
        raise ValueError(f"the value must be {meta.description}") from error
