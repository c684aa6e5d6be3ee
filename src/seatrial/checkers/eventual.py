"""Checkers of eventually consistent sets and counters. A read may be stale, but the final state must be complete."""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.base import Evidence, Verdict
from seatrial.checkers.durability import QUIET_NS_MIN, is_marked_final
from seatrial.checkers.findings import NEVER, Findings
from seatrial.checkers.sets_counters import ADD, READ
from seatrial.checkers.subset_sums import ONLY_BOUNDS, SubsetSums
from seatrial.checkers.txn.ops import Identity, identity, shown, shown_identity
from seatrial.history import History, Json, Op, OpType

BROADCAST: Final = "broadcast"


@dataclass(slots=True)
class _Operations:
    """The operations on one key, in the order of invocation."""

    acknowledged: list[tuple[Op, Op]] = field(default_factory=list)
    indeterminate: list[Op] = field(default_factory=list)
    reads: list[tuple[Op, Op]] = field(default_factory=list)


def _by_key(history: History, add: str = ADD) -> list[_Operations]:
    found: dict[str | None, _Operations] = defaultdict(_Operations)
    for begun, ended in history.pairs():
        if begun.f in (add, READ) and ended is not None and ended.type is OpType.OK:
            (found[begun.key].reads if begun.f == READ else found[begun.key].acknowledged).append((begun, ended))
        elif begun.f == add and (ended is None or ended.type is OpType.INFO):
            found[begun.key].indeterminate.append(begun)
    return [*found.values()]


@dataclass(frozen=True, slots=True)
class SetFull:
    """Jepsen's `set-full`: the final reads contain every element that was acknowledged or read before they began.

    A read that is known to be final must be complete by itself. Otherwise the replicas may not have had time to
    converge, so an element is lost only if all of the last, concurrent reads miss it. `add` names the addition.
    """

    name: str = "set-full"
    add: str = ADD

    def check(self, evidence: Evidence) -> Verdict:
        found, stats = Findings(self.name), Counter[str]()
        for here in _by_key(evidence.history, self.add):
            if odd := next((end for _, end in here.reads if type(end.value) not in (list, type(None))), None):
                found.undecided.append(f"{odd.place}: a set is read as a list, not as {shown(odd.value)[:80]}")
            elif here.reads:
                self._check_final(here, self._elements(here, found), evidence.duration_ns, found, stats)
        if not stats["stable"]:
            found.undecided.append("nothing to check: no final read contains an element")
        return found.verdict(stats)

    def _elements(self, here: _Operations, found: Findings) -> dict[Identity, Op]:
        """Return each element with the first response that shows it, and report the reads that are wrong anyway."""
        additions = [*here.indeterminate, *(begun for begun, _ in here.acknowledged)]
        attempted = {identity(op.value): op for op in sorted(additions, key=lambda op: -op.index)}  # the first of each
        events = [(ended, begun) for begun, ended in (*here.acknowledged, *here.reads)]
        known: dict[Identity, Op] = {}
        for ended, begun in sorted(events, key=lambda pair: pair[0].index):
            if begun.f != READ:
                known.setdefault(identity(begun.value), ended)
                continue
            elements = Counter(map(identity, ended.value or ()))
            if len(elements) < len(ended.value or ()):
                element, times = elements.most_common(1)[0]
                found.add("duplicated", f"a read contains {shown_identity(element)} {times} times", begun, ended)
            for element in sorted(elements.keys() - known.keys(), key=str):
                known[element] = ended
                if element not in attempted:
                    found.add("unexpected", f"{shown_identity(element)} was read but never added", begun, ended)
                elif attempted[element].index > ended.index:
                    message = f"{shown_identity(element)} was read before any client tried to add it"
                    found.add("unexpected", message, begun, ended, attempted[element])
        return known

    def _check_final(
        self, here: _Operations, known: dict[Identity, Op], duration_ns: int, found: Findings, stats: Counter[str]
    ) -> None:
        # Maelstrom always ends a broadcast test with a read of each node, but old versions do not mark these reads.
        has_final = duration_ns or self.add == BROADCAST or any(is_marked_final(*pair) for pair in here.reads)
        final = _final_reads(here, duration_ns) if has_final else []
        reads = final or [pair for pair in here.reads if pair[1].index > here.reads[-1][0].index]
        contents = [set(map(identity, ended.value or ())) for _, ended in reads]
        everywhere, anywhere = set.intersection(*contents), set.union(*contents)
        stats["stable"] += len(everywhere)
        acknowledged = {identity(begun.value): ended for begun, ended in here.acknowledged}
        for element, proof in known.items():
            if element in (everywhere if final else anywhere):
                continue
            begun, ended = next(
                pair for pair, has in zip(reads[::-1], contents[::-1], strict=True) if element not in has
            )
            if final and proof.index > reads[0][0].index:  # the order of the final reads proves nothing
                proof = acknowledged.get(element, ended)
            if proof.index < begun.index:
                how = "read" if proof.f == READ else "acknowledged"
                which = f"the final read of client {begun.client}" if len(final) > 1 else "the last read"
                message = f"{shown_identity(element)} was {how} before {which} began, and is missing from it"
                found.add("lost", message, proof, begun, ended)
            else:
                stats["never_read"] += 1


