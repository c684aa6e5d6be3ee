"""Parses a consumer's read consistency requirement from its client ID, which every Kafka client sends.

    client.id=billing?read=linearizable      everything acknowledged before the fetch arrived
    client.id=billing?read=500ms             everything acknowledged 500 ms before the fetch arrived

An ID without "?read=" requires nothing beyond the broker's own bound. A malformed requirement is an error and is never
ignored. The rack ID is not used for this, because assignors compare it with the brokers' racks (KIP-881).
"""

from __future__ import annotations

import re
from typing import Final

MARK: Final = "?read="
LINEARIZABLE: Final = "linearizable"
_AGE: Final = re.compile(r"(\d{1,7})(ms|s)")
_US: Final = {"ms": 1_000, "s": 1_000_000}


class BadDemand(ValueError):
    """The client ID has a malformed read requirement. The message shows the valid forms."""


def demanded_age_us(client_id: str | None) -> int | None:
    """Return the staleness limit that a client ID requests with "?read=", in microseconds, or None if it has none.

    The limit is measured from the arrival of a fetch, and 0 means linearizable. Raises BadDemand if it is malformed.
    """
    if client_id is None or MARK not in client_id:
        return None
    text = client_id.rpartition(MARK)[2]
    if text == LINEARIZABLE:
        return 0
    found = _AGE.fullmatch(text)
    if found is None:
        raise BadDemand(
            f"client.id {client_id!r} has the invalid read consistency {text!r}; after {MARK!r} write {LINEARIZABLE}, "
            "or a maximum staleness such as 500ms or 2s"
        )
    return int(found[1]) * _US[found[2]]
