"""Checks the whole run of a cluster at the end of a test, and keeps its logs and its report after a failure.

Invariant: a step that cannot be completed makes the verdict UNKNOWN, and the steps that need no cluster still run.
"""

from __future__ import annotations

import asyncio
import re
import secrets
import shutil
import time
from collections.abc import Awaitable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from seatrial.checkers.base import Anomaly, Validity, Verdict, merge
from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.harness.trial.judge.checking import verdict_of_exits
from seatrial.harness.trial.live.convergence import converged
from seatrial.history import Json
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.cluster import DIGEST_TIMEOUT_S
from seatrial.scenario.control.active_faults import ActiveFaults
from seatrial.scenario.control.keys import OWN_CLIENT, Keys
from seatrial.scenario.control.proxy_load import with_proxy_overload
from seatrial.scenario.control.topics import Topics
from seatrial.scenario.control.tracking import HOW_NOT_TO_TRACK, SIGNAL_UNDER_GUARD, has_had_signal_under_guard
from seatrial.scenario.control.traffics import Traffics
from seatrial.scenario.reports import write_run

NAME_LENGTH_MAX: Final = 80


def failed_test(text: str) -> Verdict:
    """Return the verdict of a test that has reported its own failure."""
    anomaly = Anomaly(name="test-failed", message=text.strip().partition("\n")[0], detail={"failure": text})
    return Verdict(checker="test", validity=Validity.INVALID, anomalies=(anomaly,))


def unknown(reason: str) -> Verdict:
    return Verdict(checker="test", validity=Validity.UNKNOWN, reason=reason)


def _run_name(test: str) -> str:
    """Return the part of a run directory's name that identifies a test."""
    return re.sub(r"[^\w.-]+", "-", test, flags=re.ASCII).strip("-.")[:NAME_LENGTH_MAX] or "up"


def new_run_path(directory: Path, test: str) -> Path:
    """Return the path for a new run directory of a test."""
    return directory.absolute() / f"{time.strftime('%Y%m%d-%H%M%S')}-{_run_name(test)}-{secrets.token_hex(4)}"


