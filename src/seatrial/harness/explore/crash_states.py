"""Tells apart the occurrences of a site by the files that a crash there would find.

A store runs the same code before and after its first checkpoint, but a crash may be harmful only while some other file
is unsynced or missing. Files are compared by kind, which is the path without its numbers and random parts.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from seatrial.harness.environments.local.persistence import NAMES, SYNCS, Entry, Operation, mask_path, pages_of


class _Condition(NamedTuple):
    """The state in which a crash would find one kind of file."""

    kind: str
    has_synced_data: bool
    unsynced_since: str | None  # The phase of the oldest unsynced write.


@dataclass(slots=True)
class _File:
    kinds: dict[Entry, str] = field(default_factory=dict)  # One for each of its names.
    has_synced_data: bool = False
    unsynced_pages: set[int] = field(default_factory=set)
    unsynced_since: str = ""

    def conditions(self) -> list[_Condition]:
        since = self.unsynced_since if self.unsynced_pages else None
        return [_Condition(kind, self.has_synced_data, since) for kind in self.kinds.values()]

    def apply(self, operation: Operation) -> None:
        if operation.kind == "write":
            self._write(operation)
        elif operation.kind in SYNCS:
            self._sync(operation)
        elif operation.kind == "truncate":
            self.unsynced_pages = {page for page in self.unsynced_pages if page in pages_of(0, operation.offset)}
            self.has_synced_data &= operation.offset > 0

    def _write(self, write: Operation) -> None:
        if write.external:
            self.has_synced_data = True
            return
        if not self.unsynced_pages:
            self.unsynced_since = write.phase
        self.unsynced_pages.update(pages_of(write.offset, len(write.data)))

    def _sync(self, sync: Operation) -> None:
        synced = set(self.unsynced_pages)
        if sync.length:
            synced.intersection_update(pages_of(sync.offset, sync.length))
        self.has_synced_data |= bool(synced)
        self.unsynced_pages -= synced


class _Files:
    """The conditions of a node's files. `digest` identifies their set, and is the same in another process."""

    def __init__(self) -> None:
        self.digest = 0
        self._files: dict[int, _File] = {}
        self._file_at: dict[Entry, _File] = {}
        self._counts: Counter[_Condition | str] = Counter()
        self._unsynced_names: list[str] = []  # The labels of the changes of names since the last sync of any file.

    def apply(self, operation: Operation) -> None:
        if operation.kind in NAMES:
            self._change_names(operation)
            return
        if operation.kind in SYNCS:
            self._count(self._unsynced_names, -1)
            self._unsynced_names = []
        for file in self._files.values() if operation.kind == "sync_all" else [self._file(operation.file)]:
            self._count(file.conditions(), -1)
            file.apply(operation)
            self._count(file.conditions(), +1)

    def _file(self, identity: int) -> _File:
        return self._files.setdefault(identity, _File())

    def _change_names(self, operation: Operation) -> None:
        for entry in filter(None, (operation.old, operation.new)):
            if file := self._file_at.pop(entry, None):
                self._count(file.conditions(), -1)
                del file.kinds[entry]
                self._count(file.conditions(), +1)
        if operation.new:
            self._name(operation.file, operation.new, mask_path(operation.target or operation.path, operation.masks))
        if operation.old and operation.exchanged >= 0:
            self._name(operation.exchanged, operation.old, mask_path(operation.path, operation.masks))
        if not operation.external:
            self._unsynced_names.append(operation.label)
            self._count([operation.label], +1)

    def _name(self, identity: int, entry: Entry, kind: str) -> None:
        file = self._file_at[entry] = self._file(identity)
        self._count(file.conditions(), -1)
        file.kinds[entry] = kind
        self._count(file.conditions(), +1)

    def _count(self, conditions: Iterable[_Condition | str], change: int) -> None:
        for condition in conditions:
            was_present = self._counts[condition] > 0
            self._counts[condition] += change
            if was_present != (self._counts[condition] > 0):
                self.digest ^= int.from_bytes(hashlib.blake2b(ascii(condition).encode(), digest_size=8).digest())


def states_after(operations: Sequence[Operation]) -> list[str]:
    """Return a name for the state of the files after each operation.

    Two states have the same name if the same kinds of file exist, hold synced data, and have unsynced changes.
    """
    files, states = _Files(), []
    for operation in operations:
        is_change = operation.kind in NAMES or operation.kind in SYNCS or operation.kind in ("write", "truncate")
        if is_change and not operation.error:
            files.apply(operation)
        states.append(f"{files.digest:x}")
    return states
