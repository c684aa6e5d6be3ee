"""The four Raft roles and the legal transitions between them.

Invariant: every role change is checked against `LEGAL`, which the documentation and the tests also read.

The core compares plain integers on its hot path. `Role` gives the same values names for all other code.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import Final

FOLLOWER: Final = 0
PRE_CANDIDATE: Final = 1
CANDIDATE: Final = 2
LEADER: Final = 3


class Role(IntEnum):
    """A node's role in its current term (Raft §5.1; PRE_CANDIDATE: dissertation §9.6)."""

    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


LEGAL: Final[Mapping[int, frozenset[int]]] = {
    FOLLOWER: frozenset({FOLLOWER, PRE_CANDIDATE, CANDIDATE}),
    PRE_CANDIDATE: frozenset({FOLLOWER, PRE_CANDIDATE, CANDIDATE}),
    CANDIDATE: frozenset({FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER}),
    LEADER: frozenset({FOLLOWER}),
}
