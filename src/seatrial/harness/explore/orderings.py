"""Chooses the subsets of the unsynced writes that the mode `reorder` loses at one crash point.

A page reaches the disk as a whole, so a write to it survives only together with the earlier writes to the same page.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import product
from typing import Final

from seatrial.env import Rng
from seatrial.harness.environments.local.persistence import SYNCS, Operation, Piece, PieceName, Tree, unsynced_pieces

EXHAUSTIVE_MAX: Final = 64  # If a crash point has at most this many states, all of them are tried.
GROUPS_MAX: Final = 64  # Of more files or writes than this, only the first and the last ones are singled out.
SAMPLES: Final = 8

Loss = tuple[PieceName, ...]  # The first lost piece of each page that loses any.


def losses(operations: Sequence[Operation], rng: Rng) -> list[Loss]:
    """Return the losses to try after the last operation, the most promising first.

    Losing nothing or everything is left to the modes `kill` and `power`.
    """
    named = set(Tree(operations).paths().values())
    pieces = [piece for piece in unsynced_pieces(operations) if piece.file in named]
    pages = _grouped(pieces, lambda piece: (piece.file, piece.page))
    # A write before the last sync has been singled out at an earlier crash point.
    last_sync = max((index for index, one in enumerate(operations) if one.kind in SYNCS), default=-1)
    recent = [piece for piece in pieces if piece.position > last_sync]
    files = _grouped(pieces, lambda piece: piece.file)
    writes = _grouped(recent, lambda piece: piece.position)
    # Each choice holds the number of pieces that survive in each page.
    choices: list[Sequence[int]] = []
    for group in (*_from_both_ends(files), *_from_both_ends(writes)):
        choices += [_alone(pages, set(group)), _all_but(pages, set(group))]
    counts = [range(len(page) + 1) for page in pages]
    if math.prod(map(len, counts)) <= EXHAUSTIVE_MAX:
        choices += product(*counts)
    elif recent:
        choices += ([rng.choice(count) for count in counts] for _ in range(SAMPLES))
    partial = (_loss(pages, choice) for choice in choices if 0 < sum(choice) < len(pieces))
    return list(dict.fromkeys(partial))


def _grouped(pieces: Iterable[Piece], key: Callable[[Piece], Hashable]) -> list[list[Piece]]:
    groups: dict[Hashable, list[Piece]] = {}
    for piece in pieces:
        groups.setdefault(key(piece), []).append(piece)
    return list(groups.values())


def _from_both_ends(groups: Sequence[list[Piece]]) -> Iterator[list[Piece]]:
    """Yield the last group, the first, the last but one, and so on. A pointer is usually written last."""
    for turn in range(min(len(groups), GROUPS_MAX)):
        yield groups[turn // 2 if turn % 2 else -1 - turn // 2]


def _alone(pages: Sequence[Sequence[Piece]], group: set[Piece]) -> list[int]:
    return [max((n for n, piece in enumerate(page, 1) if piece in group), default=0) for page in pages]


def _all_but(pages: Sequence[Sequence[Piece]], group: set[Piece]) -> list[int]:
    return [next((n for n, piece in enumerate(page) if piece in group), len(page)) for page in pages]


def _loss(pages: Sequence[Sequence[Piece]], choice: Sequence[int]) -> Loss:
    return tuple(page[kept].name for page, kept in zip(pages, choice, strict=True) if kept < len(page))
