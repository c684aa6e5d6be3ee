"""The availability checker: did operations succeed while a majority of nodes was up and connected?

A service is one Raft group as clients see it. Each partition log is a service, all registers together are one, and so
is each user workload. A gap is the time without an acknowledgement while a majority was connected, minus the time in
which no client was trying. A client that waits in vain for a node outside that majority is not trying. Recovery is the
time from injecting or healing a fault to the first acknowledgement of an operation that started after that. Gaps are
also measured for the reads and for the writes of each service, so that one cannot hide an outage of the other.

Only gaps that begin in the fault phase count, and one that is open at its end lasts until a request succeeds.
Gaps make the verdict INVALID only if a limit is set. A gap that exceeds the limit only because of time in which the
harness was stalled gives UNKNOWN.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate, chain, pairwise
from operator import sub
from typing import Final, NamedTuple

from seatrial.assumptions import Check, given_by
from seatrial.checkers.access import DECLARED_CHANGE, DECLARED_READ, Access, access_of
from seatrial.checkers.base import Anomaly, Evidence, Verdict, stalled_ns
from seatrial.checkers.findings import Findings
from seatrial.checkers.linear.columns import REGISTER_OPERATIONS
from seatrial.history import FaultEvent, History, Json, Op, OpType

REGISTERS: Final = "registers"
# Operations of the built-in workloads that can succeed without a majority, such as a poll that fetches nothing.
_TAKE_NO_MAJORITY: Final = frozenset(
    {"assign", "consume", "drain", "final-read", "late-commit", "offset-commit", "offset-fetch", "poll", "rejoin"}
    | {"stale-read", "tail"}
)
_NANOSECONDS: Final = 1_000_000_000
# Clients back off between failed attempts. A pause up to this long counts as trying.
PAUSE_NS_MAX: Final = 1_000_000_000


class Gap(NamedTuple):
    """A period without an acknowledgement. `idle_ns` is the part in which no client was trying."""

    start_ns: int
    end_ns: int
    idle_ns: int
    after: int | None  # the completion that started the gap, if any

    @property
    def seconds(self) -> float:
        return (self.end_ns - self.start_ns - self.idle_ns) / _NANOSECONDS


@dataclass(slots=True)
class _Service:
    """The timeline of the operations on one service, which is a Raft group as clients see it."""

    # One entry for each start and end of an operation. Arrays keep a long run small.
    times: array[int] = field(default_factory=partial(array, "q"))
    # The number of operations in flight after each entry.
    active: array[int] = field(default_factory=partial(array, "i"))
    # For each entry, the history index of its acknowledgement, or -1.
    completions: array[int] = field(default_factory=partial(array, "q"))
    # The start and end of each acknowledged operation, in order of completion.
    begun: array[int] = field(default_factory=partial(array, "q"))
    acknowledged: array[int] = field(default_factory=partial(array, "q"))

    def add_step(self, time_ns: int, change: int, completion: int = -1) -> None:
        self.times.append(int(time_ns))
        self.active.append((self.active[-1] if self.active else 0) + change)
        self.completions.append(completion)

    def discount(self, waits: Iterable[tuple[int, int]]) -> None:
        """Stop counting some operations as in flight.

        `waits` holds the positions in the timeline at which each of these operations starts and ends.
        """
        changes = array("i", [0]) * len(self.active)
        for start, end in waits:
            changes[start] += 1
            changes[end] -= 1
        discounted = accumulate(changes)  # the number of these operations in flight at each position
        self.active = array("i", map(sub, self.active, discounted))

    def end_after(self, end_ns: int) -> int:
        """Return the end of the gap that is open at `end_ns`, the end of the fault phase."""
        return max(end_ns, self.times[-1])

    def has_recovered_after(self, end_ns: int) -> bool:
        return bool(self.acknowledged) and self.acknowledged[-1] > end_ns


@dataclass(frozen=True, slots=True, kw_only=True)
class Availability:
    """A checker that measures how long a cluster was unavailable, and how fast it recovered from each fault.

    A gap is a period in which a majority was connected but no operation was acknowledged. A gap longer than `gap_max_s`
    seconds is an anomaly. If `gap_max_s` is None, there is no limit.
    """

    gap_max_s: float | None = None
    name = "availability"

    def checks(self, evidence: Evidence) -> list[Check]:
        assumption = given_by("no outage may exceed --unavailability-max, if that is given")
        return [Check("the length of outages", assumption)]

    def check(self, evidence: Evidence) -> Verdict:
        end_ns = evidence.duration_ns or max((op.time_ns for op in evidence.history), default=0)
        parts = _services(evidence.history, _Majorities(evidence.faults), end_ns)
        services = {name: service for (name, access), service in parts.items() if access is None}
        if not any(service.acknowledged for service in services.values()):
            if self.gap_max_s is None and any(op.f == "run-command" for op in evidence.history):
                return Verdict.skipped(self.name, "the commands of the test template outlasted the faults")
            if self.gap_max_s is None and any(op.f.startswith(DECLARED_CHANGE) for op in evidence.history):
                return Verdict.skipped(self.name, "declared operations do not show whether the system is available")
            return Findings(self.name).verdict({}, doubt="nothing to check: no operation was acknowledged")
        windows = connected_windows(evidence.faults, end_ns)
        gaps = {part: _longest(_all_gaps(service, evidence.faults, end_ns)) for part, service in parts.items()}
        by_service = dict.fromkeys(sorted(services), 0.0)
        outages: dict[Access | None, float] = {}
        for (name, access), gap in gaps.items():
            by_service[name] = max(by_service[name], 0.0 if gap is None else gap.seconds)
            longest_s = max(
                gap.seconds for gap in _gaps(parts[name, access], (0, parts[name, access].end_after(end_ns)))
            )
            outages[access] = max(outages.get(access, 0.0), longest_s)
        recoveries = _recoveries(evidence.faults, services)
        measured = [row["recovery_s"] for row in recoveries if row["recovery_s"] is not None]
        stats = {
            "acknowledged": sum(bisect_right(service.acknowledged, end_ns) for service in services.values()),
            "connected_s": sum(end - start for start, end in windows) / _NANOSECONDS,
            "gap_max_s": max(by_service.values()),
            "gap_max_by_service_s": by_service,
            "outage_max_s": max(outages.values()),
            "read_outage_max_s": outages.get("read"),
            "write_outage_max_s": outages.get("write"),
            "recovery_max_s": max(measured, default=None),
            "recoveries": recoveries,
            "only_measured": self.gap_max_s is None,  # Without a limit, no gap can fail the check.
        }
        limit, stood_still_s = self.gap_max_s, partial(_stood_still_s, evidence=evidence)
        anomalies: dict[str, Anomaly] = {}  # One for each service. An outage of everything takes precedence.
        doubt = ""
        for (name, access), longest in sorted(gaps.items(), key=lambda item: (item[0][0], item[0][1] or "")):
            if longest is None or limit is None or longest.seconds <= limit or name in anomalies:
                continue
            what = "nothing" if access is None else f"no {access}"
            too_long = (gap for gap in _all_gaps(parts[name, access], evidence.faults, end_ns) if gap.seconds > limit)
            if proven := _longest(gap for gap in too_long if gap.seconds - stood_still_s(gap) > limit):
                anomalies[name] = _unavailable(name, what, proven, limit)
            else:
                doubt = doubt or (
                    f"{name}: {what} was acknowledged for {longest.seconds:.2f} s (limit {limit:g} s), but the "
                    f"harness itself was suspended, starved or blocked for {stood_still_s(longest):.2f} s"
                )
        return Findings(self.name, anomalies.values(), by_key=True).verdict(stats, doubt=doubt)


def windows_between(begin_ns: int, end_ns: int, interruptions: Iterable[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    """Yield the parts of a period that lie outside these intervals. Every check of outages judges each part alone."""
    for from_ns, until_ns in sorted([*interruptions, (end_ns, end_ns)]):
        if begin_ns < from_ns <= end_ns:
            yield begin_ns, from_ns
        begin_ns = max(begin_ns, until_ns)


def connected_windows(faults: Iterable[FaultEvent], end_ns: int) -> list[tuple[int, int]]:
    """Return the periods in which some majority was up and fully connected, as [start, end) in ns of the run."""
    changes = sorted((fault for fault in faults if fault.type != "skip"), key=lambda fault: fault.time_ns)
    periods = pairwise([*(min(fault.time_ns, end_ns) for fault in changes), end_ns])
    losses = [period for period, fault in zip(periods, changes, strict=True) if fault.majority is None]
    return list(windows_between(0, end_ns, [(start, end) for start, end in losses if start < end]))


class _Majorities:
    """The connected majority at each time of a run."""

    def __init__(self, faults: Iterable[FaultEvent]) -> None:
        self._events = sorted((fault for fault in faults if fault.type != "skip"), key=lambda fault: fault.time_ns)

    def excludes(self, node: int | None, *times_ns: int) -> bool:
        """Return whether the node is known to have been outside the majority at one of these times."""
        if node is None:
            return False
        for time_ns in times_ns:
            majority = self._at(time_ns)
            if majority and node not in majority:
                return True
        return False

    def _at(self, time_ns: int) -> Sequence[int] | None:
        """Return the nodes of the connected majority at a time, or None if there was none or no fault had begun."""
        events_so_far = bisect_right(self._events, time_ns, key=lambda fault: fault.time_ns)
        return self._events[events_so_far - 1].majority if events_so_far else None


def _services(history: History, majorities: _Majorities, end_ns: int) -> dict[tuple[str, Access | None], _Service]:
    """Return the timelines of each service's reads, of its writes, and of all its operations (under None)."""
    services: dict[tuple[str, Access | None], _Service] = defaultdict(_Service)
    starts: dict[tuple[int, Access | None], int] = {}  # by client: the entry at which its operation started
    futile: defaultdict[tuple[str, Access | None], list[tuple[int, int]]] = defaultdict(list)
    for op, invoked in history.answered():
        is_late = op.time_ns > end_ns
        if is_late and all(service.has_recovered_after(end_ns) for service in services.values()):
            break
        request = op if op.type is OpType.INVOKE else invoked
        if request is None or request.f in _TAKE_NO_MAJORITY:
            continue
        if request.f.startswith((DECLARED_READ, DECLARED_CHANGE)):  # A healthy system may reject all of these.
            continue
        name = _service_of(request)
        for access in dict.fromkeys((None, access_of(request))):
            if is_late and ((name, access) not in services or services[name, access].has_recovered_after(end_ns)):
                continue
            service = services[name, access]
            if op is request:
                starts[op.client, access] = len(service.times)
                service.add_step(op.time_ns, 1)
                continue
            # Detecting the mismatch of a compare-and-set needs a majority, but a read-only system can do it too.
            acknowledged = op.type is OpType.OK or (op.error == "mismatch" and access is None)
            start = starts.pop((op.client, access), None)
            if start is not None and not acknowledged and majorities.excludes(op.node, request.time_ns, op.time_ns):
                futile[name, access].append((start, len(service.times)))
            service.add_step(op.time_ns, -1, op.index if acknowledged else -1)
            if acknowledged:
                service.begun.append(int(request.time_ns))
                service.acknowledged.append(int(op.time_ns))
    for part, waits in futile.items():
        services[part].discount(waits)
    return dict(services)


