"""Groups the trials of a search that lack a verdict for one reason, or that have logged one error."""

from __future__ import annotations

from dataclasses import dataclass, field

from seatrial.harness.search.record.result import ShownGroup
from seatrial.harness.trial.shrinking.attempts import Attempt


@dataclass(slots=True, kw_only=True)
class Group:
    """The trials that had one doubt or one logged error, and the shortest of them."""

    name: str
    message: str
    example: Attempt
    first_cpu_s: float  # the CPU time of the search until the end of the first
    seeds: set[int] = field(default_factory=set)

    def add(self, of_one_run: Group) -> None:
        """Add a run. The run with the fewest faults is the group's example."""
        self.seeds |= of_one_run.seeds
        if of_one_run.example.faults < self.example.faults:
            self.message, self.example = of_one_run.message, of_one_run.example

    def shown(self) -> ShownGroup:
        return ShownGroup(
            anomaly=self.name,
            message=self.message,
            seeds=sorted(self.seeds),
            first_cpu_s=round(self.first_cpu_s, 1),
            faults=self.example.faults,
            run_directory=str(self.example.directory),
            replay=self.example.summary.replay,
        )
