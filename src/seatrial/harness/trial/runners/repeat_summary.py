"""The output of `seatrial run --repeat`: as text, as JSON and as JUnit XML."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import msgspec

from seatrial.checkers import assertions
from seatrial.exit_status import EXIT_STATUS, error_object
from seatrial.harness.output.report.junit import junit
from seatrial.harness.output.report.summary import AnomalySummary, RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.history import Json
from seatrial.text.plain_words import fault_label
from seatrial.text.terminal import printable


@dataclass(frozen=True, slots=True)
class RepeatedRuns:
    """The results of the runs, by seed. `problem` is the reason why no more were started, or ""."""

    runs: Sequence[RunSummary]
    problem: str = ""

    @property
    def validity(self) -> str:
        outcomes = {run.validity for run in self.runs} | ({"UNKNOWN"} if self.problem else set())
        return next(word for word in EXIT_STATUS if word in outcomes)

    @property
    def _assertions(self) -> Json:
        """The statistics of the system's own assertions over all runs."""
        return assertions.merged(
            one.stats for run in self.runs for one in run.checkers if one.checker == assertions.NAME
        )

    def to_data(self) -> dict[str, Json]:
        failure = error_object(self.problem) if self.problem else {}
        result = {**failure, "validity": self.validity, "reason": self.problem, "runs": [*map(_in_short, self.runs)]}
        return result | ({"assertions": self._assertions} if self._assertions else {})

    def to_junit(self) -> bytes:
        cases = [_in_short(run) | {"checker": f"seed {run.seed}", "duration_s": run.duration_s} for run in self.runs]
        cases += [{"checker": "all seeds", "validity": "UNKNOWN", "reason": self.problem}] if self.problem else []
        return junit({"checkers": cases})

    def describe(self) -> str:
        counts = Counter(run.validity for run in self.runs)
        each = ", ".join(f"{counts[word]:,} {word}" for word in EXIT_STATUS if counts[word])
        lines = [f"{self.validity}  {counts.total():,} runs: {each or 'none ended'}"]
        bit: Counter[str] = Counter()
        for run in self.runs:
            bit.update(run.faults.bit)
            if run.validity != "VALID":
                report = _existing(RunDirectory(Path(run.run_directory)).report)
                lines += ["", describe_run(run), f"  replay  {run.replay}"]
                lines += [f"  report  {shlex.quote(report)}"] if report else []
        warnings = {text: run.seed for run in reversed(self.runs) for text in run.warnings}
        lines += [printable(f"warning  seed {seed}: {text}") for text, seed in warnings.items()]
        if bit:
            effective = ", ".join(f"{fault_label(kind)} {times:,}" for kind, times in sorted(bit.items()))
            lines += ["", f"faults that took effect: {effective}"]
        if self._assertions:
            lines.append(printable(f"assertions in all runs: {assertions.describe(self._assertions)}"))
        return "\n".join(lines)


def describe_run(run: RunSummary) -> str:
    """Return a line with a run's validity, and its first anomaly or its doubts."""
    anomalies = _first_anomalies(run)
    why = f"{anomalies[0].name}: {anomalies[0].message}" if anomalies else run.reason
    return f"{run.validity:<7}  seed {run.seed}  {printable(' '.join(why.split()))}".rstrip()


def _first_anomalies(run: RunSummary) -> list[AnomalySummary]:
    return [anomaly for checker in run.checkers for anomaly in checker.anomalies[:1]]


def _in_short(run: RunSummary) -> dict[str, Json]:
    """Reduce one run's result to the fields that `--json` prints for each seed."""
    directory = RunDirectory(Path(run.run_directory))
    return {
        "seed": run.seed,
        "validity": run.validity,
        "replay": run.replay,
        "stats": run.stats if run.was_checked else None,
        "faults": msgspec.to_builtins(run.faults) if run.was_checked else None,
        **{one.checker: one.stats for one in run.checkers if one.checker == assertions.NAME},
        "reason": run.reason,
        "anomalies": [{"name": anomaly.name, "message": anomaly.message} for anomaly in _first_anomalies(run)],
        "run_directory": _existing(directory.root),
        "report": _existing(directory.report),
    }


def _existing(path: Path) -> str | None:
    return str(path) if path.exists() else None
