"""Recognizes the reads whose response a user's client could not parse.

Such a read is recorded as `fail`, but its response may have held a wrong value. A client also fails to parse an error
page, or the end of a connection that a fault has broken, and those are harmless.
"""

from __future__ import annotations

import dis
import struct
from collections.abc import Iterable
from enum import Enum, auto
from typing import Any, Final

from seatrial.history import Op

UNPARSABLE: Final = "unparsable response: "  # The error of such a read begins with this.
PARSE_ERRORS: Final = (ValueError, LookupError, TypeError, struct.error)


class Parsing(Enum):
    """The conclusion from the exception of a read about its response."""

    NOTHING = auto()
    FAILED = auto()  # The response was complete, and reported success.
    SUSPECT = auto()  # The client failed to parse something, which may have been the end of the connection.


def parsing_of(error: Exception, client: type, response: Any) -> Parsing:
    """Classify the exception of a read.

    `client` is the user's class, and `response` is the last HTTP response that it got during the read, or None.
    """
    if not isinstance(error, PARSE_ERRORS):
        return Parsing.NOTHING
    if response is None:
        return Parsing.SUSPECT if _arose_in_parsing(error, client) else Parsing.NOTHING
    if not 200 <= response.status_code < 300:
        return Parsing.NOTHING
    has_length = "content-length" in response.headers or "transfer-encoding" in response.headers
    return Parsing.FAILED if has_length else Parsing.SUSPECT


def _arose_in_parsing(error: Exception, client: type) -> bool:
    """Return whether `json` or an expression in the client's own module raised the error.

    Libraries and `raise` statements use the same classes of exception to report other problems.
    """
    place = error.__traceback__
    assert place is not None
    while place.tb_next is not None:
        place = place.tb_next
    module = place.tb_frame.f_globals.get("__name__", "")
    if module.partition(".")[0] == "json":
        return True
    is_deliberate = place.tb_frame.f_code.co_code[place.tb_lasti] == dis.opmap["RAISE_VARARGS"]
    return not is_deliberate and any(module == base.__module__ for base in client.__mro__)


def unparsable_reads(history: Iterable[Op]) -> list[Op]:
    """Return the completions of the reads whose response was unparsable, and was not cut short."""
    return [op for op in history if op.error is not None and op.error.startswith(UNPARSABLE)]
