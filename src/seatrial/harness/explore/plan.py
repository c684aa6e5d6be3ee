"""Derives fault sites from recorded file operations, and queues an experiment for each crash state and mode."""

from __future__ import annotations

import heapq
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import partial
from itertools import count, islice, pairwise, product
from typing import NamedTuple

import msgspec

from seatrial.env import Rng
from seatrial.harness.environments.local.persistence import SYNCS, Operation, pages_of, unsynced_pieces
from seatrial.harness.explore import damage, orderings
from seatrial.harness.explore.crash_states import states_after
from seatrial.harness.explore.occurrences import ENDS_OF_COMMAND, first_to_fail, other_places, request_at, shapes_of
from seatrial.harness.explore.random_names import shown, shown_path
from seatrial.harness.explore.records import (
    CHANGES,
    CORRUPTIONS,
    CRASHES,
    MODES,
    NOT_SITES,
    OUTAGES,
    RANK,
    Experiment,
    ExperimentResult,
    Incarnation,
    Injection,
    Phase,
    Point,
    Site,
    State,
)

DEPTH = 2  # The maximum number of faults in one experiment: one in the workload, and one in the recovery from it.
OCCURRENCES_MAX = 30  # How many of a site's last occurrences are searched for one at which a crash mode applies.
REPEATS_MAX = 16  # How many occurrences of a site within one request or recovery get their own crashes.
STATES_ALONE = 4  # In how many states the second of two crashes is tried without the first.
PIECES_ENOUGH = 6  # `reorder` prefers the occurrence with the most unsynced pieces, up to this number.
LOSSES_REPEATED = 6  # The subsets that `reorder` tries again after a later operation, or after a recovery.
LARGE_OPERATIONS = 3000
LARGE_BYTES = 8 << 20
# Skip the mode "posix" after this many failures. One missing directory fsync fails at every site, and each failure may
# cost a timeout.
POSIX_FAILURES_MAX = 5
CORRUPTED_AT = (
    ("flip", 50),
    ("cut", 50),
    ("flip", 5),
    ("flip", 95),
)  # Each mode, and how far into a file's data, in percent.


class Lane(Enum):
    """A class of experiments with a similar yield. Within a lane, experiments run in the order of their priority."""

    RECOVERY_ERRORS = "errors during recovery and maintenance"
    POWER = "power failures"
    NAME_KILLS = "kills next to a change of names"
    ORDERINGS = "subsets of the unsynced writes"
    OTHER = "other errors, and corruption"
    LAST = "further kills, and strict POSIX rules"


# The lanes take turns, and get experiments in these proportions.
SHARES = {Lane.RECOVERY_ERRORS: 4, Lane.POWER: 2, Lane.NAME_KILLS: 2, Lane.ORDERINGS: 1, Lane.OTHER: 1, Lane.LAST: 1e-9}


class SiteInContext(NamedTuple):
    """A crash state in one context. The plan crashes the node at one occurrence of each place."""

    site: Site
    request: str  # The name of the last request before the operation.
    acknowledged: bool  # Whether that request was acknowledged before the next operation.
    repeat: int  # How often the site occurs again before the next request.

    def key(self, mode: str) -> str:
        return repr((mode, tuple(self) if self.repeat else self[:3]))


@dataclass(slots=True, eq=False)
class PlannedExperiment:
    """An experiment in the plan, and its outcome once it has run."""

    experiment: Experiment
    position: int
    cells: list[tuple[Site, str]] = field(default_factory=list)  # The sites and modes that it covers.
    key: str = ""  # A name that the same experiment also has in the plan for another recording.
    outcome: ExperimentResult | None = None
    taken: bool = False
    skipped: bool = False
    fails_place: tuple[str, str, int] | None = None  # For an error in a change, its phase, label and position.
    expand: Callable[[], None] | None = None  # For a placeholder, the function that queues the real experiment.
    number: int = 0  # The position in the order of completion, from 1.
    followers: Sequence[PlannedExperiment] = ()  # The experiments that its outcome added to the plan.


