"""Checks that replicas have equal states at equal applied indexes and that they converge by the end.

State machine safety (Raft §5.4.3) is checked over the whole trace: two samples of a group with the same `last_applied`
must have equal digests. Convergence is checked on each node's last sample.

A digest that is not read together with its index may belong to an earlier or a later one. It then shows a difference
only if the replica was at rest.

A node is assumed to host only the groups that it reports, since a partition has replicas on only some nodes. A node
that never reported anything counts as missing from all groups.

Invariant: different states are INVALID. A replica that has not caught up is named in an UNKNOWN verdict, because a
finite run cannot show that it never would. One that was missing from its group's last comparison is named in a remark.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from seatrial.assumptions import Check, given_by
from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.blank_statuses import informative_statuses
from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.findings import LISTED_MAX, Findings
from seatrial.history import StatusSample
from seatrial.idle_leader import committed_by_leader, has_applied
from seatrial.text.wording import plural

_UNPROVEN: Final = (
    "digests differed at one applied index only while entries were being applied, which proves nothing unless the "
    "status is declared atomic"
)


@dataclass(frozen=True, slots=True)
class ReplicaEquality:
    """A checker for equal digests at equal applied indexes, and for equal indexes at the end.

    Set `atomic` to false if a status may have read its digest and its applied index at different instants.
    """

    atomic: bool = True
    name = "replica-equality"

    def checks(self, evidence: Evidence) -> list[Check]:
        assumption = given_by("replicas at the same applied index have the same digest")
        return [Check("the equality of replicas", assumption)]

    def check(self, evidence: Evidence) -> Verdict:
        if not evidence.statuses:
            return Findings(self.name).verdict({}, doubt="nothing to check: no node reported its status")
        samples = informative_statuses(evidence)
        anomalies, compared = _divergences(samples)
        remarks = []
        if anomalies and not self.atomic:
            anomalies, _ = _divergences(_at_rest(samples, evidence.duration_ns))
            remarks = [] if anomalies else [_UNPROVEN]
        of_members = evidence.without_former_members()
        behind = _behind_at_the_end(of_members)
        found = Findings(self.name, anomalies)
        stats = {"compared": compared, "divergences": len(anomalies), "behind": len(behind)}
        if behind and not anomalies:
            listed = tuple(behind[:LISTED_MAX])
            return replace(found.verdict(stats, doubt="; ".join(one.message for one in listed)), anomalies=listed)
        if compared:
            remarks += _left_out(of_members.statuses)[:LISTED_MAX]
            return replace(found.verdict(stats), reason="; ".join(remarks))
        replicas = {(sample.group, sample.node) for sample in evidence.statuses}
        if len(replicas) > len({group for group, _ in replicas}):
            doubt = _UNPROVEN if remarks else "no two nodes reported a digest at the same applied index"
            return found.verdict(stats, doubt=doubt)
        return replace(found.verdict(stats), not_checked="no group has two replicas to compare")

    def account(self, evidence: Evidence, verdict: Verdict) -> list[Count]:
        comparisons = verdict.stats.get("compared", 0) + verdict.stats.get("divergences", 0)
        return [Count(CountKind.STATUS_FIELDS, "digest", comparisons)]


def _at_rest(samples: Sequence[StatusSample], load_ended_ns: int) -> list[StatusSample]:
    """Return the samples whose digest belongs to their applied index, whichever of the two was read first.

    That holds if the process reported the same index both before and after the sample, or the same index and digest
    twice in a row. It also holds for a replica's last answer after the load, because a run ends by polling the idle
    replicas until a difference has disappeared or has lasted.
    """
    replicas: dict[tuple[str, int], list[StatusSample]] = defaultdict(list)
    for sample in samples:
        if sample.last_applied is not None:
            replicas[sample.group, sample.node].append(sample)
    resting = []
    for answers in replicas.values():
        for place, sample in enumerate(answers):
            neighbours = [*answers[max(place - 1, 0) : place], *answers[place + 1 : place + 2]]
            position = sample.incarnation, sample.last_applied
            unmoved = [other.digest for other in neighbours if (other.incarnation, other.last_applied) == position]
            is_final = sample is answers[-1] and sample.time_ns >= load_ended_ns
            if len(unmoved) == 2 or sample.digest in unmoved or is_final:
                resting.append(sample)
    return sorted(resting, key=lambda sample: sample.time_ns)


def _divergences(samples: Iterable[StatusSample]) -> tuple[list[Anomaly], int]:
    """Find replicas that had different state digests at the same applied index.

    Return the anomalies and the number of comparisons in which the digests were equal. Each pair of nodes gets at most
    one anomaly per Raft group, for the lowest index at which they differ.
    """
    digests: dict[tuple[str, int], dict[int, StatusSample]] = defaultdict(dict)
    agreed = 0
    first: dict[tuple[str, int, int], tuple[int, StatusSample, StatusSample]] = {}
    for sample in samples:
        if sample.digest is None or sample.last_applied is None:
            continue
        known = digests[sample.group, sample.last_applied]
        for node, earlier in known.items():
            if earlier.digest == sample.digest:
                agreed += node != sample.node
                continue
            pair = (sample.group, min(node, sample.node), max(node, sample.node))
            if pair not in first or sample.last_applied < first[pair][0]:
                first[pair] = (sample.last_applied, earlier, sample)
        known.setdefault(sample.node, sample)
    return [_divergence(*pair, *difference) for pair, difference in sorted(first.items())], agreed


def _divergence(group: str, one: int, other: int, index: int, earlier: StatusSample, sample: StatusSample) -> Anomaly:
    who = f"nodes {one} and {other} had" if one != other else f"node {one} had, at different times,"
    return Anomaly(
        name="replica-divergence",
        message=f"{who} different states of group {group} after applying the same {plural(index, 'entry', 'entries')}",
        key=group,
        node=sample.node,
        time_ns=sample.time_ns,
        detail={"group": group, "last_applied": index, "nodes": [one, other], "earlier_ns": earlier.time_ns},
    )


def _left_out(samples: Sequence[StatusSample]) -> list[str]:
    """Describe each replica that reached the index of its group's last comparison, and gave no digest from there on."""
    reached: dict[tuple[str, int], int] = {}
    digested: dict[tuple[str, int], int] = {}
    nodes_at: dict[tuple[str, int], set[int]] = defaultdict(set)
    for sample in samples:
        if sample.last_applied is None:
            continue
        replica = sample.group, sample.node
        reached[replica] = max(reached.get(replica, 0), sample.last_applied)
        if sample.digest is not None:
            digested[replica] = max(digested.get(replica, 0), sample.last_applied)
            nodes_at[sample.group, sample.last_applied].add(sample.node)
    last_compared = dict(sorted(position for position, nodes in nodes_at.items() if len(nodes) > 1))
    return [
        f"node {node} of group {group} gave no digest, and was left out of the last comparison of replicas"
        for (group, node), index in sorted(reached.items())
        if digested.get((group, node), -1) < last_compared.get(group, 0) <= index
    ]


