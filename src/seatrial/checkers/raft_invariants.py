"""Checks Raft's invariants against the statuses that nodes reported during a run.

- Election safety: there is one leader per term (Raft §5.2).
- Terms never decrease, even across a restart, because they are persisted before use (§5.1).
- The commit and applied indexes never decrease within one incarnation (§5.3). Neither is persisted, so they may after
  a restart.
- Applied <= committed <= last (figure 2).
- A leader only appends to its log (§5.3) and has everything committed in earlier terms (§5.4).

Only atomic samples can show one index beyond another. If a system reads its leader, term and indexes separately, as
etcd does, `atomic=False` checks that values do not decrease, and election safety as far as `one_leader` can prove it.
A wiped node starts from scratch. The zeros of a node that has stopped itself are no values (`blank_statuses`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from seatrial.assumptions import Assumption, Check, given_by, how_to_set
from seatrial.checkers.base import Anomaly, Evidence, Verdict
from seatrial.checkers.blank_statuses import informative_statuses
from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.findings import Findings
from seatrial.checkers.one_leader import Tenure, have_committed_concurrently, tenures_of, two_leaders
from seatrial.fault_traits import Trait
from seatrial.history import FaultEvent, Json, StatusSample


@dataclass(frozen=True, slots=True)
class RaftInvariants:
    """A checker of Raft's invariants, based on the statuses that the nodes reported for each group.

    Set `atomic` to false if the fields of a status may have been read at different instants. Set `rolls_back` if the
    system may legitimately lower the indexes of a running node. Its term must still never decrease. Set
    `leaders_share_terms` if its protocol may elect several leaders in one term, or to None if that is unknown.
    """

    atomic: bool = True
    rolls_back: bool = False
    leaders_share_terms: bool | None = False
    name = "raft-invariants"

    def checks(self, evidence: Evidence) -> list[Check]:
        assumption = given_by("the terms and indexes of a status mean what they do in Raft")
        checks = [Check("Raft's invariants", assumption)]
        samples = _answered(evidence)
        if any(sample.term is not None for sample in samples) and len({sample.node for sample in samples}) > 1:
            checks.append(Check("one leader per term", self._one_leader(evidence), ["two-leaders-in-one-term"]))
        return checks

    def _one_leader(self, evidence: Evidence) -> Assumption:
        def is_observed() -> bool:
            return have_committed_concurrently(tenures_of(_answered(evidence)), evidence.history)

        statement = "a term with two leaders is a violation"
        if self.leaders_share_terms:
            return Assumption(statement=statement, otherwise="leaders_share_terms is set", declared=False)
        return Assumption(
            statement=statement,
            otherwise="a protocol such as Paxos allows several",
            advice=f"if yours does not, {how_to_set('leaders_share_terms', 'false')}",
            declared=True if self.atomic or self.leaders_share_terms is not None else None,
            observed=is_observed,
        )

    def check(self, evidence: Evidence) -> Verdict:
        samples = _answered(evidence)
        if not samples:
            return Findings(self.name).verdict({}, doubt="nothing to check: no node reported its status")
        if all(one.term is one.commit_index is one.last_applied is one.last_index is None for one in samples):
            return Verdict.skipped(self.name, "the nodes report no Raft term or index")
        went_back = _went_back(informative_statuses(evidence), evidence.faults)
        found = Findings(self.name, (one for one in went_back if not (self.rolls_back and "-index-" in one.name)))
        claimed = [] if self.leaders_share_terms else tenures_of(samples)
        tenures = claimed if self.atomic else self._confirmed_tenures(claimed, evidence)
        found.extend(two_leaders(tenures, atomic=self.atomic))
        if self.atomic:
            found.extend(anomaly for sample in samples for anomaly in _wrong_order_within(sample))
            found.extend(_leader_lacks_committed(samples))
        groups, terms = {one.group for one in samples}, {(one.group, one.term) for one in samples}
        stats: dict[str, Json] = {"samples": len(samples), "groups": len(groups), "terms": len(terms)}
        stats["leaders"] = len(tenures)
        if not tenures and len({one.node for one in samples}) > 1:
            reason = self._why_leaders_are_unchecked(samples)
            stats["notes"] = [f"one leader per term was not checked: {reason}"]
        return found.verdict(stats)

    def account(self, evidence: Evidence, verdict: Verdict) -> Iterator[Count]:
        """Count the values that were compared with an earlier one of their replica."""
        samples = _answered(evidence)
        for name in ("term",) if self.rolls_back else ("term", "commit_index", "last_applied"):
            reporting = [sample for sample in samples if getattr(sample, name) is not None]
            # Only the term outlives a restart, and the first value of a series has no earlier one.
            series = {(one.group, one.node, None if name == "term" else one.incarnation) for one in reporting}
            yield Count(CountKind.STATUS_FIELDS, name, len(reporting) - len(series))
        yield Count(CountKind.STATUS_FIELDS, "term across a restart", _restarts_between_terms(samples, evidence.faults))

    def _confirmed_tenures(self, tenures: Sequence[Tenure], evidence: Evidence) -> list[Tenure]:
        """Return the tenures in which a node certainly led its term, given that statuses are not atomic."""
        if self.rolls_back:  # Replicas whose logs have diverged may each choose the same term, so it proves nothing.
            return []
        # If a node went straight from leading one term to leading another, it probably reported its new role first,
        # with the old term. Any node of this system may then do so.
        terms_lag = any(tenure.was_leader_before for tenure in tenures)
        return [tenure for tenure in tenures if tenure.is_confirmed(evidence.history, terms_lag=terms_lag)]

    def _why_leaders_are_unchecked(self, samples: Sequence[StatusSample]) -> str:
        """Return why these statuses cannot show whether a term had two leaders."""
        if self.leaders_share_terms:
            return "the system allows several"
        if not any(sample.role == "leader" and sample.term is not None for sample in samples):
            return "no leader reported a term"
        # A status that is not atomic may pair a role with the wrong term. A claim to lead then counts only if the node
        # made progress, in a system whose indexes never fall.
        reason = "the system rolls back" if self.rolls_back else "no leader was seen to make progress"
        return f"{reason}, and the driver does not set status_is_atomic"


def _answered(evidence: Evidence) -> list[StatusSample]:
    return [one for one in informative_statuses(evidence) if one.role is not None]


def _restarts_between_terms(samples: Sequence[StatusSample], faults: Sequence[FaultEvent]) -> int:
    """Count the times that a fault stopped a node which reported a term both earlier and later."""
    with_terms = [sample for sample in samples if sample.term is not None]
    first_ns = {sample.node: sample.time_ns for sample in reversed(with_terms)}
    last_ns = {sample.node: sample.time_ns for sample in with_terms}
    count = 0
    for fault in faults:
        keeps_data = not fault.has(Trait.ERASES_DATA)
        if fault.type == "inject" and fault.has(Trait.STOPS_PROCESS) and keeps_data:
            count += sum(first_ns[node] < fault.time_ns < last_ns[node] for node in first_ns.keys() & fault.targets)
    return count


def _anomaly(name: str, message: str, sample: StatusSample) -> Anomaly:
    return Anomaly(
        name=name,
        message=message,
        key=sample.group,
        node=sample.node,
        time_ns=sample.time_ns,
        detail={"group": sample.group, "term": sample.term},
    )


def _wrong_order_within(sample: StatusSample) -> Iterator[Anomaly]:
    applied, committed, last = sample.last_applied, sample.commit_index, sample.last_index
    where = f"node {sample.node} of group {sample.group}"
    if applied is not None and committed is not None and applied > committed:
        yield _anomaly(
            "applied-beyond-commit",
            f"{where} had applied index {applied:,} although its commit index was {committed:,}",
            sample,
        )
    if committed is not None and last is not None and committed > last:
        yield _anomaly(
            "commit-beyond-log", f"{where} had commit index {committed:,} although its log ends at {last:,}", sample
        )


@dataclass(slots=True)
class _Node:
    """One node's last reported state for one group."""

    incarnation: int | None = None
    before: StatusSample | None = None
    highest: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _Hold:
    """The time at which a fault's trigger stopped a thread of a node. The fault itself may begin later."""

    time_ns: int
    fault_id: int
    node: int


