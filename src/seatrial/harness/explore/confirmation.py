"""Reproduces a failure before it is reported, and reduces it to the fewest faults and the one file that matters.

Invariant: a failure after faults that can be injected into a live process is confirmed only by a live process.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from seatrial.harness.environments.local.persistence import Mode, mask_path, surviving
from seatrial.harness.explore import damage
from seatrial.harness.explore.bench import Bench
from seatrial.harness.explore.causes import Cause, cause_of
from seatrial.harness.explore.experiments import run_experiment
from seatrial.harness.explore.findings import Failure
from seatrial.harness.explore.omissions import Omissions
from seatrial.harness.explore.plan import Plan, power_failures_without_error
from seatrial.harness.explore.records import (
    MODE_GROUPS,
    NOT_SITES,
    OUTAGES,
    Experiment,
    ExperimentResult,
    Injection,
    State,
    strongest_mode,
)

LIVE: Final = "on a live process and its real directory"
MODELLED: Final = "in a new recording, with the persistence model"
SECOND_TRIAL: Final = "in a second live trial"
NO_FLUSH: Final = "ext4 with noauto_da_alloc, and others that do not flush a file when it replaces another"
CONTROLS_MAX: Final = 24
SHRINK_ATTEMPTS: Final = 24
SHRINK_TIMEOUTS: Final = 4  # The limit on the attempts that end by waiting for a timeout.


@dataclass(frozen=True, slots=True, kw_only=True)
class Confirmation:
    """The result of reproducing a failure. For a remark, which is not reproduced, `how` is None."""

    trail: tuple[Injection, ...]
    outcome: ExperimentResult
    how: str | None = None
    file_systems: str = ""  # It is set if fewer file systems allow the failure than allow its fault.
    replays: bool = False  # Whether the first attempt of the procedure that `--replay` follows reproduced it.
    second_start: bool | None = None  # Whether the check passed after one more start.
    needed: State | None = None  # The state without the damage that the failure does not need, if there is any.
    shortest: Confirmation | None = None  # The same failure after fewer requests.

    @property
    def state(self) -> State:
        assert self.outcome.state is not None
        return self.outcome.state

    @property
    def culprit(self) -> str | None:
        """The file whose damage alone causes the failure, if others were damaged too."""
        # `needed` is the state after the crash, reduced to the damage that the failure needs.
        paths = list(damage.differences(self.needed)) if self.needed else []
        return paths[0] if len(paths) == 1 else None

    def cause(self, symptom: str) -> Cause:
        return cause_of(self.trail[-1], self.needed or self.state, symptom, self.culprit)


class Contradicted(Exception):
    """A node fails on files that the persistence model computed, and passes on the real files in the same state."""


class Confirmer:
    """Reproduces one failure on a bench.

    The runs that decide whether it is real wait up to `patience` for the node, and those that only describe it up to
    `timeout`.
    """

    def __init__(self, bench: Bench, failure: Failure, timeout: float, patience: float) -> None:
        self._bench = bench
        self._failure = failure
        self._timeout = timeout
        self._patience = patience
        self.last = ExperimentResult()  # The outcome of the latest experiment.

    async def _recurs(self, experiment: Experiment, timeout: float | None = None) -> bool:
        self.last = await run_experiment(self._bench, experiment, timeout or self._patience)
        return self._failure.symptom.kind in self.last.kinds

    async def fails_with_less(self) -> tuple[Experiment, ExperimentResult] | None:
        """Check whether the failure also follows only a part of its last fault, at the same point.

        If so, return that control experiment and its result.
        """
        symptom = self._failure.symptom
        for control in self._controls():
            # A symptom's facts are the client operations that it affects. The control must explain all of them.
            if await self._recurs(control) and symptom.facts <= self.last.symptom(symptom.kind).facts:
                return control, self.last
        return None

    def _controls(self) -> Iterator[Experiment]:
        """Yield a power failure without the failed sync before it, or a mere kill in place of a power failure."""
        if self._bench.subject.nodes > 1:
            return
        state, experiment = self._failure.state, self._failure.entry.experiment
        *earlier_faults, fault = experiment.trail
        if fault.mode == "EIO+power":
            for crash in power_failures_without_error(state.before):
                alone = msgspec.structs.replace(crash, omitted=fault.omitted)
                yield replace(experiment, trail=(*earlier_faults, alone)).from_scratch()
        elif fault.mode in MODE_GROUPS["power-failure"]:
            kill = msgspec.structs.replace(fault, mode="kill", lost=())
            # A kill loses nothing, so all operations before the crash survive.
            state_after_kill = replace(state, operations=state.before, unsynced_remain=True)
            # With no pending faults, the node only has to recover from that state.
            yield replace(experiment, trail=(*earlier_faults, kill), state=state_after_kill, pending=())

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

    async def shrink(self, found: Confirmation, omissions: Omissions, deadline: float) -> Confirmation | None:
        """Return the same failure after as few requests as a bounded search finds, or None if it needs them all."""
        first, *later = found.trail
        needed = omissions.before(first)
        # The requests after an error may take part in the failure.
        candidates = set(needed) if first.is_error else omissions.numbers
        best: Experiment | None = None
        untried = _smaller(needed)
        tried: list[list[int]] = []
        timeouts = 0
        while untried and len(tried) < SHRINK_ATTEMPTS and timeouts < SHRINK_TIMEOUTS:
            kept = untried.pop(0)
            fault = omissions.applied(first, candidates - set(kept))
            if fault is None or kept in tried or time.monotonic() > deadline:
                continue
            tried.append(kept)
            experiment = Experiment(trail=(fault, *later)).from_scratch()
            with self._bench.fork_server.in_use():
                recurs = await self._recurs(experiment, self._timeout)
            timeouts += self.last.seconds > self._timeout and any(one.timed_out for one in self.last.symptoms)
            if recurs and await self._is_same(found, experiment):
                best = experiment
                untried = _smaller(kept)
        if best is None or not await self._recurs(best, self._timeout):
            return None
        return await self._confirmed(best, found.how or "", replays=True)

    async def _is_same(self, found: Confirmation, experiment: Experiment) -> bool:
        """Return whether the failure of the latest experiment has the same cause and harm as a confirmed one."""
        kind = self._failure.symptom.kind
        new = Confirmation(trail=experiment.trail, outcome=self.last)
        if new.state.has_data != found.state.has_data or _last_call(new) != _last_call(found):
            return False
        with self._bench.fork_server.in_use():
            if await self._file_systems(experiment, new.state) != found.file_systems:
                return False
            new = replace(new, needed=await self._needed_damage(experiment, new.outcome))
        old_cause, new_cause = found.cause(kind), new.cause(kind)
        return (new_cause.key, _without_numbers(new_cause.title)) == (old_cause.key, _without_numbers(old_cause.title))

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
        if replays:
            found = replace(found, file_systems=await self._file_systems(experiment, found.state))
        return replace(found, needed=await self._needed_damage(experiment, found.outcome))

    async def _file_systems(self, experiment: Experiment, state: State) -> str:
        """Return NO_FLUSH if ext4's default option `auto_da_alloc` prevents the failure, or else nothing."""
        if strongest_mode(experiment.trail) not in ("power", "rollback", "zeros", "reorder"):
            return ""
        flushed = replace(experiment, auto_da_alloc=True)
        if len(experiment.trail) == self._bench.subject.nodes == 1:  # The workload need not run again.
            kept = surviving(state.before, Mode(experiment.mode), auto_da_alloc=True, lost=experiment.trail[0].lost)
            if kept is None or kept == state.operations:
                return ""
            flushed = replace(experiment, state=replace(state, operations=kept), pending=())
        if await self._recurs(flushed, self._timeout):
            return ""
        return NO_FLUSH if self.last.reached and not self.last.error else ""

    async def _needed_damage(self, experiment: Experiment, outcome: ExperimentResult) -> State | None:
        """Minimize the damage of a crash: return the least damaged state found in which the failure still recurs.

        Each control experiment repairs one more group of files. If the failure then disappears, the group is split in
        half and each half is tried. Return None if no file was repaired.
        """
        assert outcome.state is not None
        state, fault = outcome.state, experiment.trail[-1]
        files = damage.damaged_files(state)
        corrupts_one_file = bool(fault.file)
        is_cluster = self._bench.subject.nodes > 1
        if len(files) < 2 or corrupts_one_file or is_cluster:
            return None
        least_damaged: State | None = None
        repaired: set[int] = set()
        groups = deque(_halves(files))
        for _ in range(CONTROLS_MAX):
            if not groups:
                break
            group = groups.popleft()
            to_repair = repaired | set(group)
            leaves_damage = len(to_repair) < len(files)
            # There is no candidate if all files would be repaired, or if this crash cannot leave them intact.
            candidate = damage.without(state, fault, to_repair) if leaves_damage else None
            control = replace(experiment, state=candidate, pending=())
            if candidate is not None and await self._recurs(control, self._timeout):
                least_damaged, repaired = candidate, to_repair
            else:
                groups += _halves(group)
        return least_damaged


def _without_numbers(title: str) -> str:
    return mask_path(title, ())


def _halves(files: Sequence[int]) -> list[Sequence[int]]:
    """Split files into two groups, the later ones first. Return [] for a single file, which cannot be split."""
    middle = len(files) // 2
    return [files[middle:], files[:middle]] if middle else []


def _smaller(requests: list[int]) -> list[list[int]]:
    """Return subsets to try: the last few requests, and then the rest after removing ever smaller parts."""
    subsets = [requests[len(requests) - count :] for count in (0, 1, 2, 4) if count < len(requests)]
    size = len(requests)
    while size := size // 2:
        subsets += [requests[:start] + requests[start + size :] for start in range(0, len(requests), size)]
    return subsets


def _last_call(found: Confirmation) -> str:
    """Return the label of the operation after which the node crashed. An error has none."""
    calls = (one.label for one in reversed(found.state.before) if one.kind not in NOT_SITES)
    return "" if found.trail[-1].is_error else next(calls, "")
