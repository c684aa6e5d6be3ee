"""The transaction checker, which tests whether a history is allowed by an isolation level.

Anomalies are those of Adya's thesis, under the names that Elle gives them (Kingsbury and Alvaro, VLDB 14(3), 2020). The
checker looks for cycles among the dependencies that the reads prove, and then searches for an order of the writes that
the reads leave open.

Invariant: an anomaly lists every transaction that its argument uses, and the reason for each edge. A transaction with
an unknown outcome counts as committed once one of its writes is read, at the levels that forbid aborted reads.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeAlias

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.budget import OutOfBudget, paused_gc
from seatrial.checkers.findings import LISTED_MAX
from seatrial.checkers.txn import levels
from seatrial.checkers.txn.cycles import cycles
from seatrial.checkers.txn.graph import KIND_NAMES, PROCESS, REALTIME, Dependencies, Edge
from seatrial.checkers.txn.levels import STRONGEST, forbids
from seatrial.checkers.txn.ops import (
    Find,
    MalformedTransaction,
    Transaction,
    Transactions,
    described,
    identity,
    shown,
    shown_identity,
    successive,
    transactions,
    written,
)
from seatrial.checkers.txn.version_orders import CASES_MAX, Refutation, VersionOrders, explain_order
from seatrial.checkers.txn.writes import TransactionObjects
from seatrial.history import History, Json

Objects: TypeAlias = TransactionObjects[Any]
_READABLE_MAX: Final = 8  # A cycle with more transactions than this is listed only if there is nothing shorter to show.


@dataclass(frozen=True, slots=True, kw_only=True)
class Transactional:
    """A checker of transactions on objects of one kind, at one isolation level."""

    name: str
    operations: frozenset[str]
    objects: Callable[[Transactions, Find], Objects]
    consistency: str = STRONGEST
    has_real_time: bool = True  # False if only the order within each session is known

    def check(self, evidence: Evidence) -> Verdict:
        verdict = partial(Verdict, checker=self.name)
        found = _Found(levels.canonical(self.consistency), evidence.history)
        try:
            with paused_gc():
                known = transactions(evidence.history, self.operations)
                found.examined = len(known.possible) + len(known.aborted)
                objects = self.objects(known, found.add)
                found.undecided += objects.undecided
                found.analyze(known.possible, objects, has_real_time=self.has_real_time)
            if not objects.reads:
                found.undecided.append("nothing to check: no transaction with a read committed")
        except MalformedTransaction as error:
            return verdict(validity=Validity.UNKNOWN, reason=str(error))
        except OutOfBudget as limit:
            found.undecided.append(str(limit))
        reason = "; ".join(found.undecided[:3]) or found.search_limit()
        validity = Validity.INVALID if found.shown else Validity.UNKNOWN if reason else Validity.VALID
        return verdict(
            validity=validity, anomalies=tuple(found.shown), reason=reason, stats=found.stats(), examined=found.examined
        )


class _Found:
    """The findings so far, which remain valid if time or memory runs out."""

    def __init__(self, consistency: str, history: History) -> None:
        self.shown: list[Anomaly] = []
        self.undecided: list[str] = []
        self.examined = 0
        self._consistency = consistency
        self._history = history
        self._counts: Counter[str] = Counter()
        self._blamed: dict[int, str] = {}  # the first violation of each transaction, by its invocation
        self._consequences = 0
        self._transactions = 0
        self._unproven: Mapping[str, Mapping[str, int]] = {}

    def add(
        self,
        name: str,
        message: str,
        involved: Sequence[Transaction],
        key: Json = None,
        argument: Mapping[str, Json] | None = None,
    ) -> None:
        self._count(name, message, involved)
        if not self._is_listed(name, self._counts[name]):
            return
        ops = sorted({index for one in involved for index in (one.begin, one.completion) if index is not None})
        detail: dict[str, Json] = {"known_as": levels.familiar_name(name), **(argument or {})}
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

    def _is_listed(self, name: str, count: int) -> bool:
        return count <= LISTED_MAX and forbids(self._consistency, name)

    def analyze(self, possible: Sequence[Transaction], objects: Objects, *, has_real_time: bool) -> None:
        self._transactions = len(possible)
        graph = Dependencies(len(possible))
        objects.connect(graph, has_real_time=has_real_time)
        for before, after in successive(possible):
            graph.add(before, after, PROCESS)
        if has_real_time:
            graph.add_times([(one.begin, one.end) for one in possible])
        tangled = graph.tangled()
        self._add_cycles(graph, tangled, possible, objects)
        suspects = [node for node in tangled if node < graph.count]
        # A fractured read also forms a cycle. If a cycle is already listed, only count the fractured read.
        objects.find_fractured_reads(suspects, self._count if self.shown else self.add)
        orders = VersionOrders(possible, objects.footprint, self._consistency, has_real_time)
        self._unproven = orders.unproven
        wanted, among = objects.to_search(suspects)
        wanted = [level for level in wanted if has_real_time or not levels.uses_real_time(level)]
        wanted += levels.implied(self._consistency).intersection(levels.PARTLY_CHECKED)
        for refutation in orders.refutations(wanted, [*self._counts], among):
            if self.shown:
                self._count(refutation.name, "", (possible[number] for number in refutation.members))
            else:
                self._add_refutation(refutation, orders)

    def _count(self, name: str, _message: str, involved: Iterable[Transaction], _key: Json = None) -> None:
        """Count an anomaly. If it shares a transaction with a violation of another name, it is the same defect."""
        self._counts[name] += 1
        if forbids(self._consistency, name):
            self._consequences += bool({self._blamed.setdefault(one.begin, name) for one in involved} - {name})

    def _add_cycles(
        self, graph: Dependencies, tangled: Sequence[int], possible: Sequence[Transaction], objects: Objects
    ) -> None:
        long: list[tuple[str, list[Edge]]] = []
        try:
            for name, cycle in cycles(
                graph, tangled, {n for n in tangled if n < graph.count and not possible[n].is_ok}
            ):
                if len(cycle) > _READABLE_MAX:
                    long.append((name, cycle))
                else:
                    self._add_cycle(name, cycle, possible, objects)
        finally:
            for name, cycle in long:
                if self.shown:
                    # A shorter cycle is already listed.
                    self._count(name, "", (possible[edge.source] for edge in cycle))
                else:
                    self._add_cycle(name, cycle, possible, objects)

    def _add_cycle(self, name: str, cycle: list[Edge], possible: Sequence[Transaction], objects: Objects) -> None:
        # Do not list a cycle that needs session order or real time if an earlier cycle of the same kind needs neither.
        plain = name.removesuffix(levels.PROCESS).removesuffix(levels.REALTIME)
        end = max(possible[edge.source].completion or possible[edge.source].begin for edge in cycle)
        has_simpler = plain != name and any(one.name == plain and one.ops[-1] <= end for one in self.shown)
        if has_simpler or not self._is_listed(name, self._counts[name] + 1):
            self._count(name, "", (possible[edge.source] for edge in cycle))
            return
        first = min(range(len(cycle)), key=lambda place: possible[cycle[place].source].begin)
        cycle = cycle[first:] + cycle[:first]
        names = {edge.source: f"T{place}" for place, edge in enumerate(cycle, 1)}
        edges = [
            _edge(names[edge.source], names[edge.target], edge.kind, _why(edge, names, possible, objects))
            for edge in cycle
        ]
        because = [*map(_sentence, edges)]
        message = "; ".join(because[:_READABLE_MAX])
        if len(because) > _READABLE_MAX:
            message += f"; and so on through {len(because)} transactions, back to T1"
        witnesses = sorted({number for edge in cycle for number in objects.witnesses(edge)} - names.keys())
        involved = [possible[number] for number in (*names, *witnesses)]
        argument: dict[str, Json] = {"because": because, "edges": edges}
        if name == "G-single" and _is_lost_update(involved):
            argument["known_as"] = levels.familiar_name("lost-update")
        self.add(name, message, involved, argument=argument)

    def _add_refutation(self, refutation: Refutation, orders: VersionOrders) -> None:
        names = {number: f"T{place}" for place, number in enumerate(refutation.members, 1)}
        because: list[str] = []
        cases: list[dict[str, Json]] = []
        for assumed, cycle in refutation.cases:
            condition = " and ".join(
                f"{names[link.source]} wrote {shown_identity(link.key)} before {names[link.target]}"
                for link in assumed
                if link.key is not None
            )
            edges = [_edge(names[one.source], names[one.target], one.kind, orders.explain(one, names)) for one in cycle]
            cases.append({"if": condition, "edges": edges})
            because += [f"If {condition}, there is this cycle:"] if condition else []
            because += map(_sentence, edges)
        because += ["Further cases are not listed"] if len(cases) == CASES_MAX else []
        argument = {"because": because, "edges": cases[-1]["edges"], "cases": cases}
        lead = "every order of the writes leads to a cycle. " if len(cases) > 1 else ""
        message = lead + "; ".join(because).replace(":; ", ": ")
        self.add(refutation.name, message, [orders.transactions[number] for number in names], argument=argument)

    def search_limit(self) -> str:
        """Return the reason for UNKNOWN if the search gave up at the level to check, and found no anomaly."""
        if self.shown or not self._has_gap(self._consistency):
            return ""
        return "the search for an order of the writes reached its limit; check a shorter history, or use list-append"

    def _is_unproven(self, level: str) -> bool:
        if (proof := levels.proved_by(level)) != level:
            return any(forbids(proof, name) for name in self._counts) or self._is_unproven(proof)
        return self._has_gap(level)

    def _has_gap(self, level: str) -> bool:
        gaps = levels.implied(level) & self._unproven.keys()
        if level.endswith("serializable"):  # A serial order satisfies all weaker levels too, so they need no search.
            return any(gap.endswith(("serializable", "repeatable-read")) for gap in gaps)
        return bool(gaps)

    def stats(self) -> dict[str, Json]:
        broken = levels.weakest_broken(tuple(self._counts))
        holding = () if self.undecided else levels.strongest_holding(tuple(self._counts))
        unproven = [one for one in (self._consistency, *holding) if self._is_unproven(one)]
        extra = {"searched": dict(self._unproven) if unproven else None, "consequences": self._consequences}
        return {
            "consistency": self._consistency,
            "transactions": self._transactions,
            "anomalies": dict(self._counts),
            "not": [*broken],
            "holds": [*holding],
            "unproven": [*dict.fromkeys(unproven)],
        } | {name: value for name, value in extra.items() if value}


def _edge(source: str, target: str, kind: int, why: str) -> dict[str, Json]:
    return {"from": source, "to": target, "kind": KIND_NAMES[kind], "why": why}


def _sentence(edge: Mapping[str, Json]) -> str:
    return f"{edge['from']} comes before {edge['to']}: {edge['why']}"


def _is_lost_update(involved: Sequence[Transaction]) -> bool:
    """Return whether the transactions of a cycle have exactly one key in common, and all of them write it."""
    used = set.intersection(*({identity(part[1]) for part in one.operations} for one in involved))
    return len(used) == 1 and all(used & {identity(key) for key, _ in written(one)} for one in involved)


def _row(name: str, one: Transaction) -> dict[str, Json]:
    return {
        "transaction": name,
        "op": one.begin,
        "completion": one.completion,
        "client": one.client,
        "value": described(one),
        "certain": one.is_ok,
    }


def _why(edge: Edge, names: dict[int, str], possible: Sequence[Transaction], objects: Objects) -> str:
    source, target = names[edge.source], names[edge.target]
    if edge.kind in (PROCESS, REALTIME):
        return explain_order(edge.kind, possible[edge.source], source, target)
    return objects.why(edge, source, target)
