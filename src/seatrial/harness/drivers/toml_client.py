"""Creates the client class that the table [client] of a system's TOML file describes."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Final, TypeVar

from seatrial.harness.drivers.toml_schema import GRPC_ENDPOINT, ClientTable, DescribedRequest, SystemFile
from seatrial.harness.operations.resp.client import RespClient
from seatrial.harness.operations.resp.connection import Login
from seatrial.harness.workloads.described_client import FORMS, DeletingClient, DescribedClient
from seatrial.harness.workloads.described_http import DescribedHttpClient, RequestTemplate
from seatrial.harness.workloads.program_client import program_client
from seatrial.harness.workloads.registry import found
from seatrial.harness.workloads.user_client import Client
from seatrial.inputs.plugins import file_of
from seatrial.inputs.python_packages import install_command
from seatrial.inputs.suggestions import unknown_name_message

Described = TypeVar("Described", bound=DescribedClient)
WORKLOADS: Final = ("kv", "txn", "bank", "queue", "stream")
# The keys that become attributes of a described client.
DESCRIBING_KEYS: Final = ("headers", "value", "encoding", "error", "acknowledged", "missing", "refused")
METHODS_WITHOUT_BODY: Final = {"read": "GET", "write": "POST", "delete": "DELETE"}
GRPC_PACKAGES: Final = {"grpclib": "grpclib", "grpc_tools": "grpcio-tools"}  # by module; the latter brings protobuf
_WORD_IN_BRACES: Final = re.compile(r"\{(\w+(?::\w+)?)\}")
KEY_PLACEHOLDERS: Final = ("key", *(f"key:{form}" for form in FORMS))
VALUE_PLACEHOLDERS: Final = ("value", "value:hex", "value:base64", "number")
SESSION_PLACEHOLDERS: Final = ("client", "sequence")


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
    if table.speaks_grpc:
        grpc_class = _grpc_client_class(table, here, problems)
        return {"kv": grpc_class} if grpc_class else {}
    if not table.python:
        templates = {name: _template(one, METHODS_WITHOUT_BODY[name]) for name, one in table.requests.items()}
        return {"kv": _described_class(DescribedHttpClient, table, templates)}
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
    has_client = table.command or table.python or table.protocol or table.requests or table.speaks_grpc
    return bool(system.recording or system.operations) and not has_client


def _resolve_reference(reference: str, here: Path) -> str:
    """Resolve the file of a reference such as `client.py:Name` against the directory of the system's file."""
    reference = reference.replace("{here}", str(here))
    file = file_of(reference)
    if file is None:
        return reference
    _, _, name = reference.rpartition(":")
    return f"{here / file}:{name}"


def _described_class(base: type[Described], table: ClientTable, templates: Mapping[str, object]) -> type[Described]:
    """Create the client class that sends the requests of a [client] table. `base` implements their protocol."""
    attributes = {key: value for key in DESCRIBING_KEYS if (value := getattr(table, key))}
    attributes |= {f"{name}_request": template for name, template in templates.items()}
    bases = (base, DeletingClient) if table.delete else (base,)
    return type("[client]", bases, attributes | table.attributes)


def missing_grpc_packages() -> str:
    """Return an error if the optional packages for described gRPC calls are not installed, and otherwise ""."""
    missing = [package for module, package in GRPC_PACKAGES.items() if find_spec(module) is None]
    return f"gRPC requires Seatrial's extra `grpc`: {install_command(*missing)}" if missing else ""


def _grpc_client_class(table: ClientTable, here: Path, problems: list[str]) -> type[Client] | None:
    from seatrial.harness.drivers import toml_grpc
    from seatrial.harness.workloads.described_grpc import DescribedGrpcClient

    errors: list[str] = []
    templates = toml_grpc.call_templates(table, here, errors)
    client_class = _described_class(DescribedGrpcClient, table, templates)
    errors += toml_grpc.ignored_enums(client_class(), templates)
    problems += [f"[client] {error}" for error in errors]
    return None if errors else client_class


def _template(request: DescribedRequest, method_without_body: str) -> RequestTemplate:
    """Convert a request of the [client] table to a template. With a body, the default method is POST."""
    has_body = request.json is not None or request.body is not None
    method = request.method or ("POST" if has_body else method_without_body)
    return RequestTemplate(
        method=method.upper(), path=request.path, json=request.json, body=request.body, typed=SESSION_PLACEHOLDERS
    )


def _errors(table: ClientTable, system: SystemFile) -> Iterator[str]:
    """Yield a message for each mistake in a [client] table."""
    is_described = table.requests or table.speaks_grpc or any(getattr(table, key) for key in DESCRIBING_KEYS)
    given_clients = [client for client in (table.command, table.python, is_described, table.protocol) if client]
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
    elif is_described:
        yield from _description_errors(table, system)


def _resp_errors(table: ClientTable, system: SystemFile) -> Iterator[str]:
    if not system.speaks_resp:
        if table.user or table.password or table.port != "peer":
            yield 'port, user and password require protocol = "resp"'
        return
    if table.port not in system.ports:
        yield unknown_name_message("port", table.port, system.ports)
    if set(table.workloads) - {"kv", "set"}:
        yield "protocol serves only the workloads kv and set; omit workloads"


def _description_errors(table: ClientTable, system: SystemFile) -> Iterator[str]:
    if table.speaks_grpc:
        yield from [] if table.proto else ["rpc requires proto, the .proto file that declares it"]
        yield from [] if "grpc" in system.endpoints else [f"proto requires {GRPC_ENDPOINT}"]
    elif "http" not in system.endpoints:
        yield "read and write require http under [endpoints], the address to which their paths are appended"
    if set(table.workloads) - {"kv", "set"}:
        yield "read and write serve only the workloads kv and set; omit workloads"
    yield from (f"{name} is missing" for name in ("read", "write") if name not in table.requests)
    for name, request in table.requests.items():
        yield from _protocol_errors(name, request, is_grpc=table.speaks_grpc)
        yield from _placeholder_errors(name, request)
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


def _protocol_errors(name: str, request: DescribedRequest, *, is_grpc: bool) -> Iterator[str]:
    if not is_grpc and not request.path:
        yield f"{name} needs a path, or rpc for gRPC"
    if is_grpc and (not request.rpc or request.path or request.method or request.body is not None):
        yield f"{name} is a gRPC call, so it needs rpc and json, and cannot have path, method or body"
    elif request.json is not None and request.body is not None:
        yield f"{name} has both json and body"


def _placeholder_errors(name: str, request: DescribedRequest) -> Iterator[str]:
    known = (*KEY_PLACEHOLDERS, *(VALUE_PLACEHOLDERS if name == "write" else ()), *SESSION_PLACEHOLDERS)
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
