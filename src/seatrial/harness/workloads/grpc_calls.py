"""Makes the unary gRPC calls of a compiled .proto file, with requests and replies in the form of JSON values.

This is the only module that imports grpclib, which is optional. Unlike grpcio, that library has no threads, never
repeats a request, and can tell that a request was never sent.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError
from grpclib.client import Channel, UnaryUnaryMethod
from grpclib.exceptions import GRPCError, StreamTerminatedError
from h2.exceptions import H2Error

from seatrial.harness.cluster.node import Address
from seatrial.inputs.suggestions import unknown_name_message

OK: Final = "OK"


class NotSent(ConnectionError):
    """No connection could be made, so the request definitely had no effect."""


class BadReply(Exception):
    """The reply is not a message of the type that the .proto file declares."""


@dataclass(frozen=True)
class Reply:
    """The name of a call's status code, with the fields of its reply, or else with its error message.

    Attributes:
        defaults: The fields of a reply of the same type in which nothing is set.
    """

    code: str
    fields: Mapping[str, Any]
    defaults: Mapping[str, Any]
    message: str = ""

    @cached_property
    def text(self) -> str:
        return f"{self.code} {json.dumps(self.fields, ensure_ascii=False) if self.code == OK else self.message}"


class Rpc:
    """One unary method of a service."""

    def __init__(self, method: Any) -> None:
        self.name: str = method.name
        self.path = f"/{method.containing_service.full_name}/{method.name}"
        self.request_class = message_factory.GetMessageClass(method.input_type)
        self.reply_class = message_factory.GetMessageClass(method.output_type)
        self._defaults = fields_of(self.reply_class())

    def request(self, fields: object) -> Any:
        """Return the request with these fields. Raises ValueError, whose message names the field."""
        arguments = _arguments(self.request_class.DESCRIPTOR, fields)
        try:
            request = self.request_class(**arguments)
        except (TypeError, ValueError, OverflowError) as error:
            raise ValueError(f"{self.request_class.__name__} cannot hold {fields!r:.100}: {error}") from error
        if not request.IsInitialized():
            raise ValueError(f"these required fields are missing: {', '.join(request.FindInitializationErrors())}")
        return request

    def require_reply_field(self, path: str, *, may_be_message: bool = False) -> None:
        """Raise ValueError unless the path leads to a single value in the reply."""
        steps, message = [step for step in path.split(".") if step], self.reply_class.DESCRIPTOR
        while steps and message is not None:
            field = _field_named(message, steps.pop(0))
            if field.is_repeated and not (steps and (_is_map(field) or steps[0].isdecimal())):
                raise ValueError(f"{field.name} has several values; choose one, as in {field.name}.0")
            if field.is_repeated:
                steps.pop(0)
            message = _element_of(field).message_type
        if message is not None and not may_be_message:
            raise ValueError(f"{message.name} is a message; add one of its fields: {', '.join(message.fields_by_name)}")
        if steps:
            raise ValueError(f"{field.name} is not a message, so it has no field {steps[0]!r}")

    def reply(self, message: Any, *, keeps_unset: bool = False) -> Reply:
        return Reply(OK, fields_of(message, keeps_unset=keeps_unset), self._defaults)

    @property
    def reply_enums(self) -> dict[str, list[str]]:
        """The names of the values of each enum field in the reply."""
        fields = [field for field in self.reply_class.DESCRIPTOR.fields if not field.is_repeated]
        return {field.name: list(field.enum_type.values_by_name) for field in fields if field.enum_type is not None}


class Connection:
    """A connection to one node, without TLS. It connects again if the node has closed it."""

    def __init__(self, address: Address, metadata: Mapping[str, str]) -> None:
        self._channel = Channel(address.host, address.port)
        self._metadata = {name.lower(): text for name, text in metadata.items()}

    async def connect(self) -> None:
        """Raises NotSent."""
        try:
            await self._channel.__connect__()
        except OSError as error:
            raise NotSent(str(error)) from error

    def close(self) -> None:
        self._channel.close()

    async def call(self, rpc: Rpc, fields: object, *, keeps_unset: bool = False) -> Reply:
        """Make a call. Raises NotSent, another ConnectionError, or BadReply. See `fields_of` for `keeps_unset`."""
        request = rpc.request(fields)
        await self.connect()
        method = UnaryUnaryMethod(self._channel, rpc.path, rpc.request_class, rpc.reply_class)
        try:
            reply = await method(request, metadata=self._metadata)
        except GRPCError as error:
            return Reply(error.status.name, {}, {}, error.message or "")
        except (StreamTerminatedError, H2Error) as error:
            raise ConnectionError(f"the call ended without a reply: {error}") from error
        except DecodeError as error:
            raise BadReply(f"the reply to {rpc.name} does not fit the .proto file: {error}") from error
        return rpc.reply(reply, keeps_unset=keeps_unset)


def rpc_named(name: str, descriptors: bytes) -> Rpc:
    """Return the method "Put", "KV/Put" or "package.KV/Put" of a FileDescriptorSet. Raises ValueError."""
    methods = _methods_in(descriptors)
    ending = "." + name.strip("/").replace("/", ".")
    found = [method for method in methods if f".{method.full_name}".endswith(ending)]
    if not methods:
        raise ValueError("the .proto file declares no service")
    if not found:
        raise ValueError(unknown_name_message("rpc", name, [method.name for method in methods]))
    if len(found) > 1:
        choices = " or ".join(repr(Rpc(method).path.removeprefix("/")) for method in found)
        raise ValueError(f"several services have the rpc {name!r}; write {choices}")
    if found[0].client_streaming or found[0].server_streaming:
        raise ValueError(
            f"{name} is a streaming rpc, which needs a client in code; see `seatrial docs connect-a-client`"
        )
    return Rpc(found[0])


@cache
def _methods_in(descriptors: bytes) -> Sequence[Any]:
    pool, methods = descriptor_pool.DescriptorPool(), []
    for file in descriptor_pb2.FileDescriptorSet.FromString(descriptors).file:
        for service in pool.AddSerializedFile(file.SerializeToString()).services_by_name.values():
            methods += service.methods
    return methods


def fields_of(message: Any, *, keeps_unset: bool = False) -> dict[str, Any]:
    """Return a message's fields in the order of their declaration, with bytes as text and enums by name.

    Default values are included, because `OK = 0` and `found = false` are answers too. An optional field that is not set
    is omitted, or is None with `keeps_unset`.
    """
    fields: dict[str, Any] = {}
    for field in message.DESCRIPTOR.fields:
        value, element = getattr(message, field.name), _element_of(field)
        if _is_map(field):
            keys = sorted(value)
            fields[field.name] = {str(key): _json_of(element, value[key], keeps_unset) for key in keys}
        elif field.is_repeated:
            fields[field.name] = [_json_of(element, item, keeps_unset) for item in value]
        elif not field.has_presence or message.HasField(field.name):
            fields[field.name] = _json_of(element, value, keeps_unset)
        elif keeps_unset:
            fields[field.name] = None
    return fields


def _json_of(field: Any, value: Any, keeps_unset: bool) -> object:
    if field.message_type is not None:
        return fields_of(value, keeps_unset=keeps_unset)
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return field.enum_type.values_by_number[value].name
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else value


def _arguments(message: Any, fields: object) -> dict[str, object]:
    """Convert a JSON object to the arguments of a message's class. Raises ValueError."""
    if not isinstance(fields, dict):
        raise ValueError(f"{message.name} is a message, so it needs a table and not {fields!r:.100}")
    arguments: dict[str, object] = {}
    for name, value in fields.items():
        field = _field_named(message, name)
        element = _element_of(field)
        if _is_map(field) and isinstance(value, dict):
            key_field = field.message_type.fields_by_name["key"]
            arguments[name] = {_argument(key_field, key): _argument(element, item) for key, item in value.items()}
        elif field.is_repeated and not _is_map(field) and isinstance(value, list):
            arguments[name] = [_argument(element, item) for item in value]
        elif field.is_repeated:
            raise ValueError(f"the field {name} needs a {'table' if _is_map(field) else 'list'}, not {value!r:.100}")
        else:
            arguments[name] = _argument(element, value)
    return arguments


