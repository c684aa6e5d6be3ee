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

from seatrial.harness.environments.local.persistence import Operation, mask_path, mask_random_parts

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
REAL_NAMES_MAX: Final = 100  # The masks must fit into one message to the seccomp supervisor.
RUNS_TO_COMPARE: Final = 3  # Two random names often share a letter.
MKSTEMP_LETTERS: Final = 6
# A hash, a time or a random number. A counter is short or has leading zeros.
LONG_NUMBER: Final = re.compile(r"(?<![^\W_])(?!00)(?=[a-f]*\d)[0-9a-f]{9,}(?![^\W_])")


def learn(operations: Sequence[Operation], other_runs: Sequence[Sequence[Operation]] = ()) -> tuple[str, ...]:
    """Return the patterns of the varying parts of the names that these operations create.

    A name that also occurs in `other_runs` of the program is not random. Without them, its look decides.
    """
    recurring = {_name(one.target or one.path) for run in other_runs for one in run}
    created = Counter(_created(operations))
    patterns = (*IDENTIFIERS, *_fan_outs(created))
    patterns += tuple(dict.fromkeys(_varying([operations, *other_runs], masks_of(patterns))))
    paths = [path for path in created if _name(path) not in recurring and not _is_masked(_name(path), patterns)]
    patterns += tuple(dict.fromkeys(_garbled(map(_name, paths))))
    # Names that differ only in a counter, or that already have a pattern, count once.
    once = {path for path in paths if created[path] == 1}
    removed = [one.path for one in operations if one.kind in ("rename", "unlink") and one.path in once]
    temporary = {mask_path(_name(path), patterns): _name(path) for path in removed}
    patterns += tuple(_alike(list(islice(temporary.values(), NAMES_MAX))))
    real = recurring.intersection(_name(one.target or one.path) for one in operations)
    return (*patterns, *_exemptions(real, masks_of(patterns)))


def have_same_names(first: Sequence[Operation], second: Sequence[Operation]) -> bool:
    """Return whether two runs create the same paths."""
    return set(_created(first)) == set(_created(second))


def _created(operations: Sequence[Operation]) -> list[str]:
    own = (one for one in operations if not one.external)
    return [one.target or one.path for one in own if one.kind in ("create", "mkdir", "symlink", "rename", "link")]


def _is_masked(name: str, masks: tuple[str, ...]) -> bool:
    return mask_random_parts(name, masks, identifier="*") != name


def _exemptions(real: Collection[str], masks: tuple[str, ...]) -> Iterator[str]:
    """Yield the pattern of the real names that the masks would take for random ones, if there are any."""
    chosen = (name for name in sorted(real) if not re.search(r"[0-9a-f]{12}", name))  # A hash recurs too.
    if mistaken := [name for name in chosen if _is_masked(name, masks)]:
        yield f"({'|'.join(map(re.escape, mistaken[:REAL_NAMES_MAX]))})"


def _varying(runs: Sequence[Sequence[Operation]], masks: tuple[str, ...]) -> Iterator[str]:
    """Yield a pattern for each file whose name differs between runs that create equally many such files."""
    created = [dict.fromkeys(map(_name, _created(run))) for run in runs]
    shared = set(created[0]).intersection(*created)
    own = [[name for name in names if name not in shared and not FAN_OUT.fullmatch(name)] for names in created]
    if len(runs) < RUNS_TO_COMPARE or len(set(map(len, own))) > 1:
        return
    for names in zip(*own, strict=True):
        if len({mask_path(name, masks) for name in names}) == 1:
            continue
        prefix, suffix = _without_chance_letters(*_common_ends(names))
        prefix = prefix[: max(0, len(names[0]) - len(suffix) - MKSTEMP_LETTERS)]
        lengths = {len(name) - len(prefix) - len(suffix) for name in names}
        count = f"{{{min(lengths)}}}" if len(lengths) == 1 else "+"
        yield f"({_with_any_numbers(prefix)})(.{count})({_with_any_numbers(suffix)})"


def _common_ends(names: Sequence[str]) -> tuple[str, str]:
    prefix = commonprefix(names)  # noqa: RUF071
    return prefix, commonprefix([name[len(prefix) :][::-1] for name in names])[::-1]  # noqa: RUF071


def _without_chance_letters(prefix: str, suffix: str) -> tuple[str, str]:
    """Return the common ends of random names, without the one or two letters that can be equal by chance."""
    return re.sub(r"(?<=[\W_])[^\W_]{1,2}$", "", prefix), re.sub(r"^[^\W_]{1,2}(?![^\W_])", "", suffix)


def _with_any_numbers(text: str) -> str:
    return re.sub(r"\d+", r"\\d+", re.escape(text))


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
        if token is None:
            continue
        start, end = token.span()
        if token[0] == name:  # Only the template of `mkstemp` can tell it from other names, as in "sedXXXXXX".
            start = end - MKSTEMP_LETTERS
            if not re.fullmatch(r"[a-z]{3,}|XX", name[:start]):
                continue
        yield f"({_with_any_numbers(name[:start])})([A-Za-z0-9]{{{end - start}}})({_with_any_numbers(name[end:])})"


def _alike(names: Sequence[str]) -> list[str]:
    """Return patterns for the names of temporary files that differ only in a run of letters."""
    patterns: Counter[str] = Counter()
    for pair in combinations(names, 2):
        prefix, suffix = _common_ends(pair)
        first, second = (name[len(prefix) : len(name) - len(suffix)] for name in pair)
        prefix, suffix = _without_chance_letters(prefix, suffix)
        if len(first) == len(second) and all(map(RANDOM_PART.fullmatch, (first, second))) and prefix + suffix:
            length = len(pair[0]) - len(prefix + suffix)
            patterns[rf"({re.escape(prefix)})(\w{{{length}}})({re.escape(suffix)})"] += 1
    # Two random names can share a prefix by chance, so put the pattern that fits the most pairs first.
    return [pattern for pattern, _ in patterns.most_common()]


def masks_of(patterns: Sequence[str]) -> tuple[str, ...]:
    """Return the learned patterns together with the one that always applies."""
    return (TEMPFILE, *patterns)


def masked(operations: Iterable[Operation], patterns: Sequence[str]) -> list[Operation]:
    """Return the operations with labels that omit the varying parts of their paths."""
    masks = masks_of(patterns)
    return [one._replace(masks=masks) for one in operations]


def shown_path(path: str, masks: tuple[str, ...]) -> str:
    """Return a path for a reader: the real one, with "*" only in place of its random parts."""
    return LONG_NUMBER.sub("*", mask_random_parts(path, masks, identifier="*"))


def shown(operation: Operation) -> str:
    """Return the label of an operation for a reader (see `shown_path`)."""
    paths = (shown_path(path, operation.masks) for path in (operation.path, operation.target) if path)
    return f"{'mmap-' * operation.mapped}{operation.kind} {' -> '.join(paths)}"
