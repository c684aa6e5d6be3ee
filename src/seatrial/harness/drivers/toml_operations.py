"""Creates the client class for the table [operations] of a system's TOML file.

An entry with a path is an HTTP request. One without is a method of the Python client, or a message to the program.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any, Final

from seatrial.checkers.answers.http_fields import header_fields
from seatrial.harness.cluster.driver_calls import TIMEOUT_STATUSES
from seatrial.harness.drivers.toml_client import KEY_PLACEHOLDERS, VALUE_PLACEHOLDERS, unknown_placeholders
from seatrial.harness.drivers.toml_schema import ClientTable, OperationTable, SystemFile
from seatrial.harness.operations.arguments import Arguments
from seatrial.harness.operations.declaration import Operation, operations_of, reference_errors, response_of, sender_of
from seatrial.harness.workloads import program
from seatrial.harness.workloads.described_client import FORMS, PLACEHOLDER
from seatrial.harness.workloads.described_http import DescribedHttpClient, RequestTemplate, matches, send, text_of
from seatrial.harness.workloads.http_responses import text_or_digest
from seatrial.harness.workloads.kv_api import read_error
from seatrial.harness.workloads.program_client import ProgramClient
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.history import Json
from seatrial.inputs.plugins import PlainError

ANSWERS: Final = frozenset({*range(200, 300), 404, 410})  # Any other status of a read says nothing about the state.
REJECTIONS: Final = frozenset(range(400, 500)) - {408, 429}
TOO_MANY_REQUESTS: Final = 429
# The pauses before each further attempt at a request that a busy node has refused. A follower may always answer 503.
PAUSES_S: Final = {TOO_MANY_REQUESTS: (0.01, 0.02, 0.04, 0.08, 0.16, 0.32), 503: (0.01, 0.02)}

Send = Callable[..., Awaitable[Json]]


def operations_client(system: SystemFile, base: type[Client] | None, problems: list[str]) -> type[Client] | None:
    """Return a subclass of the file's client `base` with the declared operations. Add any errors to `problems`."""
    entries = {name: entry for name, entry in system.operations.items() if isinstance(entry, OperationTable)}
    entries = {name: entry for name, entry in entries.items() if name not in system.sourced_operations}
    operations, errors = [], []
    for name, entry in entries.items():
        mistakes = list(_errors(name, entry, system, base))
        errors += mistakes
        try:
            operations += [] if mistakes else [_operation(name, entry, system, base)]
        except ValueError as error:
            errors.append(f"{name}: {error}")
    errors = errors or list(reference_errors([*operations_of(base), *operations]))
    problems += [f"[operations] {error}" for error in errors]
    if errors or not entries:
        return None
    operations = list(_with_ids_as_keys(operations))
    attributes = {f"operation {one.name}": one for one in operations}
    return type(base.__name__ if base else "[operations]", (base or DescribedHttpClient,), attributes)


def _with_ids_as_keys(operations: Sequence[Operation]) -> Iterator[Operation]:
    """Treat the id by which a read finds its object like {key}, in the requests that return it or use it."""
    ids = {field for one in operations if one.reads for field in one.fields}
    unique = {field for one in operations if one.reads and not one.has_key for field in one.fields}
    for one in operations:
        uses_id = one.arguments is not None and not ids.isdisjoint(one.arguments.required_fields())
        returns_id = any(field.operation == one.name for field in ids)
        # A change that needs an id itself returns that of a part, such as a row, which other objects may have too.
        paths = () if uses_id else sorted(field.path for field in unique if field.operation == one.name)
        yield replace(one, has_key=True, ids=paths) if uses_id or returns_id else one


def _operation(name: str, entry: OperationTable, system: SystemFile, base: type[Client] | None) -> Operation:
    """Raises ValueError if the arguments are invalid."""
    reads, has_key = bool(entry.reads), True
    arguments = None if entry.arguments is None else Arguments(entry.arguments)
    if entry.path:
        has_body = entry.json is not None or entry.body is not None
        method = entry.method.upper() or ("POST" if has_body else "GET")
        reads = method == "GET" if entry.reads is None else entry.reads
        has_key = "key" in _placeholders_in(_text_of(entry))
        if arguments:
            _require_places(arguments, entry)
        names = tuple(entry.arguments or ())
        template = RequestTemplate(method=method, path=entry.path, json=entry.json, body=entry.body, typed=names)
        sender = _http_sender(template, system.client or ClientTable(), reads=reads)
    elif base is not None and issubclass(base, ProgramClient):
        sender = _message_sender(name, reads=reads)
    else:
        sender = sender_of(getattr(base, name.replace("-", "_")), arguments, reads=reads)
    return Operation(
        name=name,
        send=sender,
        reads=reads,
        ignore=entry.ignore,
        grows=entry.grows,
        expires=entry.expires,
        resets=entry.resets,
        has_key=has_key,
        arguments=arguments,
        weight=entry.weight,
        deferred=entry.deferred,
        atomic=entry.atomic,
        after=entry.after,
        unordered=entry.unordered,
        volatile=entry.volatile,
        settles_within=entry.settles_within,
        body=(entry.body or json.dumps(entry.json)) if entry.path else "",
    )


