"""Recognizes the errors among the lines of a node's log, and finds the one that it repeats most often."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import PurePosixPath
from typing import Final, NamedTuple

from seatrial.harness.cluster.logs import COMPLAINT, LINE_MAX
from seatrial.text.surrogates import encodable

KIND_WORDS: Final = 16
# The keys of a line in JSON, as zap, logrus, slog, zerolog and tracing write it.
MESSAGE_KEYS: Final = ("msg", "message")
ERROR_KEYS: Final = ("error", "err")
LEVEL_KEYS: Final = ("level", "severity")
_FAILURE: Final = re.compile(r"(?i)\b(?:warn(?:ing)?|fail(?:ed|ure)?|cannot|can't|could not|couldn't|unable)\b")
_ABSENT_ERROR: Final = re.compile(r"""(?i)\berr(?:or)?s?["']?\s*[=:]\s*["']?(?:<nil>|nil|null|none|0)(?![\w.])""")
_UNREACHABLE: Final = re.compile(
    r"(?i)connection (?:refused|reset|closed|error|aborted)|broken pipe|unreachable|no route|timed? ?out|deadline"
    r"|\bEOF\b|\bdial|cancell?ed|unavailable|failed to (?:connect|contact)"
)
_TIMESTAMP: Final = re.compile(r"(?:\d{4}[-/]\d\d[-/]\d\d[T ])?\d\d:\d\d:\d\d(?:[.,]\d+)?(?:Z|[+-]\d\d:?\d\d)?")
_WORD: Final = re.compile(r"\b[A-Za-z]{2,}\b")


ErrorKind = tuple[str, ...]


class ErrorLine(NamedTuple):
    """An error that a node has logged. `source` is the file and line that logged it, if the log says so."""

    message: str
    source: str = ""

    @property
    def kind(self) -> ErrorKind:
        """The words that the repetitions of an error share, whatever their numbers and identifiers."""
        return tuple(_WORD.findall(self.message)[:KIND_WORDS])

    @property
    def is_about_reachability(self) -> bool:
        """Whether a sound node may log it merely because another one is down or cut off."""
        return bool(_UNREACHABLE.search(self.message))

    def quoted(self) -> str:
        return f'"{self.message}" ({self.source})' if self.source else f'"{self.message}"'


def error_in(line: str) -> ErrorLine | None:
    """Return the error or the warning that a line reports, without its time. Return None for any other line."""
    if not _is_complaint(line):
        return None
    record = _record_of(line)
    message = _first_of(record, MESSAGE_KEYS)
    if not message:
        return ErrorLine(_one_line(_TIMESTAMP.sub("", line, count=1)))
    error = _first_of(record, ERROR_KEYS)
    if not (error or _is_complaint(f"{_first_of(record, LEVEL_KEYS)} {message}")):
        return None
    text = message if error in message else f"{message}: {error}"
    return ErrorLine(_one_line(text), _one_line(PurePosixPath(str(record.get("caller", ""))).name))


def commonest(errors: Iterable[ErrorLine]) -> tuple[ErrorLine, int] | None:
    """Return the first line of the most frequent kind, and the number of such lines. A tie goes to the earlier kind."""
    firsts: dict[ErrorKind, ErrorLine] = {}
    counts: Counter[ErrorKind] = Counter()
    for error in errors:
        firsts.setdefault(error.kind, error)
        counts[error.kind] += 1
    if not counts:
        return None
    ((kind, count),) = counts.most_common(1)
    return firsts[kind], count


def _is_complaint(text: str) -> bool:
    text = _ABSENT_ERROR.sub("", text)
    return bool(COMPLAINT.search(text) or _FAILURE.search(text))


def _record_of(line: str) -> Mapping[str, object]:
    """Return the fields of a line in JSON. Any other line has none."""
    if not line.startswith("{"):
        return {}
    try:
        record: dict[str, object] = json.loads(line)
    except (ValueError, RecursionError):
        return {}
    nested = record.get("fields")
    return record | nested if isinstance(nested, dict) else record


def _first_of(record: Mapping[str, object], keys: Iterable[str]) -> str:
    return next((str(record[key]) for key in keys if record.get(key)), "")


def _one_line(text: str) -> str:
    return encodable(" ".join(text.split())[:LINE_MAX])
