"""Queues an experiment for each site and mode of a cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import product

import msgspec

from seatrial.harness.environments.local.persistence import NAMES, Tree
from seatrial.harness.explore import damage
from seatrial.harness.explore.plan import CORRUPTED_AT, Lane, Plan, PlannedExperiment, is_large, may_apply
from seatrial.harness.explore.random_names import shown
from seatrial.harness.explore.records import (
    CORRUPTIONS,
    MODES,
    NOT_SITES,
    SINGLE_NODE_MODES,
    Experiment,
    Incarnation,
    Injection,
    Phase,
    Point,
    Site,
)


class ClusterPlan(Plan):
    """The queue of experiments for a cluster. A site is a file operation of a node in one role, during one phase.

    The preceding operation is not part of the site, because the order of operations varies between runs. A site is
    still tested at its first occurrence after each different operation.
    """

    def __init__(
        self,
        recordings: Sequence[Incarnation],
        modes: Collection[str],
        earlier: Mapping[str, bool],
        phases: Collection[str] = (),
    ) -> None:
        super().__init__([mode for mode in modes if mode not in SINGLE_NODE_MODES], earlier, phases)
        found = [(run, index, point) for run in recordings for index, point in _first_occurrences(run).items()]
        large = any(map(is_large, recordings))
        found.sort(key=lambda one: (one[2].stage, one[2].phase, one[1]))
        # The time budget may end the run early, so queue first the operations that are not yet covered for a role.
        repeats: Counter[tuple[str, str, bool]] = Counter()
        for position, (run, index, point) in enumerate(found):
            (phase, role), kind = point.phase.split(", "), run.operations[index].kind
            for mode in self._modes_at(run, index, point, large=large):
                site, is_error = Site(point.phase, "", point.label), bool(MODES[mode].fails)
                priority = repeats[role, point.label, is_error] + 2 * (is_error + 2 * (phase == Phase.FIRST_BOOT))
                self._plan(
                    Injection(mode, point, shown=shown(run.operations[index])),
                    site,
                    position,
                    priority + (kind not in NAMES) + (phase not in (Phase.LAG, Phase.CATCH_UP)),
                )
                repeats[role, point.label, is_error] += 1
        self._add_corruptions([one for one in found if one[2].phase.startswith(Phase.LAG)])
        steady = next(point for _, _, point in found if not point.phase.startswith(Phase.FIRST_BOOT))
        self.baseline = PlannedExperiment(Experiment(trail=(Injection("kill", steady),)), 0)
        self.entries.append(self.baseline)

    def shorter(self, trail: Sequence[Injection]) -> Iterator[tuple[Injection, ...]]:
        """Yield a failed sync without its power failure, and the power failure after a sync that succeeds."""
        yield from super().shorter(trail)
        if trail[-1].mode == "EIO+power":
            yield (msgspec.structs.replace(trail[-1], mode="power"),)

    def _add_corruptions(self, found: Sequence[tuple[Incarnation, int, Point]]) -> None:
        """Queue the corruption of each kind of file of a node, for each role, at the end of a phase."""
        for run, index, point in {one[2].phase: one for one in found}.values():
            files = damage.kinds_of_file(run.operations[: index + 1])
            for (priority, (mode, percent)), file in product(enumerate(CORRUPTED_AT), files):
                if mode in self.modes:
                    fault, site = Injection(mode, point, file=file, percent=percent), Site(point.phase, "", file)
                    self._plan(fault, site, index, priority)

    def _plan(self, fault: Injection, site: Site, position: int, priority: int) -> None:
        if not self._includes(site.phase):
            return
        key = repr(fault).partition(", lost=")[0] + ")"  # Stored checkpoints name only the fields before that one.
        entry = PlannedExperiment(Experiment(trail=(fault,), pending=(fault,)), position, [(site, fault.mode)], key)
        self._push(entry, Lane.OTHER, priority)

    def _modes_at(self, run: Incarnation, index: int, point: Point, *, large: bool) -> Iterator[str]:
        """Yield the modes for an operation. Unless the recording is large, omit crashes that equal a milder one."""
        kind, seen = run.operations[index].kind, set()
        for mode in self.modes:
            if MODES[mode].fails:
                if kind in MODES[mode].fails and (point.nth == 1 or kind == "write"):
                    yield mode
            elif kind in NOT_SITES or mode in CORRUPTIONS or not may_apply(mode, run.operations[index]):
                continue
            elif large:
                yield mode
            elif (state := run.crash(index + 1, mode)) is not None:
                fingerprint = Tree(state.operations).fingerprint()
                if fingerprint not in seen:
                    yield mode
                seen.add(fingerprint)


def _first_occurrences(run: Incarnation) -> dict[int, Point]:
    first: dict[Site, tuple[int, Point]] = {}
    previous = ""
    for index, point in run.points().items():
        # A store to mapped memory makes no syscall, so no trigger can stop the node there.
        if run.operations[index].mapped:
            continue
        changes = run.operations[index].kind not in NOT_SITES
        first.setdefault(Site(point.phase, previous if changes else "", point.label), (index, point))
        previous = point.label if changes else previous
    return dict(first.values())
