"""Recognizes the parts of file names that differ between runs, so that the operations on those files can be matched.

The patterns are the masks of `persistence.mask_path`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import combinations, islice
from os.path import commonprefix
from typing import Final

from seatrial.harness.local.persistence import Operation, mask_path

TEMPFILE: Final = r"(tmp)([a-z0-9_]{8})((?:\..*)?)"  # The names that Python's `tempfile` makes.
IDENTIFIERS: Final = (
    r"(?i)[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}",  # A UUID.
    # A long run of letters and digits, such as a ULID or a hash, unless it is only a word with a number.
    r"(?<![^\W_])(?!(?:[A-Z]?[a-z]*|[A-Z]{,12})\d+[a-z]*(?![^\W_]))(?=[^\W_]*\d)[^\W_]{16,}",
)
RANDOM_PART: Final = re.compile(r"\w{6,32}")
TOKEN: Final = re.compile(r"[A-Za-z0-9]{6,}")
# Names that people choose: words in one case or in camel case, with numbers after them, or hexadecimal numbers.
READABLE: Final = re.compile(r"[a-z]*\d*[a-z]*|[A-Z]*\d*|(?:[a-z]{2,})?(?:[A-Z][a-z]{2,})+[A-Z]*\d*|[0-9a-f]+")
FAN_OUT: Final = re.compile(r"[0-9a-f]{2}")
NAMES_MAX: Final = 40


def learn(operations: Sequence[Operation]) -> tuple[str, ...]:
    """Return the patterns of the varying parts of the names that these operations create."""
    own = [one for one in operations if not one.external]
    created = Counter(one.target or one.path for one in own if one.kind in ("create", "mkdir", "rename", "link"))
    paths = [path for path in created if not any(re.search(mask, _name(path)) for mask in IDENTIFIERS)]
    patterns = (*IDENTIFIERS, *_fan_outs(created), *dict.fromkeys(_garbled(map(_name, paths))))
    # Names that differ only in a counter, or that already have a pattern, count once.
    once = {path for path in paths if created[path] == 1}
    removed = [one.path for one in own if one.kind in ("rename", "unlink") and one.path in once]
    temporary = {mask_path(_name(path), patterns): _name(path) for path in removed}
    return (*patterns, *_alike(list(islice(temporary.values(), NAMES_MAX))))


def _name(path: str) -> str:
    return path.rpartition("/")[2]


def _fan_outs(paths: Collection[str]) -> Iterator[str]:
    """Yield a pattern for each directory whose entries are named by a byte of a hash, such as Git's `objects`."""
    children: dict[str, set[str]] = {}
    for parent, _, name in (path.rpartition("/") for path in paths):
        if FAN_OUT.fullmatch(name):
            children.setdefault(_name(parent), set()).add(name)
    for parent, names in children.items():
        if len(names) > 1 and not all(name.isalpha() for name in names):
            yield (f"(?<={re.escape(parent)}/)" if parent else "^") + r"[0-9a-f]{2}(?:/[0-9a-f]{2})*(?![^/])"


def _garbled(names: Iterable[str]) -> Iterator[str]:
    """Yield a pattern for each name with a part that no person would choose, such as the suffix from `mkstemp`."""
    for name in names:
        token = next((one for one in TOKEN.finditer(name) if not READABLE.fullmatch(one[0])), None)
        if token is not None and len(token[0]) < len(name):
            prefix, suffix = (re.sub(r"\d+", r"\\d+", re.escape(part)) for part in name.split(token[0], 1))
            yield f"({prefix})([A-Za-z0-9]{{{len(token[0])}}})({suffix})"


def _alike(names: Sequence[str]) -> list[str]:
    """Return patterns for the names of temporary files that differ only in a run of letters."""
    patterns: Counter[str] = Counter()
    for pair in combinations(names, 2):
        prefix = commonprefix(pair)  # noqa: RUF071
        suffix = commonprefix([name[len(prefix) :][::-1] for name in pair])[::-1]  # noqa: RUF071
        first, second = (name[len(prefix) : len(name) - len(suffix)] for name in pair)
        if len(first) == len(second) and all(map(RANDOM_PART.fullmatch, (first, second))) and prefix + suffix:
            patterns[rf"({re.escape(prefix)})(\w{{{len(first)}}})({re.escape(suffix)})"] += 1
    # Two random names can share a prefix by chance, so put the pattern that fits the most pairs first.
    return [pattern for pattern, _ in patterns.most_common()]


def masks_of(patterns: Sequence[str]) -> tuple[str, ...]:
    """Return the learned patterns together with the one that always applies."""
    return (TEMPFILE, *patterns)


def masked(operations: Iterable[Operation], patterns: Sequence[str]) -> list[Operation]:
    """Return the operations with labels that omit the varying parts of their paths."""
    masks = masks_of(patterns)
    return [one._replace(masks=masks) for one in operations]