class Plan:
    """A queue of experiments, in the order of their expected yield.

    The experiment `baseline` runs first, and is used to calibrate the timeouts. One experiment of each mode follows,
    and then the lanes take turns.

    `earlier` holds the experiments of a resumed exploration, by key, and whether each passed. Those that passed are not
    repeated, and the others come last. If there are `phases`, only they get faults.
    """

    baseline: PlannedExperiment

    def __init__(self, modes: Collection[str], earlier: Mapping[str, bool], phases: Collection[str] = ()) -> None:
        self.entries: list[PlannedExperiment] = []
        self.sites: dict[Site, None] = {}
        self.names: dict[str, str] = {}  # For each label, an operation that has it, with its real name.
        self.modes = [mode for mode in MODES if mode in modes]
        self.earlier = earlier
        self.repetitions = 0  # The calls in long loops that get no error of their own.
        self._phases = phases
        self._queues: dict[tuple[Lane, str], list[tuple[int, int, PlannedExperiment]]] = {}
        self._served: Counter[Lane] = Counter()
        self._tried: set[str] = set()
        self._posix_failures = self._completed = 0
        self._arrivals = count()

    def pop(self) -> PlannedExperiment | None:
        """Remove and return the next experiment, or None if the queue is empty."""
        while waiting := [name for name, queue in self._queues.items() if queue]:
            lane, mode = min(waiting, key=self._urgency)
            entry = heapq.heappop(self._queues[lane, mode])[2]
            if not entry.taken and self._take(entry):
                self._served[lane] += 1
                return entry
        return None

    def pop_required(self) -> PlannedExperiment | None:
        """Remove and return an experiment that VALID still requires, or None if none is waiting."""
        while waiting := [entry for entry in self.required() if not entry.taken]:
            if self._take(waiting[0]):
                return waiting[0]
        return None

    def _take(self, entry: PlannedExperiment) -> bool:
        """Mark an entry as taken, and return whether it is an experiment to run."""
        entry.taken = True
        if entry.expand is not None:
            self.entries.remove(entry)
            planned = len(self.entries)
            entry.expand()
            entry.followers = self.entries[planned:]
            return False
        entry.skipped = entry.experiment.mode == "posix" and self._posix_failures >= POSIX_FAILURES_MAX
        if not entry.skipped:
            self._tried.update(mode for _, mode in entry.cells)
        return not entry.skipped

    def uncrashed(self) -> dict[Site, PlannedExperiment]:
        """Return each site or crash state that still awaits its first crash, with an experiment for it.

        If no mode of the plan is a crash, any fault counts. A kill loses no unsynced data, so it does not stand for a
        power failure in a crash state.
        """
        modes = set(CRASHES).intersection(self.modes) or set(self.modes)
        modes_in_state = modes & {"power"} or modes
        crashed: set[Site] = set()
        waiting: dict[Site, PlannedExperiment] = {}
        for entry in sorted(self.entries, key=lambda one: one.experiment.mode != "power"):
            for site in (site for site, mode in entry.cells if mode in (modes_in_state if site.state else modes)):
                if entry.outcome is None and not entry.skipped:
                    waiting.setdefault(site, entry)
                elif entry.outcome is not None and entry.outcome.reached:
                    crashed.add(site)
        return {site: entry for site, entry in waiting.items() if site not in crashed}

    def required(self) -> list[PlannedExperiment]:
        """Return the unfinished experiments without which a mode would stay untried, or a site without a crash."""
        tried = {mode for entry, outcome in self.outcomes() if outcome.reached for _, mode in entry.cells}
        untried: dict[str, PlannedExperiment] = {}
        for entry in reversed(self.entries):
            if entry.outcome is None and not entry.skipped:
                untried.update((mode, entry) for _, mode in entry.cells if mode not in tried)
        return list(dict.fromkeys((*untried.values(), *self.uncrashed().values(), *self.unfailed())))

    def unfailed(self) -> list[PlannedExperiment]:
        """Return an experiment for each place in the program that changes a file and has not had an error injected."""
        tested_places = {entry.fails_place for entry, _ in self.outcomes()}
        earliest_by_place = {}
        for entry in reversed(self.entries):  # An earlier entry overwrites a later one.
            place = entry.fails_place  # This is None unless the experiment injects an error into a change.
            if place is not None and place not in tested_places:
                earliest_by_place[place] = entry
        return list(reversed(earliest_by_place.values()))

    def _urgency(self, name: tuple[Lane, str]) -> tuple[float, ...]:
        (lane, mode), (priority, arrival, _) = name, self._queues[name][0]
        turn = (self._served[lane] + 1) / SHARES[lane]
        return (1, turn, priority, arrival) if mode in self._tried else (0, priority, RANK[mode], -SHARES[lane])

    def complete(self, entry: PlannedExperiment, outcome: ExperimentResult) -> None:
        """Store an outcome. One that passed loses its logs and operations, because thousands may pass."""
        entry.taken = True
        entry.number = self._completed = self._completed + 1
        self._posix_failures += entry.experiment.mode == "posix" and bool(outcome.symptoms)
        summary = replace(outcome, state=None, start=None, sooner=(), recovery=None, left=None, logs=())
        entry.outcome = outcome if outcome.symptoms or outcome.error else summary

    def outcomes(self) -> list[tuple[PlannedExperiment, ExperimentResult]]:
        return [(entry, entry.outcome) for entry in self.entries if entry.outcome is not None]

    def settled(self) -> dict[str, bool]:
        """Return the argument `earlier` for resuming. An experiment with unfinished followers must run again."""

        def is_done(entry: PlannedExperiment) -> bool:
            has_run = entry.taken if entry.expand else entry.outcome is not None
            return entry.skipped or (has_run and all(map(is_done, entry.followers)))

        return dict(self.earlier) | {
            entry.key: outcome.reached and not (outcome.symptoms or outcome.error or outcome.hung_s)
            for entry, outcome in self.outcomes()
            if entry.key and is_done(entry)
        }

    def shorter(self, trail: Sequence[Injection]) -> Iterator[tuple[Injection, ...]]:
        """Yield simpler sequences of faults that may have the same effect as `trail`."""
        if trail[-1].mode == "EIO+power":
            yield (*trail[:-1], msgspec.structs.replace(trail[-1], mode="EIO"))

    def _includes(self, phase: str) -> bool:
        return not self._phases or phase in self._phases

    def _push(self, entry: PlannedExperiment, lane: Lane, priority: int) -> None:
        self.entries.append(entry)
        self.sites.update((site.in_any_state(), None) for site, _ in entry.cells)
        fault = entry.experiment.trail[-1]
        self.names.setdefault(fault.file or fault.at.label, fault.shown)
        if self.earlier.get(entry.key):
            entry.outcome, entry.taken = ExperimentResult(), True
        elif entry.key in self.earlier:
            lane, priority = Lane.LAST, 99
        self._enqueue(entry, lane, entry.experiment.mode, priority)

    def _enqueue(self, entry: PlannedExperiment, lane: Lane, mode: str, priority: int) -> None:
        heapq.heappush(self._queues.setdefault((lane, mode), []), (priority, next(self._arrivals), entry))


