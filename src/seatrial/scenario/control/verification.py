"""Serves the final check of a test through the control API, and keeps the logs and the report after a failure."""

from __future__ import annotations

import asyncio
import re
import secrets
import shutil
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from seatrial.checkers.base import Anomaly, Validity, Verdict, merge
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.history import Json
from seatrial.scenario import ScenarioCluster
from seatrial.scenario.checking import unknown
from seatrial.scenario.control.active_faults import ActiveFaults
from seatrial.scenario.control.traffics import Traffics
from seatrial.scenario.final_check import advice_on, final_verdicts, notices_of, warnings_of_tracking
from seatrial.scenario.key_checks import warnings_of_keys
from seatrial.scenario.reports import set_aside, write_run
from seatrial.text.terminal import printable

NAME_LENGTH_MAX: Final = 80
FAILED_MARK: Final = "tests-failed"  # The Rust library adds this file to the runs that it has kept, if tests fail.


def failed_test(text: str) -> Verdict:
    """Return the verdict of a test that has reported its own failure."""
    anomaly = Anomaly(name="test-failed", message=text.strip().partition("\n")[0], detail={"failure": text})
    return Verdict(checker="test", validity=Validity.INVALID, anomalies=(anomaly,))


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
        *,
        directory: Path,
        about: Mapping[str, Json],
        test: str,
    ) -> None:
        self._cluster, self._faults, self._traffics = cluster, faults, traffics
        self._directory = directory.absolute()
        self._about = about
        self._name = _run_name(test)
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
            cluster = self._cluster
            remarks = await self._faults.review(0)
            doubts = [*remarks.doubts, *doubts]
            if not failure:
                try:
                    await self._faults.end_all()
                except (ClusterError, TimeoutError) as error:
                    doubts.append(f"the faults could not be healed: {error}")
            of_cluster = await final_verdicts(cluster, timeout_s, has_failed=bool(failure))
            await self._traffics.stop_all()
            await cluster.record_messages()
            of_cluster += map(unknown, [*doubts, *self._traffics.client_errors.values()])
            of_test = failed_test if blames_system else unknown
            verdicts = [of_test(failure), *of_cluster] if failure else of_cluster
            validity = merge(verdicts)
            warnings = [*self._traffics.take_warnings(0), *remarks.warnings, *warnings_of_keys(cluster)]
            warnings += await warnings_of_tracking(cluster) if failure else []
            notices = [*map(printable, notices_of(cluster))]
            warnings += [] if shows_notices else notices
            all_warnings = list(dict.fromkeys(map(printable, [*cluster.start_notes, *warnings])))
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

    def _summary(self, verdicts: Sequence[Verdict], *, own_client: bool) -> str:
        failed = [verdict for verdict in verdicts if verdict.validity is not Validity.VALID]
        advice = advice_on(self._cluster, has_own_client=own_client)
        return "\n".join([str(CheckFailed(failed)), *advice])

    def keep(self, verdicts: Sequence[Verdict], *, replaces_last: bool = False) -> dict[str, Json]:
        """Write a run directory with the nodes' logs and a report, and return verdict.json. Raises OSError."""
        self._directory.mkdir(parents=True, exist_ok=True)
        if replaces_last:
            root = self._directory / f"last-{self._name}"
            if (root / FAILED_MARK).exists():
                set_aside(root)
            shutil.rmtree(root, ignore_errors=True)
        else:
            root = new_run_path(self._directory, self._name)
        run = RunDirectory(root)
        about = {**self._about, "run_directory": str(run.root), "report": str(run.report)}
        return write_run(run, self._cluster, verdicts, about, copies_logs=True, whole_logs=True)
