"""Makes twins: new objects that get the changes of others, but no fault. `checkers.answers` compares the results.

One experiment, `_repeat`, serves six questions:

- `check`: would an answer that has changed in a fault also have changed without it?
- `compare`: does an object that was changed during or after a fault behave like one that met none?
- `ageing`: has an object merely expired?
- `prepare_recurrence`: does an answer change again if its fault is repeated?
- `watch_for_habits`: which answers change by themselves within a minute?
- `await_late_data`: has a field stayed empty only because the faults came before its data showed?
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import compress, islice
from typing import Final, NamedTuple

from seatrial.checkers.answers.comparison import ATTEMPTS, WIDESPREAD_SHARE
from seatrial.checkers.answers.expiries import ROUNDING_NS
from seatrial.checkers.answers.habits import EXISTENCE
from seatrial.checkers.answers.learning import SETTLING_S_MAX
from seatrial.checkers.answers.lives import UNREADABLE
from seatrial.checkers.answers.log import (
    UNUSED_KEY,
    ChangeOutcome,
    Responded,
    Retried,
    Twinned,
    TwinPurpose,
    TwinsEnded,
    TwinsRead,
)
from seatrial.checkers.answers.originals import Original
from seatrial.checkers.answers.rules import Finding, Mismatch
from seatrial.checkers.answers.sequences import Step, Timing
from seatrial.checkers.answers.twins import TWINS_MIN
from seatrial.checkers.problems import Signature
from seatrial.env import Rng
from seatrial.harness.operations import twin_choice
from seatrial.harness.operations.answer_watch import PAUSE_S_MAX, PAUSE_S_MIN, POLL_S_MIN, AnswerWatch
from seatrial.harness.operations.change_sender import ChangeSender, Offer, Schedule
from seatrial.harness.operations.operation_log import OperationLog
from seatrial.harness.operations.operation_requests import OperationRequests
from seatrial.harness.workloads.base import Client

WIDTH: Final = 4  # twins at a time
SENDING_S_MAX: Final = 60.0
AGREEMENT_S: Final = 2.0
AGEINGS_MAX: Final = 3
RETRIES: Final = 4
SUSPECTS_PER_SIGNATURE: Final = 4
SUSPECTS_IN_COHORT: Final = 2
PHASES: Final = 2  # A frequent periodic task may reach one batch of twins before it is first read.
MANY_OBJECTS: Final = 5
EXPIRING_OBJECTS_MAX: Final = 100
TWINS_FOR_EXPIRY: Final = 2  # A change may race with a deadline, and so have another result in one of them.
TWINNINGS_MAX: Final = 3  # A twin is useless if one of its changes has an unknown outcome.
# The times for which twins are watched.
WATCH_S_MIN: Final = 2.0  # A clock that counts whole seconds must move.
LATE_DATA_S: Final = 8.0  # With the time for sending and reading, this stays below SETTLING_S_MAX.
PATIENT_COHORT_S_MAX: Final = 20.0  # A cohort waits in real time, and may do so after each episode.
SWEEP_S: Final = 65.0  # Many periodic tasks run once a minute.
Work = Callable[[], Awaitable[None]]


class _Twin(NamedTuple):
    """A new key, and the original's changes before and since the fault."""

    key: str
    earlier: Sequence[Offer]
    later: Sequence[Offer] = ()


