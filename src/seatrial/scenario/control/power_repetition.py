"""Repeats a test's last write and its power failure on a second cluster, whose writes are tracked from the start.

Tracking can harm a sound node: a signal may interrupt its file calls, it is slower, and it cannot gain privileges. So a
test's own cluster is tracked only on request. Otherwise the fault `power-failure` begins to track at its injection, and
cannot lose the write just before that. The repetition shows whether that write would have survived.

Invariant: a repetition fails a test only if it has omitted nothing that could have synced the write, and only with an
anomaly or an obstacle that the tracking has not caused. Otherwise the verdict has a notice, which a library shows even
though the test passes.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, cast

from seatrial.checkers.base import Validity
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.machine_faults import WRITTEN_BACK_S
from seatrial.harness.cluster.status import majority_of
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.interruptions import Interruption
from seatrial.harness.environments.local.linux.signal_handlers import interrupting_signals
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.history import Json, Op
from seatrial.lifetimes.cancellation import finish_all, run_shielded
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.control.active_faults import HOW_TO_TRACK, ActiveFaults, UntrackedPowerFailure
from seatrial.scenario.control.data_reach import acknowledged_writes
from seatrial.scenario.control.keys import Keys
from seatrial.scenario.control.topics import Topics
from seatrial.scenario.control.traffics import Traffics
from seatrial.scenario.control.verification import Verification

TOPIC: Final = "repetition"
EXIT_POLL_S: Final = 0.1
REPEATED: Final = "a power failure and the write just before it were repeated on a second cluster, which tracks writes"
LOST: Final = f"The test's own cluster has passed, but {REPEATED}. The rest is about that cluster."
WAYS_OUT: Final = (
    f"To lose the write in the test's own cluster, {HOW_TO_TRACK}. If the system may lose it, remove power-failure "
    "from survives_on_all_nodes."
)
SURVIVED: Final = f"{REPEATED}, and the write has survived; to need no second cluster, {HOW_TO_TRACK}"
NOT_TRACKED: Final = f"a power failure could not lose the writes from before its injection; for that, {HOW_TO_TRACK}"
INTERRUPTED: Final = "the nodes catch a signal without SA_RESTART, which may have interrupted a tracked file call"


@dataclass(frozen=True, slots=True)
class Repetition:
    """A write and the power failure after it. Repetitions that hit the same nodes are equal."""

    targets: tuple[int, ...]
    bystanders: tuple[int, ...]
    write: Op = field(compare=False)
    pause_s: float = field(compare=False)  # between the write's acknowledgement and the fault


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a repetition. Without a failure or a hindrance, no write was lost."""

    failure: dict[str, Any] | None = None  # the response of `POST /verify` on the second cluster
    hindrance: str = ""  # why the repetition has shown nothing


def plan_for(
    failure: UntrackedPowerFailure, cluster: ScenarioCluster, keys: Keys, *, own_client: bool
) -> Repetition | Outcome:
    """Return the repetition of a power failure, or its outcome if it needs none or none would be faithful."""
    if own_client:  # It may have written, or have told the nodes to sync.
        return Outcome(hindrance="the test may have sent requests of its own")
    earlier = [write for write in acknowledged_writes(cluster) if write.time_ns <= failure.began_ns]
    if not earlier:
        return Outcome()
    last = earlier[-1]
    pause_s = (failure.began_ns - last.time_ns) / 1e9
    if pause_s >= failure.written_back_s:
        return Outcome()
    if last.f not in ("write", "append") or last.key is None or keys.is_unchecked(last.key):
        return Outcome(hindrance="the last write was not that of a checked key or a record")
    between = [event for event in cluster.records.faults if last.time_ns < event.time_ns < failure.began_ns]
    if any(event.has(Trait.STOPS_PROCESS) and set(event.targets) & set(failure.targets) for event in between):
        return Outcome(hindrance="one of its targets was restarted after the last write")
    return Repetition(failure.targets, failure.bystanders, last, pause_s)