def _argument(field: Any, value: object) -> object:
    """Convert a JSON value to the type of a field, so that a placeholder suits text, bytes and integers alike."""
    if field.message_type is not None:
        return _arguments(field.message_type, value)
    if isinstance(value, dict | list):
        raise ValueError(f"the field {field.name} needs a single value, not {value!r:.100}")
    if field.cpp_type == field.CPPTYPE_STRING:
        return str(value).encode() if field.type == field.TYPE_BYTES else str(value)
    if field.enum_type is not None and isinstance(value, str) and value not in field.enum_type.values_by_name:
        raise ValueError(f"{field.name}: {unknown_name_message('value', value, field.enum_type.values_by_name)}")
    integer_types = (field.CPPTYPE_INT32, field.CPPTYPE_INT64, field.CPPTYPE_UINT32, field.CPPTYPE_UINT64)
    if field.cpp_type not in integer_types or not isinstance(value, str):
        return value
    try:
        return int(value)
    except ValueError:
        raise ValueError(f"the field {field.name} needs an integer, such as {{key:hash}}, not {value!r:.100}") from None


def _field_named(message: Any, name: str) -> Any:
    if name not in message.fields_by_name:
        raise ValueError(f"{message.name}: {unknown_name_message('field', name, message.fields_by_name)}")
    return message.fields_by_name[name]


def _is_map(field: Any) -> bool:
    return field.is_repeated and field.message_type is not None and bool(field.message_type.GetOptions().map_entry)


def _element_of(field: Any) -> Any:
    """Return the field that has the type of this field's values, which differs only for a map."""
    return field.message_type.fields_by_name["value"] if _is_map(field) else field
