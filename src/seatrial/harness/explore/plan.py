"""Derives fault sites from recorded file operations, and queues an experiment for each distinct site and mode."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count, pairwise, product

from seatrial.harness.explore.records import (
    CATCH_UP,
    CHANGES,
    FIRST_BOOT,
    LAG,
    MODES,
    NOT_SITES,
    OUTAGES,
    PHASES,
    RANK,
    RECOVERED,
    RECOVERY,
    SHUTDOWN,
    Experiment,
    Incarnation,
    Injection,
    Outcome,
    Point,
    Site,
    State,
)
from seatrial.harness.local.persistence import NAMES, Operation, Tree, pages_of
from seatrial.history import OpType

DEPTH = 2  # The maximum number of faults in one experiment: one in the workload, and one in the recovery from it.
# The latest occurrence of an operation that is failed. Later ones risk more data, but take longer to reach.
ERROR_NTH_MAX = 8
OCCURRENCES_MAX = 30  # How many of a site's last occurrences are searched for one at which a crash mode applies.
LARGE_OPERATIONS, LARGE_BYTES = 3000, 8 << 20
# Skip the mode "posix" after this many failures. One missing directory fsync fails at every site, and each failure may
# cost a timeout.
POSIX_FAILURES_MAX = 5


@dataclass(slots=True, eq=False)
class Entry:
    """An experiment in the plan, and its outcome once it has run.

    `cells` lists the parts of the coverage report that the experiment covers. Each is a pair of a place in the workload
    and a kind of fault.
    """

    experiment: Experiment
    position: int
    cells: list[tuple[Site, str]] = field(default_factory=list)
    outcome: Outcome | None = None
    skipped: bool = False
    # If set, this entry is a placeholder. Calling `expand` queues the real crash experiments.
    expand: Callable[[], None] | None = None
    number: int = 0  # The position in the order of completion, from 1.


class Plan:
    """A priority queue of experiments. The experiment `baseline` runs first, and is used to calibrate the timeouts."""

    baseline: Entry

    def __init__(self, modes: Collection[str]) -> None:
        self.entries: list[Entry] = []
        self.sites: dict[Site, None] = {}
        self.modes = [mode for mode in MODES if mode in modes]
        self._queue: list[tuple[int, int, Entry]] = []
        self._posix_failures = self._completed = 0
        self._arrivals = count()

    def pop(self) -> Entry | None:
        """Remove and return the queued experiment with the highest priority, or None if the queue is empty."""
        while self._queue:
            entry = heapq.heappop(self._queue)[2]
            if entry.expand is not None:
                self.entries.remove(entry)
                entry.expand()
                continue
            entry.skipped = entry.experiment.mode == "posix" and self._posix_failures >= POSIX_FAILURES_MAX
            if not entry.skipped:
                return entry
        return None

    def complete(self, entry: Entry, outcome: Outcome) -> None:
        """Store the outcome of an experiment.

        If it passed, its logs and file operations are discarded, because thousands of experiments may pass.
        """
        entry.number = self._completed = self._completed + 1
        self._posix_failures += entry.experiment.mode == "posix" and bool(outcome.symptoms)
        entry.outcome = (
            outcome if outcome.symptoms or outcome.error else Outcome(reached=outcome.reached, seconds=outcome.seconds)
        )

    def _push(self, entry: Entry, priority: int) -> None:
        self.entries.append(entry)
        heapq.heappush(self._queue, (priority * len(RANK) + RANK[entry.experiment.mode], next(self._arrivals), entry))


class NodePlan(Plan):
    """The queue of experiments for a single node.

    The queue grows while it runs, because faults are also injected into the file operations of each recovery.
    """

    def __init__(self, recorded: Incarnation, modes: Collection[str]) -> None:
        super().__init__(modes)
        self._by_state: dict[tuple[object, ...], Entry] = {}
        self._crashed: set[tuple[object, ...]] = set()
        self._failed: set[tuple[str, str]] = set()
        self._sampled: set[tuple[str, str]] = set()
        self._failed_labels: set[tuple[str, bool, str]] = set()
        self.baseline = self._baseline(recorded)
        self._add(recorded, None, frozenset())

    def complete(self, entry: Entry, outcome: Outcome) -> None:
        """Store the outcome of an experiment, and queue experiments that inject a second fault during its recovery."""
        super().complete(entry, outcome)
        experiment, recovery = entry.experiment, outcome.recovery
        served = recovery is not None and not any(one.kind in OUTAGES for one in recovery.symptoms)
        if recovery is not None and served and len(experiment.trail) < DEPTH and experiment.mode != "posix":
            known = frozenset(fact for symptom in recovery.symptoms for fact in symptom.facts)
            parent = Experiment(trail=experiment.trail, state=outcome.state)
            self._add(recovery, parent, known)

    def _baseline(self, recorded: Incarnation) -> Entry:
        """Create the first experiment, which kills the node at the end of the workload.

        It is used to calibrate the timeouts, because its recovery has the most data to read.
        """
        points = _crash_points(recorded)
        index = max((index for index, point in points.items() if point.phase != SHUTDOWN), default=max(points))
        state = recorded.crash(index + 1, "kill")
        assert state is not None
        entry = Entry(
            Experiment(trail=(_crash(recorded, "kill", index, points),), state=state, records_reads=True), index
        )
        self.entries.append(entry)
        self._by_state[_identity(state)] = entry
        return entry

    def _add(self, run: Incarnation, parent: Experiment | None, inherited: frozenset[tuple[object, ...]]) -> None:
        points, trail = _crash_points(run), () if parent is None else parent.trail
        site_of, previous = {}, "start"
        occurrences: dict[tuple[object, ...], list[int]] = {}
        for index, point in points.items():
            site_of[index] = site = Site(point.phase, previous, point.label)
            previous = point.label
            occurrences.setdefault((site, *_context(run, index)), []).append(index)
        # Sort by position, so that a state that several sites share is reported under the earliest site.
        new = sorted((indexes for key, indexes in occurrences.items() if key not in self._crashed), key=max)
        self._crashed.update(occurrences)
        self.sites.update(dict.fromkeys(site_of.values()))
        modes = [mode for mode in self.modes if not MODES[mode].fails]

        def add_crashes(groups: Sequence[Sequence[int]]) -> None:
            for mode, indexes in product(modes, groups):
                # The last occurrence at which the mode applies has the most data to lose.
                candidates = [index for index in indexes if _may_apply(mode, run.operations[index])]
                for index in reversed(candidates[-OCCURRENCES_MAX:]):
                    if (state := run.crash(index + 1, mode)) is not None:
                        faults = (*trail, _crash(run, mode, index, points))
                        experiment = Experiment(trail=faults, state=state, inherited=inherited)
                        self._add_crash(experiment, index, site_of[index])
                        break

        if not _is_large(run):
            add_crashes(new)
        for indexes in new if modes and _is_large(run) else ():
            last, site = indexes[-1], site_of[indexes[-1]]
            cells = [(site, mode) for mode in modes if _may_apply(mode, run.operations[last])]
            entry = Entry(Experiment(trail=(*trail, Injection(modes[0], points[last]))), last, cells)
            entry.expand = partial(add_crashes, [indexes])
            self._push(entry, 2 * (len(trail) + (not _changes_names(site))) + 4 * (site.phase == FIRST_BOOT))
        for index, fault in self._errors(run):
            site = site_of.get(index, Site(fault.at.phase, "", fault.at.label))
            self.sites[site] = None
            start = None if parent is None else parent.state
            experiment = Experiment(trail=(*trail, fault), state=start, pending=(fault,), inherited=inherited)
            # Fail each operation once before failing any of them in a second way or a second phase.
            has_data = fault.at.phase != FIRST_BOOT and (start is None or _has_data(start))
            way = "errno" if fault.mode.isupper() else fault.mode
            key = (fault.at.label, start is None, way)
            priority = (1 if start is not None else 3) + 2 * (key in self._failed_labels or not has_data)
            self._failed_labels.update([key] if has_data else [])
            self._push(Entry(experiment, index, [(site, fault.mode)]), priority)

    def _add_crash(self, experiment: Experiment, index: int, site: Site) -> None:
        assert experiment.state is not None
        identity, mode = _identity(experiment.state), experiment.mode
        twin = self._by_state.get(identity)
        if twin is None or (twin.experiment.mode == "posix" and mode != "posix"):
            twin = self._by_state[identity] = Entry(experiment, index)
            base = {"kill": 0, "hole": 4, "posix": 9}.get(mode, 2)
            priority = base + (0 if _changes_names(site) else 2) + 2 * (len(experiment.trail) - 1)
            if not _has_data(experiment.state):
                priority += 1
            elif mode != "posix" and (site.phase, mode) not in self._sampled:  # Each mode is tried early in each phase.
                self._sampled.add((site.phase, mode))
                priority = 0
            self._push(twin, priority)
        twin.cells.append((site, mode))

    def _errors(self, run: Incarnation) -> Iterator[tuple[int, Injection]]:
        occurrences: dict[tuple[str, str], list[tuple[int, Point]]] = {}
        for index, point in run.points().items():
            if point.phase != RECOVERED and point[:2] not in self._failed and not run.operations[index].mapped:
                occurrences.setdefault(point[:2], []).append((index, point))
        self._failed.update(occurrences)
        for (phase, _), found in occurrences.items():
            chosen = dict((found[0], found[-1]) if phase == RECOVERY else [found[min(len(found) // 2, ERROR_NTH_MAX)]])
            for index, point in chosen.items():
                for mode in self.modes:
                    if run.operations[index].kind in MODES[mode].fails:
                        yield index, Injection(mode, point)


class ClusterPlan(Plan):
    """The queue of experiments for a cluster of several nodes.

    Faults are injected at sites. Here a site is one file operation, performed by a node in one role (such as the
    leader) during one phase of the workload.

    Unlike on a single node, the preceding operation is not part of the site, because the order of operations varies
    between runs. A site is still tested once for each different operation that preceded it in the recording. Each such
    test uses the first occurrence of that pair.
    """

    def __init__(self, recordings: Sequence[Incarnation], modes: Collection[str]) -> None:
        super().__init__([mode for mode in modes if mode != "posix"])
        found = [(run, index, point) for run in recordings for index, point in _first_occurrences(run).items()]
        large = any(map(_is_large, recordings))
        found.sort(key=lambda one: (PHASES.index(one[2].phase.partition(", ")[0]), one[2].phase, one[1]))
        # The time budget may end the run early, so queue first the operations that are not yet covered for a role.
        repeats: Counter[tuple[str, str, bool]] = Counter()
        for position, (run, index, point) in enumerate(found):
            (phase, role), kind = point.phase.split(", "), run.operations[index].kind
            for mode in self._modes_at(run, index, point, large=large):
                site, is_error = Site(point.phase, "", point.label), bool(MODES[mode].fails)
                self.sites[site] = None
                fault = Injection(mode, point)
                entry = Entry(Experiment(trail=(fault,), pending=(fault,)), position, [(site, mode)])
                priority = repeats[role, point.label, is_error] + 2 * (is_error + 2 * (phase == FIRST_BOOT))
                self._push(entry, priority + (kind not in NAMES) + (phase not in (LAG, CATCH_UP)))
                repeats[role, point.label, is_error] += 1
        steady = next(point for _, _, point in found if not point.phase.startswith(FIRST_BOOT))
        self.baseline = Entry(Experiment(trail=(Injection("kill", steady),)), 0)
        self.entries.append(self.baseline)

    def _modes_at(self, run: Incarnation, index: int, point: Point, *, large: bool) -> Iterator[str]:
        """Yield the kinds of fault to inject at the recorded file operation `index`.

        A kind of crash is skipped if a milder one leaves the same files. That comparison is omitted if `large` is true,
        because it is slow for a large recording.
        """
        kind, seen = run.operations[index].kind, set()
        for mode in self.modes:
            if MODES[mode].fails:
                if kind in MODES[mode].fails and point.nth == 1:
                    yield mode
            elif kind in NOT_SITES or not _may_apply(mode, run.operations[index]):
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


def _crash_points(run: Incarnation) -> dict[int, Point]:
    """Return the recorded file operations after which to simulate a crash, by index.

    Operations that change nothing, such as reads, are omitted. Writes to mapped memory are found by comparing the file,
    so several are found at once and their real order is unknown. Only the last write of such a batch is included.
    """
    inner = {
        index
        for index, (one, following) in enumerate(pairwise(run.operations))
        if one.mapped and following.mapped and one.time == following.time
    }
    points = run.points().items()
    return {
        index: point for index, point in points if run.operations[index].kind not in NOT_SITES and index not in inner
    }


def _crash(run: Incarnation, mode: str, index: int, points: Mapping[int, Point]) -> Injection:
    calls = (point for later, point in points.items() if later > index and not run.operations[later].mapped)
    return Injection(mode, points[index], next(calls, None))


def _context(run: Incarnation, index: int) -> tuple[str, bool]:
    """Describe what the client was doing at the recorded file operation `index`.

    Return the name of the last request sent, and whether it was acknowledged before the next file operation.
    """
    step = next((step for step in reversed(run.steps) if step.sent <= index), None)
    if step is None or run.operations[index].phase == RECOVERY:
        return "", False
    return step.request.f, step.completion.type is OpType.OK and step.answered <= index + 1


def _changes_names(site: Site) -> bool:
    """Return whether this file operation or the one before it is a change other than a write, such as a rename.

    Most bugs are found at such operations.
    """
    return any(label.split()[0] in CHANGES - {"write"} for label in (site.previous, site.label))


def _may_apply(mode: str, operation: Operation) -> bool:
    """Return False if this kind of crash is impossible after the operation, such as a torn write after a rename.

    This is a quick test that avoids computing the files that the crash would leave.
    """
    if mode == "torn":
        return operation.kind == "write" and len(pages_of(operation.offset, len(operation.data))) > 1
    return mode != "hole" or operation.kind == "write"


def _is_large(run: Incarnation) -> bool:
    """Return whether building every crash state in advance would delay the first experiment noticeably."""
    return len(run.operations) > LARGE_OPERATIONS or sum(len(one.data) for one in run.operations) > LARGE_BYTES


def _has_data(state: State) -> bool:
    return any(step.scripted and step.completion.type is OpType.OK for step in state.steps)


def _identity(state: State) -> tuple[object, ...]:
    """Return a key for detecting duplicate post-crash states.

    Two states have the same key if their files are identical and their client requests had the same outcomes.
    """
    outcomes = "".join(step.completion.type.value[0] for step in state.steps)
    return Tree(state.operations).fingerprint(), state.set_up, outcomes
