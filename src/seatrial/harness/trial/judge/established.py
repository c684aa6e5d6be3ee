"""Counts how much the records of a run establish. A checker of the cluster adds its own counts (`checkers.assumed`)."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from operator import attrgetter

from seatrial.checkers.access import access_of
from seatrial.checkers.base import Evidence
from seatrial.checkers.counts import Count, CountKind, counted
from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.checkers.txn.ops import Identity, identity
from seatrial.fault_traits import Trait
from seatrial.harness.faults.operations import ACCEPTED, REFUSED
from seatrial.harness.trial.judge.fault_effects import cues_in
from seatrial.harness.trial.judge.played_rounds import counts_of_rounds
from seatrial.harness.trial.judge.reached import successions
from seatrial.harness.trial.judge.replica_counts import counts_of_replicas
from seatrial.harness.trial.judge.timeline import Timeline, accesses_of
from seatrial.harness.trial.judge.write_counts import counts_of_writes
from seatrial.history import FaultEvent, OpType


def established_by(evidence: Evidence) -> Iterator[Count]:
    """Yield the counts that follow from the history and the faults."""
    timeline = Timeline(evidence)
    kinds = {OpType.OK: CountKind.ACKNOWLEDGED, OpType.INVOKE: CountKind.REQUESTED}
    events = Counter(map(attrgetter("type", "f"), evidence.history))
    yield from (Count(kinds[outcome], f, count) for (outcome, f), count in events.items() if outcome in kinds)
    yield from _last_statuses(evidence)
    effective = [event for event in evidence.faults if event.type == "heal" and event.bit]
    yield from counted(CountKind.FAULTS, (event.fault for event in effective))
    yield from counted(CountKind.CUES, cues_in(evidence.faults))
    yield from counts_of_rounds(evidence.faults)
    stops = [event for event in evidence.faults if event.type == "inject" and event.has(Trait.STOPS_PROCESS)]
    crashes = [event for event in stops if not event.has(Trait.GRACEFUL)]
    restarts = [event for event in stops if set(evidence.nodes) <= set(event.targets)]
    yield Count(CountKind.READ_AFTER_CRASH, "", _writes_read_after(crashes, timeline))
    yield Count(CountKind.READ_AFTER_RESTART, "", _writes_read_after(restarts, timeline))
    yield Count(CountKind.FAILOVERS, "", _failovers_between_writes(timeline))
    yield from counts_of_writes(timeline)
    yield from counts_of_replicas(timeline)


def _last_statuses(evidence: Evidence) -> Iterator[Count]:
    """A digest is not counted, because only some queries ask for one."""
    last = {(sample.node, sample.group): sample for sample in evidence.statuses if sample.role is not None}
    for name in ("term", "commit_index", "last_applied"):
        nodes = {sample.node for sample in last.values() if getattr(sample, name) is not None}
        yield Count(CountKind.LAST_STATUSES, name, len(nodes))


def account_of_maintenance(faults: Sequence[FaultEvent]) -> Iterator[Count | Omission]:
    """Yield how often each maintenance operation succeeded, and an omission for each that was only refused."""
    accepted: Counter[str] = Counter()
    errors: dict[str, str] = {}
    for event in faults:
        accepted.update((event.evidence or {}).get(ACCEPTED, {}))
        errors.update((event.evidence or {}).get(REFUSED, {}))
    for operation in dict.fromkeys([*accepted, *errors]):
        subject = f"maintenance:{operation}"
        if accepted[operation]:
            yield Count(CountKind.ACKNOWLEDGED, subject, accepted[operation])
        else:
            text = f"not tested: the operation {operation}, which was never accepted (last error: {errors[operation]})"
            yield Omission(text, OmissionKind.OPERATION, subject)


def _writes_read_after(crashes: Sequence[FaultEvent], run: Timeline) -> int:
    """Count the values that were acknowledged before one of the crashes, and returned by a read that began later."""
    crashes_ns = sorted(event.time_ns for event in crashes)
    if not crashes_ns:
        return 0
    # By key and value: the time of the first crash after each write that has not been read back yet.
    unread: defaultdict[Identity, dict[Identity, int]] = defaultdict(dict)
    count = 0
    for exchange in run.acknowledged:
        for is_read, key, value in accesses_of(exchange):
            if not is_read:
                next_crash = bisect_left(crashes_ns, exchange.response.time_ns)
                if next_crash < len(crashes_ns):
                    unread[identity(key)].setdefault(identity(value), crashes_ns[next_crash])
            elif exchange.request.time_ns > crashes_ns[0] and (of_key := unread.get(identity(key))):
                for shown in map(identity, value if isinstance(value, list) else [value]):
                    if of_key.get(shown, math.inf) < exchange.request.time_ns:
                        del of_key[shown]
                        count += 1
    return count


def _failovers_between_writes(run: Timeline) -> int:
    """Count the changes of a group's leader for which a write was acknowledged while each of the two nodes led."""
    changes_ns: defaultdict[str, list[float]] = defaultdict(list)
    for predecessor, successor in successions(run.evidence.statuses):
        if predecessor.node != successor.node:
            changes_ns[successor.group].append(successor.time_ns)
    if not changes_ns:
        return 0
    writes_ns = sorted(write.response.time_ns for write in run.writes if access_of(write.request) == "write")
    count = 0
    for times_ns in changes_ns.values():
        writes_until = [0, *(bisect_left(writes_ns, time_ns) for time_ns in times_ns), len(writes_ns)]
        tenures_with_writes = [begin < end for begin, end in pairwise(writes_until)]
        count += sum(before and after for before, after in pairwise(tenures_with_writes))
    return count
