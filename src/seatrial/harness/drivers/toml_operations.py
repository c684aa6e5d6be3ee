"""Creates the client class for the table [operations] of a system's TOML file.

An entry with a path is an HTTP request. One without is a method of the Python client, or a message to the program.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final

from seatrial.harness.cluster.driver_calls import TIMEOUT_STATUSES
from seatrial.harness.drivers.toml_client import KEY_PLACEHOLDERS, VALUE_PLACEHOLDERS, unknown_placeholders
from seatrial.harness.drivers.toml_schema import ClientTable, OperationTable, SystemFile
from seatrial.harness.workloads import program
from seatrial.harness.workloads.described_client import DescribedClient, RequestTemplate, matches, send, text_of
from seatrial.harness.workloads.kv_api import read_error
from seatrial.harness.workloads.operations import Operation
from seatrial.harness.workloads.program_client import ProgramClient
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.history import Json
from seatrial.inputs.plugins import PlainError

ANSWERS: Final = frozenset({*range(200, 300), 404, 410})  # Any other status of a read says nothing about the state.
REJECTIONS: Final = frozenset(range(400, 500)) - {408, 429}

Send = Callable[..., Awaitable[Json]]


def operations_client(system: SystemFile, base: type[Client] | None, problems: list[str]) -> type[Client] | None:
    """Return a subclass of the file's client `base` with the declared operations. Add any errors to `problems`."""
    entries = {name: entry for name, entry in system.operations.items() if isinstance(entry, OperationTable)}
    errors = [error for name, entry in entries.items() for error in _errors(name, entry, system, base)]
    problems += [f"[operations] {error}" for error in errors]
    if errors or not entries:
        return None
    table = system.client or ClientTable()
    attributes = {f"operation {name}": _operation(name, entry, table, base) for name, entry in entries.items()}
    return type(base.__name__ if base else "[operations]", (base or DescribedClient,), attributes)


def _operation(name: str, entry: OperationTable, table: ClientTable, base: type[Client] | None) -> Operation:
    reads, has_key = bool(entry.reads), True
    if entry.path:
        has_body = entry.json is not None or entry.body is not None
        method = entry.method.upper() or ("POST" if has_body else "GET")
        reads = method == "GET" if entry.reads is None else entry.reads
        has_key = "{key" in _text_of(entry)
        template = RequestTemplate(method=method, path=entry.path, json=entry.json, body=entry.body)
        sender = _http_sender(template, table, reads=reads)
    elif base is not None and issubclass(base, ProgramClient):
        sender = _message_sender(name, reads=reads)
    else:
        sender = getattr(base, name.replace("-", "_"))
    return Operation(
        name=name,
        send=sender,
        reads=reads,
        ignore=entry.ignore,
        grows=entry.grows,
        expires=entry.expires,
        resets=entry.resets,
        has_key=has_key,
    )


def _http_sender(template: RequestTemplate, table: ClientTable, *, reads: bool) -> Send:
    async def perform(client: Client, key: str, value: int = 1) -> Json:
        response = await send(client, template, table.headers, {"key": key, "value": value, "number": value})
        status, text = response.status_code, text_of(response)
        message = f"HTTP {' '.join(text.split()):.200}"
        if table.refused and matches(table.refused, text):
            raise Failed(message)
        if status in TIMEOUT_STATUSES and not reads:  # A read that keeps failing is an unreadable object.
            raise TimeoutError(message)
        if status in ANSWERS and (reads or status not in REJECTIONS):
            return _answer_of(response)
        _, is_definite = read_error(response)
        raise Failed(message) if is_definite or status in REJECTIONS else PlainError(message)

    return perform


def _answer_of(response: Any) -> Json:
    """Return the fields of a JSON object, or else the whole body as one field, together with the status."""
    try:
        body = response.json()
    except ValueError:
        body = response.content.decode(errors="replace")
    return {"http_status": response.status_code, **(body if isinstance(body, dict) else {"body": body})}


def _message_sender(name: str, *, reads: bool) -> Send:
    async def perform(client: ProgramClient, key: str, value: int | None = None) -> Json:
        if reads:
            return (await client.ask(name, {"key": key}, "value", unless=[program.NO_SUCH_KEY])).get("value")
        return (await client.ask(name, {"key": key, "value": value})).get("value")

    return perform


def _text_of(entry: OperationTable) -> str:
    """Join the parts of a request in which placeholders may occur. Raises TypeError."""
    return f"{entry.path} {entry.body} {json.dumps(entry.json)}"


def _errors(name: str, entry: OperationTable, system: SystemFile, base: type[Client] | None) -> Iterator[str]:
    if not entry.path:
        is_program = base is not None and issubclass(base, ProgramClient)
        if not (is_program or hasattr(base, name.replace("-", "_"))):
            yield f"{name} needs a path, or a program or a Python class with that operation under [client]"
        return
    if "http" not in system.endpoints:
        yield f"{name} requires http under [endpoints], the address to which its path is appended"
    if entry.json is not None and entry.body is not None:
        yield f"{name} has both json and body"
    try:
        yield from unknown_placeholders(name, _text_of(entry), (*KEY_PLACEHOLDERS, *VALUE_PLACEHOLDERS))
    except TypeError:
        yield f"{name}: json has a date or a time, which JSON lacks; put it in quotes"
