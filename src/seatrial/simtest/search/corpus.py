"""Coverage-guided case generation (`seatrial sim --breed`), which mutates cases that reached rare code paths.

Code paths are identified by coverage marks (`seatrial.marks`). A derived case is identified by its *line*: the seed of
a generated case, followed by one seed for each mutation. It can therefore be replayed from a few numbers, without the
search that found it.

Invariant: like its parent, a derived case contains only faults that Raft should survive (see
`harness.environments.simulated.budget`), so every violation is a real bug.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TypeAlias

import msgspec
from msgspec.structs import replace

from seatrial.env import Rng
from seatrial.harness.environments.simulated.budget import over_budget
from seatrial.sim.case import Case, FaultSpec
from seatrial.simtest.search.fault_generator import weighted
from seatrial.simtest.search.swarm import FAULTS_MAX, PACE, SECOND_US

Line: TypeAlias = tuple[int, ...]

FRESH_ONE_IN: Final = 4
PARENTS_A_MARK: Final = 4
CHILDREN_MAX: Final = 24  # a parent is retired after this many children, since it may only have been lucky
LINE_MAX: Final = 12
DENSEST: Final = 2  # a child may have this multiple of the swarm's maximum fault rate


def child_of(parent: Case, fresh: Case) -> Case:
    """Derive a new case from `parent` by mutating its faults.

    `fresh` is an independently generated case. It supplies the new seed, and sometimes also one group of settings:
    network, disk, Raft or load.
    """
    rng = Rng(fresh.seed).child("child")
    child = replace(parent, seed=fresh.seed, faults=_faults(rng, parent))
    part = rng.choice(("network", "disk", "raft", "load"))
    # At the full level, the Raft and load settings have dependencies that the fault budget does not check.
    if rng.chance(0.4) and (parent.level == "core" or part in ("network", "disk")):
        crossed = replace(child, **{part: getattr(fresh, part)})
        if over_budget(crossed) is None:
            return crossed
    return child


def _faults(rng: Rng, parent: Case) -> tuple[FaultSpec, ...]:
    """Return the parent's faults, mutated.

    Sometimes all faults of one kind are dropped. Then the faults of one kind, or those in one time window, are repeated
    at another time.
    """
    faults, duration_us = list(parent.faults), parent.duration_us
    if len({fault.kind for fault in faults}) > 1 and rng.chance(0.4):
        gone = rng.choice(faults).kind
        faults = [fault for fault in faults if fault.kind != gone]
    if faults:
        one, shift_us = rng.choice(faults), rng.integer(0, duration_us)
        if rng.chance(0.5):
            again = [fault for fault in faults if fault.kind == one.kind]
        else:
            again = [fault for fault in faults if abs(fault.at_us - one.at_us) < duration_us / 4]
        faults += [replace(fault, at_us=(fault.at_us + shift_us) % duration_us) for fault in again]
    most = min(FAULTS_MAX, 1 + int(DENSEST * PACE[parent.level][1] * duration_us / SECOND_US))
    return tuple(sorted(rng.sample(faults, min(most, len(faults))), key=lambda fault: fault.at_us))


class Parent(msgspec.Struct):
    """A case that may be mutated because it reached a coverage mark.

    `line` is the sequence of seeds that reproduces the case. `times` is how often it reached the mark, and `children`
    is the number of cases derived from it so far.
    """

    line: Line
    times: int
    children: int = 0


class Corpus(msgspec.Struct):
    """The cases from which a coverage-guided search derives new ones.

    Both fields are keyed by coverage mark (a named rare code path). `cases` counts the cases that reached the mark.
    `parents` lists the cases that reached it most often.
    """

    cases: dict[str, int] = {}
    parents: dict[str, list[Parent]] = {}

    def note(self, line: Line, marks: Mapping[str, int]) -> None:
        """Record how often a case reached each coverage mark, and keep the case as a parent if it is among the best.

        `line` is the sequence of seeds that reproduces the case.
        """
        for mark, times in marks.items():
            self.cases[mark] = self.cases.get(mark, 0) + 1
            if len(line) < LINE_MAX:
                parents = [Parent(line, times), *self.parents.get(mark, ())]
                self.parents[mark] = sorted(parents, key=lambda parent: -parent.times)[:PARENTS_A_MARK]

    def parent_for(self, seed: int) -> Line:
        """Choose an earlier case to mutate for this seed, and return the sequence of seeds that reproduces it.

        Cases that reached rare coverage marks are preferred. Return () if a new case should be generated instead.
        """
        marks = sorted(mark for mark, parents in self.parents.items() if parents)
        if seed % FRESH_ONE_IN == 0 or not marks:
            return ()
        rng = Rng(seed).child("parent")
        parents = self.parents[weighted(rng, {mark: 1 / max(1, self.cases.get(mark, 0)) for mark in marks})]
        parent = rng.choice(parents)
        parent.children += 1
        if parent.children >= CHILDREN_MAX:
            parents.remove(parent)
        return parent.line
