"""Checkers of Jepsen workloads whose guarantee is an invariant of the responses: bank, unique IDs and others."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise, product
from typing import Final

from seatrial.checkers.base import Evidence, Verdict
from seatrial.checkers.findings import Findings, successes
from seatrial.checkers.txn.ops import (
    READ,
    Identity,
    MalformedTransaction,
    identity,
    shown,
    shown_identity,
    transactions,
    value_of,
    written,
)
from seatrial.history import History, Json, Op, OpType

BANK_OPERATIONS: Final = frozenset({"transfer", "read"})
GENERATE: Final = "generate"


def _responses(history: History, f: str) -> Iterator[Op]:
    return (op for op in history if op.f == f and op.type is OpType.OK)


@dataclass(frozen=True, slots=True)
class Bank:
    """Transfers between accounts: every read of all balances has the same total.

    `initial` is that total, or the opening balance of each account. Without it, the most common total is expected.
    """

    initial: Json = None
    overdrafts: bool = False
    name = "bank"

    def check(self, evidence: Evidence) -> Verdict:
        found = Findings(self.name)
        reads: list[tuple[Op, dict[str, Json]]] = []
        for op in _responses(evidence.history, "read"):
            balances = _balances(op.value)
            if balances is None:
                found.undecided.append(f"{op.place}: a read returns {{account: balance}}, not {shown(op.value)[:80]}")
            elif None in balances.values():
                account = next(account for account, balance in balances.items() if balance is None)
                found.add("nil-balance", f"account {account} has no balance", op)
            else:
                reads.append((op, balances))
        totals = Counter((op.key, sum(balances.values())) for op, balances in reads)
        usual = {key: total for (key, total), _ in reversed(totals.most_common())}
        opening = self.initial if isinstance(self.initial, dict) else None
        given = sum(opening.values()) if opening else self.initial
        for op, balances in reads:
            total, expected = sum(balances.values()), usual[op.key] if given is None else given
            if opening and (strange := sorted(balances.keys() - opening.keys())):
                found.add("unexpected-account", f"account {strange[0]} was read but never opened", op)
            elif total != expected:
                source = "most reads have" if given is None else "the accounts began with"
                found.add("wrong-total", f"the balances add up to {total:,}, but {source} {expected:,}", op)
            elif not self.overdrafts and min(balances.values(), default=0) < 0:
                account = min(balances, key=balances.__getitem__)
                found.add("negative-balance", f"account {account} has the balance {balances[account]:,}", op)
        if not any(balances for _, balances in reads):
            found.undecided.append("nothing to check: no read returned balances")
        elif given is None and len(reads) == len(usual):
            found.undecided.append("a single read has no total to compare with: pass the total to --initial")
        return found.verdict({"reads": len(reads)})


def _balances(value: Json) -> dict[str, Json] | None:
    """Return the balances in a map, a list of pairs or a list of numbers, or None for any other value."""
    if type(value) is list:
        is_pairs = all(type(one) is list and len(one) == 2 for one in value)
        value = {str(account): balance for account, balance in (value if is_pairs else enumerate(value))}
    if type(value) is dict and all(type(one) in (int, float, type(None)) for one in value.values()):
        return value
    return None


class UniqueIds:
    """No two acknowledged `generate` operations return the same value."""

    name = "unique-ids"

    def check(self, evidence: Evidence) -> Verdict:
        found = Findings(self.name)
        first: dict[tuple[str | None, Identity], Op] = {}
        for op in _responses(evidence.history, GENERATE):
            if (other := first.setdefault((op.key, identity(op.value)), op)) is not op:
                found.add("duplicated", f"the ID {shown(op.value)} was returned more than once", other, op)
            elif op.value is None:
                found.undecided.append(f"{op.place}: generate was acknowledged without an ID")
        if not first:
            found.undecided.append("nothing to check: no ID was generated")
        return found.verdict({"distinct": len(first)})


class Comments:
    """Checks that inserts become visible in real-time order.

    Each write inserts one element. A read that contains an element must also contain all that were written before it.
    """

    name = "comments"

    def check(self, evidence: Evidence) -> Verdict:
        found, history = Findings(self.name), evidence.history
        begun = {identity(op.value): op for op in history if op.f == "write" and op.type is OpType.INVOKE}
        writes = ((ended, identity(op.value)) for op, ended in successes(history, "write"))
        acknowledged = sorted(writes, key=lambda pair: pair[0].index)
        reads = 0
        for read in _responses(history, "read"):
            if type(read.value) not in (list, type(None)):
                found.undecided.append(f"{read.place}: a read must return a list, not {shown(read.value)[:80]}")
                continue
            reads += 1
            seen = set(map(identity, read.value or ()))
            latest = max((begun[one] for one in seen & begun.keys()), key=lambda op: op.index, default=None)
            missed = next(((ended, one) for ended, one in acknowledged if one not in seen), None)
            if latest is not None and missed is not None and missed[0].index < latest.index:
                message = (
                    f"a read contains {shown(latest.value)} but not {shown_identity(missed[1])}, which was "
                    "acknowledged before that write began"
                )
                found.add("causal-reverse", message, missed[0], latest, read)
        if not reads:
            found.undecided.append("nothing to check: no read succeeded")
        return found.verdict({"reads": reads})


class Sequential:
    """A checker for Jepsen's `sequential` workload: a read that sees an insert also sees all earlier inserts.

    One client inserts rows (subkeys) in order. A read lists them newest first, with null for each missing one. A null
    after a subkey is therefore a violation.
    """

    name = "sequential"

    def check(self, evidence: Evidence) -> Verdict:
        found, reads = Findings(self.name), 0
        for read in _responses(evidence.history, "read"):
            subkeys = read.value
            if type(subkeys) is list and len(subkeys) == 2 and type(subkeys[1]) is list:
                subkeys = subkeys[1]  # The value is [key, subkeys].
            if type(subkeys) is not list:
                found.undecided.append(f"{read.place}: a read must return a list, not {shown(read.value)[:80]}")
                continue
            reads += 1
            for later, earlier in pairwise(subkeys):
                if later is not None and earlier is None:
                    found.add("missing-predecessor", f"a read saw {shown(later)} but not the insert before it", read)
                    break
        if not reads:
            found.undecided.append("nothing to check: no read succeeded")
        return found.verdict({"reads": reads})


class LongFork:
    """Each key is written once, and no two reads observe two writes in opposite orders."""

    name = "long-fork"

    def check(self, evidence: Evidence) -> Verdict:
        found, history = Findings(self.name), evidence.history
        try:
            possible = transactions(history, (READ, "w")).possible
        except MalformedTransaction as error:
            found.undecided.append(str(error))
            return found.verdict({})
        writes = Counter(identity(key) for one in possible for key, _ in written(one))
        twice = [key for key, count in writes.items() if count > 1]
        found.undecided += [f"{shown_identity(key)} was written more than once" for key in twice]
        # (a key that a read saw, a key that it missed) -> that read
        witnesses: dict[tuple[Identity, Identity], Op] = {}
        reads = 0
        for one in possible:
            if one.end is None or any(part[0] != READ for part in one.operations):
                continue
            reads += 1
            values = {key: value_of(part) for part in one.operations if writes[key := identity(part[1])] < 2}
            seen = [key for key, value in values.items() if value is not None]
            for key, missed in product(seen, [key for key, value in values.items() if value is None]):
                if (key, missed) not in witnesses and (other := witnesses.get((missed, key))):
                    a, b = shown_identity(missed), shown_identity(key)
                    message = f"one read saw the write to {a} but not to {b}, and another saw {b} but not {a}"
                    found.add("long-fork", message, other, history[one.end])
                witnesses.setdefault((key, missed), history[one.end])
        if not reads:
            found.undecided.append("nothing to check: no read-only transaction completed")
        return found.verdict({"reads": reads})
