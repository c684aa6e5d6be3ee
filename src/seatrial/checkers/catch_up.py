"""Checks that every replica catches up with the others after all faults have been healed.

A replica's position is its applied index or, if the system reports none, the digest of its state. A finite run cannot
show that a slow replica never catches up, so a replica that still advances is UNKNOWN.

Invariant: a replica is reported only if it responded, in one incarnation, with the same position for `STUCK_S` seconds
after the faults, while a replica was or had been ahead of it. So is a leader that ignores the leader of a later term
for that long. Time in which the harness was stalled does not count. A new leader without a commit index is not stuck
before it has had a request, and neither are the replicas that have reached it (`idle_leader`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise, takewhile
from operator import attrgetter
from typing import Final

from seatrial.assumptions import Check, given_by
from seatrial.checkers.base import Anomaly, Evidence, Verdict, stalled_ns
from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.findings import Findings
from seatrial.history import OpType, StatusSample
from seatrial.idle_leader import committed_by_leader, has_applied

STUCK_S: Final = 25.0
_NANOSECONDS: Final = 1_000_000_000
_MAY_BE_IDLE: Final = (
    "the new leader had had no request, and may commit only at its first, which `commit_index` in the status would show"
)


@dataclass(frozen=True, slots=True)
class CatchUp:
    """Checks that no replica stays behind in a healed cluster.

    The reference is the replica with the highest applied index, because a leader can itself be stuck. A replica that
    has applied all that the leader has committed is never behind. Set `rolls_back` if the system may discard applied
    entries. The reference is then always the leader, as it is for digests.
    """

    rolls_back: bool = False
    name = "catch-up"

    def checks(self, evidence: Evidence) -> list[Check]:
        assumption = given_by("every replica that reports its state follows the others")
        return [Check("the progress of replicas", assumption)]

    def check(self, evidence: Evidence) -> Verdict:
        evidence = evidence.without_former_members()
        healed_ns = max([evidence.duration_ns, *(fault.time_ns for fault in evidence.faults if fault.type != "skip")])
        healed = [sample for sample in evidence.statuses if sample.time_ns >= healed_ns]
        stuck = [*filter(None, (_ignored_successor(*pair, evidence) for pair in deposed_leaders(healed)))]
        deposed = {(anomaly.key, anomaly.node) for anomaly in stuck}
        others = (sample for sample in healed if (sample.group, sample.node) not in deposed)
        groups = _by_group_and_node(sample for sample in others if _position(sample) is not None)
        compared = 0
        behind: list[Anomaly] = []
        led = {sample.group for sample in evidence.statuses if sample.role == "leader"}
        highest_applied = _highest_applied_by_group(evidence.statuses)
        for group, by_node in groups.items():
            if (reference := self._reference(list(by_node.values()), has_leaders=group in led)) is None:
                continue
            if not self.rolls_back and (relapse := _relapse(reference, highest_applied[group], evidence)):
                stuck.append(relapse)
            committed = committed_by_leader([samples[-1] for samples in by_node.values()])
            idle_at = _index_of_idle_new_leader([samples[-1] for samples in by_node.values()], evidence)
            for samples in by_node.values():
                if samples is reference:
                    continue
                compared += 1
                if has_applied(samples[-1], committed):
                    continue
                if anomaly := _lag(samples, reference, evidence):
                    if has_applied(samples[-1], idle_at):
                        anomaly = replace(anomaly, name="replica-behind", message=f"{anomaly.message}; {_MAY_BE_IDLE}")
                    (stuck if anomaly.name == "replica-stuck" else behind).append(anomaly)
        if not (compared or stuck):
            return Verdict.skipped(self.name, "no leader and follower reported their state after the faults")
        found = Findings(self.name, stuck, by_key=True)
        return found.verdict({"replicas": compared}, doubt="; ".join(anomaly.message for anomaly in behind))

    def account(self, evidence: Evidence, verdict: Verdict) -> list[Count]:
        has_indexes = any(sample.last_applied is not None for sample in evidence.statuses)
        field = "last_applied" if has_indexes else "digest"
        return [Count(CountKind.STATUS_FIELDS, field, verdict.stats.get("replicas", 0))]

    def _reference(self, replicas: Sequence[list[StatusSample]], *, has_leaders: bool) -> list[StatusSample] | None:
        """Return the samples of the replica that the others must reach, or None if there is no such replica."""
        leaders = [samples for samples in replicas if samples[-1].role == "leader"]
        if has_leaders and len(leaders) != 1:  # A follower cannot catch up without a leader.
            return None
        if self.rolls_back or any(samples[-1].last_applied is None for samples in replicas):
            return leaders[0] if leaders else None
        return max([*leaders, *replicas], key=lambda samples: samples[-1].last_applied or 0)


def _index_of_idle_new_leader(replicas: Sequence[StatusSample], evidence: Evidence) -> int | None:
    """Return the applied index of a leader that reports no commit index, and has had no request since its election.

    Such a leader may not know that its last entries are committed. `replicas` are the last samples of one group.
    """
    leader = next((replica for replica in replicas if replica.role == "leader"), None)
    if leader is None or leader.commit_index is not None:
        return None
    answers = (sample for sample in evidence.statuses if sample.role is not None)
    own = _by_group_and_node(answers)[leader.group][leader.node]
    claim = attrgetter("role", "term", "incarnation")
    tenure = [*takewhile(lambda sample: claim(sample) == claim(leader), reversed(own))]
    if len(tenure) in (0, len(own)):
        return None
    if any(op.type is OpType.INVOKE and tenure[-1].time_ns <= op.time_ns < leader.time_ns for op in evidence.history):
        return None
    return committed_by_leader([replace(replica, commit_index=replica.last_applied) for replica in replicas])


def _has_deposed(leader: StatusSample, other: StatusSample) -> bool:
    """Return whether both nodes claim to lead, and the first in a later term."""
    if leader.term is None or other.term is None:
        return False
    return leader.role == other.role == "leader" and leader.term > other.term


def _by_group_and_node(samples: Iterable[StatusSample]) -> dict[str, dict[int, list[StatusSample]]]:
    groups: dict[str, dict[int, list[StatusSample]]] = defaultdict(lambda: defaultdict(list))
    for sample in sorted(samples, key=lambda sample: sample.time_ns):
        groups[sample.group][sample.node].append(sample)
    return groups


def deposed_leaders(statuses: Iterable[StatusSample]) -> Iterator[tuple[list[StatusSample], list[StatusSample]]]:
    """Yield the samples of each node that ended as a leader of an earlier term, with those of the newest leader."""
    for by_node in _by_group_and_node(sample for sample in statuses if sample.role is not None).values():
        newest = max(by_node.values(), key=lambda samples: (samples[-1].role == "leader", samples[-1].term or 0))
        yield from ((samples, newest) for samples in by_node.values() if _has_deposed(newest[-1], samples[-1]))


def _ignored_successor(
    replica: Sequence[StatusSample], leader: Sequence[StatusSample], evidence: Evidence
) -> Anomaly | None:
    """Return an anomaly if a deposed leader never steps down. It may even be ahead, with writes that it took alone."""
    last = replica[-1]
    claim = attrgetter("role", "term", "incarnation")
    claims = [*takewhile(lambda sample: claim(sample) == claim(last), reversed(replica))]
    tenure = [*takewhile(lambda sample: _has_deposed(sample, last), reversed(leader))]
    since_ns = max(claims[-1].time_ns, tenure[-1].time_ns)
    seconds = _observed_s(since_ns, min(last.time_ns, leader[-1].time_ns), evidence)
    if seconds < STUCK_S:
        return None
    message = (
        f"node {last.node} still claimed to lead term {last.term}, while node {leader[-1].node} led term "
        f"{leader[-1].term}; node {last.node} had not rejoined for {seconds:.0f} s although all faults were healed"
    )
    return Anomaly(name="replica-stuck", message=message, key=last.group, node=last.node, time_ns=since_ns)


def _position(sample: StatusSample) -> int | str | None:
    return sample.digest if sample.last_applied is None else sample.last_applied


def _has_reached(replica: StatusSample, reference: StatusSample) -> bool:
    if replica.last_applied is None or reference.last_applied is None:
        return replica.digest == reference.digest
    return replica.last_applied >= reference.last_applied


def _observed_s(begin_ns: int, end_ns: int, evidence: Evidence) -> float:
    """Return the seconds of this interval in which the harness was running."""
    return (end_ns - begin_ns - stalled_ns(evidence, begin_ns, end_ns)) / _NANOSECONDS


def _motionless(replica: Sequence[StatusSample]) -> list[StatusSample]:
    """Return a replica's samples since its position or its incarnation last changed."""
    final = (_position(replica[-1]), replica[-1].incarnation)
    newest_first = takewhile(lambda sample: (_position(sample), sample.incarnation) == final, reversed(replica))
    return list(newest_first)[::-1]


