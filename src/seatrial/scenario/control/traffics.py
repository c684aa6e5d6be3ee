"""Runs and checks the workloads that are started through the control API, as `cluster.traffic` does for pytest."""

from __future__ import annotations

import asyncio
import contextvars
import itertools
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Any

from seatrial.checkers.base import Validity, Verdict
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.harness.trial.settings.resolver import default_workloads
from seatrial.harness.workloads import registry
from seatrial.harness.workloads.base import SetupFailed
from seatrial.history import Json
from seatrial.inputs import plugins
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.checking import unknown
from seatrial.scenario.control.active_faults import ActiveFault, Remarks
from seatrial.scenario.final_check import judge_traffic, unhealed_faults
from seatrial.scenario.messages import unmatched_filters
from seatrial.scenario.reports import write_run
from seatrial.scenario.traffic import Traffic
from seatrial.text.terminal import printable


class Traffics:
    """The traffics of one cluster by id.

    Each verdict gets a run directory below `directory`. `about` holds the fields of verdict.json that describe the
    cluster.
    """

    def __init__(self, cluster: ScenarioCluster, directory: Path, about: Mapping[str, Json]) -> None:
        self.by_id: dict[int, Traffic] = {}
        self._cluster = cluster
        self._directory = directory.absolute()
        self._about = about
        self._numbers = itertools.count(1)
        self._blocks: dict[int, AsyncExitStack] = {}
        self.client_errors: dict[int, str] = {}
        self._judging = asyncio.Lock()

    async def start(self, workloads: Sequence[str], rate: float, consistency: str | None) -> int:
        """Start workloads, by default the system's own, and return their id. Raises ValueError or ClusterError."""
        driver = self._cluster.driver
        known = {*registry.names(), *driver.clients, *driver.default_workloads, *driver.search_workloads}
        for name in workloads:
            if name not in known:
                raise ValueError(unknown_name_message("workload", name, sorted(known)))
        names = dict.fromkeys(workloads or default_workloads(driver))
        block = AsyncExitStack()

        async def enter() -> Traffic:
            return await block.enter_async_context(self._cluster.traffic(*names, rate=rate, consistency=consistency))

        try:
            # The system's own files may name code, which the context of a request would not load.
            traffic = await asyncio.create_task(enter(), context=contextvars.Context())
        except SetupFailed as error:
            raise ClusterError(str(error)) from error
        number = next(self._numbers)
        self.by_id[number], self._blocks[number] = traffic, block
        return number

    def describe(self, number: int) -> dict[str, Any]:
        traffic = self.by_id[number]
        described = {"id": number, "running": traffic.ended_ns is None, "acknowledged": traffic.acknowledged}
        return described | ({"failure": self.client_errors[number]} if number in self.client_errors else {})

    def performance(self, number: int, fault: ActiveFault | None) -> dict[str, Any]:
        """Describe the whole traffic, or its parts before, during and after a fault. An empty part is None."""
        traffic = self.by_id[number]
        if fault is None:
            return asdict(traffic.performance())
        end_ns = traffic.ended_ns or self._cluster.records.now_ns()
        healed_ns = fault.ended_ns or end_ns
        phases = {"before": (0, fault.began_ns), "during": (fault.began_ns, healed_ns), "after": (healed_ns, end_ns)}
        return {
            name: asdict(traffic.performance(since, until))
            if max(since, traffic.began_ns) < min(until, end_ns)
            else None
            for name, (since, until) in phases.items()
        }

    async def progress(self, number: int, more: int, timeout_s: float) -> None:
        """Wait until further operations are acknowledged. Raises ClusterError."""
        if self.by_id[number].ended_ns is not None:
            raise ClusterError(f"traffic {number} has been stopped")
        try:
            await self.by_id[number].progress(more, timeout_s)
        except ClusterError:
            raise
        except Exception as error:
            raise ClusterError(_describe_failure(error)) from error

    async def stop(self, number: int) -> None:
        """Stop the workloads. If one of their clients has failed, their verdict cannot be VALID."""
        try:
            await self._blocks[number].aclose()
        except Exception as error:
            self.client_errors[number] = _describe_failure(error)

    async def stop_all(self) -> None:
        await asyncio.gather(*map(self.stop, self.by_id))

    async def verdict(self, number: int, timeout_s: float, remarks: Remarks) -> dict[str, Any]:
        """Stop and check a traffic, write its report, and return verdict.json with a summary and warnings."""
        async with self._judging:
            await self.stop(number)
            verdicts = await judge_traffic(self._cluster, self.by_id[number], timeout_s)
            verdicts += map(unknown, filter(None, [*remarks.doubts, self.client_errors.get(number)]))
            await self._cluster.sample_statuses()
            failed = [verdict for verdict in verdicts if verdict.validity is not Validity.VALID]
            warnings = [
                *self.take_warnings(self.by_id[number].began_ns),
                *remarks.warnings,
                *unhealed_faults(self._cluster),
            ]
            added = {"summary": str(CheckFailed(failed)), "warnings": [*map(printable, warnings)]}
            try:
                return self._write(verdicts) | added
            except OSError as error:
                raise ClusterError(f"cannot write the report: {error}\n{added['summary']}".strip()) from error

    def take_warnings(self, since_ns: int) -> list[str]:
        """Return the warnings on the nodes, and on the faults since a time."""
        checks = self._cluster.node_checks
        warnings = [problem.describe() for problem in checks.warnings.values()]
        warnings += [omission.text for omission in checks.omissions()]
        checks.warnings.clear()
        if all(other.ended_ns is not None for other in self.by_id.values()):
            checks.live_records.clear()
        during = [event for event in self._cluster.records.faults if event.time_ns >= since_ns]
        for event in during:
            note = (event.evidence or {}).get("note")
            if unmatched := unmatched_filters([event]):
                warnings += unmatched
            elif event.bit is False:
                reason = f": {note}" if note else ""
                warnings.append(f"the fault '{event.description}' had no effect{reason}")
            elif note and event.has(Trait.LOSES_UNSYNCED_DATA):
                warnings.append(f"the fault '{event.description}' did not reach all data: {note}")
        return warnings

    def _write(self, verdicts: Sequence[Verdict]) -> dict[str, Any]:
        self._directory.mkdir(parents=True, exist_ok=True)
        run = RunDirectory(Path(tempfile.mkdtemp(prefix=time.strftime("%Y%m%d-%H%M%S-up-"), dir=self._directory)))
        about = {**self._about, "run_directory": str(run.root), "report": str(run.report)}
        return write_run(run, self._cluster, verdicts, about, copies_logs=True, whole_logs=True)


def _describe_failure(error: Exception) -> str:
    return f"a workload failed: {plugins.where(error)}"
