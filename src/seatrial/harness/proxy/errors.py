"""The errors of the proxy API.

Messages and status codes are Toxiproxy's (v2.12, api.go) wherever it has them, because clients match on them.
"""

from __future__ import annotations


class ApiError(Exception):
    """A request was rejected and changed nothing. `status` is the HTTP status."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


def bad_request_body(reason: str) -> ApiError:
    return ApiError(f"bad request body: {reason}", 400)


def cannot_listen(address: str, reason: object) -> ApiError:
    return ApiError(f"listen tcp {address}: {reason}", 500)