class NodePlan(Plan):
    """The queue of experiments for a single node. It grows, because faults are also injected into each recovery."""

    def __init__(
        self,
        recorded: Incarnation,
        modes: Collection[str],
        earlier: Mapping[str, bool],
        seed: int = 0,
        phases: Collection[str] = (),
    ) -> None:
        super().__init__(modes, earlier, phases)
        self._rng = Rng(seed).child("orderings")
        self._recorded = recorded
        self._by_state: dict[tuple[object, ...], PlannedExperiment] = {}
        self._crashed: set[SiteInContext] = set()
        self._failed: set[tuple[str, str]] = set()
        self._sampled: set[tuple[str, str]] = set()
        self._failed_labels: set[tuple[str, bool, str]] = set()
        self.baseline = self._baseline(recorded)
        self._shutdown = Injection("kill", self.baseline.experiment.trail[0].at, graceful=True)
        self._add(recorded, Experiment(trail=()))
        self._add_corruptions()

    def complete(self, entry: PlannedExperiment, outcome: ExperimentResult) -> None:
        """Store the outcome of an experiment, and queue experiments that inject a second fault during its recovery."""
        super().complete(entry, outcome)
        experiment, recovery, planned = entry.experiment, outcome.recovery, len(self.entries)
        *earlier, last = experiment.trail
        for fault, state in outcome.sooner:
            sooner = replace(experiment, trail=(*earlier, fault), state=state, pending=())
            self._push(
                PlannedExperiment(sooner, entry.position, entry.cells, f"{entry.key} {fault.sudden}"),
                _error_lane(last),
                1,
            )
        if last.is_error and all(fault.sudden for fault, _ in outcome.sooner):  # The shutdown made no difference.
            trail = (*earlier, msgspec.structs.replace(last, graceful=False))
            entry.experiment = experiment = replace(
                experiment, trail=trail, pending=trail[len(trail) - len(experiment.pending) :]
            )
        served = recovery is not None and not any(one.kind in OUTAGES for one in recovery.symptoms)
        if recovery and served and len(experiment.trail) < DEPTH and experiment.mode not in ("posix", *CORRUPTIONS):
            known = frozenset(fact for symptom in recovery.symptoms for fact in symptom.facts)
            self._add(recovery, Experiment(trail=experiment.trail, state=outcome.state, inherited=known))
        entry.followers = self.entries[planned:]

    def shorter(self, trail: Sequence[Injection]) -> Iterator[tuple[Injection, ...]]:
        """Yield each fault of a combination alone, and then the second fault after a graceful shutdown.

        The first of two faults has already been tested alone, because the second is planned from that recovery.
        """
        yield from super().shorter(trail)
        last = trail[-1]
        if last.is_error and last.graceful:
            yield (self._shutdown,)
        if len(trail) == 1:
            return
        if last.at.phase == Phase.RECOVERED:
            yield from ((crash,) for crash in islice(self._crashes_like(last), STATES_ALONE))
        yield self._shutdown, last

    def _crashes_like(self, crash: Injection) -> Iterator[Injection]:
        """Yield the same crash in the recorded workload, once for each state in which its operation occurs."""
        points = _crash_points(self._recorded)
        states = states_after(self._recorded.operations)
        by_state: dict[str, list[int]] = {}
        for index, point in reversed(points.items()):
            if point.label == crash.at.label and point.phase != Phase.SHUTDOWN:
                by_state.setdefault(states[index], []).append(index)
        for indexes in by_state.values():
            possible = (index for index in indexes[:OCCURRENCES_MAX] if self._recorded.crash(index + 1, crash.mode))
            for index in islice(possible, 1):
                yield _crash(self._recorded, crash.mode, index, points, crash.lost)

    def _baseline(self, recorded: Incarnation) -> PlannedExperiment:
        """Kill the node at the end of the workload, where its recovery has the most data to read."""
        points = _crash_points(recorded)
        index = max((index for index, point in points.items() if point.phase != Phase.SHUTDOWN), default=max(points))
        state = recorded.crash(index + 1, "kill")
        assert state is not None
        experiment = Experiment(trail=(_crash(recorded, "kill", index, points),), state=state, records_reads=True)
        self.entries.append(entry := PlannedExperiment(experiment, index, taken=True))
        self._by_state[state.identity()] = entry
        return entry

    def _add(self, run: Incarnation, parent: Experiment) -> None:
        """Queue the faults in a run, which began in the state that the faults of `parent` had left."""
        points = _crash_points(run)
        site_of: dict[int, Site] = {}
        previous = "start"
        for index, point in points.items():
            site_of[index] = Site(point.phase, previous, point.label)
            previous = point.label
            if point.label not in self.names:
                self.names[point.label] = shown(run.operations[index])
        self.sites.update(dict.fromkeys(site_of.values()))
        self._add_crashes(run, parent, points, _places(run, site_of))
        self._add_errors(run, parent, site_of)

    def _add_crashes(
        self,
        run: Incarnation,
        parent: Experiment,
        points: Mapping[int, Point],
        places: Mapping[SiteInContext, list[int]],
    ) -> None:
        # Sort by position, so that a state that several sites share is reported under the earliest site.
        wanted = {place for place in places if self._includes(place.site.phase)}
        new = sorted(wanted - self._crashed, key=lambda place: places[place][-1])
        self._crashed.update(new)

        def add_crash(
            mode: str, place: SiteInContext, candidates: Sequence[int], lost: orderings.Loss = (), rank: int = 0
        ) -> None:
            # The last occurrence at which the mode applies has the most data to lose.
            for index in reversed(candidates):
                if (state := run.crash(index + 1, mode, lost=lost)) is not None:
                    trail = (*parent.trail, _crash(run, mode, index, points, lost))
                    key = place.key(f"{mode} {rank}" if lost else mode)
                    entry = PlannedExperiment(replace(parent, trail=trail, state=state), index, key=key)
                    is_suspect = place.acknowledged and _drops_request(run, index, state)
                    self._add_crash(entry, place, is_suspect=is_suspect)
                    return

        def add_orderings(place: SiteInContext, candidates: Sequence[int]) -> None:
            index = max(reversed(candidates), key=partial(_unsynced_size, run))
            rng = self._rng.child(repr(place))
            is_repetition = place.site.phase == Phase.RECOVERED or run.operations[index].kind != "write"
            limit = LOSSES_REPEATED if is_repetition else None
            for rank, lost in enumerate(orderings.losses(run.operations[: index + 1], rng)[:limit]):
                defer("reorder", place, index, partial(add_crash, "reorder", place, [index], lost, rank), rank)

        def defer(mode: str, place: SiteInContext, index: int, expand: Callable[[], None], rank: int = 0) -> None:
            experiment = Experiment(trail=(*parent.trail, Injection(mode, points[index])))
            has_data = place.site.phase != Phase.FIRST_BOOT
            lane, priority = _crash_order(mode, place, len(parent.trail), has_data=has_data)
            if place.acknowledged and mode == "power" and not parent.trail:
                priority = -1
            self._push(PlannedExperiment(experiment, index, [(place.site, mode)], expand=expand), lane, priority + rank)

        large = is_large(run)
        # A crash before a further write leaves no subset that a crash after that write cannot leave.
        before_write = {index for index, following in pairwise(points) if run.operations[following].kind == "write"}
        for mode, place in product((one for one in self.modes if one in (*CRASHES, "posix")), new):
            candidates = [index for index in places[place] if may_apply(mode, run.operations[index])]
            if mode == "reorder":
                candidates = [index for index in candidates if index not in before_write or place.acknowledged]
            if not (candidates := candidates[-OCCURRENCES_MAX:]):
                continue
            if mode == "reorder":
                defer(mode, place, candidates[-1], partial(add_orderings, place, candidates))
            elif large or place.repeat:
                defer(mode, place, candidates[-1], partial(add_crash, mode, place, candidates))
            else:
                add_crash(mode, place, candidates)

    def _add_errors(self, run: Incarnation, parent: Experiment, site_of: Mapping[int, Site]) -> None:
        start = parent.state
        for index, which, fault in self._errors(run):
            site = site_of.get(index, Site(fault.at.phase, "", fault.at.label))
            experiment = replace(parent, trail=(*parent.trail, fault), pending=(fault,))
            # Fail each operation once before failing any of them in a second way or a second phase.
            has_data = fault.at.phase != Phase.FIRST_BOOT and (start is None or start.has_data)
            way = (fault.at.label, start is None, "errno" if fault.mode.isupper() else fault.mode)
            is_new = has_data and way not in self._failed_labels
            self._failed_labels.update([way] if has_data else [])
            # A program rarely takes a failed fstat for a missing file, as it does with the other lookups.
            priority = (start is None) + 2 * (not is_new) + 2 * (not has_data) + fault.at.label.startswith("fstat")
            entry = PlannedExperiment(experiment, index, [(site, fault.mode)], repr((fault.mode, fault.at[:2], which)))
            if fault.at.kind not in NOT_SITES:
                entry.fails_place = (fault.at.phase, fault.at.label, which)
            self._push(entry, _error_lane(fault) if is_new else Lane.OTHER, priority + min(which, 4))

    def _add_crash(self, entry: PlannedExperiment, place: SiteInContext, *, is_suspect: bool) -> None:
        state, mode = entry.experiment.state, entry.experiment.mode
        assert state is not None
        site = place.site
        has_data = state.has_data
        lane, priority = _crash_order(mode, place, len(entry.experiment.trail) - 1, has_data=has_data)
        if mode == "reorder":  # Its placeholder has already waited for its turn.
            priority = 0
        identity = state.identity()
        twin = self._by_state.get(identity)
        if twin is None or _is_worth_repeating(twin, mode):
            twin = self._by_state[identity] = entry
            if lane is Lane.POWER and has_data and (site.phase, mode) not in self._sampled:
                self._sampled.add((site.phase, mode))  # Each mode is tried early in each phase.
                priority = 0
            # The recording alone shows an acknowledgement that does not wait for the disk.
            is_suspect &= has_data and mode in ("power", "rollback")
            self._push(entry, lane, -1 - (mode == "power") if is_suspect else priority)
        elif twin.taken:
            self._tried.update([mode] if twin is not self.baseline else [])
        else:  # The twin may be the only experiment that covers this mode.
            self._enqueue(twin, Lane.LAST, mode, 99)
        twin.cells.append((site, mode))

    def _add_corruptions(self) -> None:
        """Queue the corruption of each kind of file, after a graceful shutdown and after a kill."""
        (kill,), killed = self.baseline.experiment.trail, self.baseline.experiment.state
        stops = ((self._shutdown, self._recorded.killed()), (kill, killed))
        for priority, ((mode, percent), (stop, state)) in enumerate(product(CORRUPTED_AT, stops)):
            if state is None or mode not in self.modes:
                continue
            for file, (path, *_) in damage.kinds_of_file(state.operations).items():
                name = shown_path(path, state.operations[-1].masks)
                fault = msgspec.structs.replace(stop, mode=mode, file=file, percent=percent, shown=name)
                damaged = damage.corrupted(state, fault)
                site = Site("stopped", "", file)
                if damaged and (identity := damaged.identity()) not in self._by_state:
                    key = repr((mode, file, percent, stop.graceful))
                    entry = PlannedExperiment(Experiment(trail=(fault,), state=damaged), 0, [(site, mode)], key)
                    self._by_state[identity] = entry
                    self._push(entry, Lane.OTHER, priority)

    def _errors(self, run: Incarnation) -> Iterator[tuple[int, int, Injection]]:
        """Yield each error to inject, after the operation's index and its number among the chosen occurrences."""
        occurrences: dict[tuple[str, str], list[tuple[int, Point]]] = {}
        for index, point in run.points().items():
            if point.phase != Phase.RECOVERED and point[:2] not in self._failed and not run.operations[index].mapped:
                occurrences.setdefault(point[:2], []).append((index, point))
        self._failed.update(occurrences)
        shapes = shapes_of(run)
        for (phase, _), found in occurrences.items():
            if not self._includes(phase):
                continue
            chosen = dict(found[n] for n in first_to_fail(found[0][1], len(found)))
            if phase == Phase.COMMAND or found[0][1].kind not in NOT_SITES:
                others, repetitions = other_places(dict(found), chosen, shapes)
                chosen |= others
                if any(found[0][1].kind in MODES[mode].fails for mode in self.modes):
                    self.repetitions += repetitions
            for (which, (index, point)), mode in product(enumerate(chosen.items()), self.modes):
                if run.operations[index].kind in MODES[mode].fails:
                    graceful = mode != "EIO+power" and phase not in (Phase.SHUTDOWN, Phase.COMMAND)
                    yield index, which, Injection(mode, point, graceful=graceful, shown=shown(run.operations[index]))


