"""Recognizes the statuses of a node that has stopped itself, and whose process still answers with zeros.

Invariant: zeros are ignored only if a fault had hit the node, and the same process reported more before them and never
again. A process that starts with zeros has lost its state, and one that continues after them has reset it. A node that
stays stopped is still reported, because it does not catch up.
"""

from __future__ import annotations

from collections import defaultdict

from seatrial.checkers.base import Evidence
from seatrial.history import StatusSample


def informative_statuses(evidence: Evidence) -> list[StatusSample]:
    """Return the statuses in the order of time, without the zeros with which a process ended after a fault."""
    first_hit_ns: dict[int, int] = {}
    for fault in evidence.faults:
        for node in fault.targets if fault.type == "inject" else ():
            first_hit_ns[node] = min(first_hit_ns.get(node, fault.time_ns), fault.time_ns)
    samples = sorted(evidence.statuses, key=lambda sample: sample.time_ns)
    processes: dict[tuple[int, str, int], list[int]] = defaultdict(list)
    for place, sample in enumerate(samples):
        if sample.role is not None and sample.incarnation is not None and sample.node in first_hit_ns:
            processes[sample.node, sample.group, sample.incarnation].append(place)
    ignored: set[int] = set()
    for (node, _, _), places in processes.items():
        zeros = []
        while places and _is_blank(samples[places[-1]]):
            zeros.append(places.pop())
        if places and zeros and samples[zeros[-1]].time_ns >= first_hit_ns[node]:
            ignored.update(zeros)
    return [sample for place, sample in enumerate(samples) if place not in ignored]


def _is_blank(sample: StatusSample) -> bool:
    numbers = (sample.term, sample.commit_index, sample.last_applied, sample.last_index)
    return sample.role != "leader" and sample.leader is None and 0 in numbers and not any(numbers)
