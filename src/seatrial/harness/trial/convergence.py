"""Waits until the replicas of a healed cluster have the same state, so that the checkers can compare them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Final

from seatrial.checkers.base import Verdict
from seatrial.harness.cluster.status import StatusByNode, disagreement

PAUSE_S: Final = 0.2
PAUSE_S_MIN: Final = 0.05
PAUSE_S_MAX: Final = 0.8
# Digests are taken one after the other. At one applied index, a difference that is seen this often is real.
DIFFERENCES_MAX: Final = 3
AFTER_A_WAIT: Final = ("diverged", "replica-stuck")  # the anomalies that a longer wait might have avoided


@dataclass(frozen=True, slots=True)
class Difference:
    """The way in which replicas differ. `in_state` is false if they have not even agreed on a leader and an index."""

    text: str
    in_state: bool


async def converged(ask: Callable[[], Awaitable[StatusByNode]], timeout: float) -> Difference | None:
    """Poll until all replicas report the same applied index and digest. Return None, or the last difference seen.

    `ask` returns the nodes' statuses with their digests. It is called at least once.
    """
    loop = asyncio.get_running_loop()
    began = loop.time()
    deadline = began + timeout
    lasting = 0
    while True:
        statuses = await ask()
        difference = difference_of(statuses)
        is_indexed = all(status.last_applied is not None for each in statuses.values() for status in each)
        lasting = lasting + 1 if difference is not None and difference.in_state and is_indexed else 0
        if difference is None or lasting >= DIFFERENCES_MAX or loop.time() >= deadline:
            return difference
        backoff_s = min(max((loop.time() - began) / 3, PAUSE_S_MIN), PAUSE_S_MAX)
        await asyncio.sleep(PAUSE_S if lasting else backoff_s)


def difference_of(statuses: StatusByNode) -> Difference | None:
    """Return how the replicas differ in these statuses, or None if they do not."""
    if (reason := disagreement(statuses, statuses.keys())) is not None:
        return Difference(reason, in_state=False)
    digests: dict[str, dict[int, str]] = {}
    for status in (status for each in statuses.values() for status in each):
        if status.digest is not None:
            digests.setdefault(status.group, {})[status.node] = status.digest
    different = (f"group {name}: {each}" for name, each in digests.items() if len(set(each.values())) > 1)
    return next((Difference(text, in_state=True) for text in different), None)


def with_wait_named(verdict: Verdict, timeout: float, advice: str) -> Verdict:
    """Add the length of the wait for convergence, and the `advice` on raising it, to the anomalies that rest on it."""
    remark = f" (the wait was {timeout:g} s: {advice})"
    anomalies = [
        replace(anomaly, message=anomaly.message + remark) if anomaly.name in AFTER_A_WAIT else anomaly
        for anomaly in verdict.anomalies
    ]
    return replace(verdict, anomalies=tuple(anomalies))
