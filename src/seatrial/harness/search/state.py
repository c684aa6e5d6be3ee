"""The state from which each part of a running search decides on its next task."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from msgspec import structs

from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.checklist.opening import lost_items
from seatrial.harness.search.draw.facts import has_acknowledged_write
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.record.journal import ChecklistResumed, Moved
from seatrial.harness.search.work.accounts import Accounts
from seatrial.harness.search.work.tasks import Task
from seatrial.harness.trial.runners.register_trial import without_registers
from seatrial.harness.trial.settings.model import Trial


@dataclass(slots=True, kw_only=True)
class SearchState:
    """One running search.

    Attributes:
        first_space: The trials as the user has asked for them.
        space: The same, without what the facts have ruled out.
        note: Prints a line for the user.
        has_written: Whether a run on a cluster like the usual one has had a write acknowledged.
    """

    first_space: Space
    space: Space
    campaign: Campaign
    accounts: Accounts
    note: Callable[[str], None]
    running: list[Task] = field(default_factory=list)
    has_written: bool = False

    def follow_facts(self) -> None:
        """Drop the workloads of registers, once it is known that the system has no keys."""
        base = self.space.base
        served = without_registers(base.workloads)
        if self.campaign.facts.lacks_keys and served != base.workloads:
            self.space = replace(self.space, base=structs.replace(base, workloads=served))
            self.note(f"continuing with --workload {','.join(served)}, because the system has no keys")

    def follow_writes(self, trial: Trial, run: RunSummary) -> None:
        """Resume a checklist that was skipped for lack of writes. A single node says nothing about a cluster."""
        is_comparable = trial.nodes > 1 or self.space.base.nodes == 1
        self.has_written |= is_comparable and has_acknowledged_write(run)  # That run may end before the first item.
        if self.has_written and self.campaign.checklist.accepts_no_write:
            self.campaign.record(ChecklistResumed())
            self.note("resuming the checklist, because another trial has had a write acknowledged")

    def leave_engine(self, reason: str) -> None:
        before, self.space = self.space, self.space.without_engine
        lost = lost_items(self.campaign.checklist.items, before, self.space)
        environment, reason = self.space.base.environment, f"{' '.join(reason.split()):.400}"
        self.campaign.record(Moved(environment=environment, reason=reason, lost_items=lost))
        self.note(f"continuing with --env {environment}: {reason}")
