"""A system's description of the messages between its nodes."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, Literal, get_args

import msgspec

from seatrial.inputs import plugins
from seatrial.inputs.suggestions import unknown_name_message

Transport = Literal["tcp", "http", "grpc", "udp"]
Change = Literal["drop", "duplicate", "reorder"]
PARAMETERS: Final = {"split": ("data", "stream"), "name": ("type", "body")}


class MessageFormat(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The way to find and name the messages between nodes, for the fault `messages`.

    A gRPC or custom message can have at most 64 MiB. With `name`, the same limit applies to the body of an HTTP
    request. `split` must recognize a message from its first 16 MiB. If more than 64 MiB are held or delayed on one
    connection or gRPC call, the sender is blocked until some of the messages are delivered. Over UDP, at most 8,192
    datagrams wait on each link, and further ones are dropped.

    Once a filter has applied to a gRPC connection, Seatrial keeps parsing that connection, even after the filter has
    ended. A malformed message, or one of over 64 MiB, then closes the connection.

    Attributes:
        protocol: With "http" and "grpc", a message's type is its path. "tcp" requires `split`. With "udp", each
            datagram is one message.
        split: A function `split(data, stream)`, or its name as "file.py:split". It returns the type and the size of the
            first message in `data`, or None if it needs more bytes.
        name: A function `name(type, body)` that looks inside an HTTP request, a gRPC message or a datagram. It returns
            a more specific type, or None to keep `type`.
        ports: The names of the ports that carry these messages.
        allows: What may happen to one message while the rest of its stream is delivered.
        streams: The streaming gRPC methods to which `allows` applies.
    """

    protocol: Transport = "tcp"
    split: Any = None
    name: Any = None
    ports: tuple[str, ...] = ("peer",)
    allows: tuple[Change, ...] = ()
    streams: tuple[str, ...] = ()


def checked(declared: MessageFormat, directory: Path) -> MessageFormat:
    """Validate a format, and return it with its functions as references that another process can load.

    The names of files are relative to `directory`. Raises ValueError.
    """
    if declared.protocol not in get_args(Transport):
        raise ValueError(unknown_name_message("protocol", str(declared.protocol), get_args(Transport)))
    if problem := _mismatch(declared):
        raise ValueError(problem)
    fields = msgspec.structs.asdict(declared)
    for key in filter(fields.get, PARAMETERS):
        fields[key] = _reference(key, fields[key], directory)
    try:
        return msgspec.convert(fields, MessageFormat)
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from error


def _mismatch(declared: MessageFormat) -> str:
    protocol = declared.protocol
    if protocol == "tcp" and not declared.split:
        return 'set protocol to "http", "grpc" or "udp", or give the function that splits a TCP stream as `split`'
    if protocol != "tcp" and declared.split:
        return f"`split` does not apply to {protocol}, whose messages are already separate; use `name`"
    if declared.split and declared.name:
        return "`name` cannot be combined with `split`, which names the messages itself"
    if protocol == "http" and declared.allows:
        return "`allows` does not apply to http, in which each request has exactly one response"
    if protocol != "grpc" and declared.streams:
        return "`streams` applies only to grpc"
    if protocol == "grpc" and bool(declared.allows) != bool(declared.streams):
        return "grpc needs both `allows` and `streams`, the streaming methods to which it applies, or neither"
    return "" if declared.ports else "`ports` is empty"


def _reference(key: str, function: object, directory: Path) -> str:
    if isinstance(function, str):
        if not plugins.file_of(function):
            raise ValueError(f'`{key}` must name a file and a function, as in "wire.py:{key}", not {function!r}')
        reference = str(directory.resolve() / function)
        function = plugins.find(reference)
    elif inspect.isfunction(function) and function.__qualname__.isidentifier():
        reference = f"{Path(inspect.getfile(function)).resolve()}:{function.__name__}"
    else:
        raise ValueError(f'`{key}` must be a function at the top level of a file, or its name as in "wire.py:{key}"')
    if not callable(function) or not _accepts(function, PARAMETERS[key]):
        raise ValueError(f"{reference} must be a function with the parameters ({', '.join(PARAMETERS[key])})")
    return reference


def _accepts(function: Callable[..., object], arguments: tuple[str, ...]) -> bool:
    try:
        inspect.signature(function).bind(*arguments)
    except TypeError:
        return False
    return True
