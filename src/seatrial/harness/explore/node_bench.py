"""Runs experiments on a single node. Each start of the node is recorded, and runs the workload or checks a recovery."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import msgspec

from seatrial.harness.cluster.errors import DeadlineExceeded
from seatrial.harness.environments.local.linux.disk_faults import CallFault
from seatrial.harness.environments.local.linux.seccomp_confinement import Observation, Seen
from seatrial.harness.environments.local.persistence import Tree
from seatrial.harness.explore import damage
from seatrial.harness.explore.bench import NODE, Bench
from seatrial.harness.explore.conversation import NotCompleted
from seatrial.harness.explore.embedded import ProgramStore
from seatrial.harness.explore.records import (
    NOT_SITES,
    OUTAGES,
    Experiment,
    ExperimentResult,
    Harm,
    Incarnation,
    Injection,
    Phase,
    RecoverySymptom,
    State,
)
from seatrial.harness.explore.run import NEW_WRITES, SETTLE_S, WRITES_AFTER, Run

# Each file operation is delayed by this much, so that a response that does not wait for it arrives first.
HOLD_S: Final = 0.002
CLOSE_S: Final = 5.0  # The wait for an embedded store to exit. A thread that it has left running may prevent that.
REJECTIONS: Final = 5
QUIET_SHARE: Final = 0.25  # Even this fraction of the timeout is at least as long as a complete healthy recovery.
SECOND_START: Final = "a second start, after new writes and a kill"  # The title of that log.
# These modes get a second restart. Recovery may skip damaged data without removing it, and later writes are then lost
# at the next start.
RESTARTED_TWICE: Final = ("short", "torn", "hole", "zeros", "reorder")
ERRNOS: Final = ("ENOSPC", "EMFILE", "EIO")


class NodeBench(Bench):
    """A reusable single-node cluster for experiments.

    The workload is recorded once, and the data directory after each crash is computed from that recording. Most
    experiments therefore start the node only once, to check its recovery.
    """

    async def probe(self) -> None:
        if self.subject.uses_registers():
            probed = await self._incarnate(_Incarnation.probe, None, self.full_timeout)
            self.other_runs = [probed.operations]

    async def record(self) -> Sequence[Incarnation]:
        return self.accept([await self._incarnate(_Incarnation.workload, None, self.full_timeout, reads=True)])

    async def run(self, experiment: Experiment, timeout: float) -> ExperimentResult:
        state = experiment.state
        start: State | None = None
        sooner: list[tuple[Injection, State]] = []
        logs: list[tuple[str, str]] = []
        remarks: list[RecoverySymptom] = []
        hung_s = 0.0
        if state is not None:
            self.lay_out(NODE, state)
        for fault in experiment.pending:
            start, faulty = state, await self._inject(state, fault, timeout)
            state = _state_after(faulty, fault, auto_da_alloc=experiment.auto_da_alloc)
            if state is None:
                return ExperimentResult(reached=False)
            if not fault.is_live:  # Otherwise the real directory is already correct.
                self.lay_out(NODE, state)
            hung_s = faulty.hung_s
            sooner = list(_sooner(faulty, fault, state))
            logs.append((f"the run with {fault.describe()}", faulty.log))
            remarks = [one for one in faulty.symptoms if fault.is_error and one.facts - experiment.inherited]
        assert state is not None
        outcome = ExperimentResult(state=state, start=start, sooner=sooner, logs=logs, hung_s=hung_s)
        # A node that stops at an error often leaves files that an earlier experiment has already checked.
        if not experiment.pending or experiment.mode not in ERRNOS or state.identity() not in self.passed:
            outcome = await self._check(experiment, state, outcome, timeout)
        if remarks and not outcome.symptoms:
            return replace(outcome, symptoms=[remarks[0]._replace(kind=Harm.PARTIAL)])
        return outcome

    async def _inject(self, state: State | None, fault: Injection, timeout: float) -> Incarnation:
        script = _Incarnation.workload if state is None else _Incarnation.recovery
        return await self._incarnate(script, state, timeout, fault, reads=fault.at.kind in NOT_SITES)

    async def _check(
        self, experiment: Experiment, state: State, outcome: ExperimentResult, timeout: float
    ) -> ExperimentResult:
        """Start the node on the files of `state`, and add the result of the check to the outcome."""
        began = time.monotonic()
        recovery = last = await self._incarnate(_Incarnation.recovery, state, timeout, reads=experiment.records_reads)
        outcome = replace(outcome, recovery=recovery, recovery_s=time.monotonic() - began)
        logs = [*outcome.logs, ("the next start, without faults", recovery.log)]
        if not recovery.symptoms and _needs_second_start(experiment.mode, state, recovery):
            last = await self._incarnate(_Incarnation.recovery, recovery.killed(), timeout)
            logs.append((SECOND_START, last.log))
        if not last.symptoms:
            self.passed.add(state.identity())
        symptoms = [one for one in last.symptoms if one.kind in OUTAGES or one.facts - experiment.inherited]
        return replace(outcome, symptoms=symptoms, logs=logs, left=last.killed() if symptoms else None)

    async def _incarnate(
        self, script: _Script, state: State | None, timeout: float, fault: Injection | None = None, reads: bool = False
    ) -> Incarnation:
        """Start the node, run `script` against it, and return the recording of that run.

        The directory must already hold the files of `state`. For a first boot, that is None, and a failure before the
        fault raises WorkloadFailed. `reads` also records read syscalls, which intercepts reads from sockets too.
        """
        record = Incarnation(configuration=self.configuration[NODE])
        phase = Phase.FIRST_BOOT if state is None else Phase.RECOVERY
        hold_s = 0.0
        if state is None:
            self.lay_out(NODE, None)
            record.omitted = fault.omitted if fault else ()
            # The order of responses and file operations matters only if the node crashes between them.
            if not (fault and fault.is_error and fault.is_live):
                hold_s = HOLD_S
        else:
            record.operations = state.operations if state.unsynced_remain else ()
            record.first = len(record.operations)
            record.steps = list(state.steps)
            record.set_up_at = 0 if state.set_up else None
            record.omitted = state.omitted
        await self.begin(NODE, triggers_of(fault), history=record.operations, phase=phase, hold_s=hold_s, reads=reads)
        run = _Incarnation(self, fault, timeout, record)
        try:
            await run.supervise(script(run))
            if fault is not None and fault.graceful and await self.victim() and self.cluster.running():
                record.terminated_at = await run.recording.position()
                await run.shut_down()
        finally:
            if self.cluster.node_state(NODE).state != "down":
                await self.cluster.kill(NODE)
            await run.talk.close()
            await self.finish(NODE, record)
        if state is None and not record.fired:
            self.require_success(record.symptoms, record.log)
        return record


class _Incarnation(Run):
    """One run of the node, from its start to its exit."""

    def __init__(self, bench: Bench, fault: Injection | None, timeout: float, record: Incarnation) -> None:
        super().__init__(bench, fault, timeout, record.steps, record.omitted)
        self.recording = bench.recordings[NODE]
        self.symptoms = record.symptoms
        self._record = record
        self.talk.position = self.recording.position
        self._is_embedded = isinstance(self.cluster.driver, ProgramStore)
        self._progress, self._progress_at, self._failures = (-1, 0), 0.0, 0

    async def is_over(self) -> bool:
        if self.fault and await self.bench.victim():
            return not self.fault.is_error or await self._has_given_up()
        # An embedded store has finished its recovery when it answers, so there is no need to wait for the timeout.
        if self._is_embedded and self.talk.failures and await self._has_given_up():
            raise NotCompleted(self.talk.last_error)
        return False

    async def _has_given_up(self) -> bool:
        """Return whether the node has stopped working: for a while, no request succeeded and it touched no file."""
        progress = (await self.recording.position(), self.talk.successes)
        if progress != self._progress:
            self._progress, self._progress_at, self._failures = progress, time.monotonic(), self.talk.failures
        rejects = self.talk.failures - self._failures >= REJECTIONS
        if time.monotonic() - self._progress_at <= (QUIET_SHARE if rejects else 1) * self.timeout:
            return False
        if self.fault and self.talk.failures == self._failures:
            self.bench.observed.add(Observation(Seen.STALLED, self.fault.describe().replace("`", "")))
        return True

    async def _start(self, *, recovering: bool = False) -> None:
        await self.bench.start(NODE, self.timeout)
        self.stage = Harm.NO_SERVICE
        if self._record.set_up_at is None:  # Repeating a setup that the node has acknowledged could hide a loss.
            await self.set_up(recovering=recovering)
            self._record.set_up_at = await self.recording.position()

    async def probe(self) -> None:
        await self._start()
        await self.detect_abilities()

    async def workload(self) -> None:
        """Run the whole workload, with each maintenance operation twice, and stop the node gracefully.

        Only a few requests follow an injected error, because more could repair the damage.
        """
        await self._start()
        await self.talk.read_everything(self.timeout)
        self.stage = Harm.NO_WRITES
        share, rest = divmod(self.bench.subject.operations, 3)
        maintenance = [(Phase.MAINTENANCE + name, name, WRITES_AFTER) for name in self.cluster.driver.maintenance]
        plan = [(Phase.STEADY, "", share), *maintenance] * 2 + [(Phase.STEADY, "", share + rest)]
        numbers = itertools.count(1)
        for phase, operation, planned in plan:
            count = len(set(itertools.islice(numbers, planned)) - self.omitted)
            await self.recording.set_phase(phase)
            if operation:
                await self._maintain(operation)
            while count and not await self.bench.victim():
                await self.talk.until(self._advance, self.timeout)
                count -= 1
            await asyncio.sleep(SETTLE_S if operation and not count else 0)
            if self.fault and await self.bench.victim():
                self._record.responded_at = await self.recording.position()
                for _ in range(0 if self.fault.sudden else WRITES_AFTER):
                    await self.talk.advance()
                return
        await self.recording.set_phase(Phase.SHUTDOWN)
        self.require_running()
        await self.shut_down()

    async def shut_down(self) -> None:
        with suppress(DeadlineExceeded):  # A node that ignores SIGTERM is killed, which is also a valid history.
            await self.cluster.terminate(NODE, min(self.timeout, CLOSE_S) if self._is_embedded else self.timeout)

    async def _maintain(self, operation: str) -> None:
        self._record.maintenance.append((await self.recording.position(), len(self._record.steps), operation))
        await self.maintain(operation, NODE)

    async def _advance(self) -> bool:
        return await self.talk.advance() or bool(await self.bench.victim())

    async def recovery(self) -> None:
        """Check that the restarted node serves requests, still has all acknowledged data, and accepts new writes."""
        await self._start(recovering=True)
        self.symptoms += await self.talk.check(self.timeout)
        self.stage = Harm.NO_WRITES
        await self.recording.set_phase(Phase.RECOVERED)
        await self.talk.write(NEW_WRITES, self.timeout)
        # If the node skipped data that it could not read, a snapshot makes that loss permanent.
        for operation in self.cluster.driver.maintenance if self.symptoms and await self.bench.victim() else ():
            await self._maintain(operation)
            await asyncio.sleep(SETTLE_S)


_Script = Callable[[_Incarnation], Coroutine[Any, Any, None]]


def _needs_second_start(mode: str, state: State, recovery: Incarnation) -> bool:
    """Return whether damage may remain after a recovery. `reorder` often hits only a file that is then discarded."""
    if mode != "reorder":
        return mode in RESTARTED_TWICE
    files = {one.file for one in damage.dropped(state)}
    damaged = {path for path, file in Tree(state.operations).paths().items() if file in files}
    own = (one for one in recovery.operations if not one.external)
    return not damaged <= {one.path for one in own if one.kind in ("unlink", "truncate") and not one.offset}


def _sooner(run: Incarnation, fault: Injection, final: State) -> Iterator[tuple[Injection, State]]:
    """Yield the states that an earlier kill would have left after an error, since later writes can repair damage."""
    killed = msgspec.structs.replace(fault, graceful=False)
    state = None if run.terminated_at is None else run.crash(run.terminated_at, "kill")
    if state and state.identity() != final.identity():
        yield killed, state
    state = None if run.responded_at is None or not fault.graceful else run.crash(run.responded_at, "kill")
    if state and damage.reaction(state):
        yield msgspec.structs.replace(killed, sudden=True), state


def triggers_of(fault: Injection | None) -> list[CallFault]:
    """Return what the supervisor must do to a running node. It is nothing if the fault is applied to a recording."""
    if fault and fault.is_error:
        action, point = fault.mode.removesuffix("+power"), fault.at
    elif fault and (fault.is_live or fault.file) and fault.following is not None:
        action, point = "stop", fault.following
    else:
        return []
    return [CallFault(action, **point._asdict())]


def _state_after(run: Incarnation, fault: Injection, *, auto_da_alloc: bool) -> State | None:
    """Return the node's files and client history after `fault`, or None if the run never reached its point."""
    end = len(run.operations)
    if triggers_of(fault) and not run.fired:
        return None
    if fault.is_error and not fault.is_live:
        # In the persistence model, a later sync would save the data. So cut the power at the first acknowledgement
        # after the failed sync.
        failed = next(index for index in range(run.first, end) if run.operations[index].error)
        answers = (step.answered for step in run.steps if step.ok and step.answered > failed)
        return run.crash(next(answers, end), "power", auto_da_alloc=auto_da_alloc)
    if fault.is_live or fault.file:
        return damage.corrupted(run.killed(), fault) if fault.file else run.killed()
    # Background threads can shift the count between runs, so the nearest occurrence is used.
    same = [
        (abs(point.nth - fault.at.nth), index) for index, point in run.points().items() if point[:2] == fault.at[:2]
    ]
    states = (
        run.crash(index + 1, fault.mode, auto_da_alloc=auto_da_alloc, lost=fault.lost) for _, index in sorted(same)
    )
    return next((state for state in states if state is not None), None)