@dataclass(frozen=True, slots=True)
class EventualCounter:
    """Maelstrom's counters: a final read is the sum of all acknowledged additions and some indeterminate ones."""

    initial: Json = 0
    name = "eventual-counter"

    def check(self, evidence: Evidence) -> Verdict:
        found = Findings(self.name)
        stats: dict[str, Json] = {"final_reads": 0}
        for here in _by_key(evidence.history):
            certain, final = [begun for begun, _ in here.acknowledged], _final_reads(here, evidence.duration_ns)
            numbers = (*certain, *here.indeterminate, *(ended for _, ended in final if ended.value is not None))
            if odd := next((op for op in numbers if type(op.value) is not int), None):
                found.undecided.append(f"{odd.place}: a counter needs whole numbers, not {shown(odd.value)[:80]}")
                continue
            if not final:
                found.undecided.append("nothing to check: no read is marked as final or follows the last addition")
            total = self.initial + sum(op.value for op in certain)
            sums = SubsetSums().including([op.value for op in here.indeterminate])
            if sums.offsets is None:
                found.undecided.append(ONLY_BOUNDS)
            stats["final_reads"] += len(final)
            for begun, ended in final:
                if wrong := sums.violation("the final read is", ended.value or 0, total):
                    found.add(*wrong, begun, ended)
        if not stats["final_reads"] and not found.undecided:
            found.undecided.append("nothing to check: the history has no final read")
        return found.verdict(stats)


def _final_reads(here: _Operations, duration_ns: int) -> list[tuple[Op, Op]]:
    """Return the reads that show a key's final state, as (invocation, completion) pairs.

    These are the reads that have Jepsen's `final?` flag. If no read has it, each client's last read is used, provided
    that it began after all additions and after the fault phase, which lasted `duration_ns`. If these reads pause
    for a quiet period, only those after it count.
    """
    if marked := [pair for pair in here.reads if is_marked_final(*pair)]:
        return marked
    additions = [*here.indeterminate, *(ended for _, ended in here.acknowledged)]
    quiet = max((op.index for op in additions), default=-1)
    last_ns = max((op.time_ns for op in additions), default=NEVER)
    late = [
        pair for pair in here.reads if pair[0].index > quiet and (not duration_ns or pair[0].time_ns >= duration_ns)
    ]
    pauses = [at for at in range(1, len(late)) if late[at][0].time_ns - late[at - 1][1].time_ns >= QUIET_NS_MIN]
    if pauses and not duration_ns and late[0][0].time_ns < last_ns + QUIET_NS_MIN:
        late = late[pauses[0] :]
    return [*{begun.client: (begun, ended) for begun, ended in late}.values()]
