"""Counts a search's trials of rounds. None of them makes up for another trial that VALID needs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from seatrial.checkers.counts import CountKind, total
from seatrial.harness.faults.network import Partition, Reorder
from seatrial.harness.faults.process import Kill, KillAll
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.search.findings.effects import like
from seatrial.harness.search.findings.stored_findings import StoredFinding
from seatrial.harness.trial.shrinking.attempts import Attempt
from seatrial.text.wording import plural


def avoided_by_rounds(stored: Sequence[StoredFinding]) -> list[str]:
    """Return the faults of rounds that could show an accepted bug which only its anomaly and its faults identify.

    Rounds compare quiet replicas, so they may see that bug as another anomaly, which would count as a new bug.
    """
    causes = [entry.known for entry in stored if entry.accepted and entry.known.signature.is_weak]
    kinds = {kind for cause in causes if not cause.sequences for kind in cause.faults}
    if KillAll.name in kinds:  # A round may restart all nodes.
        kinds.add(Kill.name)
    return sorted(like(kinds, (Partition.name, Reorder.name, Kill.name), Rounds.nodes_min))


@dataclass(slots=True)
class RoundsTally:
    """The trials of rounds that have ended.

    Attributes:
        taken: The number of rounds that took place. `missed` counts the others.
        why_none: Why the search has had no rounds, as a clause that can follow "because", or "".
    """

    seeds: set[int] = field(default_factory=set)
    taken: int = 0
    missed: int = 0
    why_none: str = ""

    @property
    def trials(self) -> int:
        return len(self.seeds)

    def add(self, run: Attempt) -> None:
        self.seeds.add(run.trial.seed)
        self.taken += total(run.summary.established, CountKind.ROUNDS)
        self.missed += total(run.summary.established, CountKind.ROUNDS_MISSED)

    def omitted(self, stored: Sequence[StoredFinding] = ()) -> Iterator[str]:
        """Yield a sentence for each thing that the rounds did not test."""
        if self.why_none and not self.taken:
            yield f"fault-and-write steps, because {self.why_none}"
        elif self.missed:
            planned = plural(self.taken + self.missed, "fault-and-write step")
            yield f"{self.missed:,} of {planned}, which lacked a leader, a write or a fault"
        if self.trials and (avoided := avoided_by_rounds(stored)):
            yield f"fault-and-write steps with {' or '.join(avoided)}, because an accepted finding has such a fault"