def _service_of(op: Op) -> str:
    if op.f in REGISTER_OPERATIONS:
        return REGISTERS
    return (op.key or "log") if op.f == "append" else (op.key or op.f).partition(".")[0]  # a user's workload


def _longest(gaps: Iterable[Gap]) -> Gap | None:
    return max(gaps, key=lambda gap: gap.seconds, default=None)


def _stood_still_s(gap: Gap, evidence: Evidence) -> float:
    return stalled_ns(evidence, gap.start_ns, gap.end_ns) / _NANOSECONDS


def _all_gaps(service: _Service, faults: Iterable[FaultEvent], end_ns: int) -> Iterator[Gap]:
    windows = connected_windows(faults, service.end_after(end_ns))
    return (gap for window in windows for gap in _gaps(service, window))


def _gaps(service: _Service, window: tuple[int, int]) -> Iterator[Gap]:
    """Yield the periods without an acknowledgement within `window`, a (start, end) pair in nanoseconds.

    The periods before the first acknowledgement and after the last one are included.
    """
    start_ns, end_ns = window
    first = bisect_left(service.times, start_ns)
    trying = service.active[first - 1] if first else 0
    steps = ((service.times[i], service.active[i], service.completions[i]) for i in range(first, len(service.times)))
    idle_ns, idle_from, tried = 0, start_ns, trying > 0
    after: int | None = None
    for time_ns, active, completion in chain(steps, [(end_ns, 0, -1)]):
        time_ns = min(time_ns, end_ns)
        if trying == 0 and (not tried or time_ns - idle_from > PAUSE_NS_MAX):
            idle_ns += time_ns - idle_from
        if time_ns == end_ns:
            yield Gap(start_ns, end_ns, idle_ns, after)
            return
        trying = active
        tried = True
        if trying == 0:
            idle_from = time_ns
        if completion >= 0:
            yield Gap(start_ns, time_ns, idle_ns, after)
            start_ns, idle_ns, tried, after = time_ns, 0, trying > 0, completion


