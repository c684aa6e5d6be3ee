"""The fields that the answer to an HTTP request has beside those of its body: its status, and two of its headers.

The read of a recording has a list of them for each kind of request, at paths such as `GET {key}/items.http_status.*`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

from seatrial.checkers.answers.fields import Answer, without_suffix
from seatrial.history import Json

HTTP_STATUS: Final = "http_status"
HEADER: Final = "header:"
CONTENT_TYPE: Final = "content-type"
ETAG: Final = "etag"
QUEUED: Final = 202
_OWN_FIELD: Final = re.compile(rf"(?:^|\.)({HTTP_STATUS}|{HEADER}{CONTENT_TYPE}|{HEADER}{ETAG})(?:\.\*)?$")


def header_fields(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the fields for a successful read. The headers must be found by their names in lower case."""
    return {HEADER + name: headers[name] for name in (CONTENT_TYPE, ETAG) if name in headers}


def is_queued(response: Json) -> bool:
    """Return whether the response to a change says that it was accepted, but not that it is done."""
    return isinstance(response, dict) and response.get(HTTP_STATUS) == QUEUED


@lru_cache(maxsize=4096)
def _own_field(path: str) -> str:
    found = _OWN_FIELD.search(without_suffix(path))
    return found[1] if found else ""


def is_status(path: str) -> bool:
    return _own_field(path) == HTTP_STATUS


@lru_cache(maxsize=4096)
def header_at(path: str) -> str:
    """Return the name of the header at a path in lower case, or "" if the path is not that of a header."""
    return "" if is_status(path) else _own_field(path).removeprefix(HEADER)


def describe_same_content(path: str, one: Answer, other: Answer) -> bool:
    """Return whether the responses with the header at this path have the same status, and for an ETag the same body."""
    request = path.partition(HEADER)[0]
    paths = (at for at in {**one.fields, **other.fields} if at.startswith(request) and not header_at(at))
    decisive = paths if header_at(path) == ETAG else filter(is_status, paths)
    return all(one.fields.get(at) == other.fields.get(at) for at in decisive)