def _places(run: Incarnation, site_of: Mapping[int, Site]) -> dict[SiteInContext, list[int]]:
    """Return the indexes of the operations at each place, in order."""
    requests = sorted(step.sent for step in run.steps)
    states = states_after(run.operations)
    repeats: Counter[tuple[object, ...]] = Counter()
    places: dict[SiteInContext, list[int]] = {}
    for index, site in reversed(list(site_of.items())):
        context = request_at(run, index)
        scope = (site, context, bisect_right(requests, index))
        limit = 2 * ENDS_OF_COMMAND if site.phase == Phase.COMMAND else REPEATS_MAX
        place = SiteInContext(site._replace(state=states[index]), *context, min(repeats[scope], limit))
        places.setdefault(place, []).append(index)
        repeats[scope] += 1
    return {place: indexes[::-1] for place, indexes in places.items()}


def _unsynced_size(run: Incarnation, index: int) -> int:
    return min(PIECES_ENOUGH, len(unsynced_pieces(run.operations[: index + 1])))


def _is_worth_repeating(twin: PlannedExperiment, mode: str) -> bool:
    """Return whether to test a crash in `mode`, although the experiment `twin` already leaves the same files.

    That is so if only some file systems allow the twin's kind of crash, and `mode` is likelier. A failure would
    otherwise be reported as rarer than it is.
    """
    twin_mode = twin.experiment.mode
    depends_on_file_system = twin_mode in ("zeros", "reorder", "posix")
    return depends_on_file_system and RANK[mode] < RANK[twin_mode]  # A likelier mode has a lower rank.


