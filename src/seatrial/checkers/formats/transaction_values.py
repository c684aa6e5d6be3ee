"""Normalize the micro-operations of transactions while a file is read, and store each version of a list once.

The reads of a list repeat each other, and take most of the memory of a history unless they share their elements.
"""

from __future__ import annotations

from typing import Final

from seatrial.history import Json

# Each name of a micro-operation with the name that the checkers use. All transactions then share these strings.
_NAMES: Final = {
    **dict.fromkeys(("r", ":r", "read"), "r"),
    **dict.fromkeys(("w", ":w", "write"), "w"),
    **dict.fromkeys(("append", ":append"), "append"),
}
_KNOWN: Final = tuple(_NAMES)


def is_transaction(value: Json) -> bool:
    """Return whether a value is a list of micro-operations, such as `[["r", "x", null]]`."""
    return type(value) is list and all(type(part) is list and len(part) > 1 and part[0] in _KNOWN for part in value)


def is_same_transaction(request: Json, response: Json) -> bool:
    """Return whether an invocation's value and a completion's value can belong to the same transaction.

    They must be equal except for the results of reads. If either is not a transaction, the result is True.
    """
    if not (request and response and is_transaction(request) and is_transaction(response)):
        return True
    requested, returned = (
        [part[1:2] if _NAMES[part[0]] == "r" else part[1:] for part in parts] for parts in (request, response)
    )
    return requested == returned


class TransactionValues:
    """Normalizes transactions as they are loaded, and lets equal reads of a list share one object."""

    def __init__(self) -> None:
        self._versions: dict[Json, dict[int, list[Json]]] = {}  # by key and length
        self._longest: dict[Json, list[Json]] = {}

    def normalize(self, transaction: list[Json]) -> None:
        """Give a transaction's micro-operations their standard names and deduplicate the lists read, in place.

        A malformed micro-operation is left for the checker to report.
        """
        for part in transaction:
            if type(part) is list and part and type(part[0]) is str:
                part[0] = _NAMES.get(part[0], part[0])
                if len(part) == 3 and type(part[2]) is list and part[0] == "r" and type(part[1]) in (int, str):
                    part[2] = self._shared(part[1], part[2])

    def _shared(self, key: int | str, read: list[Json]) -> list[Json]:
        length, versions = len(read), self._versions.get(key)
        if versions is None:
            versions = self._versions[key] = {}
            self._longest[key] = read
        known = versions.get(length)
        if known is None:
            longest = self._longest[key]
            known = longest[:length] if length <= len(longest) else longest + read[len(longest) :]
            if known != read:
                return read
            versions[length] = known
            if length > len(longest):
                self._longest[key] = known
            return known
        return known if known == read else read