def _holds_of(faults: Iterable[FaultEvent]) -> Iterator[_Hold]:
    for fault in faults:
        if fault.held_node is not None and fault.type == "inject":
            triggered_ns = (fault.evidence or {}).get("triggered_ns")
            yield _Hold(triggered_ns if isinstance(triggered_ns, int) else fault.time_ns, fault.id, fault.held_node)


def _went_back(samples: Sequence[StatusSample], faults: Sequence[FaultEvent]) -> Iterator[Anomaly]:
    nodes: dict[tuple[int, str], _Node] = {}
    holds: dict[int, int] = {}  # a fault that has not ended -> the node of which it holds a thread
    happened = [fault for fault in faults if fault.type != "skip"]
    events: list[_Hold | StatusSample | FaultEvent] = [*_holds_of(faults), *samples, *happened]
    for event in sorted(events, key=lambda event: event.time_ns):
        if isinstance(event, _Hold):
            holds[event.fault_id] = event.node
            continue
        if isinstance(event, FaultEvent):
            for (number, _), node in nodes.items():
                if number in event.targets:
                    _touched(node, event, is_held=number in holds.values())
            if event.type == "heal":
                holds.pop(event.id, None)
            continue
        node = nodes.setdefault((event.node, event.group), _Node())
        if event.role is None:
            # The node did not respond. Without an incarnation number, it may have restarted.
            if node.incarnation is None:
                _forget_volatile(node)
            continue
        if event.incarnation != node.incarnation:
            _forget_volatile(node)
            node.incarnation = event.incarnation
        yield from _compared(node, event)


