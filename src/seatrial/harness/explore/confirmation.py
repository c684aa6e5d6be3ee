"""Reproduces a failure before it is reported, and reduces it to the fewest faults and the one file that matters.

Invariant: a failure after faults that can be injected into a live process is confirmed only by a live process.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import islice
from typing import Final

from seatrial.harness.explore import damage
from seatrial.harness.explore.bench import Bench
from seatrial.harness.explore.experiments import run_experiment
from seatrial.harness.explore.findings import Failure
from seatrial.harness.explore.plan import Plan
from seatrial.harness.explore.records import OUTAGES, Experiment, Injection, Outcome, strongest_mode
from seatrial.harness.local.persistence import Mode, surviving

LIVE: Final = "on a live process and its real directory"
MODELLED: Final = "in a new recording, with the persistence model"
SECOND_TRIAL: Final = "in a second live trial"
NO_FLUSH: Final = "ext4 with noauto_da_alloc, and others that do not flush a file when it replaces another"
SUSPECTS_MAX: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class Confirmation:
    """The result of reproducing a failure. For a remark, which is not reproduced, `how` is None."""

    trail: tuple[Injection, ...]
    outcome: Outcome
    how: str | None = None
    file_systems: str = ""  # It is set if fewer file systems allow the failure than allow its fault.
    replays: bool = False  # Whether the first attempt of the procedure that `--replay` follows reproduced it.
    second_start: bool | None = None  # Whether the check passed after one more start.
    culprit: str | None = None  # The file whose damage alone causes the failure.


class Contradicted(Exception):
    """A node fails on files that the persistence model computed, and passes on the real files in the same state."""


class Confirmer:
    """Reproduces one failure on a bench.

    The runs that decide whether it is real wait up to `patience` for the node, and those that only describe it up to
    `timeout`.
    """

    def __init__(self, bench: Bench, failure: Failure, timeout: float, patience: float) -> None:
        self._bench, self._failure, self._timeout, self._patience = bench, failure, timeout, patience
        self.last = Outcome()  # The outcome of the latest experiment.

    async def _recurs(self, experiment: Experiment, timeout: float | None = None) -> bool:
        self.last = await run_experiment(self._bench, experiment, timeout or self._patience)
        return self._failure.symptom.kind in self.last.kinds

    async def confirm(self, plan: Plan) -> Confirmation | None:
        """Return how the failure was reproduced, or None if it was not. Raises Contradicted."""
        entry = self._failure.entry
        original, clustered = entry.experiment, self._bench.subject.nodes > 1
        for trail in (*plan.shorter(original.trail), original.trail):
            live = all(fault.is_live for fault in trail)
            how = LIVE if live else MODELLED
            if clustered:
                how = SECOND_TRIAL + ("" if live else ", with the persistence model")
            if await self._recurs(experiment := replace(original, trail=trail).from_scratch()):
                return await self._confirmed(experiment, how, replays=True)
        if live and not clustered:
            await self._compare_with_model()
        if not (live or clustered):
            experiment, how = original, "by repeating the experiment; a new run from the first boot did not show it"
        if await self._recurs(experiment):
            return await self._confirmed(experiment, how, replays=False)
        # An anomaly in the history proves a bug, even if a live run cannot reproduce the timing.
        if clustered and self._failure.symptom.kind not in OUTAGES and entry.outcome is not None:
            self.last = entry.outcome
            return await self._confirmed(experiment, "in one of three live trials", replays=False)
        return None

    async def _compare_with_model(self) -> None:
        """Raise Contradicted if the live run that just passed fails when its files are computed instead."""
        experiment, live = self._failure.entry.experiment, self.last
        if live.state is None or live.symptoms or experiment.state is None:
            return
        if await self._recurs(replace(experiment, state=live.state, pending=())):
            raise Contradicted(
                f"a live node recovers from {experiment.trail[-1].describe()}, but not from a copy of its files; "
                "it depends on something that is not recorded, such as an inode number or a timestamp"
            )

    async def _confirmed(self, experiment: Experiment, how: str, *, replays: bool) -> Confirmation:
        found = Confirmation(trail=experiment.trail, outcome=self.last, how=how, replays=replays)
        if left := found.outcome.left:
            await self._recurs(replace(experiment, state=left, pending=()), self._timeout)
            passes = self.last.kinds.isdisjoint((*OUTAGES, *found.outcome.kinds))
            found = replace(found, second_start=None if self.last.error else passes)
        if replays and strongest_mode(experiment.trail) in ("power", "rollback", "reorder"):
            flushed, state = replace(experiment, auto_da_alloc=True), found.outcome.state
            if state and len(experiment.trail) == self._bench.subject.nodes == 1:  # The workload need not run again.
                kept = (
                    surviving(state.before, Mode(experiment.mode), auto_da_alloc=True, lost=experiment.trail[-1].lost)
                    or []
                )
                flushed = replace(experiment, state=replace(state, operations=kept), pending=())
            if not await self._recurs(flushed, self._timeout) and self.last.reached and not self.last.error:
                found = replace(found, file_systems=NO_FLUSH)
        return replace(found, culprit=await self._culprit(experiment, found.outcome))

    async def _culprit(self, experiment: Experiment, outcome: Outcome) -> str | None:
        """Return a file whose damage causes the failure even if all other files are intact."""
        state = outcome.state
        damaged = damage.differences(state) if state else {}
        if state is None or len(damaged) < 2 or self._bench.subject.nodes > 1:
            return None
        details = outcome.symptom(self._failure.symptom.kind).details
        alone = ((path, damage.only(state, path)) for path in damaged)
        suspects = []
        for path, partial in islice((one for one in alone if one[1] is not None), SUSPECTS_MAX):
            if await self._recurs(replace(experiment, state=partial, pending=()), self._timeout):
                if any(one.details == details for one in self.last.symptoms):
                    return path
                suspects.append(path)
        return next(iter(suspects), None)
