"""The table of live checks, and the loop that makes them after each episode and at the end, in trials and in tests.

The checks after an episode run before later writes or restarts can repair the cluster and hide a bug.

Invariant: a check is planned in the record before it starts, and gets its outcome only when it has ended.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from enum import Flag, auto
from functools import partial
from typing import Final

from seatrial.assumptions import Check, given_by
from seatrial.checkers.recovery_audit import AuditRecord
from seatrial.harness.trial.judge.rounds import ENDED_EARLY
from seatrial.harness.trial.live.context import (
    Nothing,
    Obstacle,
    RunContext,
    broken,
    node_lost,
    not_healed,
    not_recovered,
    not_serving,
    replicas_differ,
    stopped,
)
from seatrial.harness.trial.live.operations_check import OperationsCheck
from seatrial.harness.trial.live.reads import Reads
from seatrial.harness.trial.live.replicas import Replicas
from seatrial.harness.trial.live.retries import RetryCheck
from seatrial.harness.trial.live.writes import Writes
from seatrial.harness.workloads.kv_register import KvWorkload


class When(Flag):
    """The occasions for checks. Unlike a trial, a test may have other clients, and may end with active faults."""

    TRIAL_EPISODE = auto()
    TEST_EPISODE = auto()
    TRIAL_END = auto()
    TEST_END = auto()
    EPISODE = TRIAL_EPISODE | TEST_EPISODE
    END = TRIAL_END | TEST_END
    TRIAL = TRIAL_EPISODE | TRIAL_END
    TEST = TEST_EPISODE | TEST_END


CONVERGES: Final = given_by("idle replicas that report their state reach the same one")
SERVES: Final = given_by("a healed cluster serves the requests that it served before the faults")
CONVERGENCE: Final = Check("convergence", CONVERGES)
SECOND_CONVERGENCE: Final = Check("convergence after writes", CONVERGES)
INTERRUPTED_WRITES: Final = Check("reads of interrupted writes", SERVES)
LAST_WRITES: Final = Check("reads of the last writes", SERVES)
EACH_NODE: Final = Check("writes through each node", SERVES)
KEYS_IN_USE: Final = Check("writes to keys in use", SERVES)
RETRIES: Final = Check("late retries", given_by("a system with sessions applies a write once"))
OPERATIONS: Final = Check("declared operations", SERVES)
CONSENSUS: Final = Check("consensus", CONVERGES)
FINAL_READS: Final = Check("final reads", SERVES)
FRESH_VALUES: Final = Check("fresh values", SERVES)


@dataclass(frozen=True, slots=True)
class Row:
    """One live check.

    Attributes:
        observe: Sends the check's requests, and records what it sees. If it finds that the check cannot be made, it
            returns the reason. It may be cancelled at any time, and is then called again.
        applies: Returns whether the run has anything for this check to examine. If not, it is no omission.
        unless: The states of the run in which the check's result would mean nothing.
    """

    check: Check
    when: When
    observe: Callable[[], Awaitable[str | Nothing | None]]
    applies: Callable[[], bool] = lambda: True
    _: KW_ONLY
    unless: Sequence[Obstacle] = (broken,)


class LiveChecks:
    """The live checks of one run.

    Args:
        script: `When.TRIAL` or `When.TEST`.
        stops_load: Whether the load stops for checks after each episode. Otherwise there are only the final checks.
        retrying: The workload whose sessions are tested by retries, if there is one.
        compares_replicas: Whether the replicas must converge. The simulator of a test compares them itself.
    """

    def __init__(
        self,
        run: RunContext,
        script: When = When.TRIAL,
        *,
        stops_load: bool = True,
        retrying: KvWorkload | None = None,
        compares_replicas: bool = True,
    ) -> None:
        self.run = run
        self.script = script
        self.stops_load = stops_load
        self.replicas = Replicas(run, has_other_clients=script is When.TEST, are_compared=compares_replicas)
        self.reads = Reads(run)
        self.writes = Writes(run)
        self.retries: RetryCheck | None = None
        if retrying:
            self.retries = RetryCheck(retrying, run.endpoints, run.rng.child("retries"), run.collected.recorder.now_ns)
        self.operations = OperationsCheck(
            run.cluster,
            run.workloads,
            run.endpoints,
            run.collected,
            run.rng.child("operations"),
            timeout=run.timeout,
            advice=run.advice,
        )
        self.table = self._table()

    def _table(self) -> list[Row]:
        """Return the checks in the order in which they are made."""
        replicas, reads, writes = self.replicas, self.reads, self.writes
        await_consensus = partial(replicas.await_consensus, keeps_difference=self.stops_load)
        final_operations = partial(self.operations.check, is_final=True)
        unhealthy = (broken, not_healed, not_serving)
        unread = (stopped, reads.disagreement)
        return [
            Row(CONVERGENCE, When.EPISODE, replicas.require_agreement, replicas.are_compared),
            Row(INTERRUPTED_WRITES, When.EPISODE, reads.read_interrupted_writes, reads.has_interrupted_writes),
            Row(LAST_WRITES, When.EPISODE, reads.read_last_writes),
            Row(EACH_NODE, When.EPISODE, writes.write_through_each_node, writes.has_registers),
            Row(KEYS_IN_USE, When.EPISODE, writes.write_keys_in_use, writes.has_linearizable_registers),
            Row(RETRIES, When.EPISODE, self.retry, self._has_retry, unless=(replicas_differ,)),
            # Digests at different indexes could not be compared. The writes have now aligned the replicas.
            Row(SECOND_CONVERGENCE, When.EPISODE, replicas.require_agreement, replicas.had_unequal_indexes),
            Row(OPERATIONS, When.EPISODE, self.operations.check, self._has_operations, unless=unhealthy),
            Row(RETRIES, When.TEST_END, self.retry, self._has_retry, unless=(not_healed,)),
            Row(CONSENSUS, When.TRIAL_END, await_consensus, unless=(node_lost, replicas_differ)),
            Row(FINAL_READS, When.TRIAL_END, reads.read_finally, unless=()),
            # A test states its own limit. It may finish twice, but the audit's writes are not in the history.
            Row(FINAL_READS, When.TEST_END, partial(reads.read_finally, extra_s=0), writes.is_unaudited, unless=()),
            Row(FRESH_VALUES, When.TRIAL_END, self._audit, writes.needs_audit, unless=(*unread, not_recovered)),
            Row(FRESH_VALUES, When.TEST_END, self._audit, writes.needs_audit, unless=(*unread, not_healed)),
            Row(OPERATIONS, When.END, final_operations, self._has_operations, unless=unhealthy),
            Row(CONVERGENCE, When.TRIAL_END, replicas.record_last_statuses, unless=()),
            Row(
                CONVERGENCE,
                When.TEST_END,
                replicas.record_unless_busy,
                replicas.are_compared,
                unless=(stopped, not_healed),
            ),
        ]

    def plan(self, when: When) -> None:
        """Record the checks that are due on this occasion, so that the judge misses those that are never made."""
        names = [row.check.summary for row in self._rows(when) if row.applies()]
        self.run.collected.plan_checks(names, is_final=when is When.END)

    async def make(self, when: When, *, obstacle: str = "") -> None:
        """Make the checks of `When.EPISODE` or `When.END`, or skip them all if there is an `obstacle`."""
        self.plan(when)
        if self.script is When.TEST:  # It may have written or repaired anything since its last checks.
            self.run.has_waited_for_replicas = False
        collected, is_final = self.run.collected, when is When.END
        for row in self._rows(when):
            outcome = await self._outcome_of(row, obstacle)
            if outcome is Nothing.TO_EXAMINE:
                collected.unplan_check(row.check.summary, is_final=is_final)
            else:
                collected.note_check(row.check.summary, is_final=is_final, skipped_because=outcome)

    def _rows(self, when: When) -> list[Row]:
        return [row for row in self.table if row.when & when & self.script]

    def _obstacle_to(self, row: Row) -> str:
        for obstacle in row.unless:
            if reason := obstacle(self.run):
                return reason
        return row.check.reason_against()

    async def _outcome_of(self, row: Row, obstacle: str) -> str | Nothing:
        """Make one check if possible. Return why it was not made, or "" if it was."""
        if not row.applies():
            return Nothing.TO_EXAMINE
        if reason := obstacle or self._obstacle_to(row):
            return reason
        outcome: str | Nothing | None = "the client failed"
        with self.run.collected.stopping_at_bad_extension():
            outcome = await self._observe_until_cut(row)
        return outcome or ""

    async def _observe_until_cut(self, row: Row) -> str | Nothing | None:
        outcome: str | Nothing | None = ENDED_EARLY
        async with self.run.collected.cut_short_if_ending(row.check.summary):
            outcome = await row.observe()
        return outcome  # noqa: RET504  # A check that is cut short assigns nothing.

    def _has_operations(self) -> bool:
        return self.operations.is_needed

    def _has_retry(self) -> bool:
        return self.retries is not None and self.retries.is_due and bool(self.run.collected.faults)

    async def retry(self) -> str:
        """Send a session's prepared write again, and record at once if it was applied a second time."""
        assert self.retries is not None
        try:
            return await self.retries.retry(self.run.last_fault())
        finally:
            if self.retries.was_any_applied_again:
                self.run.collected.note_audit(AuditRecord(retries=tuple(self.retries.observed)))

    async def _audit(self) -> None:
        self.run.announce("checking the recovery")
        await self.writes.audit(await self.replicas.count_shards(), self.retries)