def _error_lane(fault: Injection) -> Lane:
    return (
        Lane.RECOVERY_ERRORS
        if fault.at.phase.startswith((Phase.RECOVERY, Phase.MAINTENANCE, Phase.COMMAND))
        else Lane.OTHER
    )


def _crash_order(mode: str, place: SiteInContext, earlier_faults: int, *, has_data: bool) -> tuple[Lane, int]:
    """Return the lane and the priority of a crash."""
    if mode == "reorder":
        return Lane.ORDERINGS, 1 + 2 * earlier_faults + 2 * (not has_data)
    names = _changes_names(place.site)
    priority = (
        1 + 2 * (not names) + 2 * earlier_faults + (not has_data) + {"hole": 2, "zeros": 2, "posix": 9}.get(mode, 0)
    )
    if place.repeat:
        return Lane.LAST, priority + place.repeat
    if mode in ("kill", "posix"):
        return Lane.NAME_KILLS if names and mode == "kill" else Lane.LAST, priority
    return Lane.POWER, priority


def unsynced_acknowledgement(run: Incarnation) -> str | None:
    """Return a file that the node wrote for a request that it acknowledged without any sync, or None."""
    for step in run.steps:
        during = run.operations[step.sent : step.answered] if step.ok else ()
        written = [one.path for one in during if one.kind == "write" and not one.external]
        if written and not any(one.kind in SYNCS for one in during):
            return written[0]
    return None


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


