"""Reads Jepsen's log format, with one line per event: `jepsen.log`, `history.txt` and Porcupine's test data.

    INFO  jepsen.util - 3   :ok   :cas   [3 0]

Other log lines are skipped. A line that starts like an event but cannot be parsed is an error.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from typing import Final

from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.edn import decode
from seatrial.history import Json

_EVENT: Final = re.compile(r"(?:^|\bjepsen\.(?:util|print)(?::| -)?)[ \t]*(\d{1,18}|:nemesis)[ \t]+:(.*)", re.MULTILINE)
_FIELDS: Final = re.compile(r"(invoke|ok|fail|info)\s+:(\S+)\s+(\S.*)")


def is_log(text: str) -> bool:
    """Return whether any line of the text is an event."""
    return any(_FIELDS.match(event[2]) for event in _EVENT.finditer(text))


def events(text: str, cut_at: Callable[[int], None], *, ends_line: bool) -> Iterator[tuple[int, dict[str, Json]]]:
    """Yield (line number, record) for each event, and pass a truncated line to `cut_at`. Raises UnreadableHistory."""
    lines = text.split("\n")
    if not ends_line and not is_log(lines[-1]):  # A logger ends every line.
        cut_at(len(lines))
    for number, line in enumerate(lines, 1):
        if event := _EVENT.search(line):
            if (record := _record(event[2])) is not None:
                yield number, {"process": int(event[1]) if event[1].isdigit() else event[1], **record}
            elif not event[1].isdigit():
                continue  # the value of a fault can span lines, and no verdict depends on it
            elif number == len(lines):
                cut_at(number)
            else:
                raise UnreadableHistory(
                    "damaged: an event must have a process, a :type, an :operation and a value", number
                )


def _record(text: str) -> dict[str, Json] | None:
    fields = _FIELDS.match(text)
    if fields is None:
        return None
    kind, f, rest = fields.groups()
    try:
        value, end = decode(rest)
    except json.JSONDecodeError:
        return None
    error = rest[end:].strip().removeprefix(":") or None
    if kind in ("fail", "info") and error is None and rest.startswith(":"):
        value, error = None, value  # early versions wrote `:timed-out` in the value's place
    return {"type": kind, "f": f, "value": value, "error": error}
