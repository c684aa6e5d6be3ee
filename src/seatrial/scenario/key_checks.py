"""The final reads of the keys that a test has written through `cluster.kv`, and the check of their history.

Invariant: a key is checked from its first write or deletion, unless the test has declared it unchecked. Any other key
may have values that are missing from the history. After a loss that the system declares, each key begins again.
"""

from __future__ import annotations

import asyncio
import math
from dataclasses import replace
from itertools import pairwise
from typing import Final

from seatrial.checkers.base import Validity, Verdict
from seatrial.checkers.durability import QUIET_NS_MIN
from seatrial.checkers.weak_registers import Convergence
from seatrial.history import History, Op, OpType
from seatrial.lifetimes.cancellation import finish_all
from seatrial.scenario.checking import judge, unknown
from seatrial.scenario.cluster import ScenarioCluster

FINAL_READERS: Final = 8
KEYS_LISTED: Final = 5


def checked_history(
    cluster: ScenarioCluster, since_ns: float = 0, until_ns: float = math.inf, key: str | None = None
) -> History:
    """Return the checked operations that began in this period, on one key or on all."""
    own = set(filter(cluster.records.is_checked, cluster.kv.keys if key is None else [key]))
    written: set[str] = set()
    invoked: set[int] = set()  # the clients whose current operation is checked
    indexes: set[int] = set()
    for op in cluster.records.history:
        if op.key not in own or (op.type is OpType.INVOKE and not since_ns <= op.time_ns < until_ns):
            continue
        if op.type is OpType.INVOKE and _needs_no_earlier_value(op):
            written.add(op.key)
        if op.type is OpType.INVOKE and op.key in written:
            invoked.add(op.client)
        if op.client in invoked:
            indexes.add(op.index)
        if op.type is not OpType.INVOKE:
            invoked.discard(op.client)
    return cluster.records.history.select(lambda op: op.index in indexes)


def _needs_no_earlier_value(op: Op) -> bool:
    return op.f in ("write", "delete") or (op.f == "cas" and op.value[0] is None)


async def read_keys_back(cluster: ScenarioCluster, timeout_s: float) -> None:
    """Read each checked key once more, which exposes a lost write. Raises OperationError."""
    history = checked_history(cluster, max(cluster._declared_losses(), default=0))
    is_linearizable = cluster.kv._is_linearizable
    keys = iter(dict.fromkeys(op.key for op in history if op.key is not None))
    if len(history) and not is_linearizable:
        await asyncio.sleep(QUIET_NS_MIN / 1e9)  # An earlier read would not count as final.
    began = asyncio.get_running_loop().time()

    async def read() -> None:
        for key in keys:
            if is_linearizable:
                await cluster.kv.get(key, timeout=timeout_s)
            else:
                await cluster.kv._read_until_replicas_agree(key, began, timeout_s)

    await finish_all(read() for _ in range(FINAL_READERS))


def verdicts_of_keys(cluster: ScenarioCluster) -> list[Verdict]:
    """Check that the operations on the checked keys are linearizable, or converge if the system promises less."""
    starts_ns = [0, *cluster._declared_losses()]
    verdicts = _check(cluster, checked_history(cluster, starts_ns[-1]))
    # These parts have no final reads of their own, or had them before a later write. Only their violations count.
    parts = [checked_history(cluster, *period) for period in pairwise(starts_ns)]
    for key, time_ns in cluster.kv._settled:
        parts.append(checked_history(cluster, max(start for start in starts_ns if start <= time_ns), time_ns, key))
    verdicts += [verdict for part in parts for verdict in _check(cluster, part) if verdict.validity is Validity.INVALID]
    for key, error in cluster.kv._hidden.items():
        if cluster.records.is_checked(key):
            reason = (
                f"the key {key} could not be read after a fault ({error}), and a write has then replaced its value; "
                "if that is intended, declare the key as unchecked"
            )
            verdicts.append(unknown(reason))
    return verdicts


def _check(cluster: ScenarioCluster, history: History) -> list[Verdict]:
    if not any(op.type is OpType.OK for op in history):
        return []
    evidence = replace(cluster.records.evidence(cluster.nodes, ()), history=history)
    checker = "linearizability" if cluster.kv._is_linearizable else Convergence()
    return judge(evidence, [checker], driver=cluster.driver, hosts=())


def warnings_of_keys(cluster: ScenarioCluster) -> list[str]:
    checked = {op.key for op in checked_history(cluster)}
    others = [key for key in cluster.kv.keys if key not in checked]
    more = f" and {len(others) - KEYS_LISTED} more" if others[KEYS_LISTED:] else ""
    listed = f"{', '.join(others[:KEYS_LISTED])}{more}"
    return [f"keys that were only read, or declared as unchecked, were not checked: {listed}"] if others else []
