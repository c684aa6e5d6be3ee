"""Recognizes the random names of temporary files, so that operations on them can be matched between runs."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import combinations, islice
from os.path import commonprefix
from typing import Final

from seatrial.harness.local.persistence import Operation

# In a pattern, the second group is the random part of a file name. This one is for Python's `tempfile`.
KNOWN: Final = (r"(tmp)([a-z0-9_]{8})((?:\..*)?)",)
RANDOM_PART: Final = re.compile(r"\w{6,32}")
NAMES_MAX: Final = 40


def learn(operations: Sequence[Operation]) -> tuple[str, ...]:
    """Return patterns for the names of temporary files.

    These are files that were created once and removed again, and whose names differ only in a run of letters.
    """
    created = Counter(one.path for one in operations if one.kind in ("create", "mkdir") and not one.external)
    removed = {one.path: one for one in operations if one.kind in ("rename", "unlink") and created[one.path] == 1}
    # A label masks the numbers in a path, so names that differ only in a counter count once.
    by_label = {Operation("", path).label: path.rpartition("/")[2] for path in removed}
    patterns: Counter[str] = Counter()
    for pair in combinations(islice(by_label.values(), NAMES_MAX), 2):
        prefix = commonprefix(pair)  # noqa: RUF071
        suffix = commonprefix([name[len(prefix) :][::-1] for name in pair])[::-1]  # noqa: RUF071
        first, second = (name[len(prefix) : len(name) - len(suffix)] for name in pair)
        if len(first) == len(second) and all(map(RANDOM_PART.fullmatch, (first, second))) and prefix + suffix:
            patterns[rf"({re.escape(prefix)})(\w{{{len(first)}}})({re.escape(suffix)})"] += 1
    # Two random names can share a prefix by chance, so put the pattern that fits the most pairs first.
    return tuple(pattern for pattern, _ in patterns.most_common())


def masked(operations: Iterable[Operation], patterns: Sequence[str]) -> list[Operation]:
    """Return the operations with `*` in place of the random parts of their paths.

    This does not affect the persistence model, which identifies files by number.
    """
    expressions = [re.compile(pattern) for pattern in (*patterns, *KNOWN)]
    cache: dict[str, str] = {}

    def mask_name(name: str) -> str:
        match = next(filter(None, (expression.fullmatch(name) for expression in expressions)), None)
        return name if match is None else f"{match[1]}*{match[3]}"

    def mask(path: str) -> str:
        if path not in cache:
            cache[path] = "/".join(map(mask_name, path.split("/")))
        return cache[path]

    return [one._replace(path=mask(one.path), target=mask(one.target)) for one in operations]
