"""Creates the client class that the table [client] of a system's TOML file describes."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from seatrial.harness.drivers.toml_schema import ClientTable, HttpRequest, SystemFile
from seatrial.harness.operations.resp.client import RespClient
from seatrial.harness.operations.resp.connection import Login
from seatrial.harness.workloads.described_client import FORMS, DescribedClient, RequestTemplate
from seatrial.harness.workloads.program_client import program_client
from seatrial.harness.workloads.registry import found
from seatrial.harness.workloads.user_client import Client
from seatrial.inputs.plugins import file_of
from seatrial.inputs.suggestions import unknown_name_message

WORKLOADS: Final = ("kv", "txn", "bank", "queue", "stream")
HTTP_KEYS: Final = ("read", "write", "headers", "value", "encoding", "error", "acknowledged", "missing", "refused")
_WORD_IN_BRACES: Final = re.compile(r"\{(\w+(?::\w+)?)\}")
KEY_PLACEHOLDERS: Final = ("key", *(f"key:{form}" for form in FORMS))
VALUE_PLACEHOLDERS: Final = ("value", "value:hex", "value:base64", "number")


def clients_of(system: SystemFile, here: Path, problems: list[str]) -> dict[str, type[Client]]:
    """Return the client class of each workload. `here` is the file's directory. Add any errors to `problems`."""
    table = system.client
    if table is None:
        return {}
    if errors := [f"[client] {error}" for error in _errors(table, system)]:
        problems += errors
        return {}
    attributes = table.attributes
    if system.speaks_resp:
        return {"kv": RespClient.configured(port=table.port, login=login_of(table), **attributes)}
    if table.keeps_default_client or _only_adds_settings(table, system):
        return {}
    if table.command:
        argv = [word.replace("{here}", str(here)) for word in table.command]
        return dict.fromkeys(table.workloads or WORKLOADS, program_client(argv, directory=here, **attributes))
    if not table.python:  # The table describes HTTP requests.
        return {"kv": _http_client_class(table).configured(**attributes)}
    try:
        user_class = found(_resolve_reference(table.python, here), Client, "client")  # This imports the class.
        client_class = user_class.configured(**attributes)
    except ValueError as error:
        problems.append(f"[client] python: {error}")
        return {}
    return dict.fromkeys(table.workloads or WORKLOADS, client_class)


def login_of(table: ClientTable) -> Login:
    return Login(table.user, table.password)


def _only_adds_settings(table: ClientTable, system: SystemFile) -> bool:
    """Return whether the table only adds settings, such as headers, to declared or recorded requests."""
    has_client = table.command or table.python or table.protocol or table.read or table.write
    return bool(system.recording or system.operations) and not has_client


def _resolve_reference(reference: str, here: Path) -> str:
    """Resolve the file of a reference such as `client.py:Name` against the directory of the system's file."""
    reference = reference.replace("{here}", str(here))
    file = file_of(reference)
    if file is None:
        return reference
    _, _, name = reference.rpartition(":")
    return f"{here / file}:{name}"


def _http_client_class(table: ClientTable) -> type[DescribedClient]:
    """Create the client class that sends the HTTP requests of a [client] table."""
    assert table.read is not None
    assert table.write is not None
    attributes = {key: getattr(table, key) for key in HTTP_KEYS if key not in ("read", "write")}
    attributes |= {"read_request": _template(table.read, "GET"), "write_request": _template(table.write, "POST")}
    return type("[client]", (DescribedClient,), attributes)


def _template(request: HttpRequest, method_without_body: str) -> RequestTemplate:
    """Convert a request of the [client] table to a template. With a body, the default method is POST."""
    has_body = request.json is not None or request.body is not None
    method = request.method or ("POST" if has_body else method_without_body)
    return RequestTemplate(method=method.upper(), path=request.path, json=request.json, body=request.body)


def _errors(table: ClientTable, system: SystemFile) -> Iterator[str]:
    """Yield a message for each mistake in a [client] table."""
    is_http = any(getattr(table, key) for key in HTTP_KEYS)
    given_clients = [client for client in (table.command, table.python, is_http, table.protocol) if client]
    yield from _resp_errors(table, system)
    if table.keeps_default_client:
        yield from _header_errors(table)
    elif _only_adds_settings(table, system):
        yield from _pattern_and_header_errors(table)
    elif len(given_clients) != 1:
        yield (
            "needs exactly one of: command, python, protocol, or the requests read and write; "
            "the default HTTP interface accepts only consistency and headers"
        )
    elif is_http:
        yield from _http_errors(table, system)


def _resp_errors(table: ClientTable, system: SystemFile) -> Iterator[str]:
    if not system.speaks_resp:
        if table.user or table.password or table.port != "peer":
            yield 'port, user and password require protocol = "resp"'
        return
    if table.port not in system.ports:
        yield unknown_name_message("port", table.port, system.ports)
    if set(table.workloads) - {"kv", "set"}:
        yield "protocol serves only the workloads kv and set; omit workloads"


def _http_errors(table: ClientTable, system: SystemFile) -> Iterator[str]:
    if "http" not in system.endpoints:
        yield "read and write require http under [endpoints], the address to which their paths are appended"
    if set(table.workloads) - {"kv", "set"}:
        yield "read and write serve only the workloads kv and set; omit workloads"
    yield from _request_errors("read", table.read, KEY_PLACEHOLDERS)
    yield from _request_errors("write", table.write, (*KEY_PLACEHOLDERS, *VALUE_PLACEHOLDERS))
    yield from unknown_placeholders("value", table.value, KEY_PLACEHOLDERS)
    yield from _pattern_and_header_errors(table)


def _pattern_and_header_errors(table: ClientTable) -> Iterator[str]:
    for key in ("acknowledged", "missing", "refused"):
        try:
            re.compile(getattr(table, key))
        except re.error as error:
            yield f"{key} is not a valid regular expression ({error})"
    yield from _header_errors(table)


def _header_errors(table: ClientTable) -> Iterator[str]:
    for name, text in table.headers.items():
        if not re.fullmatch(r"[\w-]+: [ -~]*", f"{name}: {text}", re.ASCII):
            yield f"headers: {name!r} = {text!r} is not a valid HTTP header"


def _request_errors(name: str, request: HttpRequest | None, known: tuple[str, ...]) -> Iterator[str]:
    """Yield a message for each mistake in the request `read` or `write`. `known` are its placeholders."""
    if request is None:
        yield f"{name} is missing"
        return
    if request.json is not None and request.body is not None:
        yield f"{name} has both json and body"
    try:
        # Join all parts of the request in which placeholders may occur.
        text = f"{request.path} {request.body} {json.dumps(request.json)}"
    except TypeError:
        yield f"{name}: json has a date or a time, which JSON lacks; put it in quotes"
        return
    yield from unknown_placeholders(name, text, known)
    used = set(_WORD_IN_BRACES.findall(text))
    if used.isdisjoint(KEY_PLACEHOLDERS):
        yield f"{name} does not use {{key}}"
    if name == "write" and used.isdisjoint(VALUE_PLACEHOLDERS):
        yield "write does not use {value} or {number}"


def unknown_placeholders(name: str, text: str, known: tuple[str, ...]) -> Iterator[str]:
    """Yield a message for each {word} in the text of the setting `name` that is not among the `known` placeholders."""
    for word in dict.fromkeys(_WORD_IN_BRACES.findall(text)):
        if word not in known:
            known_in_braces = [f"{{{valid}}}" for valid in known]
            message = unknown_name_message("placeholder", f"{{{word}}}", known_in_braces)
            yield f"{name}: {message}"
