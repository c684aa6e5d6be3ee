"""Searches for a linearization of one register. It is exact, and exponential only in the concurrency.

The algorithm follows Wing and Gong (1993) and Lowe (2017). It builds a linearization by placing one operation at a
time, and backtracks when it is stuck. An operation is open while it is in flight. A configuration is one state of the
search: the number of completions passed, the open operations already placed, the register's value, and the operations
of unknown outcome already placed. Only configurations that offer a choice are stored.

These rules prune the search without changing its result:

 1. A legal operation that changes nothing is taken at once. A write of the current value is not, because it would
     change the state if taken later.
 2. An operation of unknown outcome is tried only if an open operation needs the state that it produces. Equal ones are
     interchangeable, so only the first invoked is tried.
 3. A value is not overwritten if a remaining operation must observe it and no remaining operation can restore it.
 4. A write whose value nothing observes is placed just before another write. This rule is off if the history has a
     compare-and-set that failed with a mismatch, because the write may explain that failure.
 5. A configuration that failed with fewer unknown operations used also fails with more.
 6. Among equal open operations, the one that returns first is tried.

Every CAS row must have old != new.

Invariant: a result of True comes with a linearization. False is returned only after every order has been ruled out.
None comes with the reason for giving up.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final, NamedTuple, TypeAlias

from seatrial.checkers.linear.columns import CAS, INFO, MISMATCH, NO_VALUE, OK, READ, WRITE, Row
from seatrial.checkers.linear.schedule import Limits, Schedule

_FIELD_BITS: Final = 20  # width of the counter for each class of equal unknown operations
_FIELD: Final = (1 << _FIELD_BITS) - 1
_DEAD_END, _CHOICE, _THE_END = range(3)  # results of `_settle`
_UNKNOWN_LAST: Final = 1 << 40  # sorts operations of unknown outcome after all certain ones


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchResult:
    """The result of a search. If `linearizable` is None, the search gave up for `reason`."""

    linearizable: bool | None
    explored: int
    witness: tuple[Row, ...] = ()
    blocked: Row | None = None  # the operation whose return no explored order could pass
    reason: str = ""


# A candidate for the next step: (priority, deadline, id). The id is the number of an acknowledged operation, or the
# bitwise complement of the class of one with an unknown outcome. The best candidate sorts first. This is a plain tuple,
# because a named tuple takes twice as long to create.
_Branch: TypeAlias = tuple[int, int, int]


class _Frame(NamedTuple):
    """A saved search state to backtrack to. `branches` holds its untried choices, with the most promising last."""

    returned: int
    mask: int
    state: int
    used: int
    placed: int  # length of the trail
    branches: list[_Branch]


class _UnknownClass(NamedTuple):
    """Equal operations of unknown outcome, sorted by invocation."""

    kind: int
    old: int
    new: int
    rows: list[Row]


def search(rows: Iterable[Row], initial: int, limits: Limits) -> SearchResult:
    """Search for a linearization of these operations on a register with the initial state `initial`."""
    return _Search(rows, initial, limits).run()


class _Search:
    def __init__(self, rows: Iterable[Row], initial: int, limits: Limits) -> None:
        relevant = list(rows)
        self.certain = sorted([row for row in relevant if row.status == OK], key=attrgetter("end"))
        columns = map(list, zip(*self.certain, strict=True)) if self.certain else ([] for _ in Row._fields)
        self.kind, self.old, self.new, starts, ends, _ = columns
        self.has_mismatches = MISMATCH in self.kind
        schedule = Schedule(starts, ends)
        self.entering, self.bit = schedule.entering, schedule.bit
        self.previous, self.full = schedule.previous, schedule.full
        self._classify_unknown(relevant)
        self._count_values()
        self.limits = limits
        self.occupant: dict[int, int] = {}
        self.seen: dict[tuple[int, int, int], list[int]] = {}
        self.trail: list[int] = []  # The operations placed so far, by their ids as in `_Branch`.
        self.stack: list[_Frame] = []
        self.returned, self.mask, self.state, self.used = -1, self.full, initial, 0
        self.explored = self.progress_at = 0
        self.best_returned = -1
        self.changes: list[int] = []  # at a choice: open operations that would change the state now

    def _classify_unknown(self, rows: Sequence[Row]) -> None:
        classes: dict[tuple[int, int, int], list[Row]] = {}
        unknown = (row for row in rows if row.status == INFO and row.kind in (WRITE, CAS))
        for row in sorted(unknown, key=lambda row: row.start):
            classes.setdefault((row.kind, row.old, row.new), []).append(row)
        self.unknown = [_UnknownClass(*key, members) for key, members in classes.items()]
        self.borrows = sum(1 << (_FIELD_BITS * c + _FIELD_BITS - 1) for c in range(len(self.unknown)))
        self.makes: dict[int, list[int]] = defaultdict(list)  # value -> classes of unknown writes of it
        self.enables: dict[int, list[int]] = defaultdict(list)  # value -> classes of unknown compare-and-sets to it
        for number, members in enumerate(self.unknown):
            assert len(members.rows) < 1 << (_FIELD_BITS - 1), "too many identical operations with an unknown outcome"
            (self.makes if members.kind == WRITE else self.enables)[members.new].append(number)
        self.sources = {members.old for members in self.unknown if members.kind == CAS}

    def _count_values(self) -> None:
        self.needed: dict[int, int] = defaultdict(int)  # value -> operations not yet placed that must observe it
        self.writers: dict[int, int] = defaultdict(int)  # value -> operations not yet placed that can produce it
        for (kind, old, new), count in Counter(zip(self.kind, self.old, self.new, strict=True)).items():
            if kind in (READ, CAS):
                self.needed[old] += count
            if kind in (WRITE, CAS):
                self.writers[new] += count
        for members in self.unknown:
            self.writers[members.new] += len(members.rows)

    def run(self) -> SearchResult:
        phantom = self._read_without_writer()
        if phantom is not None:
            return SearchResult(linearizable=False, explored=0, blocked=phantom)
        if not self.certain or (reached := self._settle()) == _THE_END:
            return self._found()
        fresh = True
        while True:
            if fresh:
                self.explored += 1
                if self.returned > self.best_returned:
                    self.best_returned, self.progress_at = self.returned, self.explored
                reason = self.limits.exceeded(self.explored, self.explored - self.progress_at)
                if reason is not None:
                    return self._ended(None, reason)
                if reached == _CHOICE and not self._failed_before() and (branches := self._branches()):
                    self.stack.append(
                        _Frame(self.returned, self.mask, self.state, self.used, len(self.trail), branches)
                    )
            if not self.stack:
                return self._ended(False)
            fresh = self._take_next()
            if fresh and (reached := self._settle()) == _THE_END:
                return self._found()

    def _read_without_writer(self) -> Row | None:
        unwritten = {value for value, count in self.needed.items() if count and not self.writers.get(value)}
        if unwritten <= {self.state}:
            return None
        return next(row for row in self.certain if row.kind in (READ, CAS) and row.old in unwritten - {self.state})

    def _ended(self, linearizable: bool | None, reason: str = "") -> SearchResult:
        return SearchResult(
            linearizable=linearizable,
            explored=self.explored,
            blocked=self.certain[max(self.best_returned, 0)],
            reason=reason,
        )

    def _found(self) -> SearchResult:
        taken = [0] * len(self.unknown)
        witness: list[Row] = []
        for item in self.trail:
            if item >= 0:
                witness.append(self.certain[item])
            else:
                witness.append(self.unknown[~item].rows[taken[~item]])
                taken[~item] += 1
        return SearchResult(linearizable=True, explored=self.explored, witness=tuple(witness))

    def _settle(self) -> int:
        """Extend the linearization for as long as the next step involves no choice.

        For example, a read of the current value is added at once. Return _THE_END if the linearization is complete,
        _CHOICE if the search must branch, or _DEAD_END if it must backtrack.
        """
        kind, old, bit, entering = self.kind, self.old, self.bit, self.entering
        occupant, trail, needed, writers, new = self.occupant, self.trail, self.needed, self.writers, self.new
        returned, mask, state = self.returned, self.mask, self.state
        last = len(kind) - 1
        waiting: Sequence[int] = self._open() if returned >= 0 else ()
        while True:
            for op in waiting:
                what = kind[op]
                if what == READ:
                    if old[op] == state:
                        mask |= bit[op]
                        trail.append(op)
                        needed[state] -= 1
                elif what == MISMATCH and old[op] != state:
                    mask |= bit[op]
                    trail.append(op)
            if returned < 0 or mask & bit[returned]:
                if returned == last:
                    return _THE_END
                returned += 1
                waiting = entering[returned]
                for op in waiting:
                    occupant[bit[op]] = op
                    mask &= ~bit[op]
                continue
            if self.unknown:
                reached = _CHOICE
                break
            waiting, changes = [], []
            pending = self.full & ~mask
            while pending:
                slot = pending & -pending
                pending ^= slot
                op = occupant[slot]
                if kind[op] == WRITE or (kind[op] == CAS and old[op] == state):
                    changes.append(op)
                else:
                    waiting.append(op)
            if len(changes) != 1:
                self.changes = changes
                reached = _CHOICE if changes else _DEAD_END
                break
            (op,) = changes
            after, finds = new[op], kind[op] == CAS
            if after != state and needed[state] > finds and not writers[state]:
                reached = _DEAD_END  # as in _take_next
                break
            needed[state] -= finds
            writers[after] -= 1
            mask |= bit[op]
            trail.append(op)
            state = after
        self.returned, self.mask, self.state = returned, mask, state
        return reached

    def _open(self) -> list[int]:
        """Return the operations that are in flight at the search's position and not yet in the linearization."""
        occupant = self.occupant
        operations = []
        pending = self.full & ~self.mask
        while pending:
            bit = pending & -pending
            pending ^= bit
            operations.append(occupant[bit])
        return operations

    def _failed_before(self) -> bool:
        """Return whether the search has already failed from an equivalent state, and record the state if not.

        An earlier failure counts if it had used up no more operations of unknown outcome, because it then had at least
        the same choices.
        """
        position = (self.returned, self.mask, self.state)
        used_before = self.seen.get(position)
        if used_before is None:
            self.seen[position] = [self.used]
            return False
        borrows, used = self.borrows, self.used
        for fewer in used_before:
            # Compare all packed counters at once. If no subtraction borrows, every class was used at least as often as
            # before.
            if ((used | borrows) - fewer) & borrows == borrows:
                return True
        used_before.append(used)
        return False

    def _branches(self) -> list[_Branch]:
        """Return the operations that may come next in the linearization, with the most promising last."""
        kind, old, new, state = self.kind, self.old, self.new, self.state
        next_kind = kind[self.returned]
        wanted_first = old[self.returned] if next_kind in (READ, CAS) else NO_VALUE
        wanted: set[int] = set()
        earliest: dict[tuple[int, int], int] = {}
        any_change_helps = False
        for op in self._open() if self.unknown else self.changes:
            what = kind[op]
            if what == MISMATCH:
                any_change_helps = True
                continue
            if what != WRITE:
                wanted.add(old[op])
                if what == READ or old[op] != state:
                    continue
            same = (what, new[op])
            if same not in earliest or op < earliest[same]:
                earliest[same] = op
        branches = [(0 if op == self.returned or new[op] == wanted_first else 1, op, op) for op in earliest.values()]
        if self.unknown:
            self._branch_unknown(branches, wanted, wanted_first)
            if any_change_helps:
                self._branch_any_change(branches)
        branches.sort(reverse=True)
        return branches

    def _usable(self, number: int) -> bool:
        """Return whether an operation of unknown outcome is available in the group `self.unknown[number]`.

        A group holds equal operations. One is available if it has been invoked and is not yet in the linearization.
        """
        rows = self.unknown[number].rows
        taken = (self.used >> (_FIELD_BITS * number)) & _FIELD
        return taken < len(rows) and rows[taken].start <= self.certain[self.returned].end

    def _branch_unknown(self, branches: list[_Branch], wanted: set[int], wanted_first: int) -> None:
        """Add to `branches` the operations of unknown outcome that can lead to a value in `wanted`.

        An operation may write the value itself, or begin a sequence of compare-and-sets that ends with it. Operations
        that write `wanted_first` get priority.
        """
        work = list(wanted)
        while work:
            value = work.pop()
            priority = 0 if value == wanted_first else 2
            for number in self.enables.get(value, ()):
                if self._usable(number):
                    origin = self.unknown[number].old
                    if origin == self.state:
                        branches.append((priority, _UNKNOWN_LAST, ~number))
                    if origin not in wanted:
                        wanted.add(origin)
                        work.append(origin)
            if value != self.state:
                for number in self.makes.get(value, ()):
                    if self._usable(number):
                        branches.append((priority, _UNKNOWN_LAST, ~number))

    def _branch_any_change(self, branches: list[_Branch]) -> None:
        """Add to `branches` the operations of unknown outcome that change the register's value.

        Any such change may explain a pending compare-and-set that failed. Writes whose values nothing observes are
        interchangeable, so only one of them is added.
        """
        have = {item for _, _, item in branches}
        spare = False
        for number, members in enumerate(self.unknown):
            if ~number in have or not self._usable(number) or members.new == self.state:
                continue
            if members.kind == CAS and members.old != self.state:
                continue
            if members.kind == WRITE and self.needed[members.new] <= 0 and members.new not in self.sources:
                if spare:
                    continue
                spare = True
            branches.append((3, _UNKNOWN_LAST, ~number))

    def _take_next(self) -> bool:
        """Backtrack to the latest choice point and take its next untried branch.

        Return False if no branch is left, or if the branch would overwrite for good a value that must still be
        observed.
        """
        frame = self.stack[-1]
        self._undo_to(frame)
        if not frame.branches:
            self.stack.pop()
            return False
        item = frame.branches.pop()[2]
        if item >= 0:
            kind, new = self.kind[item], self.new[item]
        else:
            kind, new = self.unknown[~item].kind, self.unknown[~item].new
        state = self.state
        still_needed = self.needed[state] - (1 if item >= 0 and kind == CAS else 0)
        if still_needed > 0 and new != state and self.writers[state] == 0:
            return False
        if kind == WRITE and not self.has_mismatches:
            self._place_unneeded_writes(item)
        self.writers[new] -= 1
        if item >= 0:
            self.mask |= self.bit[item]
            if kind == CAS:
                self.needed[state] -= 1
        else:
            self.used += 1 << (_FIELD_BITS * ~item)
        self.trail.append(item)
        self.state = new
        return True

    def _place_unneeded_writes(self, before: int) -> None:
        for op in self._open():
            if self.kind[op] == WRITE and op != before:
                value = self.new[op]
                if self.needed[value] == 0 and value not in self.sources:
                    self.mask |= self.bit[op]
                    self.trail.append(op)
                    self.writers[value] -= 1

    def _undo_to(self, frame: _Frame) -> None:
        trail, needed, writers, kind = self.trail, self.needed, self.writers, self.kind
        while len(trail) > frame.placed:
            item = trail.pop()
            if item < 0:
                writers[self.unknown[~item].new] += 1
                continue
            what = kind[item]
            if what in (READ, CAS):
                needed[self.old[item]] += 1
            if what in (WRITE, CAS):
                writers[self.new[item]] += 1
        returned, occupant, bit, previous = self.returned, self.occupant, self.bit, self.previous
        while returned > frame.returned:
            for op in reversed(self.entering[returned]):
                occupant[bit[op]] = previous[op]
            returned -= 1
        self.returned, self.mask, self.state, self.used = frame.returned, frame.mask, frame.state, frame.used
