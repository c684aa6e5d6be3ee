"""Tells a node that turns a request away, as a standby does, from one that has failed at it.

A client that was written before this distinction may raise any exception for either. So the response decides if there
is one, and otherwise the exception's text.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import Any, Final

BODY_BYTES_MAX: Final = 1000
_STANDBY: Final = re.compile(r"standby|follower|not[ _]?(the |a )?(leader|primary|master)", re.IGNORECASE)
_STATUS: Final = re.compile(r"(?:^|http|error|status|code)\W*([345]\d\d)\b", re.IGNORECASE)  # as libraries print it


def is_declined(error: Exception, response: Any, *, is_definite: bool) -> bool:
    """Return whether a client's exception says that the node does not serve such requests, at least for now.

    Args:
        response: The last response of the client's `http`, or None.
        is_definite: Whether the client has declared that the request had no effect, as it does for a standby.
    """
    text = f"{type(error).__name__} {error}"
    status: int | None
    if response is not None and response.status_code >= HTTPStatus.MULTIPLE_CHOICES:
        status, text = response.status_code, f"{text} {response.content[:BODY_BYTES_MAX].decode(errors='replace')}"
    else:
        status = int(match[1]) if (match := _STATUS.search(str(error))) else None
    if _STANDBY.search(text):
        return True
    if status is None:
        return is_definite or "unavailable" in text.lower()
    return status < HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.SERVICE_UNAVAILABLE
