"""Traces the ETags and revisions that a request sends back to the responses of its object that returned them.

A version is often a small number, which may equal other data by chance. Both its names must therefore fit: `If-Match`
and `ETag`, or `if_seq_no` and `_seq_no`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from functools import lru_cache
from typing import Final, Generic, TypeVar

from seatrial.harness.operations.recorded.http_values import Value

Origin = TypeVar("Origin")
# These apply to a name in lower case, without punctuation.
_VERSION: Final = re.compile(
    r"(?:etag|rev|revision|version|seq|seqno|sequence|generation|term|\bcas|casid|casunique|modified|updatedat"
    r"|(?:modify|modified|consul|etcd|raft|commit|prev)index)s?$"
)
# A condition may name its version quite differently than the response did.
_CONDITION: Final = re.compile(
    rf"if(?:none)?match$|^(?:ifrange|ifunmodifiedsince|cas|expect|expected)$|^x?(?:if|expect|prev|base).*{_VERSION.pattern}"
)


@lru_cache(maxsize=4096)
def _plain(name: str) -> str:
    return re.sub(r"[^a-z]", "", name.lower())


@lru_cache(maxsize=4096)
def is_version(name: str) -> bool:
    return bool(_VERSION.search(_plain(name)))


@lru_cache(maxsize=4096)
def _is_condition(name: str) -> bool:
    return bool(_CONDITION.search(_plain(name)))


def _are_alike(sent: str, returned: str) -> bool:
    if sent in ("ifmatch", "ifnonematch", "ifrange"):
        sent = "etag"
    return sent.removesuffix("s") in returned or returned in sent


class Versions(Generic[Origin]):
    """The versions that the responses of one object have returned."""

    def __init__(self) -> None:
        # For each text, its latest origin by the field's name and the request's path. The newest is last.
        self._origins: defaultdict[str, dict[tuple[str, str], Origin]] = defaultdict(dict)
        self._chosen: set[tuple[str, str]] = set()  # by the client, so that a response merely repeats them

    def add(self, value: Value, resource: str, origin: Origin) -> None:
        """Add a value of the response to a request for the path `resource`."""
        if ((name := _plain(value.name)), value.text) not in self._chosen:
            self._origins[value.text].pop((name, resource), None)
            self._origins[value.text][name, resource] = origin

    def origin_of(self, value: Value, resource: str) -> Origin | None:
        """Return the best origin of a value that a request for the path `resource` sends, or None."""
        if not (is_version(value.name) or _is_condition(value.name)):
            return None
        sent, origins = _plain(value.name), self._origins.get(value.text, {})
        fits_any = _is_condition(value.name) or not value.text.isdecimal()
        candidates = [(name, path) for name, path in reversed(origins) if fits_any or _are_alike(sent, name)]
        if not candidates:
            self._chosen.add((sent, value.text))
            return None
        return origins[max(candidates, key=lambda one: (_are_alike(sent, one[0]), one[1] == resource))]
