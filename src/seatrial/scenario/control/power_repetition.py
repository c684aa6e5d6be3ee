"""Repeats a test's last write and its power failure on a second cluster, whose writes are tracked from the start.

Tracking can harm a sound node: a signal may interrupt its file calls, it is slower, and it cannot gain privileges. So a
test's own cluster is tracked only on request. Otherwise the fault `power-failure` begins to track at its injection, and
cannot lose the write just before that. The repetition shows whether that write would have survived.

Invariant: a repetition fails a test only with an anomaly or an obstacle that the tracking cannot have caused. If it
cannot be made, the verdict has a notice, which a library shows even though the test passes.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from seatrial.checkers.base import Validity
from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.machine_faults import WRITTEN_BACK_S
from seatrial.harness.cluster.status import majority_of
from seatrial.harness.environments.local.linux.signal_handlers import interrupting_signals
from seatrial.harness.environments.local.process_tree import family
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.history import Json, Op
from seatrial.lifetimes.cancellation import finish_all, run_shielded
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.control.active_faults import HOW_TO_TRACK, ActiveFaults, UntrackedPowerFailure
from seatrial.scenario.control.keys import Keys
from seatrial.scenario.control.topics import Topics
from seatrial.scenario.control.traffics import Traffics
from seatrial.scenario.control.verification import Verification

TOPIC: Final = "repetition"
REPEATED: Final = (
    "The test's cluster did not track its writes, so the last write before its power failure and that fault were "
    "repeated on a second cluster. The logs and the report are those of the second cluster."
)
NOT_TRACKED: Final = "a power failure could not lose the writes from before its injection"


@dataclass(frozen=True, slots=True)
class Repetition:
    """A write and the power failure after it. Repetitions that hit the same nodes are equal."""

    targets: tuple[int, ...]
    bystanders: tuple[int, ...]
    write: Op = field(compare=False)
    pause_s: float = field(compare=False)  # between the write's acknowledgement and the fault


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a repetition. Without a failure or a hindrance, the write has survived."""

    failure: dict[str, Any] | None = None  # the response of `POST /verify` on the second cluster
    hindrance: str = ""  # why the repetition has shown nothing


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
        self, verdict: dict[str, Any], failures: Sequence[UntrackedPowerFailure], writes: Sequence[Op], timeout_s: float
    ) -> dict[str, Any]:
        """Return the response for a VALID run with these power failures and acknowledged writes."""
        notices = [] if writes else [f"{NOT_TRACKED}; {HOW_TO_TRACK}"]
        for repetition in _repetitions(failures, writes):
            if repetition not in self._outcomes:
                self._outcomes[repetition] = await self._outcome_of(repetition, timeout_s)
            outcome = self._outcomes[repetition]
            if outcome.failure:
                summary = f"{outcome.failure['summary']}\n{REPEATED}"
                return outcome.failure | {"summary": summary, "findings": summary}
            if outcome.hindrance:
                notices.append(f"{NOT_TRACKED}, and a repetition on a tracked cluster failed: {outcome.hindrance}")
        return verdict | {"notices": notices}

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
        majority = majority_of(len(cluster.nodes))
        if not targets:
            return Outcome(hindrance="its targets were added to the cluster later")
        await _require_unharmed(cluster)
        if cluster.driver.tells_leader:
            await cluster.wait_for_leader(timeout_s)
        await faults.data_reach.note_start()
        if len(cluster.nodes) - len(absent) >= majority:
            await finish_all(map(cluster.kill, absent))

        # The fault loses only what is written from now on. The pause is a margin for the time that it needs to act.
        began = time.monotonic()
        await asyncio.sleep(WRITTEN_BACK_S)
        await _write_again(repetition.write, keys, topics, timeout_s)
        await asyncio.sleep(repetition.pause_s)
        await _require_unharmed(cluster)  # A node may install a handler only when it gets a request.
        await faults.begin(PowerFailure.name, targets, {"written_back_s": time.monotonic() - began}, None)

        traffics = Traffics(cluster, self._runs, self._about)
        verification = Verification(
            cluster,
            faults,
            traffics,
            keys,
            topics,
            directory=self._runs,
            about=self._about,
            test=self._test,
            has_other_clients=False,
        )
        verdict = await verification.verify(timeout_s, failure="", blames_system=False, keep=False)
        if verdict["validity"] == Validity.VALID.name:
            return Outcome()
        # If a majority kept its power, the result may depend on which node leads, and that differs between clusters.
        is_lost = verdict["validity"] == Validity.INVALID.name and len(repetition.bystanders) < majority
        if is_lost or await faults.obstacles():
            return Outcome(failure=verdict)
        return Outcome(hindrance=verdict["summary"])


def _repetitions(failures: Sequence[UntrackedPowerFailure], writes: Sequence[Op]) -> Iterator[Repetition]:
    """Yield a repetition for each power failure whose last earlier write did not yet count as written back."""
    for failure in failures:
        earlier = [write for write in writes if write.time_ns <= failure.began_ns]
        if not earlier:
            continue
        last = max(earlier, key=lambda write: write.time_ns)
        pause_s = (failure.began_ns - last.time_ns) / 1e9
        if pause_s < failure.written_back_s:
            yield Repetition(failure.targets, failure.bystanders, last, pause_s)


async def _require_unharmed(cluster: ScenarioCluster) -> None:
    """Raise ClusterError if a node has exited, or if the tracking could make one of its file calls fail."""
    if crashes := cluster.crashes():
        raise crashes[0]
    processes = [pid for node in cluster.running() for pid in family(cluster.node_state(node).pid)]
    if signals := await run_shielded(asyncio.to_thread(interrupting_signals, processes)):
        raise ClusterError(f"the nodes catch signal {min(signals)} without SA_RESTART, so it could interrupt a write")


async def _write_again(write: Op, keys: Keys, topics: Topics, timeout_s: float) -> None:
    if write.f == "append":
        await topics.create(TOPIC, 1, timeout_s)
        await topics.produce(TOPIC, 0, "1", timeout=timeout_s)
    else:
        await keys.put(str(write.key), str(write.value), via=None, timeout=timeout_s, retries=True)
