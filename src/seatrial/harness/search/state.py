"""The state from which each part of a running search decides on its next task."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace

from msgspec import structs

from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.record.journal import Moved
from seatrial.harness.search.work.accounts import Accounts
from seatrial.harness.search.work.tasks import Task
from seatrial.harness.trial.runners.register_trial import without_registers


@dataclass(slots=True, kw_only=True)
class SearchState:
    """One running search.

    Attributes:
        first_space: The trials as the user has asked for them.
        space: The same, without what the facts have ruled out.
        note: Prints a line for the user.
    """

    first_space: Space
    space: Space
    campaign: Campaign
    accounts: Accounts
    note: Callable[[str], None]
    running: list[Task] = field(default_factory=list)

    def follow_facts(self) -> None:
        """Drop the workloads of registers, once it is known that the system has no keys."""
        base = self.space.base
        served = without_registers(base.workloads)
        if self.campaign.facts.lacks_keys and served != base.workloads:
            self.space = replace(self.space, base=structs.replace(base, workloads=served))
            self.note(f"continuing with --workload {','.join(served)}, because the system has no keys")

    def leave_engine(self, reason: str) -> None:
        self.space = self.space.without_engine
        environment, reason = self.space.base.environment, f"{' '.join(reason.split()):.400}"
        self.campaign.record(Moved(environment=environment, reason=reason))
        self.note(f"continuing with --env {environment}: {reason}")