def _touched(node: _Node, fault: FaultEvent, *, is_held: bool) -> None:
    if fault.has(Trait.ERASES_DATA):
        node.highest.clear()
        node.before = None
    elif node.incarnation is None:
        _forget_volatile(node)
    if is_held and fault.has(Trait.STOPS_PROCESS) and not fault.has(Trait.GRACEFUL):
        # While one thread is held, another can report a term that the node has neither stored nor used.
        node.highest.pop("term", None)


def _forget_volatile(node: _Node) -> None:
    """Forget what a restart loses. A new process knows only its term and its log."""
    node.highest.pop("commit_index", None)
    node.highest.pop("last_applied", None)
    node.before = None


def _compared(node: _Node, sample: StatusSample) -> Iterator[Anomaly]:
    for what, words in (("term", "term"), ("commit_index", "commit index"), ("last_applied", "applied index")):
        now = getattr(sample, what)
        if now is None:
            continue
        highest = node.highest.get(what)
        if highest is not None and now < highest:
            yield _anomaly(
                f"{words.replace(' ', '-')}-went-back",
                f"the {words} of node {sample.node} in group {sample.group} fell from {highest:,} to {now:,}",
                sample,
            )
        node.highest[what] = now
    before = node.before
    if (
        before is not None
        and before.role == sample.role == "leader"
        and before.term == sample.term
        and before.last_index is not None
        and sample.last_index is not None
        and sample.last_index < before.last_index
    ):
        yield _anomaly(
            "leader-log-shrank",
            f"node {sample.node} led group {sample.group} in term {sample.term}, and its log shrank from "
            f"{before.last_index} to {sample.last_index}",
            sample,
        )
    node.before = sample


def _leader_lacks_committed(samples: Sequence[StatusSample]) -> Iterator[Anomaly]:
    """Report leaders whose log lacks a committed entry.

    If any node reported commit index N in term T, then entry N was committed in term T or earlier. The log of every
    leader after term T must therefore reach index N.
    """
    committed: dict[str, dict[int, StatusSample]] = {}
    for sample in samples:
        if sample.term is not None and sample.commit_index is not None:
            furthest = committed.setdefault(sample.group, {})
            known = furthest.get(sample.term)
            if known is None or (known.commit_index or 0) < sample.commit_index:
                furthest[sample.term] = sample
    for sample in samples:
        if sample.role != "leader" or sample.term is None or sample.last_index is None:
            continue
        earlier = (one for term, one in committed.get(sample.group, {}).items() if term < sample.term)
        witness = max(earlier, key=lambda one: one.commit_index or 0, default=None)
        if witness is not None and sample.last_index < (witness.commit_index or 0):
            yield _anomaly(
                "leader-lacks-committed",
                f"node {sample.node} led group {sample.group} in term {sample.term} with a log that ends at "
                f"{sample.last_index}, although node {witness.node} reported index {witness.commit_index} as "
                f"committed in term {witness.term}",
                sample,
            )