class TwinExperiment:
    """The experiments of one run. An object may refuse requests for `timeout` seconds while it recovers."""

    def __init__(
        self,
        watch: AnswerWatch,
        requests: OperationRequests,
        log: OperationLog,
        new_client: Callable[[], Client],
        rng: Rng,
        timeout: float,
        *,
        has_script: bool,
    ) -> None:
        self._watch = watch
        self._requests = requests
        self._log = log
        self._comparison = log.comparison
        self._twins = log.comparison.twins
        self._sender = ChangeSender(log, new_client)
        self._rng = rng
        self._timeout = timeout
        self._has_script = has_script
        self._criteria = log.comparison.criteria

    # -- the experiment

    async def _repeat(self, twins: Sequence[_Twin], pause_s: float = 0, sending_s: float | None = None) -> None:
        """Change and read the twins as their originals were, and watch them for a while in place of the fault."""
        if not twins:
            return
        await self._change_and_read({twin.key: twin.earlier for twin in twins}, sending_s)
        await self._watch.watch([twin.key for twin in twins], pause_s, AGREEMENT_S)
        if later := {twin.key: twin.later for twin in twins if twin.later}:
            await self._change_and_read(later, sending_s)
        self._log.add(TwinsRead())

    async def _change_and_read(self, changes: dict[str, Sequence[Offer]], sending_s: float | None) -> None:
        await asyncio.wait_for(self._sender.send(list(changes.values()), WIDTH), sending_s)
        if self._comparison.has_cohort:  # Any other trial may read an object as soon as it has been changed.
            await self._watch.settle()
        await self._watch.read_twins(list(changes), AGREEMENT_S)

    def _twin_of(self, original: str) -> _Twin:
        key = self._requests.new_key()
        return _Twin(key, self._watch.changes_of(original, key))

    def _pause_s(self, age_s: float, patient_s: float) -> float:
        """Return for how long to watch the twins of objects of this age. Earlier editions need `patient_s`."""
        if self._requests.is_hasty:
            return 0
        waits = self._criteria.waits
        return max(WATCH_S_MIN, min(patient_s if waits.for_slow_habits else age_s, waits.twin_watch_s_max))

    # -- answers that have changed although no change was sent

    async def check(self, keys: Sequence[str], meanwhile: Work | None = None) -> None:
        """Read these objects. Decide each changed answer by twins, and by reading it again.

        While the twins grow older, do the work `meanwhile`. They are then not read, so no habit can be timed.
        """
        began_ns, is_first = self._log.now_ns(), True
        await self._watch.check(keys, self._timeout)
        while suspects := self._simplest_changed():
            began_s = self._log.now_ns() / 1e9
            if any(map(self._names_no_key, self._comparison.suspects())):  # A twin would change that answer.
                await self._log.pause(self._pause_s(0, 0))
                await self._watch.check([], self._timeout)
            twins = await self._watch_twins(suspects, meanwhile=meanwhile)
            if is_first:
                await self._await_objects(len(keys), began_ns + self._timeout * 1e9)
                is_first = False
            remaining_s = began_s + SWEEP_S - self._log.now_ns() / 1e9
            await self._watch.watch(twins, remaining_s, AGREEMENT_S, partial(self._may_be_swept, suspects, keys))
            await self._watch_keyless_changes(suspects)
            self._log.add(TwinsEnded(is_complete=True, keys=tuple(suspects)))
            self._log.flush()

    def _names_no_key(self, suspect: Mismatch) -> bool:
        return not self._comparison.declared[suspect.question.read].has_key

    def _simplest_changed(self) -> list[str]:
        """Return a few keys for each signature. What is learned from few operations applies to the most objects."""
        by_signature: defaultdict[Signature, list[str]] = defaultdict(list)
        for suspect in self._comparison.suspects():
            by_signature[suspect.signature].append(suspect.question.key)
        simplest = []
        for keys in by_signature.values():
            keys.sort(key=lambda key: len(self._comparison.objects.operations(key)))
            simplest += keys[: SUSPECTS_IN_COHORT if self._comparison.has_cohort else SUSPECTS_PER_SIGNATURE]
        return list(dict.fromkeys(simplest))

    def _new_suspects(self) -> list[Mismatch]:
        """Return the mismatches of the objects that have none of the signatures that have been found."""
        suspects = self._comparison.suspects()
        known = {one.question.key for one in suspects if one.signature in self._comparison.found}
        return [one for one in suspects if one.question.key not in known]

    async def _watch_twins(
        self, keys: Sequence[str], keyless: Collection[Step] = (), meanwhile: Work | None = None
    ) -> list[str]:
        """Make twins of some objects, send these changes without a key, and watch the twins. Return their keys."""
        if self._requests.is_hasty:
            return []
        comparison, now_s = self._comparison, self._log.now_ns() / 1e9
        new = [one for one in self._new_suspects() if one.question.key in keys]
        age_s = now_s - min((comparison.objects.changed_ns(one.question.key) / 1e9 for one in new), default=now_s)
        if comparison.has_cohort:
            pause_s = self._pause_s(age_s, min(now_s, PATIENT_COHORT_S_MAX) if new else 0)
            pause_s = pause_s if new or self._criteria.waits.for_slow_habits else 0
            batches = [self._originals(keys)] * (PHASES if new and not self._has_script else 1)
        else:
            pause_s, batches = self._pause_s(age_s, now_s), [[key] for key in keys]
        twins: list[str] = []
        for originals in batches:
            await self._repeat(batch := [self._twin_of(key) for key in originals])
            twins += [twin.key for twin in batch]
        for step in keyless:
            await self._sender.send([[Offer(self._requests.new_key(), step, self._requests.nodes)]])
            await self._watch.read_twins(twins, AGREEMENT_S)
        if pause_s and meanwhile:
            await meanwhile()
            pause_s = max(PAUSE_S_MIN, now_s + pause_s - self._log.now_ns() / 1e9)
        await self._watch.watch(twins, min(pause_s, WATCH_S_MIN), AGREEMENT_S)
        await self._watch.watch(twins, pause_s - WATCH_S_MIN, AGREEMENT_S, lambda: bool(comparison.suspects()))
        return twins

    def _originals(self, keys: Sequence[str]) -> list[str]:
        """Return these objects. Some recent ones stand for all that a read without a key may concern."""
        recent = filter(self._comparison.memory.remembers, reversed(self._requests.keys)) if UNUSED_KEY in keys else ()
        return [*(key for key in keys if key != UNUSED_KEY), *islice(recent, SUSPECTS_IN_COHORT)]

    async def _watch_keyless_changes(self, keys: Sequence[str]) -> None:
        """Repeat the experiment with the changes without a key that the suspects have met, which may act late."""
        remaining = [one.question.key for one in self._comparison.suspects() if one.question.key in keys]
        changes = (one for key in remaining for one in self._comparison.objects.keyless_changes(key))
        if keyless := {one.operation: Step(one.operation, one.value) for one in changes}:
            await self._watch_twins(list(dict.fromkeys(remaining)), keyless.values())

    async def _await_objects(self, objects: int, deadline_ns: float) -> None:
        """Read the undecided objects again, because all nodes may have been replaying their logs.

        No other load shows when the nodes of a cohort serve again. So they get more time while objects return, or while
        most objects are missing. If the system need not declare its habits, objects that merely differ count too.
        """
        comparison = self._comparison
        while True:
            undecided = comparison.undecided_keys()
            await self._watch.check([], self._timeout)
            remaining = self._new_suspects()
            is_returning = bool(remaining) and len(comparison.undecided_keys()) < len(undecided)
            if not self._criteria.waits.for_altered_objects:
                remaining = [one for one in remaining if one.actual is None or EXISTENCE in one.differences]
            affected = len({one.question.key for one in remaining})
            is_widespread = objects >= MANY_OBJECTS and affected > WIDESPREAD_SHARE * objects
            has_time = comparison.has_cohort and self._log.now_ns() < deadline_ns
            if not (has_time and (is_returning or is_widespread)):
                return
            await self._log.pause(max(PAUSE_S_MAX, self._timeout / 6))

    def _may_be_swept(self, keys: Collection[str], checked: Sequence[str]) -> bool:
        """Return whether a new difference of these objects looks like the work of a task that also runs at the start.

        Such a task affects most of the drawn objects that had some operation. Few bugs do, so few runs wait for it.
        """
        comparison = self._comparison
        if self._has_script or not (comparison.has_cohort and self._criteria.waits.for_slow_habits):
            return False
        affected: defaultdict[Signature, set[str]] = defaultdict(set)
        for suspect in comparison.suspects():
            if not (suspect.is_counter or suspect.signature in comparison.found):
                affected[suspect.signature].add(suspect.question.key)
        return any(
            self._are_most_of_their_kind(some, checked) for some in affected.values() if not some.isdisjoint(keys)
        )

    def _are_most_of_their_kind(self, keys: set[str], checked: Sequence[str]) -> bool:
        operations = self._comparison.objects.operations
        shared = frozenset.intersection(*map(operations, keys))
        alike = [key for key in checked if shared <= operations(key)]
        return len(keys) >= max(MANY_OBJECTS, WIDESPREAD_SHARE * len(alike))

    async def prepare_recurrence(self, findings: Collection[Finding]) -> list[str]:
        """Make a twin for each of these findings, which is to meet the same fault. Return their keys."""
        twins = []
        for finding in findings:
            twin = self._twin_of(original := finding.mismatch.question.key)
            self._log.add(Twinned.of(twin.key, original, TwinPurpose.RECURRENCE))
            twins.append(twin._replace(earlier=twin.earlier[: len(finding.changes)]))
        await self._repeat(twins)
        return [twin.key for twin in twins]

    async def conclude_recurrence(self, twins: Sequence[str]) -> None:
        await self._watch.read_again(twins, self._timeout)
        self._log.add(TwinsEnded.of(TwinPurpose.RECURRENCE))

    # -- the habits that `doctor` looks for

    async def watch_for_habits(self, keys: Sequence[str], seconds: float) -> None:
        """Watch these objects, and a short twin for each of their operations.

        A deadline passes only once, but a periodic task returns. So if an object that may expire changes by itself, it
        gets its changes again, except those that set a deadline.
        """
        keys = [*await self._repeat_first_uses(keys), *keys]
        changed = self._comparison.unfaulted.keys_to_repeat
        end_s = self._log.now_ns() / 1e9 + seconds
        rest_s = SETTLING_S_MAX  # An earlier change would hide how late a read without a key shows the first ones.
        while (remaining_s := end_s - self._log.now_ns() / 1e9) > 2 * rest_s:
            await self._watch.watch(keys, rest_s, self._timeout)
            if series := [self._without_deadlines(key) for key in changed() if key in keys]:
                await self._sender.send(series, WIDTH)
                await self._watch.read_twins(keys, self._timeout)
            rest_s *= 2
        await self._watch.watch(keys, remaining_s, self._timeout)

    def _without_deadlines(self, key: str) -> list[Offer]:
        offers = self._watch.changes_of(key, key)
        return [one for one in offers if not self._comparison.declared[one.step.operation].expires]

    # -- data that no read has shown

    async def await_late_data(self, keys: Sequence[str]) -> None:
        """Watch a twin for each operation of these objects, if a fault may have destroyed data before it showed."""
        is_known = self._requests.skips_late_data or self._requests.watch_s  # to the search, or to `doctor`
        if self._has_script or is_known or not self._may_hide_data():
            return
        if twins := await self._repeat_first_uses(keys):
            await self._watch.watch(twins, LATE_DATA_S, AGREEMENT_S, self._may_hide_data)

    async def _repeat_first_uses(self, keys: Sequence[str]) -> list[str]:
        """Make a short twin for each operation of these objects, which is read soon after it. Return their keys."""
        twins = []
        for original, count in twin_choice.first_uses(self._comparison.objects, keys):
            twin = self._twin_of(original)
            are_acknowledged = (one.is_acknowledged for one in self._comparison.objects.changes(original))
            twins.append(twin._replace(earlier=list(compress(twin.earlier[:count], are_acknowledged))))
        await self._repeat(twins)
        return [twin.key for twin in twins]

    def _may_hide_data(self) -> bool:
        """Return whether a read may not have shown some data, and it is unknown how soon it shows a change."""
        reads = (one for one in self._comparison.habits.values() if not one.settling_ns)
        return any(map(self._comparison.tally.shown.may_lack_data, reads))

    # -- objects that may have expired

    @asynccontextmanager
    async def ageing(self) -> AsyncIterator[None]:
        """Let twins of the objects that may have expired grow old. The block must inject no fault.

        Twins that must be seen at their originals' ages do so before the block. Any others save time by doing so in it.
        """
        expiries, objects = self._comparison.expiries, self._comparison.objects
        originals = sorted(expiries.keys, key=lambda key: len(objects.changes(key)))
        if self._criteria.compares.expiry_at_same_age:
            for _ in range(TWINNINGS_MAX):
                await self._repeat_at_same_ages(expiries.lacking_twins())
                await self._await_ages()
        else:
            originals = originals[:EXPIRING_OBJECTS_MAX]
            await self._repeat([self._twin_for_expiry(key) for key in originals * TWINS_FOR_EXPIRY])
        yield
        if originals:
            await self._await_ages()
            await self._watch.read_again(originals)
            self._log.add(TwinsEnded.of(TwinPurpose.EXPIRY))

    async def _await_ages(self) -> None:
        """Wait until each twin has lost what its original has, or is as old as that was."""
        expiries, has_read = self._comparison.expiries, False
        while waiting := expiries.too_young():
            await self._log.pause(POLL_S_MIN if has_read else 0)
            resting, has_read = expiries.resting(self._log.now_ns()), True
            await self._watch.read_twins([key for key in waiting if key not in resting], AGREEMENT_S)

    def _twin_for_expiry(self, original: str) -> _Twin:
        twin = self._twin_of(original)
        self._log.add(Twinned.of(twin.key, original, TwinPurpose.EXPIRY))
        return twin

    async def _repeat_at_same_ages(self, originals: Sequence[str]) -> None:
        """Make twins whose changes meet the same deadlines as those of their originals. All of them end together.

        A system may round a deadline. So further twins begin in another part of a second, and get the changes after a
        pause sooner or later.
        """
        if not originals:
            return
        schedules = []
        for original in originals:
            schedules.append(exact := self._schedule_of(original))
            _, after_pause = exact.split()
            shifts_ns = (-ROUNDING_NS, ROUNDING_NS) if after_pause else (0,)
            schedules += [self._schedule_of(original, -ROUNDING_NS // 2).shifted(shift_ns) for shift_ns in shifts_ns]
        end_ns = self._log.now_ns() - min(one.start_ns for one in schedules)
        self._log.flush()
        await self._sender.send_on_time([one._replace(start_ns=end_ns + one.start_ns) for one in schedules], WIDTH)
        await self._watch.read_twins([one.offers[0].key for one in schedules], AGREEMENT_S)

    def _schedule_of(self, original: str, end_ns: int = 0) -> Schedule:
        """Return the changes of a new twin, at the same ages as those of its original."""
        delays_ns = self._comparison.objects.ages_ns(original)
        pairs = zip(self._twin_for_expiry(original).earlier, delays_ns, strict=True)
        offers = [offer._replace(delay_ns=delay_ns) for offer, delay_ns in pairs]
        return Schedule(end_ns - delays_ns[-1], offers)

    # -- objects that were changed during or after a fault

    async def compare(self, scripted: Sequence[str], drawn: Sequence[str]) -> None:
        """Give twins to the scripted objects that need one, and to some of the drawn ones. All have just been read."""
        originals = list(twin_choice.candidates(self._twins, scripted))
        originals += twin_choice.sample(self._twins, list(twin_choice.candidates(self._twins, drawn)), self._rng)
        if not originals:
            return
        is_complete = False
        try:
            with suppress(TimeoutError):  # The log says so, and the requests that timed out are repeated later.
                await self._experiment(originals)
                is_complete = True
        finally:
            self._log.add(TwinsEnded(is_complete))
        self._log.flush()

    async def _experiment(self, originals: Sequence[Original]) -> None:
        await self._build([self._new_twin(one) for one in originals])
        await self._build_partial_twins()
        await self._build([self._new_twin(one) for one in self._suspects()])
        await self._await_recovery()
        await self._build_partial_twins()
        await self._build([self._new_twin(one) for one in twin_choice.elders(self._twins, self._suspects())])
        for _ in range(AGEINGS_MAX):
            if suspects := self._simplest_suspects():
                await self._add_older_twins(suspects)
        # A field that has since turned out to vary may have hidden another difference.
        await self._build_partial_twins()
        if any(map(self._twins.lacks_retry, self._suspects())):
            await self._await_recovery()

    async def _build_partial_twins(self) -> None:
        missing = self._twins.missing_partial_twins
        await self._build([self._new_twin(one, omitted) for one in self._suspects() for omitted in missing(one)])

    def _suspects(self) -> list[Original]:
        originals = (one for one in self._twins.originals.values() if not one.is_elder)
        return list(filter(self._twins.differences, originals))

    def _simplest_suspects(self) -> list[Original]:
        """Return an object for each signature that has not had the whole experiment."""
        suspects = filter(self._twins.is_credible, self._suspects())
        covered, simplest = set(self._twins.established), []
        for suspect in sorted(suspects, key=lambda one: (-len(one.twins), len(one.responses))):
            signatures = {one.signature for one in self._twins.mismatches(suspect)}
            if len(suspect.twins) < TWINS_MIN and not signatures <= covered:
                simplest.append(suspect)
            covered |= signatures
        return simplest

    async def _add_older_twins(self, suspects: Sequence[Original]) -> None:
        """Add twins that grow older, in case the difference is due to time or to chance."""
        now_s, age_s = self._log.now_ns() / 1e9, max(one.age_ns for one in suspects) / 1e9
        twins = [self._new_twin(one) for one in suspects for _ in range(TWINS_MIN - len(one.twins))]
        await self._build(twins, self._pause_s(age_s, max(age_s, min(now_s, PATIENT_COHORT_S_MAX))))
        await self._watch.read_twins([one.twins[0].key for one in suspects], AGREEMENT_S)
        await self._watch.read_again([one.key for one in self._suspects()])

    async def _await_recovery(self) -> None:
        """Repeat the changes and the reads that only the originals refuse."""
        for attempt in range(RETRIES + 1):
            found = [(one, difference) for one in self._suspects() for difference in self._twins.differences(one)]
            refused = [difference.response for _, difference in found if difference.is_refusal]
            unreadable = [one.key for one, difference in found if difference.actual is UNREADABLE]
            if not (refused or unreadable):
                return
            await self._log.pause(self._timeout / RETRIES if attempt else 0)
            await self._watch.read_again(unreadable)
            for response in filter(None, refused):
                await self._retry(response)

    async def _retry(self, refused: Responded) -> None:
        nodes = sorted(self._requests.nodes, key=lambda node: node == refused.node)
        completion = await self._sender.retry(Offer(refused.key, refused.step, nodes))
        self._log.add(Retried(refused.key, completion.error or ""))

    def _new_twin(self, original: Original, omitted: tuple[int, ...] = ()) -> _Twin:
        key = self._requests.new_key()
        earlier: list[Offer] = []
        later: list[Offer] = []
        self._log.add(Twinned(key, original.key, omitted, original.is_elder))
        for index, response in enumerate(original.responses):
            if index not in omitted:
                insists = response.outcome is ChangeOutcome.ACCEPTED and self._criteria.waits.for_busy_nodes
                offer = Offer(key, response.step, self._nodes_for(response), ATTEMPTS if insists else 1)
                (earlier if index < original.baseline.changes else later).append(offer)
        return _Twin(key, earlier, later)

    async def _build(self, twins: Sequence[_Twin], pause_s: float = 0) -> None:
        await self._repeat(twins, pause_s, SENDING_S_MAX)

    def _nodes_for(self, response: Responded) -> list[int | None]:
        """Return the node that the original used, and then the others, in case the leader has changed."""
        nodes = sorted(self._requests.nodes, key=lambda node: node != response.node)
        is_plain_rejection = response.outcome is ChangeOutcome.REJECTED and response.step.timing is Timing.BEFORE
        return nodes[:1] if is_plain_rejection else nodes
