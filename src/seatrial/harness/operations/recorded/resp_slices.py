"""Slices a recording of RESP commands by key. A command with several keys joins their slices."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.harness.operations.recorded.file import Alteration, RespExchange, rows_of
from seatrial.harness.operations.recorded.library import (
    DECLARED,
    KEPT_STEPS,
    NO_OBJECT,
    STEPS_MAX,
    TOO_LARGE,
    Recorded,
    Slice,
    Understanding,
)
from seatrial.harness.operations.recorded.progress import with_progress
from seatrial.harness.operations.resp.commands import NAME
from seatrial.harness.operations.resp.words import KEYS, Word, line_of, words_of
from seatrial.harness.operations.sources import Call

DELETIONS: Final = ("DEL", "UNLINK")
FLUSHES: Final = ("FLUSHALL", "FLUSHDB")
NO_KEY: Final = "are not a safe change or a steady read of keys"
DELETING: Final = "delete their keys, which only ends an object"
DISCARDED: Final = "were in a transaction that was not executed"
REPEATED: Final = "repeat a kind of read for the same key"
MANY_KEYS: Final = f"have more than {len(KEYS)} keys"
OFFSET_MAX: Final = 65_536
FAR_OFFSET: Final = f"write at an offset over {OFFSET_MAX:,}"
_OFFSET: Final = re.compile(rb"#?(\d+)")
_ID: Final = re.compile(r"(?=.*\d)[!-~]{8,}")  # Shorter strings are also equal by chance.


class _Command(NamedTuple):
    line: int
    row: RespExchange
    words: list[Word]
    keys: list[Word]


def resp_slices_of(path: Path, omitted: frozenset[str] = frozenset()) -> Understanding:
    """Raises ValueError."""
    return _slices_of(path, omitted, path.stat().st_mtime_ns if path.exists() else 0)


@lru_cache(maxsize=1)
def _slices_of(path: Path, omitted: frozenset[str], _modified: int) -> Understanding:
    understanding = Understanding()
    lives = list({id(life): life for life in _lives(path, omitted, understanding)}.values())
    sharing: set[int] = set()
    understanding.keep([_slice_of(life, sharing) for life in with_progress(lives, "slicing the recording")])
    understanding.altered += Counter({Alteration.SHARED_KEY: len(sharing)})
    return understanding


def _lives(path: Path, omitted: frozenset[str], understanding: Understanding) -> Iterator[list[_Command]]:
    """Yield the commands of each key, from its first change until its deletion."""
    lives: dict[Word, list[_Command]] = {}
    for line, row in rows_of(path, RespExchange):
        understanding.requests += 1
        if row.command in FLUSHES:
            yield from lives.values()
            lives.clear()
        command = _parsed(path, line, row)
        if row.command in DELETIONS and command.keys:
            yield from (lives.pop(key) for key in command.keys if key in lives)
            understanding.omitted[DELETING] += 1
            continue
        if reason := _objection(command, omitted):
            understanding.omitted[reason] += 1
            continue
        earlier = {one.line: one for key in command.keys for one in lives.get(key, ())}
        if not earlier and (row.reads or row.is_rejected):
            understanding.omitted[NO_OBJECT] += 1
            continue
        understanding.objects += not earlier
        (understanding.reads if row.reads else understanding.changes)[row.command] += 1
        life = [earlier[number] for number in sorted(earlier)]
        if row.reads and (alike := [one.words for one in life if one.row.command == row.command]):
            understanding.omitted.update([] if command.words in alike else [REPEATED])
            continue
        understanding.altered.update(row.altered)
        if len(life) >= STEPS_MAX:
            yield life[:STEPS_MAX]
            life = life[:KEPT_STEPS]
        life.append(command)
        lives |= dict.fromkeys(command.keys, life)
    yield from lives.values()


def _parsed(path: Path, line: int, row: RespExchange) -> _Command:
    try:
        words: list[Word] = [word if isinstance(word, bytes) else word.encode() for word in words_of(row.arguments)]
        if row.keys and (max(row.keys) >= len(words) or not NAME.fullmatch(row.command)):
            raise ValueError("`command` must be in upper case, and `keys` must be positions among the `arguments`")
    except ValueError as error:
        raise ValueError(f"{path}, line {line}: {error}") from None
    return _Command(line, row, words, list(dict.fromkeys(words[position] for position in row.keys)))


def _objection(command: _Command, omitted: frozenset[str]) -> str | None:
    if command.row.is_cut:
        return TOO_LARGE
    if command.row.is_discarded:
        return DISCARDED
    if command.row.command in omitted:
        return DECLARED
    if len(command.keys) > len(KEYS):
        return MANY_KEYS
    if any(offset > OFFSET_MAX for offset in _offsets(command)):
        return FAR_OFFSET
    return None if command.keys else NO_KEY


def _offsets(command: _Command) -> list[float]:
    """Return the offsets up to which a command fills a string. A single one can make the server allocate 512 MiB."""
    words = command.words
    if command.row.command in ("SETRANGE", "SETBIT"):
        offsets = words[1:2]
    elif command.row.command == "BITFIELD":
        offsets = [word for verb, word in zip(words, words[2:], strict=False) if verb.upper() in (b"SET", b"INCRBY")]
    else:
        return []
    return [float(found[1]) for word in offsets if isinstance(word, bytes) and (found := _OFFSET.fullmatch(word))]


def _slice_of(life: Sequence[_Command], sharing: set[int]) -> Slice:
    """Replace the keys and the ids that the server chose by placeholders.

    Surplus keys share the last one, and the lines of their commands are added to `sharing`.
    """
    uses = Counter(key for command in life for key in command.keys)
    names = {key: KEYS[min(rank, len(KEYS) - 1)] for rank, (key, _) in enumerate(uses.most_common())}
    sent: set[Word] = set()
    ids: dict[Word, str] = {}
    replies: Counter[str] = Counter()
    steps = []
    surplus = set(list(names)[len(KEYS) :])
    sharing.update(command.line for command in life if not surplus.isdisjoint(command.keys))
    for line, row, words, _ in life:
        placed = [names[word] if at in row.keys else ids.get(word, word) for at, word in enumerate(words)]
        needs = frozenset(ids[word] for word in words if word in ids)
        sent.update(words)
        returns = []
        if row.reply and not row.reads and " " not in row.command:
            replies[row.command] += 1
            if _ID.fullmatch(row.reply) and row.reply.encode() not in sent:
                returns = [ids.setdefault(row.reply.encode(), f"{{{row.command}:{replies[row.command]}}}")]
        call = Call(row.command, line_of(placed))
        steps.append(Recorded(call, row.reads, needs, frozenset(returns), line=line, was_accepted=not row.is_rejected))
    return steps
