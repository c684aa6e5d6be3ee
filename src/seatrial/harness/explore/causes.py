"""Names the cause of a confirmed failure, from the file operations that led to it."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.harness.environments.local.persistence import NAMES, Operation, Tree, mask_path
from seatrial.harness.explore import damage
from seatrial.harness.explore.random_names import shown, shown_path
from seatrial.harness.explore.records import CHANGES, NOT_SITES, Harm, Injection, Phase, State

CHANGE_OF: Final[dict[str, str]] = {Harm.LOST: "write", Harm.RESURRECTED: "deletion"}

FEW_FILES = 3  # Among more files, the first is rarely the one that matters.


@dataclass(frozen=True, slots=True)
class Cause:
    """The probable mistake of the program. Findings with equal keys are one finding."""

    title: str
    key: tuple[str, ...]
    unsynced: str = ""  # The masked path under which the file was written, if one unsynced file is the cause.


def cause_of(fault: Injection, state: State, symptom: str, culprit: str | None) -> Cause:
    """Return the cause of a symptom after the last fault. The damage of the file `culprit` alone causes it."""
    if fault.file:
        return Cause(f"Corruption of `{fault.shown or fault.file}` is not detected", ("corruption", fault.file))
    if fault.is_error:
        return _error(fault, state, symptom)
    if fault.mode == "kill" or not damage.dropped(state):
        return _kill(fault, state, symptom)
    return _power_failure(fault, state, culprit)


def _name(operation: Operation, path: str = "") -> str:
    return f"`{shown_path(path or operation.path, operation.masks)}`"


def _success(fault: Injection) -> str:
    return "the command exits" if fault.at.phase == Phase.COMMAND else "the write is acknowledged"


def _error(fault: Injection, state: State, symptom: str) -> Cause:
    place = f"`{fault.shown or fault.at.label}`"
    event = f"a short {place}" if fault.mode == "short" else f"a failed {place}"
    key = ("error", fault.mode, fault.at.phase, fault.at.label, symptom)
    position = max((index for index, one in enumerate(state.before) if one.error), default=len(state.before))
    if fault.mode == "EIO+power" and state.acknowledged > position:
        return Cause(f"A failed {place} is ignored, and {_success(fault)}", key)
    if fault.at.phase == Phase.COMMAND and state.has_data:
        return Cause(f"The command exits with 0 after {event}", key)
    existing = Tree(state.before[:position]).paths()
    own_file = state.before[position].path if state.before[position:] and fault.at.kind not in NOT_SITES else ""
    # Removing the file that could not be written is an ordinary clean-up.
    others = set(existing) - {own_file}
    destructive = [one for one in damage.reaction(state) if (one.target or one.path) in others]
    if not destructive:
        return Cause(f"A{event[1:]} is not handled safely", key)
    return Cause(f"{_destruction(destructive)} after {event}", key)


def _destruction(operations: Sequence[Operation]) -> str:
    """Describe the first operation, together with those of the same kind."""
    first = operations[0]
    verb = damage.DESTRUCTIVE[first.kind]
    paths = {one.target or one.path for one in operations if one.kind == first.kind}
    if len(paths) <= FEW_FILES:
        return f"{_name(first, first.target or first.path)} is {verb}"
    directory = posixpath.commonpath(list(paths))
    return f"{len(paths)} files in {_name(first, directory) if directory else 'the data directory'} are {verb}"


def _kill(fault: Injection, state: State, symptom: str) -> Cause:
    key = ("kill", fault.at.phase, fault.at.label, symptom)
    own = [one for one in state.before if one.kind not in NOT_SITES and not one.external]
    if fault.graceful or not own:
        return Cause("A restart without a crash is not handled safely", key)
    last = own[-1]
    if last.kind == "truncate" and not last.offset:
        return Cause(f"{_name(last)} is truncated before its replacement is written", key)
    if last.kind == "create" and symptom not in CHANGE_OF:
        return Cause(f"{_name(last)} is created before it has its content, and the empty file is not handled", key)
    if symptom in CHANGE_OF and last.kind not in ("unlink", "rename") and fault.at.phase.startswith(Phase.STEADY):
        return Cause(f"An acknowledged {CHANGE_OF[symptom]} does not survive a kill", key)
    return Cause(f"An update is not atomic: the files are inconsistent after `{shown(last)}`", key)


def _power_failure(fault: Injection, state: State, culprit: str | None) -> Cause:
    dropped = set(map(id, damage.dropped(state)))
    lost = {index: one for index, one in enumerate(state.before) if id(one) in dropped}
    paths = Tree(state.operations).paths()
    files = {paths[culprit]} if culprit and culprit in paths else set(paths.values())
    writes = [index for index, one in lost.items() if one.kind == "write" and one.file in files]
    metadata = [index for index, one in lost.items() if one.kind != "write"]
    if metadata and not (culprit and writes):
        return _unsynced_name(state, metadata)
    position = min(writes or lost)
    write = lost[position]
    if len({lost[index].label for index in writes}) > 1:
        return Cause(f"{_name(write)} and other files are not synced", ("unsynced", write.label))
    survivors = [one for one in state.before[position:] if one.kind in CHANGES and id(one) not in dropped]
    return _unsynced_write(fault, state, position, [one for one in survivors if not one.error])


def _unsynced_name(state: State, positions: Sequence[int]) -> Cause:
    acknowledged = [index for index in positions if index < state.acknowledged]
    change = state.before[(acknowledged or positions)[-1]]
    title = f"The {'directory' if change.kind in NAMES else 'file'} is not synced after `{shown(change)}`"
    return Cause(title, ("unsynced", change.label))


def _unsynced_write(fault: Injection, state: State, position: int, survivors: Sequence[Operation]) -> Cause:
    """Return the cause for a lost write. `survivors` are the later changes that did reach the disk."""
    write = state.before[position]
    unsynced = mask_path(write.path, write.masks)

    def missing_sync(event: str) -> Cause:
        return Cause(f"{_name(write)} is not synced before {event}", ("unsynced", write.label), unsynced)

    for one in survivors:
        if one.file == write.file and one.target:
            return missing_sync(f"it becomes {_name(one, one.target)}")
    inputs = {one.file for one in state.before if one.external} if fault.at.phase == Phase.COMMAND else set()
    for one in survivors:
        if one.kind == "unlink" and one.file in inputs:
            return missing_sync(f"{_name(one)} is deleted")
    if position < state.acknowledged:
        return missing_sync(_success(fault))
    for one in reversed(survivors):
        if one.file != write.file and one.kind in ("write", *damage.DESTRUCTIVE):
            return missing_sync(f"`{shown(one)}`")
        if one.kind == "write" and one.offset < write.offset:
            return missing_sync(f"the write at offset {one.offset}, which depends on earlier writes")
    return Cause(f"A partly written {_name(write)} is not recovered after a power failure", ("torn", write.label))