def _behind_at_the_end(evidence: Evidence) -> list[Anomaly]:
    last: dict[str, dict[int, StatusSample]] = defaultdict(dict)
    silent = set(evidence.nodes) - {sample.node for sample in evidence.statuses if sample.role is not None}
    for sample in sorted(evidence.statuses, key=lambda sample: sample.time_ns):
        last[sample.group][sample.node] = sample
    found = []
    for group, by_node in sorted(last.items()):
        applied = [s.last_applied for s in by_node.values() if s.role is not None and s.last_applied is not None]
        furthest = max(applied, default=None)
        committed = committed_by_leader(by_node.values())
        for node in sorted({*by_node, *silent}) if furthest is not None else ():
            latest = by_node.get(node)
            if latest is not None and has_applied(latest, committed):
                continue
            if latest is None or latest.role is None or latest.last_applied not in (None, furthest):
                found.append(_laggard(group, node, latest, furthest))
    return found


def _laggard(group: str, node: int, sample: StatusSample | None, furthest: int | None) -> Anomaly:
    if sample is None:
        what = "never reported its status"
    elif sample.role is None:
        what = f"did not respond at the end ({sample.error or 'no reason given'})"
    else:
        what = f"had applied {sample.last_applied} entries at the end, while another node had applied {furthest}"
    return Anomaly(
        name="replica-behind",
        message=f"node {node} of group {group} {what}",
        key=group,
        node=node,
        time_ns=None if sample is None else sample.time_ns,
    )
