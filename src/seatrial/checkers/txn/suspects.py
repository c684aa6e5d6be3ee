"""Finds the few transactions of a long `list-append` history that can take part in an anomaly, with NumPy.

The general checker then examines only those. Each transaction gets the latest invocation among those that must precede
it, and the earliest completion among those that must follow it. Every cycle that needs real time lies in the periods
where the first is later than the second. On any other cycle, both values are the same for all transactions.

A key is irregular if its reads disagree, or if one of its values has no single writer that may have committed. All
transactions that use such a key are selected, and each of them is assumed to depend on all the others.

Invariant: the general checker finds the same anomalies in the selected transactions as in the whole history. If that
cannot be guaranteed, NotPlain is raised and it gets the whole history.
"""

from __future__ import annotations

from itertools import compress
from typing import Final, NamedTuple

import numpy as np

from seatrial.checkers.formats.edn_tokens import Column
from seatrial.checkers.formats.fast_jsonl import NotPlain
from seatrial.checkers.formats.transaction_steps import ListSteps, TransactionSteps

_ROUNDS_MAX: Final = 300  # the longest chain of dependencies that is followed back in time
_NONE: Final = -1


class Selection(NamedTuple):
    """The transactions to examine, and what the check for lost writes needs to know about the others."""

    transactions: list[int]
    irregular_keys: frozenset[int | str]  # all of their transactions are selected
    lossy_keys: frozenset[int | str]  # no other key can have lost a write
    acknowledged: int  # the writes that are followed by a final read of their key
    is_complete: bool = True  # False if the other transactions may have anomalies too


def select(history: ListSteps) -> Selection:
    """Return the transactions that the general checker must examine. Raises NotPlain."""
    lists = _Lists(history)
    suspect = on_cycles(*lists.dependencies(), lists.begins, lists.ends)
    suspect[lists.inconsistent()] = True
    suspect[lists.transaction[lists.irregular[lists.key]]] = True
    # The writers of what they read, and the longest read of each key that they use, show the order of their appends.
    steps = np.flatnonzero(suspect[lists.transaction])
    reads = steps[lists.is_read[steps] & (lists.place[steps] > lists.first[lists.key[steps]])]
    suspect[lists.writers[lists.place[reads] - 1]] = True
    longest = np.flatnonzero(lists.is_read & lists.is_at_end)
    reader = np.full(len(history.keys), _NONE, np.int32)
    reader[lists.key[longest[::-1]]] = lists.transaction[longest[::-1]]
    witnesses = reader[lists.key[steps]]
    suspect[witnesses[witnesses != _NONE]] = True
    if not len(longest):
        raise NotPlain
    suspect[[0, lists.transaction[longest[0]]]] = True  # so that there is something to examine
    involved, lossy, acknowledged = lists.losses(history)
    suspect[involved] = True
    suspect[history.undone[0][lists.irregular[history.undone[1]]]] = True
    irregular, lossy_keys = (frozenset(compress(history.keys, flags)) for flags in (lists.irregular, lossy))
    return Selection(np.flatnonzero(suspect).tolist(), irregular, lossy_keys | irregular, acknowledged)


class _Lists:
    """The steps of a history, sorted by key.

    The longest reads of all keys are laid end to end, and key k begins at `first[k]`. `writers` has the transaction
    that appended each element. The `place` of an append is that of its element, and the `place` of a read is that of
    the first element that it misses. Where there is no such element, the place is the end of the key. An
    irregular key is treated as empty.
    """

    def __init__(self, history: ListSteps) -> None:
        by_key = np.argsort(history.steps[1], kind="stable")
        self.transaction, self.key, self.is_read, numbers = (history.steps.pop(0)[by_key] for _ in range(4))
        self.begins, self._sessions, self._never = history.begins, history.sessions, len(history.lines)
        self.ends = history.acknowledgements()
        appends = np.flatnonzero(~self.is_read)
        keys = np.repeat(np.arange(len(history.lengths)), history.lengths)
        found, ambiguous = _matches(self.key[appends], numbers[appends], keys, history.elements)
        self.irregular = np.isin(np.arange(len(history.lengths)), [*history.forked, *ambiguous.tolist()])
        owners = appends[found[~self.irregular[keys]]]
        self.first = np.concatenate(([0], np.cumsum(history.lengths * ~self.irregular))).astype(np.int32)
        self._end = self.first[self.key + 1]
        has_place = self.is_read & ~self.irregular[self.key]
        self.place = np.where(has_place, self.first[self.key] + numbers, self._end).astype(np.int32)
        self.place[owners] = np.arange(len(owners))
        self.writers = self.transaction[owners]
        self.is_at_end = self.place == self._end

    def dependencies(self) -> tuple[Column, Column]:
        """Return the sources and the targets of the write-write, write-read, read-write and session dependencies."""
        transaction, place, writers, is_read = self.transaction, self.place, self.writers, self.is_read
        follows = (place > self.first[self.key]) & (is_read | ~self.is_at_end)
        missing = is_read & ~self.is_at_end
        # A committed append that no read contains follows the last element of its key, and the reads of that.
        committed = self.ends < self._never
        irregular = self.irregular[self.key]
        committed[writers] = committed[transaction[irregular]] = True
        unread = ~is_read & self.is_at_end & committed[transaction] & ~irregular
        after_last = unread & (place > self.first[self.key])
        whole_reads = np.flatnonzero(is_read & self.is_at_end)
        begin, end = (np.searchsorted(self.key[unread], self.key[whole_reads], side) for side in ("left", "right"))
        counts = end - begin
        if counts.sum() > 4 * len(place) + 1000:
            raise NotPlain
        overwriters = np.arange(counts.sum()) + np.repeat(begin - np.cumsum(counts) + counts, counts)
        hubs = transaction[np.searchsorted(self.key, self.key[irregular])]
        edges = (
            (hubs, transaction[irregular]),
            (transaction[irregular], hubs),
            (writers[place[follows | after_last] - 1], transaction[follows | after_last]),
            (transaction[missing], writers[place[missing]]),
            (np.repeat(transaction[whole_reads], counts), transaction[unread][overwriters]),
            (self._sessions[self._sessions != _NONE], np.flatnonzero(self._sessions != _NONE).astype(np.int32)),
        )
        sources, targets = (np.concatenate(side) for side in zip(*edges, strict=True))
        return sources[sources != targets], targets[sources != targets]

    def inconsistent(self) -> Column:
        """Return the transactions in which two successive steps on one key are not successive in its list."""
        first = np.flatnonzero((self.transaction[1:] == self.transaction[:-1]) & (self.key[1:] == self.key[:-1]))
        after = self.place[first] + ~self.is_read[first]
        after = np.where(self.is_read[first + 1], after, np.minimum(after, self._end[first]))
        found: Column = self.transaction[first[after != self.place[first + 1]]]
        return found

    def losses(self, history: ListSteps) -> tuple[Column, Column, int]:
        """Find the appends that the last final read of their key misses.

        Return their transactions and those of the final reads, a flag for each such key, and the number of appends that
        precede a final read.
        """
        key, is_read = self.key, self.is_read
        last_begin, last, final = last_reads(history, self.transaction, key, is_read)
        seen = np.zeros(len(history.keys), np.int32)
        seen[key[last]] = self.place[last]
        due = ~is_read & (self.ends[self.transaction] < last_begin[key])
        missed = due & (self.place >= seen[key])
        lossy = np.zeros(len(history.keys), bool)
        lossy[key[missed]] = True
        return self.transaction[missed | (final & lossy[key])], lossy, int(due.sum())


