"""Reads histories with one record for each operation, which has the times of its call and its return.

Porcupine's users write these, as its `Operation` with a nested input and output, or as flat records and tables.

    {"ClientId": 0, "Input": {"Op": "put", "Key": "x", "Value": "a"}, "Call": 10, "Output": {}, "Return": 20}

Invariant: an operation counts as failed only if its record says so. After any other error, its outcome is unknown.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final

from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.transaction_values import is_transaction
from seatrial.history import Json

_CALL: Final = ("call", "start", "invoke", "begin", "called", "started", "invoked")
_RETURN: Final = ("return", "end", "ret", "complete", "finish", "returned", "ended", "completed", "finished")
_SUFFIXES: Final = ("ns", "us", "ms", "timestamp", "time", "ts", "at")
_NUMBERED: Final = {"0": "get", "1": "put", "2": "append"}  # as in Porcupine's key-value model
_SWAPPED: Final = (("arg1", "arg2"), ("from", "to"), ("old", "new"), ("expected", "new"), ("expected", "value"))
_OUTCOMES: Final = {
    **dict.fromkeys(("ok", "success", "true"), "ok"),
    **dict.fromkeys(("fail", "failed"), "fail"),
    **dict.fromkeys(("info", "unknown", "timeout", "error", "pending", "false"), "info"),
}


@lru_cache(maxsize=1024)
def _name(field: str) -> str:
    """Normalize a field's name, for example `ClientId` to `clientid` and `call_time_ns` to `call`."""
    name = bare = field.lower().replace("_", "").replace("-", "")
    for suffix in _SUFFIXES:
        if (bare := bare.removesuffix(suffix)) in (*_CALL, *_RETURN):
            return bare
    return name


def has_interval(fields: Iterable[str]) -> bool:
    """Return whether a record with these fields is a whole operation."""
    names = set(map(_name, fields))
    return not names.isdisjoint(_CALL) and (not names.isdisjoint(_RETURN) or "type" not in names)


def _first(record: Mapping[str, Json], *names: str) -> Json:
    return next((record[name] for name in names if record.get(name) is not None), None)


def _fields(value: Json) -> dict[str, Json]:
    return {_name(name): one for name, one in value.items()} if type(value) is dict else {}


def events(record: Mapping[str, Json], line: int) -> list[dict[str, Json]]:
    """Return the invocation of an operation, and its completion if it returned. Raises UnreadableHistory."""
    flat = _fields(dict(record))
    given, output = flat.get("input"), _first(flat, "output", "result", "response")
    request, response = flat | _fields(given), flat | _fields(output)
    value = _first(request, "value", "val", "arg") if given is None or type(given) is dict else given
    f = _operation(request, value, line)
    if f == "cas":
        value = next(([request[old], request[new]] for old, new in _SWAPPED if {old, new} <= request.keys()), value)
    is_read = f in ("read", "get", "dequeue", "generate")
    client = _first(flat, "client", "clientid", "process", "thread", "worker")
    common = {"f": f, "client": client or 0, "key": request.get("key"), "node": flat.get("node")}
    call, end = _first(flat, *_CALL), _first(flat, *_RETURN)
    if call is None:
        raise UnreadableHistory("the operation has no time of its call", line)
    invocation = {**common, "type": "invoke", "time": call, "value": None if is_read else value}
    kind, error = _outcome(f, response, output, line)
    if end is None or (end in (0, -1) and end != call) or kind == "info":
        return [invocation]
    if type(output) is dict and ("value" in _fields(output) or "val" in _fields(output) or "input" in flat):
        output = _first(_fields(output), "value", "val")
    if response.get("exists") is False or response.get("found") is False:
        value = None if is_read else value
    elif (is_read and ("output" in flat or "result" in flat)) or ((is_read or f == "txn") and output is not None):
        value = output
    return [invocation, {**common, "type": kind, "time": end, "value": value, "error": error}]


def _operation(request: Mapping[str, Json], value: Json, line: int) -> str:
    f = _first(request, "f", "op", "operation", "optype", "kind", "method", "type")
    if f is None and value and is_transaction(value):
        return "txn"
    if type(f) is int and "key" in request:
        f = _NUMBERED.get(str(f))
    if type(f) is not str:
        raise UnreadableHistory('the record needs the name of its operation, such as "op": "put"', line)
    return f.strip().lower()


def _outcome(f: str, response: Mapping[str, Json], output: Json, line: int) -> tuple[str, Json]:
    """Return the type of an operation's completion, and its error."""
    error = _first(response, "error", "err") or None
    names = ("status", "outcome", "ok", "success", *(["type"] if str(response.get("type")) in _OUTCOMES else []))
    outcome = output if f == "cas" and type(output) is bool else _first(response, *names)
    if response.get("unknown") or (error and outcome is None):
        return "info", error
    if outcome is False and not error and f == "cas":
        return "fail", "mismatch"
    if outcome is False and not error and "exists" in response:  # Porcupine's etcd model sets `ok` only for a cas
        return "ok", None
    kind = "ok" if outcome is None else _OUTCOMES.get(str(outcome).strip().lower())
    if kind is None:
        raise UnreadableHistory(f"the outcome must be ok, fail or unknown, not {str(outcome)[:80]}", line)
    return kind, error
