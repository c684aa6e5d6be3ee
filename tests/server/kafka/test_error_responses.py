"""Injected errors appear in every served version of every supported API."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from seatrial.harness.faults.single_requests import ERRORS
from seatrial.server.kafka.error_responses import BUILDERS, error_response
from seatrial.server.kafka.protocol.apis import APIS
from seatrial.server.kafka.protocol.codec import MessageCodec, Structure, message
from seatrial.server.kafka.protocol.errors import ErrorCode


def filled(codec: MessageCodec, fields: Any) -> dict[str, Any]:
    """Return values that give each array one element."""
    values: dict[str, Any] = {}
    for field in fields:
        if field.is_array and field.fields:
            values[field.name] = [codec.structure(field.type_name)(**filled(codec, field.fields))]
        elif field.is_array and field.type_name in ("int32", "string"):
            values[field.name] = [0 if field.type_name == "int32" else "key"]
    return values


def error_codes(value: Any) -> Iterator[int]:
    if isinstance(value, Structure):
        for name in value.__slots__:
            part = getattr(value, name)
            yield from [part] if name.endswith("error_code") else error_codes(part)
    elif isinstance(value, list | tuple):
        for part in value:
            yield from error_codes(part)


@pytest.mark.slow
@pytest.mark.parametrize("name", BUILDERS)
def test_every_version_carries_the_error(name: str) -> None:
    (api,) = (api for api in APIS.values() if api.message == name)
    codec = message(f"{name}Request")
    for version in range(api.min_served, api.max_served + 1):
        sent = codec.encode(codec.new(**filled(codec, codec.schema.fields)), version)
        request, _ = codec.decode(memoryview(sent), 0, version)
        body = error_response(name, request, version, ErrorCode.REQUEST_TIMED_OUT)
        response, end = message(f"{name}Response").decode(memoryview(body), 0, version)
        assert end == len(body) and ErrorCode.REQUEST_TIMED_OUT in error_codes(response), (version, response)


def test_the_harness_names_only_apis_and_errors_that_the_server_has() -> None:
    assert ERRORS.keys() == BUILDERS.keys()
    assert {error for errors in ERRORS.values() for error in errors} <= ErrorCode.__members__.keys()
