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
_WARNING: Final = re.compile(r"(?i)\b(?:warn(?:ing)?|wrn)\b")
PANIC: Final = re.compile(r"(?i)\bpanic(?:ked)?\b")
_DAMAGE: Final = re.compile(
    r"(?i)corrupt|truncat|checksum|\bcrc|\btorn\b|discard|missing|no such file"
    r"|(?:to|not|cannot|can't) (?:load|restore|recover|replay|apply|decode|parse|persist|save|sync|install)\b"
)
_TIMESTAMP: Final = re.compile(r"(?:\d{4}[-/]\d\d[-/]\d\d[T ])?\d\d:\d\d:\d\d(?:[.,]\d+)?(?:Z|[+-]\d\d:?\d\d)?")
_WORD: Final = re.compile(r"\b[A-Za-z]{2,}\b")


ErrorKind = tuple[str, ...]


class ErrorLine(NamedTuple):
    """An error that a node has logged. `source` is the file and line that logged it, if the log says so."""

    message: str
    source: str = ""
    is_warning: bool = False  # by its level, or because it has no word such as "error"

    @property
    def kind(self) -> ErrorKind:
        """The words that the repetitions of an error share, whatever their numbers and identifiers."""
        return tuple(_WORD.findall(self.message)[:KIND_WORDS])

    @property
    def is_about_reachability(self) -> bool:
        """Whether a sound node may log it merely because another one is down or cut off."""
        return bool(_UNREACHABLE.search(self.message))

    @property
    def is_panic(self) -> bool:
        return bool(PANIC.search(self.message))

    @property
    def may_bear_on_data(self) -> bool:
        """Whether it can explain a wrong answer. A sound node also warns of elections, and of peers that are away."""
        is_routine = self.is_warning or self.is_about_reachability
        return self.is_panic or bool(_DAMAGE.search(self.message)) or not is_routine

    def quoted(self) -> str:
        return f'"{self.message}" ({self.source})' if self.source else f'"{self.message}"'


def error_in(line: str) -> ErrorLine | None:
    """Return the error or the warning that a line reports, without its time. Return None for any other line."""
    if not _is_complaint(line):
        return None
    record = _record_of(line)
    message = _first_of(record, MESSAGE_KEYS)
    if not message:
        return ErrorLine(_one_line(_TIMESTAMP.sub("", line, count=1)), is_warning=_is_warning(line))
    error = _first_of(record, ERROR_KEYS)
    if not (error or _is_complaint(f"{_first_of(record, LEVEL_KEYS)} {message}")):
        return None
    text = message if error in message else f"{message}: {error}"
    source = _one_line(PurePosixPath(str(record.get("caller", ""))).name)
    return ErrorLine(_one_line(text), source, _is_warning(f"{_first_of(record, LEVEL_KEYS)} {text}"))


def may_bear_on_data(line: str) -> bool:
    """Return whether a line is an error that can explain a wrong answer, or reports damage at any level."""
    error = error_in(line)
    return error.may_bear_on_data if error else bool(_DAMAGE.search(line))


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


def _is_warning(text: str) -> bool:
    """A line's level precedes its message, so the earlier word decides."""
    warning, error = _WARNING.search(text), COMPLAINT.search(text)
    return error is None or (warning is not None and warning.start() <= error.start())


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
