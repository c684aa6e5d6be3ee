"""Counts the errors that clients reported, so that a run in which most operations failed cannot pass unnoticed."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from typing import Final

from seatrial.harness.output.report.summary import ClientError
from seatrial.harness.workloads.kv_api import NO_VERSION
from seatrial.history import Op, OpType
from seatrial.text.screen import without_middle

LISTED: Final = 3
MESSAGE_MAX: Final = 300
_NODE: Final = re.compile(r"^node \d+: ")
_EXCEPTION: Final = re.compile(r"""([\w.]+)\((['"])(.+)\2\)""")
_JSON_ERROR: Final = re.compile(r'(HTTP \d+) \{ ?"(?:error|message)": ?"([^"\\]+)" ?\}')
# Identifiers differ between occurrences of one error. Status codes, such as HTTP 503 or SQLSTATE 40001, do not.
_VARIABLE: Final = re.compile(r"((?:HTTP|status|code|errno|sqlstate)\W{1,4}\w+)|\b[0-9a-f]{8}[0-9a-f-]*|\d+", re.I)


def is_mismatch(op: Op) -> bool:
    """Return whether `op` is a compare-and-set that found another value, which is a normal result."""
    return op.type is OpType.FAIL and op.error == "mismatch"


def most_common_errors(history: Iterable[Op]) -> list[ClientError]:
    """Return the most common errors, each shown by its commonest form.

    Messages count as one if their first lines differ only in numbers.
    """
    messages = Counter(op.error for op in history if op.error and op.type is not OpType.OK and not is_mismatch(op))
    del messages[NO_VERSION]  # Compare-and-set is optional.
    counts: Counter[str] = Counter()
    examples: dict[str, tuple[str, str]] = {}
    for message, count in messages.most_common():
        text = _NODE.sub("", message).strip()
        brief = _first_line(text)
        pattern = _VARIABLE.sub(lambda match: match[1] or "#", brief)
        counts[pattern] += count
        examples.setdefault(pattern, (without_middle(" ".join(text.split()), MESSAGE_MAX), brief))
    return [
        ClientError(error=examples[pattern][0], brief=examples[pattern][1], count=count)
        for pattern, count in counts.most_common(LISTED)
    ]


def _first_line(message: str) -> str:
    """Return the first line of a message, which may be the `repr` of an exception. A colon continues the line."""
    if match := _JSON_ERROR.fullmatch(message):  # The braces and the field's name would take the room of the text.
        message = f"{match[1]} {match[2]}"
    if match := _EXCEPTION.fullmatch(message):
        message = f"{match[1]}: " + match[3].replace("\\n", "\n")
    return without_middle(" ".join(re.split(r"(?<!:)\n", message, maxsplit=1)[0].split()), MESSAGE_MAX)
