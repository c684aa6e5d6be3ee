"""Runs experiments on a single node. Each start of the node is recorded, and runs the workload or checks a recovery."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import msgspec

from seatrial.harness.cluster.errors import DeadlineExceeded, NodeExited
from seatrial.harness.explore import actions, damage
from seatrial.harness.explore.bench import (
    NEW_WRITES,
    SETTLE_S,
    WATCH_S,
    WRITES_AFTER,
    Bench,
    require_success,
    symptom_of,
    without_excused,
)
from seatrial.harness.explore.conversation import Conversation, Refused
from seatrial.harness.explore.records import (
    FIRST_BOOT,
    MAINTENANCE,
    NO_SERVICE,
    NO_START,
    NO_WRITES,
    NOT_SITES,
    OUTAGES,
    PARTIAL,
    RECOVERED,
    RECOVERY,
    SECOND_START,
    SHUTDOWN,
    STEADY,
    SYNC_THEN_POWER,
    Experiment,
    Incarnation,
    Injection,
    Outcome,
    State,
)
from seatrial.harness.explore.subject import Subject
from seatrial.harness.local.linux.disk_faults import CallFault, Recording
from seatrial.harness.trial.phases import endpoints_of
from seatrial.harness.workloads.base import SetupFailed
from seatrial.history import OpType
from seatrial.inputs import cancellation

NODE: Final = 1
# Each file operation is delayed by this much, so that a response that does not wait for it arrives first.
HOLD_S: Final = 0.002
REJECTIONS: Final = 5
QUIET_SHARE: Final = 0.25  # Even this fraction of the timeout is at least as long as a complete healthy recovery.
# These modes get a second restart. Recovery may skip damaged data without removing it, and later writes are then lost
# at the next start.
RESTARTED_TWICE: Final = ("short", "torn", "hole")
ERRNOS: Final = ("ENOSPC", "EMFILE", "EIO")


class NodeBench(Bench):
    """A reusable single-node cluster for experiments.

    The workload is recorded once, and the data directory after each crash is computed from that recording. Most
    experiments therefore start the node only once, to check its recovery.
    """

    async def probe(self) -> Subject:
        subject = self.subject
        if not subject.uses_registers():
            return subject

        async def script(run: _Run) -> None:
            nonlocal subject
            await run.start()
            subject = msgspec.structs.replace(
                subject, abilities=await actions.probe(subject, self.cluster, run.timeout)
            )

        self.lay_out(NODE, None)
        probed = await self._incarnate(None, None, self.full_timeout, script, reads=False)
        require_success(probed.symptoms, probed.log, "node")
        return subject

    async def record(self) -> Sequence[Incarnation]:
        return self.accept([await self._run_workload(None, self.full_timeout, reads=True)])

    async def run(self, experiment: Experiment, timeout: float) -> Outcome:
        state, start, sooner, logs, remarks = experiment.state, None, [], [], []
        if state is not None:
            self.lay_out(NODE, state)
        for fault in experiment.pending:
            start, reads = state, fault.at.label.split()[0] in NOT_SITES
            if state is None:
                faulty = await self._run_workload(fault, timeout, reads=reads)
            else:
                faulty = await self._incarnate(state, fault, timeout, _Run.recovery, reads=reads)
            state = state_after(faulty, fault, auto_da_alloc=experiment.auto_da_alloc)
            if state is None:
                return Outcome(reached=False)
            # After a live kill, the real directory is already correct. Other faults need the computed one.
            if not fault.is_live:
                self.lay_out(NODE, state)
            sooner = list(_sooner(faulty, fault, state))
            logs.append((f"the run with {fault.describe()}", faulty.log))
            remarks = [one for one in faulty.symptoms if fault.is_error and one.facts - experiment.inherited]
        assert state is not None
        outcome = Outcome(state=state, start=start, sooner=sooner, logs=logs)
        # A node that stops at an error often leaves files that an earlier experiment has already checked.
        if not experiment.pending or experiment.mode not in ERRNOS or state.identity() not in self.passed:
            outcome = await self._check(experiment, outcome, timeout)
        if remarks and not outcome.symptoms:
            return replace(outcome, symptoms=[remarks[0]._replace(kind=PARTIAL)])
        return outcome

    async def _check(self, experiment: Experiment, outcome: Outcome, timeout: float) -> Outcome:
        """Start the node on the files of `outcome.state`, and add the result of the check to the outcome."""
        assert outcome.state is not None

        async def start_again() -> Incarnation:
            again = last.crash(len(last.operations), "kill")
            return await self._incarnate(again, None, timeout, _Run.recovery, reads=False)

        began, reads = time.monotonic(), experiment.records_reads
        recovery = last = await self._incarnate(outcome.state, None, timeout, _Run.recovery, reads=reads)
        recovery_s = time.monotonic() - began
        logs = [*outcome.logs, ("the next start, without faults", recovery.log)]
        if not recovery.symptoms and experiment.mode in RESTARTED_TWICE:
            last = await start_again()
            logs.append((SECOND_START, last.log))
        if not last.symptoms:
            self.passed.add(outcome.state.identity())
        symptoms = [one for one in last.symptoms if one.kind in OUTAGES or one.facts - experiment.inherited]
        symptoms = without_excused(symptoms, experiment.mode)
        if symptoms and experiment.starts_twice:
            kinds = {one.kind for one in (await start_again()).symptoms}
            outcome = replace(outcome, second_start=kinds.isdisjoint((*OUTAGES, *(one.kind for one in symptoms))))
        return replace(outcome, symptoms=symptoms, recovery=recovery, logs=logs, recovery_s=recovery_s)

    async def _run_workload(self, fault: Injection | None, timeout: float, *, reads: bool) -> Incarnation:
        """Start the node on an empty directory, run the workload with an optional fault, and return the recording.

        Raises WorkloadFailed if the workload fails although no fault was injected.
        """
        self.lay_out(NODE, None)
        incarnation = await self._incarnate(None, fault, timeout, _Run.workload, reads=reads)
        if not incarnation.fired:
            require_success(incarnation.symptoms, incarnation.log, "node")
        return incarnation

    async def _incarnate(
        self,
        state: State | None,
        fault: Injection | None,
        timeout: float,
        script: Callable[[_Run], Coroutine[Any, Any, None]],
        *,
        reads: bool,
    ) -> Incarnation:
        """Start the node, run the coroutine function `script` against it, and return the recording of that run.

        The node's directory must already contain the files of `state`, which is None for a first boot. If `reads` is
        true, read syscalls are recorded too. Reads from sockets are then intercepted as well.
        """
        history = state.operations if state is not None and state.unsynced_remain else ()
        steps = [] if state is None else list(state.steps)
        incarnation = Incarnation(configuration=self.configuration[NODE], first=len(history), steps=steps)
        incarnation.set_up_at = 0 if state is not None and state.set_up else None
        # The order of responses and file operations matters only if the node crashes between them.
        crashes = fault is None or not fault.is_error or fault.mode == SYNC_THEN_POWER
        phase, hold_s = (FIRST_BOOT, HOLD_S * crashes) if state is None else (RECOVERY, 0.0)
        recording = await self.cluster.record_files(NODE, history=history, phase=phase, hold_s=hold_s, reads=reads)
        call_fault = None if fault is None else call_fault_of(fault)
        armed = None if call_fault is None else await self.arm(recording, call_fault)
        run = _Run(self, recording, incarnation, armed, timeout)
        run.requests_after_error = 0 if fault is not None and fault.sudden else WRITES_AFTER
        try:
            await run.supervise(script(run), stops=call_fault is not None and call_fault.action == "stop")
            if fault is not None and fault.graceful and await run.fired() and self.cluster.running():
                incarnation.terminated_at = await recording.position()
                await run.shut_down()
        finally:
            if self.cluster.node_state(NODE).state != "down":
                await self.cluster.kill(NODE)
            await run.conversation.close()
            incarnation.fired = await run.fired()
            await self.finish(NODE, recording, incarnation, history)
        return incarnation


class _Run:
    """One run of the node, from its start to its exit."""

    def __init__(self, bench: Bench, recording: Recording, record: Incarnation, armed: Any, timeout: float) -> None:
        self.recording = recording
        self.timeout = timeout
        self.requests_after_error = WRITES_AFTER
        self._bench = bench
        self._cluster = bench.cluster
        self._subject = bench.subject
        self._record = record
        self._armed = armed
        self._stage = NO_START  # The kind of symptom to report if the current step fails.
        self._progress, self._progress_at, self._failures = (-1, 0), 0.0, 0
        endpoints, workload = endpoints_of(self._cluster), self._subject.new_workload()
        self.conversation = Conversation(workload, endpoints, record.steps, self._subject.seed, recording.position)

    async def fired(self) -> bool:
        return self._armed is not None and await self.recording.fired(self._armed)

    async def supervise(self, script: Coroutine[Any, Any, None], *, stops: bool) -> None:
        """Run `script` until it finishes or the node exits, and record any failure in the run's symptoms.

        Also return early if the injected fault has left the node unable to serve. `stops` means that the fault freezes
        the node, so this returns as soon as the fault is injected.
        """
        self._cluster.unexpected_exits.clear()
        task = asyncio.ensure_future(script)
        try:
            while not (await asyncio.wait([task], timeout=WATCH_S))[0]:
                if exited := self._bench.unexpected_exit():
                    raise exited
                if await self.fired() and (stops or await self._has_given_up()):
                    return
            task.result()
        except (Refused, NodeExited, DeadlineExceeded, SetupFailed) as error:
            self._record.symptoms.append(symptom_of(self._stage, error, self._bench.unexpected_exit()))
        finally:
            await cancellation.cancel_or_abandon([task])

    async def _has_given_up(self) -> bool:
        """Return whether the node has stopped working: for a while, all requests failed and it touched no file."""
        progress = (await self.recording.position(), self.conversation.successes)
        if progress != self._progress:
            self._progress, self._progress_at, self._failures = progress, time.monotonic(), self.conversation.failures
        rejects = self.conversation.failures - self._failures >= REJECTIONS
        return rejects and time.monotonic() - self._progress_at > QUIET_SHARE * self.timeout

    async def start(self, *, recovering: bool = False) -> None:
        """Start the node and run the workload's setup.

        A setup that the node acknowledged before a restart is not repeated, because repeating it could hide data loss.
        """
        await self._cluster.start(NODE, self.timeout)
        self._stage = NO_SERVICE
        if self._record.set_up_at is None:
            await actions.set_up(self._cluster, self.conversation, self.timeout, recovering=recovering)
            self._record.set_up_at = await self.recording.position()

    async def workload(self) -> None:
        """Start the node, run the whole workload, and stop the node gracefully.

        The driver's maintenance operations, such as snapshots, each run twice between the requests. The workload ends
        early if an I/O error is injected.
        """
        await self.start()
        await self.conversation.read_everything(self.timeout)
        self._stage = NO_WRITES
        share = self._subject.operations // 3
        maintenance = [(MAINTENANCE + name, name, WRITES_AFTER) for name in self._cluster.driver.maintenance]
        plan = [(STEADY, "", share), *maintenance] * 2 + [(STEADY, "", self._subject.operations - 2 * share)]
        for phase, operation, count in plan:
            await self.recording.set_phase(phase)
            if operation:
                await self._maintain(operation)
            for _ in range(count):
                if await self.fired():
                    await self._continue_after_error()
                    return
                await self.conversation.until(self._advance, self.timeout)
            if operation:
                await asyncio.sleep(SETTLE_S)
        if await self.fired():
            await self._continue_after_error()
            return
        await self.recording.set_phase(SHUTDOWN)
        if exited := self._bench.unexpected_exit():
            raise exited
        await self.shut_down()

    async def shut_down(self) -> None:
        with suppress(DeadlineExceeded):  # A node that ignores SIGTERM is killed, which is also a valid history.
            await self._cluster.terminate(NODE, self.timeout)

    async def _maintain(self, operation: str) -> None:
        self._record.maintenance.append((await self.recording.position(), len(self._record.steps), operation))
        await actions.maintain(self._cluster, self.conversation, operation, NODE, self.timeout, excused=self.fired)

    async def _advance(self) -> bool:
        return await self.conversation.advance() or await self.fired()

    async def _continue_after_error(self) -> None:
        """Send a few more requests after an injected I/O error.

        The rest of the workload is skipped, because it could repair the damage.
        """
        self._record.responded_at = await self.recording.position()
        for _ in range(self.requests_after_error):
            await self.conversation.advance()

    async def recovery(self) -> None:
        """Check that the restarted node serves requests, still has all acknowledged data, and accepts new writes."""
        await self.start(recovering=True)
        self._record.symptoms += await self.conversation.check(self.timeout)
        self._stage = NO_WRITES
        await self.recording.set_phase(RECOVERED)
        await self.conversation.write(NEW_WRITES, self.timeout)
        if self._record.symptoms and await self.fired():
            # If the node skipped data that it could not read, a snapshot makes that loss permanent. So run the
            # maintenance operations.
            for operation in self._cluster.driver.maintenance:
                await self._maintain(operation)
                await asyncio.sleep(SETTLE_S)


def _sooner(run: Incarnation, fault: Injection, final: State) -> Iterator[tuple[Injection, State]]:
    """Yield the states that an earlier kill would have left after an error, since later writes can repair damage."""
    killed = msgspec.structs.replace(fault, graceful=False)
    state = None if run.terminated_at is None else run.crash(run.terminated_at, "kill")
    if state and state.identity() != final.identity():
        yield killed, state
    state = None if run.responded_at is None or not fault.graceful else run.crash(run.responded_at, "kill")
    if state and damage.reaction(state):
        yield msgspec.structs.replace(killed, sudden=True), state


def call_fault_of(fault: Injection) -> CallFault | None:
    """Return what the supervisor must do to a running node, or None if the fault is applied to a finished recording."""
    if fault.is_error:
        action, point = "EIO" if fault.mode == SYNC_THEN_POWER else fault.mode, fault.at
    elif (fault.is_live or fault.file) and fault.following is not None:
        action, point = "stop", fault.following
    else:
        return None
    return CallFault(action=action, label=point.label, phase=point.phase, nth=point.nth)


def state_after(run: Incarnation, fault: Injection, *, auto_da_alloc: bool) -> State | None:
    """Return the node's files and client history after `fault`, computed from the recording `run`.

    Return None if the run never reached the point at which the fault applies.
    """
    end = len(run.operations)
    if call_fault_of(fault) is not None and not run.fired:
        return None
    if fault.mode == SYNC_THEN_POWER:
        # In the persistence model, a later sync would save the data. So cut the power at the first acknowledgement
        # after the failed sync.
        failed = next(index for index in range(run.first, end) if run.operations[index].error)
        answers = (step.answered for step in run.steps if step.completion.type is OpType.OK and step.answered > failed)
        return run.crash(next(answers, end), "power", auto_da_alloc=auto_da_alloc)
    if fault.is_live or fault.file:
        state = run.crash(end, "kill")
        return damage.corrupted(state, fault) if state and fault.file else state
    # Background threads can shift the count between runs, so the nearest occurrence is used.
    same = [
        (abs(point.nth - fault.at.nth), index) for index, point in run.points().items() if point[:2] == fault.at[:2]
    ]
    states = (run.crash(index + 1, fault.mode, auto_da_alloc=auto_da_alloc) for _, index in sorted(same))
    return next((state for state in states if state is not None), None)
