"""Maelstrom's services, which nodes address by name: lin-kv, seq-kv, lww-kv and lin-tso."""

from __future__ import annotations

import itertools
import json
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Mapping
from typing import Any, Final

from seatrial.env import Rng
from seatrial.harness.workloads.program import MALFORMED, MISMATCH, NO_SUCH_KEY, NOT_SUPPORTED, Body

Service = Callable[[str, Body], Body]  # (caller, request) -> reply

STALE_STATES: Final = 32
LWW_REPLICAS: Final = 2
_ABSENT: Final[Any] = object()
_FIELDS: Final = {"read": ("key",), "write": ("key", "value"), "cas": ("key", "from", "to")}


def services(rng: Rng, unlucky: set[str] | None = None) -> Mapping[str, Service]:
    """Return the services in their initial state.

    A caller that is added to `unlucky` gets the oldest allowed state of seq-kv for its next request.
    """
    timestamps = itertools.count()

    def oracle(_: str, request: Body) -> Body:
        return {"type": "ts_ok", "ts": next(timestamps)} if request.get("type") == "ts" else _unsupported(request)

    return {
        "lin-kv": _versioned_store(rng.child("lin-kv"), 1, set()),
        "seq-kv": _versioned_store(rng.child("seq-kv"), STALE_STATES, set() if unlucky is None else unlucky),
        "lww-kv": _last_write_wins(rng.child("lww-kv")),
        "lin-tso": oracle,
    }


def error(code: int, text: str) -> Body:
    return {"type": "error", "code": code, "text": text}


def _unsupported(request: Body) -> Body:
    return error(NOT_SUPPORTED, f"this service does not support {request.get('type')}")


def _canonical(value: Any) -> str | None:
    return None if value is _ABSENT else json.dumps(value, sort_keys=True)


def _apply(value: Any, request: Body) -> tuple[Any, Body]:
    """Return the key's value after a request, and the reply. A missing field is null."""
    kind = str(request.get("type"))
    if kind not in _FIELDS:
        return value, _unsupported(request)
    if kind != "read" and not any(name in request for name in _FIELDS[kind]):
        return value, error(MALFORMED, f"{kind} needs the fields {', '.join(_FIELDS[kind])}")
    if kind == "write":
        return request.get("value"), {"type": "write_ok"}
    if value is _ABSENT and not (kind == "cas" and request.get("create_if_not_exists")):
        return value, error(NO_SUCH_KEY, "key does not exist")
    if kind == "read":
        return value, {"type": "read_ok", "value": value}
    if value is not _ABSENT and _canonical(value) != _canonical(request.get("from")):
        return value, error(MISMATCH, f"current value {_canonical(value)} is not {_canonical(request.get('from'))}")
    return request.get("to"), {"type": "cas_ok"}


def _versioned_store(rng: Rng, states: int, unlucky: set[str]) -> Service:
    """Return a store that may serve a request from any of its last `states` states, if it changes nothing there.

    No caller sees an earlier state after a later one. With one state, the store is linearizable.
    """
    latest, seen = 0, Counter[str]()  # by caller
    history: dict[str | None, deque[tuple[int, Any]]] = defaultdict(lambda: deque([(0, _ABSENT)], states))

    def serve(caller: str, request: Body) -> Body:
        nonlocal latest
        versions = history[_canonical(request.get("key"))]
        oldest = max(seen[caller], latest - states + 1)
        seen[caller] = oldest if caller in unlucky else rng.integer(oldest, latest)
        unlucky.discard(caller)
        old = next(value for version, value in reversed(versions) if version <= seen[caller])
        new, reply = _apply(old, request)
        if new is not old and _canonical(new) != _canonical(old):
            new, reply = _apply(versions[-1][1], request)
            seen[caller] = latest = latest + 1
            versions.append((latest, new))
        return reply

    return serve


def _last_write_wins(rng: Rng) -> Service:
    """Return independent replicas. Before a random one serves a request, it may take a newer value from another."""
    writes = itertools.count(1)
    replicas: dict[str | None, list[tuple[int, Any]]] = defaultdict(lambda: [(0, _ABSENT)] * LWW_REPLICAS)

    def serve(_: str, request: Body) -> Body:
        copies = replicas[_canonical(request.get("key"))]
        here, other = (rng.integer(0, LWW_REPLICAS - 1) for _ in range(2))
        copies[here] = max(copies[here], copies[other], key=lambda copy: copy[0])
        new, reply = _apply(copies[here][1], request)
        if reply["type"] in ("write_ok", "cas_ok"):
            copies[here] = next(writes), new
        return reply

    return serve
