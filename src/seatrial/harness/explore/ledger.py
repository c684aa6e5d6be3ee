"""Lists what the program did that an exploration could not test, and decides which entries prevent VALID.

The sites and their faults are in the plan. This ledger holds the rest: paths outside the exploration, refused
interfaces, damage to the user's files that the check does not cover, and hangs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from seatrial.harness.environments.local.linux.seccomp_confinement import AUXILIARY, OUTSIDE, Observation, Seen
from seatrial.harness.environments.local.persistence import HOME, Operation, Tree
from seatrial.harness.explore import private_home
from seatrial.harness.explore.random_names import shown_path
from seatrial.harness.explore.records import ExperimentResult, Incarnation, Injection
from seatrial.harness.explore.subject import Subject

NAMES_SHOWN: Final = 3
TEXTS: Final = {
    Seen.REFUSED: "The program asked for {}, which cannot be recorded and was refused. Only its fallback was tested.",
    Seen.STALLED: "The node neither responded nor exited after {}. Only its next start was tested.",
    Seen.APPENDED: "The program appends to {}, outside the directory. That went to a private copy, and was not tested.",
    Seen.CREATED: "The program creates {}, outside the directory. That was not kept, and was not tested.",
    Seen.CHANGED: "The program changes {}, outside the directory. That was diverted or refused, and was not tested.",
    Seen.AUXILIARY: "The program uses {}, outside the directory. That was taken for a lock, a log or scratch space.",
}


class Untested(msgspec.Struct, frozen=True, kw_only=True):
    """One entry of the ledger."""

    kind: str
    text: str
    prevents_valid: bool


def of_observations(
    observed: Collection[Observation], faultless: Collection[Observation], subject: Subject
) -> Iterator[Untested]:
    """Yield one entry for each kind of action that could not be tested, and decide whether it prevents a VALID verdict.

    `observed` holds the actions of all runs, and `faultless` those of the run without faults.
    """
    # A change to a file outside the exploration could lose data.
    at_risk = [action for action in observed if action.kind is Seen.CHANGED]
    # New data there matters only for a command, whose check may ignore it. A store that passes has recovered without
    # the file. One that appears only after a fault is probably a crash report.
    is_command = bool(subject.program)
    if is_command:
        at_risk += [action for action in faultless if action.kind is Seen.CREATED]
    kinds_preventing_valid = {action.kind for action in at_risk if not private_home.is_cache(action.name)}
    for kind, text in TEXTS.items():
        if names := [action.name for action in observed if action.kind == kind]:
            yield Untested(kind=kind, text=text.format(_listed(names)), prevents_valid=kind in kinds_preventing_valid)


def directories_needed(observed: Collection[Observation], *, has_failed: bool) -> set[str]:
    """Return the directories elsewhere in which a command should be allowed to create names.

    A diverted file has no name, so the command cannot read, rename or remove it. That may be why it `has_failed`, or
    why it left data in a new file. Nothing is gained if it also changes a file of the user's.
    """
    actions = [action for action in observed if has_failed or not private_home.is_cache(action.name)]
    if any(action.kind is Seen.CHANGED for action in actions):
        return set()
    kinds = OUTSIDE if has_failed else (Seen.CREATED,)
    paths = [Path(action.name) for action in actions if action.kind in kinds]
    return {str(path.parent) for path in paths if path.parent.is_dir() and not path.exists()}


def outside_paths(observed: Iterable[Observation]) -> str:
    """List the paths whose changes were diverted or refused. The text is empty if there are none."""
    return _listed(action.name for action in observed if action.kind in OUTSIDE)


class _Hang(NamedTuple):
    fault: Injection
    seconds: float


def of_hangs(outcomes: Iterable[tuple[Injection, ExperimentResult]]) -> Iterator[Untested]:
    """Yield an entry if a command did not exit after some of these faults."""
    hangs = [_Hang(fault, outcome.hung_s) for fault, outcome in outcomes if outcome.hung_s]
    if not hangs:
        return
    longest = max(hangs, key=lambda hang: hang.seconds)
    others = f", and after {len(hangs) - 1} more of the faults" if len(hangs) > 1 else ""
    text = f"The command hangs after {longest.fault.describe()}{others}. It was killed after {longest.seconds:.0f} s."
    yield Untested(kind="hang", text=text, prevents_valid=True)


class UserFiles:
    """The copies of the user's files that the program changes in its private home directory."""

    def __init__(self, recorded: Incarnation, copied: Collection[str]) -> None:
        """Remember the content of the files `copied` from the user's home, before and after the recorded run."""
        paths = [f"{HOME}/{name}" for name in copied if not _is_dispensable(str(private_home.user_home() / name))]
        # The external operations are not the node's own. They build the files with which it started.
        self._before = _contents([operation for operation in recorded.operations if operation.external], paths)
        self._after = _contents(recorded.operations, paths)

    def damaged(self, fault: Injection, operations: Sequence[Operation]) -> Iterator[Untested]:
        """Yield an entry for each of the user's files that a fault has truncated.

        `operations` are those that survived the fault.
        """
        after_fault = _contents(operations, paths=self._before.keys())
        for path in self._before.keys() & self._after.keys():
            old, new = self._before[path], self._after[path]
            content = after_fault.get(path, b"")
            is_intact = content.startswith(old) or content == new  # Data appended to the old content loses nothing.
            is_truncated = old.startswith(content) or new.startswith(content)
            if is_truncated and not is_intact:
                name = "~" + path.removeprefix(HOME)
                text = f"A copy of `{name}` lost its content after {fault.describe()}, and the check does not cover it."
                yield Untested(kind=f"unchecked {name}", text=text, prevents_valid=True)


def _is_dispensable(path: str) -> bool:
    return private_home.is_cache(path) or AUXILIARY.search(path) is not None


def _contents(operations: Sequence[Operation], paths: Collection[str]) -> dict[str, bytes]:
    """Replay the operations, and return the content of those of the paths that are then files."""
    if not paths:
        return {}
    tree = Tree(operations)
    identities = tree.paths()
    return {path: tree.content(path) for path in paths if identities.get(path) in tree.files}


def _listed(names: Iterable[str]) -> str:
    """List the first few distinct paths for a message."""
    distinct = sorted({shown_path(name, ()) for name in names})
    more = f" and {len(distinct) - NAMES_SHOWN} more" if len(distinct) > NAMES_SHOWN else ""
    return ", ".join(f"`{name}`" for name in distinct[:NAMES_SHOWN]) + more
