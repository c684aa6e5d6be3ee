"""A vectorized version of the `partition_log` rules that quickly clears long logs.

Invariant: the result is True only if `partition_log` would find nothing wrong and nothing unchecked. All other logs go
to `partition_log` for a diagnosis.
"""

from __future__ import annotations

from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from seatrial.checkers.kafka.log_columns import APPEND_FIELDS, NOWHERE, READ_FIELDS, LogColumns
from seatrial.checkers.linear.columns import FAIL, OK

Ints: TypeAlias = NDArray[np.int64]


def is_sound(log: LogColumns) -> bool:
    """Return whether every acknowledged record was read at one offset and in order, and nothing unsent was read."""
    if log.odd or log.unread:
        return False
    value, client, start, end, status, offset = _columns(log.appends, len(APPEND_FIELDS))
    read_start, read_end, length, previous, complete = _columns(log.reads, len(READ_FIELDS))
    at, what = _columns(log.pairs, 2)
    by_value = np.argsort(value)
    values = value[by_value]
    if (values[1:] == values[:-1]).any() or (len(at) and at.min() < 0):
        return False
    # Find the append of every record that was read.
    place = np.searchsorted(values, what)
    if (place == len(values)).any() or (values[place] != what).any():
        return False
    sent = by_value[place]
    reader = np.repeat(np.arange(len(length)), length)
    if (status[sent] == FAIL).any() or (start[sent] > read_end[reader]).any():
        return False
    seen = np.zeros(len(value), dtype=np.bool_)
    seen[sent] = True
    if not seen[status == OK].all():
        return False
    # Each record has one offset, and each offset has one record.
    placed = np.flatnonzero(offset != NOWHERE)
    offsets, owner = np.concatenate((offset[placed], at)), np.concatenate((placed, sent))
    order = np.lexsort((owner, offsets))
    offsets, owner = offsets[order], owner[order]
    is_first = np.ones(len(offsets), dtype=np.bool_)
    is_first[1:] = offsets[1:] != offsets[:-1]
    if (owner[1:] != owner[:-1])[~is_first[1:]].any():
        return False
    offsets, owner = offsets[is_first], owner[is_first]
    if len(np.unique(owner)) != len(owner):
        return False
    known_since = end.copy()  # A record with an unknown outcome must stay once it has been read.
    unanswered = status[sent] != OK
    np.minimum.at(known_since, sent[unanswered], read_end[reader[unanswered]])
    return (
        _sent_in_order(placed, client, start, offset)
        # No append completed before one at a lower offset began.
        and not (end[owner][1:] < np.maximum.accumulate(start[owner])[:-1]).any()
        and _read_in_order(offsets, at, length, previous)
        and _final_reads_have_all(np.flatnonzero(complete), read_start, length, sent, known_since, seen)
    )


def _columns(rows: object, count: int) -> Ints:
    return np.frombuffer(rows, dtype=np.int64).reshape(-1, count).T  # type: ignore[call-overload, no-any-return]


def _sent_in_order(placed: Ints, client: Ints, start: Ints, offset: Ints) -> bool:
    """Return whether each client's records got increasing offsets in the order in which it sent them.

    `client`, `start` and `offset` have one entry per append. `placed` indexes the appends whose offset is known.
    """
    order = placed[np.lexsort((start[placed], client[placed]))]
    same = client[order][1:] == client[order][:-1]
    return not (offset[order][1:] <= offset[order][:-1])[same].any()


def _read_in_order(offsets: Ints, at: Ints, length: Ints, previous: Ints) -> bool:
    """Return whether every read returned consecutive records, without skipping or repeating any.

    `offsets` holds all known offsets in order. `at` holds the offsets of all reads, concatenated, and `length` the
    number of records in each read. `previous` is the last offset that the same consumer polled before each read.
    """
    if not len(at):
        return True
    rank = np.searchsorted(offsets, at)
    before = np.empty_like(rank)
    before[1:] = rank[:-1]
    filled = length > 0
    firsts = (np.cumsum(length) - length)[filled]
    goes_on = previous[filled]
    before[firsts] = np.where(goes_on == NOWHERE, rank[firsts] - 1, np.searchsorted(offsets, goes_on))
    return bool((rank - before == 1).all())


def _final_reads_have_all(
    reads: Ints, read_start: Ints, length: Ints, sent: Ints, known_since: Ints, exists: NDArray[np.bool_]
) -> bool:
    firsts = np.cumsum(length) - length
    for read in reads:
        has = np.zeros(len(exists), dtype=np.bool_)
        has[sent[firsts[read] : firsts[read] + length[read]]] = True
        if (exists & (known_since < read_start[read]) & ~has).any():
            return False
    return True