def last_reads(history: TransactionSteps, transaction: Column, key: Column, is_read: Column) -> tuple[Column, ...]:
    """Return when the last final read of each key began, and flags for its steps and for those of all final reads."""
    marked = is_read & np.isin(transaction, history.finals)
    candidates = marked | (is_read & ~np.isin(key, key[marked]))
    begins = history.begins[transaction]
    last_begin = np.full(len(history.keys), _NONE, np.int32)
    np.maximum.at(last_begin, key[candidates], begins[candidates])
    final = candidates & (marked | (history.ends[transaction] > last_begin[key]))
    return last_begin, candidates & (begins == last_begin[key]), final


def _matches(keys: Column, values: Column, read_keys: Column, read_values: Column) -> tuple[Column, Column]:
    """Return the index of the (key, value) that equals each one that was read, and the keys without unique matches."""
    if not len(values):
        return np.zeros(len(read_keys), int), np.unique(read_keys)
    distinct = np.sort(values)
    codes, wanted = (
        some.astype(np.int64) * (len(values) + 1) + np.searchsorted(distinct, numbers)
        for some, numbers in ((keys, values), (read_keys, read_values))
    )
    order = np.argsort(codes)
    codes = codes[order]
    found = order[np.minimum(np.searchsorted(codes, wanted), len(codes) - 1)]
    is_wrong = (keys[found] != read_keys) | (values[found] != read_values)
    is_wrong |= np.bincount(found[~is_wrong], minlength=len(keys))[found] > 1
    return found, np.union1d(read_keys[is_wrong], keys[order[1:][codes[1:] == codes[:-1]]])


def on_cycles(sources: Column, targets: Column, begins: Column, ends: Column) -> Column:
    """Return a flag for each transaction, which is set at least for those on a cycle."""
    earliest, latest = spread(begins.copy(), sources, targets), -spread(-ends, targets, sources)
    late = earliest > latest
    size = int(max(earliest.max(), latest.max())) + 2
    changes = np.zeros(size, np.int32)
    np.add.at(changes, latest[late], 1)
    np.add.at(changes, earliest[late] + 1, -1)
    covered = np.cumsum(changes, dtype=np.int32) > 0
    found: Column = covered[earliest] & covered[latest]
    kept = (earliest[sources] == earliest[targets]) & (latest[sources] == latest[targets])
    for _ in range(_ROUNDS_MAX):
        sources, targets = sources[kept], targets[kept]
        kept = np.isin(sources, targets, kind="table") & np.isin(targets, sources, kind="table")
        if kept.all():
            break
    found[sources] = True
    return found


def spread(values: Column, sources: Column, targets: Column) -> Column:
    """Raise each value to the highest one from which a path leads to it. Raises NotPlain if paths are too long."""
    edges = np.flatnonzero(values[sources] > values[targets])
    for _ in range(_ROUNDS_MAX):
        if not len(edges):
            return values
        np.maximum.at(values, targets[edges], values[sources[edges]])
        changed = np.zeros(len(values), bool)
        changed[targets[edges]] = True
        edges = np.flatnonzero(changed[sources])
        edges = edges[values[sources[edges]] > values[targets[edges]]]
    raise NotPlain
