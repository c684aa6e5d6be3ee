"""Reads a node's status from its answer, as the table [status] of a system's TOML file describes."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from decimal import Decimal
from typing import Final

from seatrial.harness.cluster.driver import NoAnswer, Status
from seatrial.harness.cluster.status import REPLICA, majority_of
from seatrial.harness.drivers.toml_schema import StatusQuery
from seatrial.inputs.json_paths import value_at

# The numbers with which systems say that there is no leader: zero, -1 and the largest unsigned integers.
NO_LEADER: Final = frozenset({"0", "-1", *(str((1 << bits) - 1) for bits in (16, 32, 64))})
_FIELD: Final = re.compile(r"^[ \t]*([\w. -]+?)[ \t]*[:=\t][ \t]*(.*?)[ \t\r]*$", re.MULTILINE)
_METRIC: Final = re.compile(r"^(\w+(?:\{.*\})?) ([-+\d.e]+)\r?$", re.MULTILINE)  # in Prometheus's text format


class StatusReader:
    """Converts the answers of one cluster. `mismatch` is set while the nodes name a leader that the file cannot."""

    def __init__(self, query: StatusQuery, witnesses: Collection[int] = ()) -> None:
        self.mismatch: str | None = None
        self._query = query
        self._witnesses = witnesses
        self._unknown: dict[int, str] = {}
        self._has_matched = False

    def statuses(self, text: str, node: int, names: Mapping[str, int]) -> list[Status]:
        """Return the status of each shard in a node's answer. `names` holds the nodes' names. Raises NoAnswer."""
        query = self._query
        try:
            answer = json.loads(text)
        except ValueError:  # Without a path, the whole text is the leader's name.
            has_paths = query.leader.strip(".") or query.role or query.last_applied or query.digest
            answer = (_metrics(text) | dict(_FIELD.findall(text)) or text) if has_paths else text.strip()
        if query.shards is None:
            return [self._status(answer, node, names, None)]
        shards = find(answer, query.shards)
        if not isinstance(shards, list | dict):
            raise NoAnswer(f"the field {query.shards!r} is neither a list nor an object: {shards!r:.200}")
        entries = shards.items() if isinstance(shards, dict) else enumerate(shards)
        return [self._status(entry, node, names, str(key)) for key, entry in entries]

    def _status(self, answer: object, node: int, names: Mapping[str, int], shard: str | None) -> Status:
        query, leader, role = self._query, None, None
        if query.role:
            leads = str(find(answer, query.role)).lower() == str(query.leader_role).lower()
            role = "leader" if leads else None if query.leader else REPLICA
        if role == "leader":
            leader = node
        elif role is None:
            leader = self._node_named(str(find(answer, query.leader)), node, names)
        group = _text(answer, query.shard) if query.shard else shard
        term = _integer(answer, query.term) if query.term else None
        if node in self._witnesses and leader != node:  # Its answer may lack the other fields.
            return Status(group=group, leader=leader, role=role, term=term)
        paths = (query.commit_index, query.last_index, query.last_applied)
        committed, last, applied = (_integer(answer, path) if path else None for path in paths)
        return Status(
            group=group,
            leader=leader,
            role=role,
            term=term,
            commit_index=committed,
            last_index=last,
            applied=applied,
            digest=_text(answer, query.digest) if query.digest else None,
        )

    def _node_named(self, name: str, node: int, names: Mapping[str, int]) -> int | None:
        """Return the id of the node that the system calls `name`, or None, which means that there is no leader."""
        self._has_matched |= name in names
        self._unknown[node] = name
        self.mismatch = None
        if self._has_matched or name in NO_LEADER or not (self._query.leader or self._query.command):
            return names.get(name)
        agree = sorted(other for other, its in self._unknown.items() if its == name)
        # A word without a digit, such as "unknown", can mean that an election is in progress.
        if re.search("[1-9]", name) and len(agree) >= majority_of(len(names)):
            self.mismatch = (
                f"node {agree[0]} reports the leader {name!r:.100}, which matches none of {', '.join(names)}; "
                "correct leader_format under [status]"
            )
        return None


def _metrics(text: str) -> dict[str, object]:
    """Return each metric that is a whole number, by its name with its labels, and by its name alone."""
    metrics: dict[str, object] = {}
    for series, number in _METRIC.findall(text):
        with suppress(ValueError):  # It only resembles a number.
            if float(number).is_integer():
                # Decimal accepts forms such as 1e+06, which int rejects, and does not round large numbers.
                metrics[series] = metrics[series.partition("{")[0]] = int(Decimal(number))
    return metrics


def find(answer: object, path: str) -> object:
    """Return the value at a path in a JSON value. Raises NoAnswer if it is missing."""
    try:
        return value_at(answer, path)
    except LookupError as error:
        raise NoAnswer(str(error)) from error


def _text(answer: object, path: str) -> str | None:
    value = find(answer, path)
    return None if value is None else str(value)


def _integer(answer: object, path: str) -> int | None:
    value = find(answer, path)
    if value is None:
        return None
    try:
        return int(str(value))
    except ValueError as error:
        raise NoAnswer(f"the field {path!r} is {value!r:.100}, which is not a whole number") from error