class Verification:
    """The final check of one cluster.

    Run directories are created in `directory`, and are named after `test`. `about` holds the fields of verdict.json
    that describe the cluster.
    """

    def __init__(
        self,
        cluster: ScenarioCluster,
        faults: ActiveFaults,
        traffics: Traffics,
        keys: Keys,
        topics: Topics,
        *,
        directory: Path,
        about: Mapping[str, Json],
        test: str,
    ) -> None:
        self._cluster, self._faults, self._traffics, self._keys = cluster, faults, traffics, keys
        self._topics = topics
        self._directory = directory.absolute()
        self._about = about
        self._began_tracked = cluster.machines.tracks_writes_from_start  # Nodes keep the filter if the tracking ends.
        self._name = _run_name(test)
        self._of_keys: list[Verdict] = []  # from the last check
        self._lock = asyncio.Lock()

    async def verify(
        self,
        timeout_s: float,
        *,
        failure: str,
        blames_system: bool,
        keep: bool,
        own_client: bool,
        shows_notices: bool,
        doubts: Sequence[str] = (),
    ) -> dict[str, Any]:
        """Heal the cluster, check it, and return the verdict with a summary and warnings.

        Args:
            timeout_s: The time limit of each step.
            failure: The test's own failure. The cluster is then left as it is, and only its records are checked.
                `findings` omits the failure, which the test has already printed.
            blames_system: Whether that failure makes the verdict INVALID. Otherwise it only prevents VALID.
            keep: Whether to write a report even if the verdict is VALID. It replaces the test's last such report.
            own_client: Whether the test may have changed keys with its own client.
            shows_notices: Whether the caller reads `notices`. Otherwise they are also among the warnings.
            doubts: Further reasons why the verdict cannot be VALID.
        """
        async with self._lock:
            remarks = await self._faults.review(0)
            verdicts = [] if failure else await self._examine(timeout_s)
            await self._traffics.stop_all()
            await self._cluster.sample_statuses()
            verdicts += map(unknown, [*remarks.doubts, *await self._faults.obstacles(), *doubts])
            of_cluster = _without_repeats([*self.recorded_verdicts(has_failed=bool(failure)), *verdicts])
            of_test = failed_test if blames_system else unknown
            verdicts = [of_test(failure), *of_cluster] if failure else of_cluster
            validity = merge(verdicts)
            warnings = [*self._traffics.take_warnings(0), *remarks.warnings, *self._keys.warnings()]
            warnings += await self._warnings_of_tracking() if failure else []
            notices = list(dict.fromkeys([*self._faults.notices, *self._topics.notices()]))
            warnings += [] if shows_notices else notices
            all_warnings = list(dict.fromkeys([*self._cluster.start_notes, *warnings]))
            result = {
                "validity": validity.name,
                "summary": self._summary(verdicts, own_client=own_client),
                "findings": self._summary(of_cluster, own_client=own_client),
                "warnings": all_warnings,
                "notices": notices,
                "run_directory": None,
                "report": None,
            }
            if keep or validity is not Validity.VALID:
                try:
                    written = self.keep(verdicts, replaces_last=validity is Validity.VALID)
                    result |= {name: written.get(name) for name in ("run_directory", "report")}
                except OSError as error:
                    result["warnings"] = [*all_warnings, f"the logs and the report could not be kept: {error}"]
            return result

    async def _warnings_of_tracking(self) -> list[str]:
        """Return how the tracking of writes may have caused a test's own failure."""
        try:
            return (
                [SIGNAL_UNDER_GUARD] if self._began_tracked and await has_had_signal_under_guard(self._cluster) else []
            )
        except ClusterError as error:
            return [str(error)]

    async def _examine(self, timeout_s: float) -> list[Verdict]:
        """Heal the cluster, and run the checks that send requests."""
        cluster = self._cluster
        verdicts = await self._step("the faults could not be healed", self._faults.end_all())
        if self._crashes():  # A crash explains more than the waits that would fail after it.
            return verdicts
        verdicts += await self._step("the nodes could not be started", cluster.heal_everything(timeout_s))
        if not verdicts and cluster.driver.tells_leader:
            verdicts += await self._step("the healed cluster did not recover", cluster.wait_for_leader(timeout_s))
        if verdicts:
            return verdicts
        await self._traffics.stop_all()
        verdicts += await self._step("a final read failed", self._keys.read_back(timeout_s))
        verdicts += await self._step("a final fetch failed", self._topics.read_back(timeout_s))
        verdicts += await self._traffics.judge_remaining(timeout_s)
        if cluster.driver.tells_leader and all(verdict.validity is Validity.VALID for verdict in verdicts):
            verdicts += await self._compare_replicas(timeout_s)
        return verdicts

    async def _step(self, failure: str, work: Awaitable[object]) -> list[Verdict]:
        """Await a step, and return the UNKNOWN verdict that explains its failure, if it fails."""
        try:
            await work
        except (ClusterError, TimeoutError) as error:
            return [unknown(await with_proxy_overload(self._cluster, f"{failure}: {error}"))]
        return []

    async def _compare_replicas(self, timeout_s: float) -> list[Verdict]:
        cluster = self._cluster
        difference = await converged(
            lambda: cluster.statuses(digest=True, timeout=DIGEST_TIMEOUT_S),
            timeout_s,
            expects_digests=cluster.driver.gives_digests,
        )
        if difference is None:
            return []
        compared = cluster._judged("replica-equality") if difference.in_state else []
        states = "".join(f"\n  node {node}: {state}" for node, state in cluster.last_state().items())
        reason = f"the healed nodes did not agree within {timeout_s:g} s ({difference.text}); last seen:{states}"
        invalid = [one for one in compared if one.validity is Validity.INVALID]
        return invalid or [unknown(await with_proxy_overload(cluster, reason))]

    def _crashes(self) -> list[NodeExited]:
        """Return the exits that neither a fault nor the test has caused or announced."""
        cluster = self._cluster
        cluster.node_checks.excuse_expected()
        return [one for one in cluster.crashes() if not cluster.may_exit[one.node or 0]]

    def recorded_verdicts(self, *, has_failed: bool = False) -> list[Verdict]:
        """Return the verdicts that need only the records: on exits, logs, keys and statuses, and earlier ones.

        A test that `has_failed` gets no final reads, so it is no finding that its Kafka records were never read.
        """
        cluster = self._cluster
        of_exits = verdict_of_exits(self._crashes())
        with suppress(CheckFailed):  # Its verdicts are recorded.
            cluster.node_checks.demand_no_crash()
        verdicts = [*cluster.records.verdicts]
        if not any(one.checker == of_exits.checker and one.validity >= of_exits.validity for one in verdicts):
            verdicts.insert(0, of_exits)
        self._of_keys = self._keys.verdicts()
        verdicts += self._of_keys
        verdicts += self._topics.verdicts(has_failed=has_failed)
        if cluster.driver.tells_leader and any(sample.role for sample in cluster.records.statuses):
            verdicts += cluster._judged("raft-invariants")
        return _without_repeats(verdicts)

    def _summary(self, verdicts: Sequence[Verdict], *, own_client: bool) -> str:
        failed = [verdict for verdict in verdicts if verdict.validity is not Validity.VALID]
        has_bad_key = any(verdict.validity is Validity.INVALID for verdict in self._of_keys)
        advice = [OWN_CLIENT] if has_bad_key and own_client else []
        advice += [HOW_NOT_TO_TRACK] if self._began_tracked and self._crashes() else []
        return "\n".join([str(CheckFailed(failed)), *advice])

    def keep(self, verdicts: Sequence[Verdict], *, replaces_last: bool = False) -> dict[str, Json]:
        """Write a run directory with the nodes' logs and a report, and return verdict.json. Raises OSError."""
        self._directory.mkdir(parents=True, exist_ok=True)
        if replaces_last:
            root = self._directory / f"last-{self._name}"
            shutil.rmtree(root, ignore_errors=True)
        else:
            root = new_run_path(self._directory, self._name)
        run = RunDirectory(root)
        about = {**self._about, "run_directory": str(run.root), "report": str(run.report)}
        return write_run(run, self._cluster, verdicts, about, copies_logs=True, whole_logs=True)


def _without_repeats(verdicts: Sequence[Verdict]) -> list[Verdict]:
    return [verdict for at, verdict in enumerate(verdicts) if verdict not in verdicts[:at]]
