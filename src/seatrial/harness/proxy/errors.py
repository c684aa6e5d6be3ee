"""The errors of the proxy API.

Messages and status codes are Toxiproxy's (v2.12, api.go) wherever it has them, because clients match on them.
"""

from __future__ import annotations

from collections.abc import Iterable

from seatrial.inputs.suggestions import unknown_name_message


class ApiError(Exception):
    """A request was rejected and changed nothing. `status` is the HTTP status."""

    definite = True

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.message = message
        self.status = status


def bad_request_body(reason: str) -> ApiError:
    return ApiError(f"bad request body: {reason}", 400)


def missing_field(field: str) -> ApiError:
    return ApiError(f"missing required field: {field}", 400)


def invalid_stream() -> ApiError:
    return ApiError("stream was invalid, can be either upstream or downstream", 400)


def invalid_toxic_type(given: str, known: Iterable[str]) -> ApiError:
    """Return the error for an unknown toxic type. Its message is Toxiproxy's, followed by the valid types."""
    return ApiError(f"invalid toxic type: {unknown_name_message('toxic', given, known)}", 400)


def proxy_not_found() -> ApiError:
    return ApiError("proxy not found", 404)


def toxic_not_found() -> ApiError:
    return ApiError("toxic not found", 404)


def proxy_already_exists() -> ApiError:
    return ApiError("proxy already exists", 409)


def toxic_already_exists() -> ApiError:
    return ApiError("toxic already exists", 409)


def cannot_listen(address: str, reason: object) -> ApiError:
    return ApiError(f"listen tcp {address}: {reason}", 500)