def _crash(
    run: Incarnation, mode: str, index: int, points: Mapping[int, Point], lost: orderings.Loss = ()
) -> Injection:
    later = range(index + 1, len(run.operations))
    following = next((one for one in later if one in points and not run.operations[one].mapped), None)
    computed = any(one.mapped for one in run.operations[index + 1 : following])
    return Injection(
        mode,
        points[index],
        None if following is None else points[following],
        computed=computed,
        lost=lost,
        shown=shown(run.operations[index]),
    )


def power_failures_without_error(operations: Sequence[Operation]) -> list[Injection]:
    """Return plain power failures for a run with a failed sync: one before that sync, and one at the end of the run."""
    run = Incarnation(configuration={}, operations=operations)
    points = _crash_points(run)
    failed = max((index for index in points if operations[index].error), default=0)
    before_sync = [index for index in points if index < failed]
    return [_crash(run, "power", index, points) for index in (*before_sync[-1:], *list(points)[-1:])]


def _drops_request(run: Incarnation, index: int, state: State) -> bool:
    """Return whether the crash after an operation drops a change that was made for the last request."""
    sent = max(step.sent for step in run.steps if step.sent <= index)
    return not set(map(id, damage.dropped(state))).isdisjoint(map(id, run.operations[sent : index + 1]))


def _changes_names(site: Site) -> bool:
    """Return whether this operation or the one before it is a change other than a write. Most bugs are there."""
    return any(label.split()[0] in CHANGES - {"write"} for label in (site.previous, site.label))


def may_apply(mode: str, operation: Operation) -> bool:
    """Return False if this kind of crash is impossible after the operation, without computing the files."""
    if mode == "torn":
        return operation.kind == "write" and len(pages_of(operation.offset, len(operation.data))) > 1
    return mode != "hole" or operation.kind == "write"


def is_large(run: Incarnation) -> bool:
    """Return whether building every crash state in advance would delay the first experiment noticeably."""
    return len(run.operations) > LARGE_OPERATIONS or sum(len(one.data) for one in run.operations) > LARGE_BYTES