class PowerRepetitions:
    """The repetitions for one test. `start` runs a second cluster, and the other arguments are for its report."""

    def __init__(
        self,
        start: Callable[[], AbstractAsyncContextManager[ScenarioCluster]],
        *,
        runs: Path,
        about: Mapping[str, Json],
        test: str,
    ) -> None:
        self._start = start
        self._runs, self._about, self._test = runs, about, test
        self._outcomes: dict[Repetition, Outcome] = {}

    async def amend(
        self, verdict: dict[str, Any], plans: Sequence[Repetition | Outcome], timeout_s: float
    ) -> dict[str, Any]:
        """Return the response for a VALID run, given what `plan_for` says about each of its power failures."""
        notices = [*verdict["notices"]]
        for plan in plans:
            if isinstance(plan, Repetition) and plan not in self._outcomes:
                self._outcomes[plan] = await self._outcome_of(plan, timeout_s)
            outcome = self._outcomes[plan] if isinstance(plan, Repetition) else plan
            if outcome.failure:
                summary = f"{LOST}\n{outcome.failure['summary']}\n{WAYS_OUT}"
                return outcome.failure | {"summary": summary, "findings": summary}
            if outcome.hindrance:
                notices.append(f"{NOT_TRACKED}. It could not be repeated on a second cluster: {outcome.hindrance}")
            elif isinstance(plan, Repetition):
                notices.append(SURVIVED)
        return verdict | {"notices": list(dict.fromkeys(notices))}

    async def _outcome_of(self, repetition: Repetition, timeout_s: float) -> Outcome:
        outcome: Outcome | None = None
        try:
            async with self._start() as cluster:
                keys = Keys(cluster)
                try:
                    outcome = await self._repeat(repetition, cluster, keys, timeout_s)
                finally:
                    await keys.close()
        except (ClusterError, CheckFailed, OSError) as error:
            cause = error.cause if isinstance(error, NodeExited) else None
            return outcome or Outcome(
                hindrance=cause or str(error)
            )  # The end of a cluster reports its crashes once more.
        return outcome

    async def _repeat(self, repetition: Repetition, cluster: ScenarioCluster, keys: Keys, timeout_s: float) -> Outcome:
        faults, topics = ActiveFaults(cluster), Topics(cluster)
        targets = [node for node in cluster.nodes if node in repetition.targets]
        absent = [node for node in cluster.nodes if node not in (*targets, *repetition.bystanders)]
        if not targets:
            return Outcome(hindrance="its targets were added to the cluster later")
        if cluster.driver.tells_leader:
            await _unless_a_node_exits(cluster, cluster.wait_for_leader(timeout_s))
        await faults.data_reach.note_start()
        if len(cluster.nodes) - len(absent) >= majority_of(len(cluster.nodes)):
            await finish_all(map(cluster.kill, absent))

        # The fault loses only what is written from now on. The pause is a margin for the time that it needs to act.
        began = time.monotonic()
        await asyncio.sleep(WRITTEN_BACK_S)
        await _unless_a_node_exits(cluster, _write_again(repetition.write, keys, topics, timeout_s))
        await asyncio.sleep(repetition.pause_s)
        processes = [pid for node in cluster.running() for pid in family(cluster.node_state(node).pid)]
        can_get_eintr = bool(await run_shielded(asyncio.to_thread(interrupting_signals, processes)))
        if crashes := cluster.crashes():
            raise crashes[0]
        if can_get_eintr and _was_interrupted(cluster):
            return Outcome(hindrance=INTERRUPTED)
        await faults.begin(PowerFailure.name, targets, {"written_back_s": time.monotonic() - began}, None)

        traffics = Traffics(cluster, self._runs, self._about)
        verification = Verification(
            cluster, faults, traffics, keys, topics, directory=self._runs, about=self._about, test=self._test
        )
        verdict = await verification.verify(timeout_s, failure="", blames_system=False, keep=False, own_client=False)
        if verdict["validity"] == Validity.VALID.name:
            return Outcome()
        if can_get_eintr and (_was_interrupted(cluster) or cluster.crashes()):
            return Outcome(hindrance=INTERRUPTED)
        if verdict["validity"] == Validity.INVALID.name or await faults.obstacles():
            return Outcome(failure=verdict)
        return Outcome(hindrance=verdict["summary"])


def _was_interrupted(cluster: ScenarioCluster) -> bool:
    """Return whether a signal has interrupted a tracked call since a node's last start. It may have been restarted."""
    disks = cast(ProcessCluster, cluster._inner).disk_calls()
    return any(disks.last_interruption(node) != Interruption() for node in cluster.nodes)


async def _unless_a_node_exits(cluster: ScenarioCluster, work: Awaitable[object]) -> None:
    """Await `work`, but raise NodeExited as soon as a node has crashed."""
    task = asyncio.ensure_future(work)
    try:
        while not task.done():
            if crashes := cluster.crashes():
                raise crashes[0]
            await asyncio.wait([task], timeout=EXIT_POLL_S)
        task.result()
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def _write_again(write: Op, keys: Keys, topics: Topics, timeout_s: float) -> None:
    if write.f == "append":
        await topics.create(TOPIC, 1, timeout_s)
        await topics.produce(TOPIC, 0, "1", timeout=timeout_s)
    else:
        await keys.put(str(write.key), str(write.value), via=None, timeout=timeout_s, retries=True)
