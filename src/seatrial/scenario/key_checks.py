"""The final reads of the keys that a test has written through `cluster.kv`, and the check of their history.

Invariant: a key is checked from its first write or deletion, unless the test has declared it unchecked. Any other key
may have values that are missing from the history.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Final

from seatrial.checkers.base import Validity, Verdict
from seatrial.checkers.durability import QUIET_NS_MIN
from seatrial.checkers.weak_registers import LINEARIZABLE, Convergence
from seatrial.harness.scripted.run_records import recorded
from seatrial.harness.scripted.waiting import PAUSE_S_MAX
from seatrial.harness.trial.settings.resolver import register_level_of
from seatrial.harness.workloads.base import AGREEMENT_S
from seatrial.history import History, Json, Op, OpType
from seatrial.lifetimes.cancellation import finish_all
from seatrial.scenario.checking import judge
from seatrial.scenario.cluster import ScenarioCluster

FINAL_READERS: Final = 8
KEYS_LISTED: Final = 5


def checked_history(cluster: ScenarioCluster) -> History:
    own = set(filter(cluster.records.is_checked, cluster.kv.keys))
    written: set[str] = set()
    invoked: set[int] = set()  # the clients whose current operation is checked
    indexes: set[int] = set()
    for op in cluster.records.history:
        if op.key not in own:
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


def _is_linearizable(cluster: ScenarioCluster) -> bool:
    return register_level_of(cluster.driver) in (None, LINEARIZABLE)


async def read_keys_back(cluster: ScenarioCluster, timeout_s: float) -> None:
    """Read each checked key once more, which exposes a lost write. Raises OperationError."""
    history, is_linearizable = checked_history(cluster), _is_linearizable(cluster)
    last_written = {op.key: op.value for op in history if op.type is OpType.OK and op.f in ("write", "delete")}
    keys = iter(dict.fromkeys(op.key for op in history if op.key is not None))
    if len(history) and not is_linearizable:
        await asyncio.sleep(QUIET_NS_MIN / 1e9)  # An earlier read would not count as final.
    began = asyncio.get_running_loop().time()

    async def read() -> None:
        for key in keys:
            if is_linearizable:
                await cluster.kv.get(key, timeout=timeout_s)
            else:
                await _read_until_replicas_agree(cluster, key, last_written.get(key), began, timeout_s)

    await finish_all(read() for _ in range(FINAL_READERS))


async def _read_until_replicas_agree(
    cluster: ScenarioCluster, key: str, last_written: Json, began: float, timeout_s: float
) -> None:
    """Read a key from each node until all have the same value, or the time is over. The checker judges that."""
    while True:
        waited_s = asyncio.get_running_loop().time() - began
        values = [recorded(await cluster.kv.get(key, via=node, timeout=timeout_s)) for node in cluster.running()]
        do_agree = all(value == values[0] for value in values)
        # An earlier write may rightly win, but the replicas may also all still wait for the last one.
        if (do_agree and (last_written in values or waited_s >= AGREEMENT_S)) or waited_s >= timeout_s:
            return
        await asyncio.sleep(PAUSE_S_MAX)


def verdicts_of_keys(cluster: ScenarioCluster) -> list[Verdict]:
    """Check that the operations on the checked keys are linearizable, or converge if the system promises less."""
    history = checked_history(cluster)
    if not any(op.type is OpType.OK for op in history):
        return []
    evidence = replace(cluster.records.evidence(cluster.nodes, ()), history=history)
    checker = "linearizability" if _is_linearizable(cluster) else Convergence()
    verdicts = judge(evidence, [checker], driver=cluster.driver, hosts=())
    for key, error in cluster.kv._hidden.items():
        if cluster.records.is_checked(key):
            reason = (
                f"the key {key} could not be read after a fault ({error}), and a write has then replaced its value; "
                "if that is intended, declare the key as unchecked"
            )
            verdicts.append(Verdict(checker="test", validity=Validity.UNKNOWN, reason=reason))
    return verdicts


def warnings_of_keys(cluster: ScenarioCluster) -> list[str]:
    checked = {op.key for op in checked_history(cluster)}
    others = [key for key in cluster.kv.keys if key not in checked]
    more = f" and {len(others) - KEYS_LISTED} more" if others[KEYS_LISTED:] else ""
    listed = f"{', '.join(others[:KEYS_LISTED])}{more}"
    return [f"keys that were only read, or declared as unchecked, were not checked: {listed}"] if others else []
