"""Finds all stale reads of some registers, and the node that they have in common.

A checker proves only one violation for each key, which is too few to tell a faulty reader from a faulty writer.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from seatrial.checkers.txn.ops import identity
from seatrial.harness.output.explain.affected import Affected, AffectedOperations, Fate
from seatrial.harness.output.explain.patterns import OPERATIONS_MIN
from seatrial.history import History, OpType

SHARE_MIN: Final = 0.7  # of the affected operations, on one node
COINCIDENCE_MAX: Final = 0.04


class _Stale(NamedTuple):
    """A stale read, a write that it missed, and the write of the value that it returned, if it returned one."""

    read: Affected
    missed: Affected
    outdated: Affected | None


class _Register:
    """The acknowledged writes of one key. No value is written twice."""

    def __init__(self) -> None:
        self._by_value: dict[object, Affected] = {}
        self._newest: list[Affected] = []  # each write that began later than all that were acknowledged before it

    def add(self, write: Affected) -> None:
        self._by_value[write.written] = write
        if not self._newest or write.request.index > self._newest[-1].request.index:
            self._newest.append(write)

    def if_stale(self, read: Affected) -> _Stale | None:
        """A read is stale if another write lies wholly between the write of its value and itself."""
        count = bisect_left(self._newest, read.request.index, key=lambda write: write.response.index)
        if not count:
            return None
        missed = self._newest[count - 1]
        outdated = self._by_value.get(identity(read.response.value))
        is_replaced = outdated is not None and outdated.response.index < missed.request.index
        if not is_replaced and read.response.value is not None:
            return None
        read = replace(read, since_ns=missed.request.time_ns, newer_on=missed.node)
        return _Stale(read, replace(missed, until_ns=read.response.time_ns), outdated)


def common_node(anomaly: str, keys: Collection[str | None], history: History) -> AffectedOperations | None:
    """Return one node's stale reads, or its writes behind them, if it has more than its traffic explains."""
    operations = [
        Affected(request, response)
        for response, request in history.answered()
        if request is not None and request.key in keys and response.type is OpType.OK
    ]
    stale = list(_stale_reads(operations))
    # Repeated reads that miss the same write are not independent evidence.
    distinct_reads = {(one.read.node, one.missed.request.index): one.read for one in stale}.values()
    missed = {one.missed.request.index: one.missed for one in reversed(stale)}.values()
    outdated = {one.outdated.request.index: one.outdated for one in stale if one.outdated}.values()
    reads = [one for one in operations if one.request.f == "read"]
    writes = [one for one in operations if one.is_acknowledged_write]
    candidates = [
        (*_most_affected(distinct_reads, reads), Fate.STALE, [one.read for one in stale]),
        (*_most_affected(missed, writes), Fate.MISSED, list(missed)),
        (*_most_affected(outdated, writes), Fate.OUTDATED, list(outdated)),
    ]
    coincidence, node, symptom, affected = min(candidates, key=lambda candidate: candidate[0])
    if coincidence > COINCIDENCE_MAX:
        return None
    return AffectedOperations(
        anomaly, symptom, [one for one in affected if one.node == node], len(affected), is_counted=True
    )


def _stale_reads(operations: Sequence[Affected]) -> Iterator[_Stale]:
    registers: dict[str | None, _Register] = defaultdict(_Register)
    for one in operations:
        register = registers[one.request.key]
        if one.request.f in ("write", "cas"):
            register.add(one)
        elif one.request.f == "read" and (stale := register.if_stale(one)):
            yield stale


def _most_affected(affected: Collection[Affected], every: Sequence[Affected]) -> tuple[float, int | None]:
    """Return a bound on the probability that the most affected node has its share by chance, and that node."""
    if not affected:
        return 1.0, None
    node, count = Counter(one.node for one in affected).most_common(1)[0]
    share = count / len(affected)
    usual = sum(one.node == node for one in every) / len(every)
    if node is None or count < OPERATIONS_MIN or share < SHARE_MIN or share <= usual:
        return 1.0, None
    divergence = share * math.log(share / usual)  # for Chernoff's bound
    if share < 1:
        divergence += (1 - share) * math.log((1 - share) / (1 - usual))
    return math.exp(-len(affected) * divergence), node