def _highest_applied_by_group(statuses: Sequence[StatusSample]) -> dict[str, int]:
    highest: dict[str, int] = {}
    for sample in statuses:
        highest[sample.group] = max(highest.get(sample.group, 0), sample.last_applied or 0)
    return highest


def _relapse(replica: Sequence[StatusSample], once_applied: int, evidence: Evidence) -> Anomaly | None:
    """Return an anomaly if the replica does not apply committed entries that its group had applied before.

    A commit index alone proves nothing, because some systems do not count every kind of entry as applied.
    """
    last = replica[-1]
    applied = last.last_applied
    if applied is None or applied >= once_applied:
        return None
    with_backlog = [sample for sample in _motionless(replica) if (sample.commit_index or 0) >= once_applied]
    seconds = _observed_s(with_backlog[0].time_ns, last.time_ns, evidence) if with_backlog else 0
    if seconds < STUCK_S:
        return None
    message = (
        f"no node ended beyond the applied index {applied}, although {once_applied} had been applied before; node "
        f"{last.node} knew it to be committed, and had made no progress for {seconds:.0f} s after the last fault"
    )
    return Anomaly(
        name="replica-stuck", message=message, key=last.group, node=last.node, time_ns=with_backlog[0].time_ns
    )


def _lag(replica: Sequence[StatusSample], reference: Sequence[StatusSample], evidence: Evidence) -> Anomaly | None:
    """Return an anomaly if the replica was behind the reference at the end of the run, or else None.

    `replica` and `reference` are the status samples of the two nodes. The replica need not have the writes that the
    reference applied in the last second.
    """
    last = replica[-1]
    recent_ns = min(last.time_ns, reference[-1].time_ns) - _NANOSECONDS
    recent = [sample for sample in reference if sample.time_ns >= recent_ns]
    if any(_has_reached(last, sample) for sample in recent):
        return None
    overtaken = (later.time_ns for sample, later in pairwise(reference) if _has_reached(last, sample))
    since_ns = max([_motionless(replica)[0].time_ns, *overtaken])
    seconds = _observed_s(since_ns, last.time_ns, evidence)
    what = "digest" if last.last_applied is None else "applied index"
    ahead = reference[-1]
    other = f"the leader, node {ahead.node}," if ahead.role == "leader" else f"node {ahead.node}"
    message = f"node {last.node} ended with the {what} {_position(last)}, and {other} with {_position(ahead)}"
    if seconds >= STUCK_S:
        message += f"; node {last.node} had made no progress for {seconds:.0f} s although all faults were healed"
    return Anomaly(
        name="replica-stuck" if seconds >= STUCK_S else "replica-behind",
        message=message,
        key=last.group,
        node=last.node,
        time_ns=since_ns,
    )