def _recoveries(faults: Iterable[FaultEvent], services: dict[str, _Service]) -> list[dict[str, Json]]:
    """Return the recovery time after each injection or healing of a fault.

    It is the time until every service (Raft group) has acknowledged a new operation. It is None if some service never
    did.
    """
    rows: list[dict[str, Json]] = []
    for fault in faults:
        if fault.type == "skip":
            continue
        times = [_recovery_ns(service, fault.time_ns) for service in services.values() if service.acknowledged]
        known = [time_ns for time_ns in times if time_ns is not None]
        complete = len(known) == len(times)
        rows.append(
            {
                "id": fault.id,
                "fault": fault.fault,
                "type": fault.type,
                "time_ns": fault.time_ns,
                "majority": fault.majority is not None,
                "recovery_s": max(known) / _NANOSECONDS if complete and known else None,
            }
        )
    return rows


def _recovery_ns(service: _Service, from_ns: int) -> int | None:
    later = range(bisect_left(service.acknowledged, from_ns), len(service.acknowledged))
    return next((service.acknowledged[i] - from_ns for i in later if service.begun[i] >= from_ns), None)


def _unavailable(name: str, what: str, gap: Gap, limit: float) -> Anomaly:
    return Anomaly(
        name="unavailable",
        message=f"{name}: {what} was acknowledged for {gap.seconds:.2f} s although a majority of nodes was up and "
        f"connected (limit {limit:g} s)",
        ops=() if gap.after is None else (gap.after,),
        key=None if name == REGISTERS else name,
        time_ns=gap.start_ns,
        detail={"start_ns": gap.start_ns, "end_ns": gap.end_ns},
    )
