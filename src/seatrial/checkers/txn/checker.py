"""The checker of transactions: is there an order of them, as strict as a consistency level asks, that explains every
answer?

Anomalies are those of Adya's thesis under the names that Elle gives them (Kingsbury and Alvaro, VLDB 14(3), 2020).

Rule: an anomaly is told with the transactions that show it, and with the reason why each must come before the next.
What nobody answered may have happened or not: it counts once somebody saw its effect.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.budget import OutOfBudget
from seatrial.checkers.txn.cycles import cycles
from seatrial.checkers.txn.graph import PROCESS, REALTIME, Dependencies, Edge
from seatrial.checkers.txn.levels import STRONGEST, forbids, weakest_broken
from seatrial.checkers.txn.ops import (
    Find,
    MalformedTransaction,
    Transaction,
    Transactions,
    described,
    shown,
    transactions,
)
from seatrial.history import History, Json

_SHOWN_MAX: Final = 5  # anomalies of one name; the rest are only counted
_READABLE_MAX: Final = 8  # transactions of a cycle


class Objects(Protocol):
    """What the transactions worked on, and what it says about their order."""

    undecided: list[str]
    reads: int

    def connect(self, graph: Dependencies) -> None: ...

    def why(self, edge: Edge, source: str, target: str) -> str: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Transactional:
    """Transactions on objects of one kind, judged at a consistency level."""

    name: str
    operations: frozenset[str]
    objects: Callable[[Transactions, Find], Objects]
    consistency: str = STRONGEST

    def check(self, evidence: Evidence) -> Verdict:
        verdict = partial(Verdict, checker=self.name)
        found = _Found(self.consistency, evidence.history)
        try:
            known = transactions(evidence.history, self.operations)
            objects = self.objects(known, found.add)
            found.undecided += objects.undecided
            found.look_for_cycles(known.possible, objects)
            if not objects.reads:
                found.undecided.append("nothing to check: no transaction that read anything was answered")
        except MalformedTransaction as error:
            return verdict(validity=Validity.UNKNOWN, reason=str(error))
        except OutOfBudget as limit:
            found.undecided.append(str(limit))
        reason = "; ".join(found.undecided[:3])
        validity = Validity.INVALID if found.shown else Validity.UNKNOWN if reason else Validity.VALID
        return verdict(validity=validity, anomalies=tuple(found.shown), reason=reason, stats=found.stats())


class _Found:
    """What is known so far: it stands whenever time or memory runs out."""

    def __init__(self, consistency: str, history: History) -> None:
        self.shown: list[Anomaly] = []
        self.undecided: list[str] = []
        self._consistency = consistency
        self._history = history
        self._counts: Counter[str] = Counter()
        self._transactions = 0

    def add(
        self,
        name: str,
        message: str,
        involved: Sequence[Transaction],
        key: Json = None,
        because: Sequence[str] = (),
    ) -> None:
        self._counts[name] += 1
        if self._counts[name] > _SHOWN_MAX or not forbids(self._consistency, name):
            return
        ops = sorted(index for one in involved for index in (one.begin, one.completion) if index is not None)
        detail: dict[str, Json] = {"because": [*because]} if because else {}
        detail["core"] = [_row(f"T{place}", one) for place, one in enumerate(involved, 1)]
        self.shown.append(
            Anomaly(
                name=name,
                message=message,
                ops=tuple(ops),
                key=None if key is None else key if isinstance(key, str) else shown(key),
                time_ns=self._history[ops[-1]].time_ns,
                detail=detail,
            )
        )

    def look_for_cycles(self, possible: Sequence[Transaction], objects: Objects) -> None:
        self._transactions = len(possible)
        graph = Dependencies(len(possible))
        objects.connect(graph)
        for before, after in _successive(possible):
            graph.add(before, after, PROCESS)
        graph.add_times([(one.begin, one.end) for one in possible])
        long: list[tuple[str, list[Edge]]] = []
        try:
            for name, cycle in cycles(graph):
                if len(cycle) > _READABLE_MAX:
                    long.append((name, cycle))
                else:
                    self._add_cycle(name, cycle, possible, objects)
        finally:
            for name, cycle in long:
                if self.shown:
                    self._counts[name] += 1  # what is shown says it in fewer words
                else:
                    self._add_cycle(name, cycle, possible, objects)

    def _add_cycle(self, name: str, cycle: list[Edge], possible: Sequence[Transaction], objects: Objects) -> None:
        first = min(range(len(cycle)), key=lambda place: possible[cycle[place].source].begin)
        cycle = cycle[first:] + cycle[:first]
        names = {edge.source: f"T{place}" for place, edge in enumerate(cycle, 1)}
        because = [
            f"{names[edge.source]} comes before {names[edge.target]}: {_why(edge, names, possible, objects)}"
            for edge in cycle
        ]
        message = "; ".join(because[:_READABLE_MAX])
        if len(because) > _READABLE_MAX:
            message += f"; and so on through {len(because)} transactions, back to T1"
        self.add(name, message, [possible[edge.source] for edge in cycle], because=because)

    def stats(self) -> dict[str, Json]:
        return {
            "consistency": self._consistency,
            "transactions": self._transactions,
            "anomalies": dict(self._counts),
            "not": [*weakest_broken(tuple(self._counts))],
        }


def _row(name: str, one: Transaction) -> dict[str, Json]:
    return {
        "transaction": name,
        "op": one.begin,
        "completion": one.completion,
        "client": one.client,
        "value": described(one),
        "certain": one.is_ok,
    }


def _successive(possible: Sequence[Transaction]) -> Iterator[tuple[int, int]]:
    """Each client's transactions, one after the other; after one that nobody answered, none surely follows."""
    latest: dict[int, int] = {}
    for number, one in enumerate(possible):
        before = latest.get(one.client)
        if before is not None and (end := possible[before].end) is not None and end < one.begin:
            yield before, number
        if one.is_ok:
            latest[one.client] = number


def _why(edge: Edge, names: dict[int, str], possible: Sequence[Transaction], objects: Objects) -> str:
    source, target = names[edge.source], names[edge.target]
    if edge.kind == PROCESS:
        return f"client {possible[edge.source].client} ran one after the other"
    if edge.kind == REALTIME:
        return f"{source} had ended when {target} began"
    return objects.why(edge, source, target)
