"""Waits until the replicas of a healed cluster have the same state, so that the checkers can compare them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from itertools import chain
from typing import Final

from seatrial.harness.cluster.consensus import Consensus
from seatrial.harness.cluster.status import NodeStatus, StatusByNode, WitnessStatus

PAUSE_S: Final = 0.2
PAUSE_S_MIN: Final = 0.05
PAUSE_S_MAX: Final = 0.8
# Digests are taken one after the other. At one applied index, a difference that is seen this often is real.
DIFFERENCES_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class Difference:
    """The way in which replicas differ. `in_state` is false if they have not even agreed on a leader and an index.

    `is_proven` is true if their states differ at one applied index, which no longer wait could change.
    """

    text: str
    in_state: bool
    is_proven: bool = False


async def converged(
    ask: Callable[[], Awaitable[StatusByNode]],
    timeout: float,
    *,
    requests_follow: bool = True,
    expects_digests: bool = False,
) -> Difference | None:
    """Poll until all replicas report the same applied index and digest. Return None, or the last difference seen.

    `ask` returns the nodes' statuses, and is called at least once. For `requests_follow`, see `Consensus`.

    A replica has no digest while background work moves its index. With `expects_digests`, the wait therefore continues
    until all have one or their indexes are at rest. After half the timeout, equal indexes suffice, so that the last
    statuses of a system that never rests agree. If it ends without digests, the replicas do not count as different.
    """
    loop = asyncio.get_running_loop()
    began = loop.time()
    deadline = began + timeout
    lasting = 0
    consensus = Consensus(requests_follow=requests_follow)
    agreed_on: dict[str, object] | None = None  # the indexes at which the replicas last agreed without digests
    while True:
        statuses = await ask()
        reason = consensus.disagreement(statuses, statuses.keys())
        difference = Difference(reason, in_state=False) if reason else _difference_in_state(statuses)
        is_indexed = all(status.last_applied is not None for status in _replicas_in(statuses))
        lasting = lasting + 1 if difference is not None and difference.in_state and is_indexed else 0
        if difference is None:
            before, agreed_on = agreed_on, newest_states(statuses)
            waits_for_digests = expects_digests and loop.time() < began + timeout / 2
            if not waits_for_digests or _all_have_digests(statuses) or agreed_on == before:
                return None
        if lasting >= DIFFERENCES_MAX or loop.time() >= deadline:
            states_differ = difference is not None and difference.in_state
            return difference if states_differ or agreed_on is None else None
        backoff_s = min(max((loop.time() - began) / 3, PAUSE_S_MIN), PAUSE_S_MAX)
        await asyncio.sleep(PAUSE_S if lasting else backoff_s)


def _all_have_digests(statuses: StatusByNode) -> bool:
    return all(status.digest is not None for status in _replicas_in(statuses))


def _replicas_in(statuses: StatusByNode) -> list[NodeStatus]:
    return [status for status in chain.from_iterable(statuses.values()) if not isinstance(status, WitnessStatus)]


def _difference_in_state(statuses: StatusByNode) -> Difference | None:
    """Return how replicas at the same applied index differ, or None if they do not."""
    digests: dict[tuple[str, int | None], dict[int, str]] = {}
    for node_statuses in statuses.values():
        for status in node_statuses:
            if status.digest is not None:
                digest_by_node = digests.setdefault((status.group, status.last_applied), {})
                digest_by_node[status.node] = status.digest
    for (group, index), by_node in digests.items():
        if len(set(by_node.values())) > 1:
            return Difference(f"group {group}: {by_node}", in_state=True, is_proven=index is not None)
    return None


def have_unequal_indexes(statuses: StatusByNode) -> bool:
    """Return whether two replicas of one group report different applied indexes."""
    replicas = [status for of_node in statuses.values() for status in of_node if status.last_applied is not None]
    positions = {(replica.group, replica.last_applied) for replica in replicas}
    return len(positions) > len({replica.group for replica in replicas})


def newest_states(statuses: StatusByNode) -> dict[str, object]:
    """Return for each group a value that changes with every write: its highest applied index, or else its digests."""
    replicas_by_group: dict[str, list[NodeStatus]] = {}
    for status in chain.from_iterable(statuses.values()):
        replicas_by_group.setdefault(status.group, []).append(status)
    states: dict[str, object] = {}
    for group, replicas in replicas_by_group.items():
        indexes = [replica.last_applied for replica in replicas if replica.last_applied is not None]
        states[group] = max(indexes) if indexes else {replica.digest for replica in replicas}
    return states