def _placeholders_in(text: str) -> set[str]:
    return {name for name, _ in PLACEHOLDER.findall(text)}


def _require_places(arguments: Arguments, entry: OperationTable) -> None:
    """Raise ValueError unless a request uses each argument, and can omit the optional ones."""
    resource, _, _ = entry.path.partition("?")
    for name, argument in arguments.by_name.items():
        if name not in _placeholders_in(_text_of(entry)):
            raise ValueError(f"argument {name} is not used; put {{{name}}} in path, json or body")
        if argument.is_optional and name in _placeholders_in(resource):
            raise ValueError(f"argument {name} is optional, but the path needs it; only a query parameter is omitted")


def _http_sender(template: RequestTemplate, table: ClientTable, *, reads: bool) -> Send:
    absent, responses = dict.fromkeys(template.typed), Responses(table.refused)

    async def perform(client: Client, key: str, value: int | dict[str, Json] = 1) -> Json:
        words = absent | value if isinstance(value, dict) else {"value": value, "number": value}
        attempt = partial(send, client, template, table.headers, {"key": key, **words})
        return responses.answer_in(await responses.served(attempt, reads=reads), reads=reads)

    return perform


class _StandbyRefusal(Failed):
    """A response that matches `refused`, whatever its status. `is_declined` recognizes the name of this class."""


class Responses:
    """The meaning of a system's HTTP responses."""

    def __init__(self, refused: str) -> None:
        self._refused = refused

    def _is_refusal(self, response: Any) -> bool:
        return bool(self._refused and matches(self._refused, text_of(response)))

    def _had_no_effect(self, response: Any) -> bool:
        return response.status_code == TOO_MANY_REQUESTS or self._is_refusal(response)

    async def served(self, attempt: Callable[[], Awaitable[Any]], *, reads: bool) -> Any:
        """Send a request, and repeat it a few times while the node is busy. Return the last response."""
        for number in count():
            response = await attempt()
            pauses_s = PAUSES_S.get(response.status_code, ())
            if number >= len(pauses_s) or not (reads or self._had_no_effect(response)):
                break
            await asyncio.sleep(pauses_s[number])
        return response

    def answer_in(self, response: Any, *, reads: bool) -> Json:
        """Return the answer in a response, or raise the exception that describes its outcome."""
        status, message = response.status_code, f"HTTP {' '.join(text_of(response).split()):.200}"
        if self._had_no_effect(response):
            raise _StandbyRefusal(message) if self._is_refusal(response) else Failed(message)
        if status in TIMEOUT_STATUSES and not reads:  # A read that keeps failing is an unreadable object.
            raise TimeoutError(message)
        if status in ANSWERS and (reads or status not in REJECTIONS):
            return _answer_of(response) | (header_fields(response.headers) if reads and status < 300 else {})
        _, is_definite = read_error(response)
        raise Failed(message) if is_definite or status in REJECTIONS else PlainError(message)


def _answer_of(response: Any) -> dict[str, Json]:
    """Return the fields of a JSON object, or else the whole body as one field, together with the status."""
    try:
        body = response.json()
    except (ValueError, RecursionError):
        body = text_or_digest(response.content)
    return {"http_status": response.status_code, **(body if isinstance(body, dict) else {"body": body})}


def _message_sender(name: str, *, reads: bool) -> Send:
    async def perform(client: ProgramClient, key: str, value: Json = None) -> Json:
        fields = {"key": key} if value is None else {"key": key, "value": value}
        if reads:
            return (await client.ask(name, fields, "value", unless=[program.NO_SUCH_KEY])).get("value")
        result = (await client.ask(name, fields)).get("value")
        return response_of(result) if isinstance(value, dict) else result

    return perform


def _text_of(entry: OperationTable) -> str:
    """Join the parts of a request in which placeholders may occur. Raises TypeError."""
    return f"{entry.path} {entry.body} {json.dumps(entry.json)}"


def _errors(name: str, entry: OperationTable, system: SystemFile, base: type[Client] | None) -> Iterator[str]:
    if entry.omit:
        yield f"{name}: omit applies only to a recorded request or a RESP command; delete the operation instead"
    if not entry.path:
        is_program = base is not None and issubclass(base, ProgramClient)
        if not (is_program or hasattr(base, name.replace("-", "_"))):
            yield f"{name} needs a path, or a program or a Python class with that operation under [client]"
        return
    if "http" not in system.endpoints:
        yield f"{name} requires http under [endpoints], the address to which its path is appended"
    if entry.json is not None and entry.body is not None:
        yield f"{name} has both json and body"
    values: Sequence[str] = VALUE_PLACEHOLDERS
    if entry.arguments is not None:
        values = [*entry.arguments, *(f"{argument}:{form}" for argument in entry.arguments for form in FORMS)]
    try:
        yield from unknown_placeholders(name, _text_of(entry), (*KEY_PLACEHOLDERS, *values))
    except TypeError:
        yield f"{name}: json has a date or a time, which JSON lacks; put it in quotes"
