"""Compares the files after a fault with the files that the node wrote, and corrupts the files of a stopped node."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from seatrial.harness.environments.local.persistence import PAGE, File, Mode, Operation, Tree, mask_path, surviving
from seatrial.harness.explore.records import CHANGES, Injection, State

DESTRUCTIVE: Final = {"unlink": "deleted", "rename": "replaced", "truncate": "truncated"}


def dropped(state: State) -> list[Operation]:
    """Return the operations before a crash that did not reach the disk completely."""
    kept = {id(operation) for operation in state.operations}
    return [one for one in state.before if id(one) not in kept and one.kind in CHANGES and not one.error]


def reaction(state: State) -> list[Operation]:
    """Return the operations that removed or replaced data after the last failed operation."""
    failed = max((index for index, one in enumerate(state.before) if one.error), default=len(state.before))
    return [one for one in state.before[failed + 1 :] if one.kind in DESTRUCTIVE and not one.external]


def differences(state: State) -> dict[str, str]:
    """Describe each file that differs from what the node wrote, by path. Missing and empty files come first."""
    written, left = Tree(state.before), Tree(state.operations)
    before, after = written.paths(), left.paths()
    severe, others = {}, {}
    for path in sorted(before.keys() | after.keys()):
        old, new = written.files.get(before.get(path, -1)), left.files.get(after.get(path, -1))
        if path not in after:
            severe[path] = "is missing"
        elif path not in before:
            others[path] = "exists again"
        elif old is None or new is None:
            continue
        elif old.size and not new.size:
            severe[path] = f"is empty; {old.size} bytes were written"
        elif old.size != new.size:
            others[path] = f"has {new.size} bytes instead of {old.size}"
        elif (offset := _first_difference(old, new)) is not None:
            others[path] = f"differs from what was written, first at offset {offset}"
    return severe | others


def _first_difference(old: File, new: File) -> int | None:
    for number in sorted(old.pages.keys() | new.pages.keys()):
        first, second = (file.pages.get(number, bytes(PAGE)) for file in (old, new))
        if first != second:
            return number * PAGE + next(index for index in range(PAGE) if first[index] != second[index])
    return None


def damaged_files(state: State) -> list[int]:
    """Return the identity of each file that lost a change in the crash."""
    return list(dict.fromkeys(operation.file for operation in dropped(state)))


def without(state: State, fault: Injection, files: Collection[int]) -> State | None:
    """Return the state after the same power failure if these files had lost nothing.

    Return None if that kind of crash is then impossible, such as a torn write to one of these files.
    """
    # The crash model never loses an operation that is marked as external, so that mark protects these files.
    marked = [operation._replace(external=True) if operation.file in files else operation for operation in state.before]
    # An injected I/O error is followed by a plain power failure, and only that loses data.
    mode = Mode.POWER if fault.is_error else Mode(fault.mode)
    survivors = surviving(marked, mode, lost=fault.lost)
    if survivors is None:
        return None
    # Replace each survivor with its unmarked original. One that the model has altered, such as a torn write, has none.
    original_by_id = {id(copy): original for copy, original in zip(marked, state.before, strict=True)}
    return replace(state, operations=[original_by_id.get(id(survivor), survivor) for survivor in survivors])


def kinds_of_file(operations: Sequence[Operation]) -> dict[str, tuple[str, int, File]]:
    """Return the path, identity and content of the largest file of each kind, keyed by its masked path.

    Empty files and the files that only the driver wrote are omitted.
    """
    tree, masks = Tree(operations), operations[-1].masks if operations else ()
    own = {one.file for one in operations if one.kind == "write" and not one.external}
    files = [(path, number, tree.files[number]) for path, number in tree.paths().items() if number in own]
    files.sort(key=lambda one: len(one[2].nonzero_pages()))
    return {mask_path(one[0], masks): one for one in files if one[2].nonzero_pages()}


def corrupted(state: State, fault: Injection) -> State | None:
    """Return the state with a flipped bit or a truncation, or None if it has no file of the fault's kind."""
    if (found := kinds_of_file(state.operations).get(fault.file)) is None:
        return None
    path, identity, file = found
    # Count only the bytes in use, because files are often preallocated.
    pages = file.nonzero_pages()
    rank = sum(PAGE - page.count(0) for page in pages.values()) * fault.percent // 100
    used = ((number * PAGE + index, byte) for number, page in pages.items() for index, byte in enumerate(page) if byte)
    offset, byte = next(islice(used, rank, None))
    kind, data = ("write", bytes([byte ^ 1])) if fault.mode == "flip" else ("truncate", b"")
    change = Operation(kind, path, identity, offset=offset, data=data, external=True)
    return replace(state, operations=[*state.operations, change], unsynced_remain=False)
