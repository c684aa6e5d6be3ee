"""Takes a cohort through the episodes of a run: it changes the objects, and reads them before and after each fault."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from seatrial.checkers.answers.actions import Read
from seatrial.checkers.answers.experiments import Experiments, FaultRepetition
from seatrial.checkers.answers.log import Faulted, SurveyKind, TwinsEnded
from seatrial.checkers.answers.sequences import Severity, Step, Timing
from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.faults.upgrade_plans import UPGRADE
from seatrial.harness.operations.change_sender import ChangeSender
from seatrial.harness.operations.cohort import Cohort
from seatrial.harness.operations.cohort_sender import CohortSender
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.harness.operations.queue_wait import QueueWait
from seatrial.harness.workloads.base import Endpoint
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent
from seatrial.lifetimes.cancellation import cancel_and_wait

RACE_S_MAX: Final = 0.3  # after the fault
# The sizes of the samples of the objects that the load has changed.
NEW_KEYS_MAX: Final = 30
OLD_KEYS: Final = 10  # after an episode
FINAL_KEYS: Final = 100


class CohortCheck:
    """The cohort of one run. The nodes get `timeout` seconds to agree."""

    def __init__(
        self,
        workload: OperationsWorkload,
        endpoints: Sequence[Endpoint],
        recorder: Recorder,
        rng: Rng,
        timeout: float,
    ) -> None:
        assert workload.watch is not None
        self._watch, self._requests, self._log = workload.watch, workload.requests, workload.log
        self._planner = workload.watch.planner
        self._rng = rng
        self._timeout = timeout
        self.cohort = Cohort(self._requests, rng.child("cohort"), workload.objects, workload.sequences)
        new_client = partial(workload.client, endpoints, 0, rng)
        self._sender = partial(CohortSender, self.cohort, self._requests, self._log, new_client, recorder)
        self._experiments = Experiments(self._planner, rng.child("twins"), timeout, has_script=bool(workload.sequences))
        self._perform = partial(self._watch.perform, sender=ChangeSender(self._log, new_client))
        self._queue = QueueWait(self._watch, max((read.settles_within for read in self._requests.reads), default=0))
        self._has_script = bool(workload.sequences)  # Its objects are fresh twins already.
        self._has_ended = False
        self._to_confirm: list[FaultRepetition] = []
        self._upgrades: set[int] = set()  # the numbers of the episodes that have changed a node's build
        self._checked_keys = 0
        self._episodes = 0  # that have begun
        self._is_unread = False  # since the last fault
        self._absence_s = 0.0
        self._slows_links = False
        self._moved: set[str] = set()  # that have been read
        self._watch_s = workload.requests.watch_s
        self._racing: list[asyncio.Future[None]] = []
        self._missed: list[asyncio.Future[None]] = []

    async def prepare_episode(self, absence_s: float, *, slows_links: bool = False) -> None:
        """Change the objects and read them. The first fault spares other nodes for `absence_s`, or `slows_links`."""
        await self._end_episode()
        if self._to_confirm:
            await self._perform(self._experiments.before_repeated_fault(self._to_confirm.pop(0)))
            return
        if self._episodes and not self.cohort.is_small:
            await self.discard_retired()
        self._episodes += 1
        self.cohort.grow(slows_links=slows_links)
        await self._change(precedes_fault=True)
        self._slows_links = slows_links
        await (self._take_baseline() if self.cohort.is_small else self._read_changed())
        if slows_links:
            self.cohort.plan_delayed_changes()
        if self.cohort.is_small or slows_links:
            return
        self._absence_s = absence_s
        if absence_s or not self._needs_quiet_episode():
            self.cohort.plan_late_changes(spares_nodes=absence_s > 0)
        await self._start_race()

    def _needs_quiet_episode(self) -> bool:
        """Return whether no drawn change may race. Once one is in doubt, a total of all objects cannot be compared."""
        has_keyless_read = not all(read.has_key for read in self._requests.reads)
        return self._episodes == 1 and has_keyless_read

    def on_fault(self, event: FaultEvent) -> None:
        if event.type == "heal":  # A response that the fault has cut off is not worth its timeout.
            for race in self._racing:
                asyncio.get_running_loop().call_later(RACE_S_MAX, race.cancel)
        if event.type != "inject":
            return
        self._is_unread = True
        self._note_health(is_healthy=False)
        if event.fault == UPGRADE.kind:
            self._upgrades.add(self._episodes)
        self._log.add(
            Faulted(
                self._episodes,
                is_graceful=event.has(Trait.GRACEFUL),
                severity=Severity.of(set(filter(event.has, Trait))),
                slows_links=self._slows_links,
                moves_clocks=event.has(Trait.MOVES_CLOCKS),
                time_ns=self._log.now_ns(),
            )
        )
        if self._absence_s:
            self._missed.append(asyncio.ensure_future(self._change_without(event.targets, self._absence_s / 2)))
        elif self._slows_links:  # Only a slowed node may give up on a request that it has passed on, and repeat it.
            others = [node for node in self._requests.nodes if node is not None and node not in event.targets]
            self._missed.append(asyncio.ensure_future(self._change_without(others, 0)))
        self._absence_s, self._slows_links = 0, False

    async def check(self, *, is_final: bool) -> None:
        """Read the objects after an episode. At the end, also make the changes that no fault follows."""
        await self._end_episode()
        if self._has_ended:
            await self._perform(self._experiments.after_repeated_fault())
            return
        if self.cohort.is_small:
            await self._read_with_load(FINAL_KEYS if is_final else OLD_KEYS)
        elif self._is_unread:  # What has changed in one fault must not hide a later loss of a retired object.
            await self._check([*self.cohort.keys, *self._planner.keys_awaiting_twins()])
        self._is_unread = False
        self._note_health(is_healthy=True)
        self._retire()
        if is_final:
            await self._perform(self._experiments.begin_ageing())
            if not self.cohort.is_small:
                await self._make_last_changes()
            await self._perform(self._experiments.end_ageing())
            if not self.cohort.is_small:
                await self._perform(self._experiments.await_late_data())

    def _note_health(self, *, is_healthy: bool) -> None:
        if source := self._requests.source:
            source.note_health(is_healthy=is_healthy)

    async def episodes_to_repeat(self) -> list[int]:
        """Return the indexes of the episodes that must be repeated on fresh twins to confirm a finding.

        If there are any, make the final check first, so that no other object meets a fault that the plan lacks.
        """
        if self.cohort.is_small or self._has_script or not self._repeatable():
            return []
        await self.check(is_final=True)
        self._to_confirm, self._has_ended = self._repeatable(), True
        return [one.episode for one in self._to_confirm]

    def _repeatable(self) -> list[FaultRepetition]:
        """Return the faults to repeat, except those of an upgrade. Repeating that would do nothing."""
        return [one for one in self._experiments.faults_to_repeat() if one.episode + 1 not in self._upgrades]

    async def _make_last_changes(self) -> None:
        if not self._episodes:
            self.cohort.grow()
        self.cohort.end()
        await self._change(precedes_fault=False)
        await self._read_changed()

    async def discard_retired(self) -> None:
        await self._watch.discard_old_keys({member.key for member in self.cohort.members})

    async def close(self) -> None:
        await cancel_and_wait([*self._racing, *self._missed])

    async def _end_episode(self) -> None:
        for task in (*self._racing, *self._missed):
            await asyncio.wait([task])
            if not task.cancelled():
                task.result()
        self._racing, self._missed = [], []
        self.cohort.episode = self._episodes

    async def _change(self, *, precedes_fault: bool) -> None:
        sender = self._sender(Timing.BEFORE, queue=None if self.cohort.is_small else self._queue)
        needs_stand_ins = precedes_fault and not self.cohort.is_small
        for members in (partial(self.cohort.due, Timing.BEFORE), self.cohort.keyless_changes):
            await sender.send(members())
            if needs_stand_ins:
                await sender.send(self.cohort.add_stand_ins(self._changes_of_stand_in))

    def _changes_of_stand_in(self, key: str) -> list[Step]:
        return self._planner.changes_of_replacement(key, slow={operation for operation, _ in self._log.timed_out})

    async def _read_changed(self) -> None:
        """Check the objects before the fault, which could repair a replica, or do damage that seems normal."""
        await self._check(list(filter(self._planner.is_unread, self.cohort.keys)))
        if expiring := self._planner.keys_awaiting_twins():  # They may have been loading when they were last read.
            await self._perform([Read(SurveyKind.BASELINE, expiring)])
        if watch_s := self._watch_s:
            self._watch_s = 0
            await self._perform(self._experiments.watch_for_habits(self.cohort.keys, watch_s))
        self._retire()

    async def _check(self, keys: Sequence[str]) -> None:
        """Read these objects. Compare those that have not failed with twins, where only that can show damage."""
        await self._perform(self._experiments.check(keys))
        while moved := [key for key in self._planner.keys_moved_in_lists() if key not in self._moved]:
            self._moved.update(moved)
            await self._perform(self._experiments.check(moved))
        await self._compare_with_twins(set(keys))

    async def _compare_with_twins(self, keys: set[str]) -> None:
        """Compare those of these objects that are known to be sound."""
        sound = keys.difference(self._planner.undecided_keys()) - self._planner.failed_keys()
        members = [member for member in self.cohort.members if member.key in sound]
        scripted = [member.key for member in members if not member.is_drawn]
        plan = self._experiments.comparison(scripted, [member.key for member in members if member.is_drawn])
        if plan is None:
            return
        is_complete = False
        try:
            with suppress(TimeoutError):  # The log says so, and the requests that timed out are repeated later.
                await self._perform(plan)
                is_complete = True
        finally:
            self._log.add(TwinsEnded(is_complete))
        self._log.flush()

    def _retire(self) -> None:
        """Drop the objects that have failed. One that may have expired must stay as it is, unless a script goes on."""
        scripted = {member.key for member in self.cohort.members if member.script}
        self.cohort.retire(self._planner.failed_keys() | (set(self._planner.keys_awaiting_twins()) - scripted))

    async def _start_race(self) -> None:
        """Start the changes that race with the fault, and return when some of them have been answered."""
        members = self.cohort.due(Timing.RACING)
        if not members:
            return
        responses: asyncio.Queue[bool] = asyncio.Queue()
        sender = self._sender(Timing.RACING, on_response=partial(responses.put_nowait, True))
        self._racing.append(race := asyncio.ensure_future(sender.send(members)))
        race.add_done_callback(lambda _: responses.put_nowait(False))
        for _ in range(self._rng.integer(1, len(members))):
            if not await responses.get():
                return

    async def _change_without(self, absent: Sequence[int], failover_s: float) -> None:
        await asyncio.sleep(failover_s)
        await self._sender(Timing.DURING, absent).send(self.cohort.due(Timing.DURING))

    # -- beside the load of an ordinary trial

    async def _take_baseline(self) -> None:
        """Read the new objects. Every other episode also stops the load's changes that may alter any answer."""
        requests = self._requests
        requests.withholds_keyless = bool(requests.keyless and requests.reads) and self._episodes % 2 == 1
        if self._slows_links:
            requests.withholds_keyless = True
            await self._watch.take_baseline(self.cohort.keys)
        elif requests.withholds_keyless:
            requests.retire_keys()
            await self._watch.take_baseline(requests.keys[-OLD_KEYS:])
        else:
            await self._watch.take_baseline(self.cohort.keys)

    async def _read_with_load(self, old_keys: int) -> None:
        """Retire the load's keys. Read the cohort, and samples of the keys since the last check and of the others."""
        requests, sample = self._requests, self._rng.sample
        requests.retire_keys()
        old, new = requests.keys[: self._checked_keys], requests.keys[self._checked_keys :]
        # Only a key that has been read before can show what a fault did to all of its replicas.
        known = filter(self._planner.remembers, reversed(requests.keys))
        keys = [
            *reversed(list(islice(known, old_keys))),
            *self.cohort.keys,
            *self._planner.keys_awaiting_twins(),
            *sample(new, min(len(new), max(NEW_KEYS_MAX, old_keys))),
            *sample(old, min(len(old), old_keys)),
        ]
        await self._perform(self._experiments.check(keys))
        if self._planner.were_links_merely_slow():
            await self._compare_with_twins(set(self.cohort.keys))
        self._checked_keys = len(old) + len(new)
        requests.withholds_keyless = False
