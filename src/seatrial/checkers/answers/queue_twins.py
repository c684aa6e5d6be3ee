"""Plans the experiment that shows what queued changes do without a fault. `late_effects` judges it.

A twin gets the changes that its original had shown, then each pending one alone, and finally those without a key. It is
read after each of these stages, until it shows the change or has had its time. A change may remove only old data, so
the twin gets those that it has not shown once more at its original's age. A twin that may have expired gets a control.
If a change without a key seems past, the original gets a mirror, whose changes keep their intervals (`purges`).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from functools import partial
from itertools import compress, zip_longest
from typing import Final, TypeAlias

from seatrial.checkers.answers.actions import (
    POLL_S_MIN,
    Action,
    Experiment,
    Pause,
    PlannedChange,
    Read,
    Send,
    Twin,
)
from seatrial.checkers.answers.late_effects import LATENESS_NS
from seatrial.checkers.answers.log import Change, Question, SurveyKind, Twinned, TwinPurpose, TwinsEnded
from seatrial.checkers.answers.planner import Planner
from seatrial.checkers.answers.purges import JITTER_NS, KeylessLoss
from seatrial.checkers.answers.queued import QUEUE_WAIT_S_MAX, QUEUE_WAIT_S_MIN
from seatrial.checkers.answers.rules import Mismatch
from seatrial.checkers.answers.sequences import Step

SINGLE_CHANGES_MAX: Final = 6  # of each twin. Its earlier pending changes are sent together.
KEYLESS_CHANGES_MAX: Final = 24
FIRST_PAUSE_S: Final = 0.1  # A quick change must be seen to be quicker than the usual wait before a read.
LAST_PAUSE_S: Final = 10.0
WAITS_MAX: Final = 4  # A twin that keeps changing is given up after so many times the longest wait for a stage.
MIRRORS_MAX: Final = 3  # of each original. The effect of a purge that runs on a timer depends on its phase.
_Answers: TypeAlias = list[tuple[Question, str, list[str]]]  # the values at each path


class QueueTwins:
    """One experiment, for mismatches that have pending changes. Those get `slow_change_s`, or a declared time."""

    def __init__(self, planner: Planner, mismatches: Sequence[Mismatch], slow_change_s: float) -> None:
        self._planner = planner
        self._pairs = planner.comparison.pairs
        self._mismatches = mismatches
        self._pending = {key: changes for one in mismatches for key, changes in one.pending.items()}
        self._twins = {original: planner.requests.new_key() for original in self._pending}
        declared_s = max(self._pairs.settings.declared[one.question.read].settles_within for one in mismatches)
        self._wait_s_max = declared_s or min(QUEUE_WAIT_S_MAX, slow_change_s)
        self._patience_s = declared_s or slow_change_s
        self._stage_s = min(QUEUE_WAIT_S_MIN, self._wait_s_max)

    def plan(self) -> Iterator[Action]:
        """Make the twins, and send each stage to all of them at once."""
        first_stage, *later_stages = zip_longest(*map(self._stages_of, self._twins), fillvalue=())
        entries = [Twinned.of(twin, original, TwinPurpose.QUEUE) for original, twin in self._twins.items()]
        yield Experiment([Twin(one.key, changes, entry=one) for one, changes in zip(entries, first_stage, strict=True)])
        began_s = self._now_s()
        yield from self._read_while(self._is_any_unchanged, self._wait_s_max)
        self._stage_s = max(self._stage_s, min(2 * (self._now_s() - began_s), self._wait_s_max / 2))
        unshown: dict[str, PlannedChange] = {}  # the last such change of each twin
        for stage in later_stages:
            yield Send(stage)
            yield from self._read_while(self._is_any_unchanged, self._stage_s)
            last_changes = (changes[-1] for changes in stage if changes)
            unshown |= {one.key: one for one in last_changes if self._is_unshown(one)}
        for keyless in self._groups_of_keyless() or [[]]:  # Without any, the twins' own changes still need the wait.
            keyless_began_s = self._now_s()
            if keyless:
                yield from self._send_keyless(keyless)
            if keyless or unshown or any(map(self._planner.is_awaiting_queue, self._twins.values())):
                yield from self._await_late_effects([*unshown.values(), *_first_of_each(keyless)])
            if not self._unexplained():
                break
        late_effects = self._pairs.late_effects
        ages_ns = [age for one in self._mismatches for age in late_effects.ages_for_controls(one).items()]
        if ages_ns or self._past_losses():
            yield from self._await_last_keyless(keyless_began_s)
        if ages_ns:
            yield from self._watch_controls(ages_ns)
        yield from self._watch_mirrors(keyless_began_s)
        yield TwinsEnded.of(TwinPurpose.QUEUE)

    def _now_s(self) -> float:
        return self._planner.now_ns() / 1e9

    def _has_key(self, change: Change) -> bool:
        return self._pairs.settings.declared[change.operation].has_key

    def _is_unshown(self, change: PlannedChange) -> bool:
        """Return whether a twin's last change was queued, and has altered no answer."""
        is_queued = any(one.is_queued for one in self._pairs.objects.changes(change.key)[-1:])
        return is_queued and self._planner.is_queue_worth_awaiting(change.key)

    def _stages_of(self, original: str) -> list[Sequence[PlannedChange]]:
        """Return the changes of a twin. The first comes alone, because the others may be refused until it has shown."""
        changes = self._planner.changes_of(original, self._twins[original])
        of_original = self._pairs.objects.changes(original)
        pending = [index for index, one in enumerate(of_original) if one in self._pending[original]]
        single = pending[-SINGLE_CHANGES_MAX:]
        starts = sorted({0, 1, *pending[:1], *single, *(index + 1 for index in single)})
        first, *later = (changes[start:end] for start, end in zip_longest(starts, starts[1:]))
        return [first, *filter(None, later)]

    def _pending_keyless(self) -> list[Change]:
        """Return the oldest original's pending changes without a key, which include those of the others."""
        by_original = ([one for one in changes if not self._has_key(one)] for changes in self._pending.values())
        return max(by_original, key=len)[-KEYLESS_CHANGES_MAX:]

    def _groups_of_keyless(self) -> list[list[PlannedChange]]:
        """Return the pending changes without a key in up to two groups.

        An operation that was last sent before an original existed comes second. If it is long past, it would empty the
        twin, which then could not show what the other operations do.
        """
        keyless = self._pending_keyless()
        creations = (one for key in self._pending for one in self._pairs.objects.changes(key)[:1])
        youngest_ns = max((one.time_ns for one in creations), default=0)
        met_by_all = {one.operation for one in keyless if one.time_ns >= youngest_ns}
        recent = [self._planned_keyless(one) for one in keyless if one.operation in met_by_all]
        older = [self._planned_keyless(one) for one in keyless if one.operation not in met_by_all]
        return [group for group in (recent, older) if group]

    def _planned_keyless(self, change: Change) -> PlannedChange:
        requests = self._planner.requests
        return PlannedChange(requests.new_key(), Step(change.operation, change.value), requests.nodes)

    def _send_keyless(self, changes: Sequence[PlannedChange]) -> Iterator[Action]:
        """Send the first request of each operation alone and before the others, to see what a single one does."""
        firsts = _first_of_each(changes)
        repeated = [one for one in changes if one not in firsts]
        *earlier_stages, last_stage = filter(None, [*([one] for one in firsts), repeated])
        for stage in earlier_stages:
            is_unchanged = partial(self._are_answers, self._answers())
            yield Send([stage])
            yield from self._read_while(is_unchanged, self._stage_s)
        yield Send([last_stage])

    def _are_answers(self, answers: _Answers) -> bool:
        return self._answers() == answers

    def _is_any_unchanged(self) -> bool:
        return any(map(self._planner.is_queue_worth_awaiting, self._twins.values()))

    def _read_while(self, is_wanted: Callable[[], bool], seconds: float, keys: Sequence[str] = ()) -> Iterator[Action]:
        """Read the twins, or these keys, at least once, and then at growing intervals."""
        began_s, has_paused = self._now_s(), False
        while True:
            yield Read(SurveyKind.BASELINE, keys or list(self._twins.values()))
            waited_s = self._now_s() - began_s
            if waited_s >= seconds or not is_wanted():
                return
            pause_s = min(max(POLL_S_MIN, waited_s / 4), LAST_PAUSE_S, seconds - waited_s) if has_paused else 0
            has_paused = True
            until_fault_s = self._until_fault_s()
            yield Pause(max(until_fault_s if 0 < until_fault_s < pause_s + FIRST_PAUSE_S else pause_s, FIRST_PAUSE_S))

    def _until_fault_s(self) -> float:
        """Return how soon the twins' last change without a key is almost as old as the originals' was at the fault.

        A later reading cannot show that a change is past. This one may itself take `JITTER_NS`.
        """
        fault_ns = max(self._pairs.queued.next_fault_ns(one.since) for one in self._mismatches)
        original_ns = max((one.time_ns for one in self._pending_keyless()), default=fault_ns)
        return (self._last_keyless_ns() + fault_ns - original_ns - 2 * JITTER_NS) / 1e9 - self._now_s()

    def _last_keyless_ns(self) -> int:
        """Return the time of the last change without a key that the twins have met, or 0."""
        met = (one for key in self._twins.values() for one in self._pairs.objects.keyless_changes(key))
        return max((one.time_ns for one in met), default=0)

    def _unexplained(self) -> list[Mismatch]:
        return [one for one in self._mismatches if not self._pairs.late_effects.is_like_twins(one)]

    def _await_late_effects(self, unshown: Sequence[PlannedChange]) -> Iterator[Action]:
        """Wait for the twins, and repeat these changes when they are as old as the youngest original that differs."""
        began_s, age_ns = self._now_s(), self._pairs.objects.age_ns
        ages_ns = (age_ns(key, one.replies.ended_ns) for one in self._unexplained() for key in one.pending)
        if unshown and (age_s := min(ages_ns, default=0) / 1e9):
            changes = (one for key in self._twins.values() for one in self._pairs.objects.changes(key))
            changed_ns = max((one.time_ns for one in changes), default=0)
            remaining_s = min(changed_ns / 1e9 + age_s - began_s, self._patience_s)
            if remaining_s > 0:  # A needless reading would make the previous request look quicker by its duration.
                yield from self._read_while(lambda: bool(self._unexplained()), remaining_s)
            if self._unexplained():
                yield Send([unshown])
        patience_s = max(self._wait_s_max, began_s + self._patience_s - self._now_s())
        yield from self._await_explanation(list(self._twins.values()), self._unexplained, patience_s)

    def _await_explanation(
        self, keys: Sequence[str], unexplained: Callable[[], Sequence[object]], patience_s: float
    ) -> Iterator[Action]:
        """Wait until these twins have stopped changing, because they may lag, and longer if they explain too little."""
        last, changed_s = self._answers(keys), self._now_s()

        def is_wanted() -> bool:
            nonlocal last, changed_s
            if (answers := self._answers(keys)) != last:
                last, changed_s = answers, self._now_s()
            return self._now_s() - changed_s < (patience_s if unexplained() else self._stage_s)

        yield from self._read_while(is_wanted, max(patience_s, WAITS_MAX * self._wait_s_max), keys)

    def _watch_controls(self, ages_ns: Sequence[tuple[str, int]]) -> Iterator[Action]:
        """Give a control to the twin of each of these originals, and read it until it is older than each age."""
        controls = {original: self._planner.requests.new_key() for original in dict(ages_ns)}
        changes = {original: self._changes_of_control(original, key) for original, key in controls.items()}
        entries = {one: Twinned.of(key, self._twins[one], TwinPurpose.QUEUE) for one, key in controls.items()}
        keys = list(controls.values())
        yield Experiment([Twin(key, changes[one][:1], entry=entries[one]) for one, key in controls.items()])
        yield from self._read_while(lambda: any(map(self._planner.is_queue_worth_awaiting, keys)), self._stage_s, keys)
        yield Send([some[1:] for some in changes.values()])
        for original, age_ns in sorted(ages_ns, key=lambda one: one[1]):
            remaining_ns = age_ns + LATENESS_NS - self._pairs.objects.age_ns(controls[original], self._planner.now_ns())
            yield from self._read_while(lambda: True, remaining_ns / 1e9, keys)

    def _past_losses(self) -> list[KeylessLoss]:
        return self._pairs.late_effects.losses_after_past_changes(self._mismatches)

    def _watch_mirrors(self, keyless_began_s: float) -> Iterator[Action]:
        """Give mirrors to the originals whose change seems past. They get as much time as the twins have needed."""
        for attempt in range(MIRRORS_MAX):
            if not (losses := self._past_losses()):
                return
            originals = dict.fromkeys(loss.question.key for loss in losses)
            mirrors = {original: self._planner.requests.new_key() for original in originals}
            entries = (Twinned(key, original, is_for_queue=True, is_mirror=True) for original, key in mirrors.items())
            yield Experiment([Twin(entry.key, (), entry=entry) for entry in entries])
            timeline = self._timeline(mirrors, min(loss.change.time_ns for loss in losses))
            if not (yield from self._send_at_intervals(timeline)):
                return
            needed_s = max(loss.ended_ns for loss in losses) / 1e9 - keyless_began_s
            patience_s = max(needed_s, self._stage_s) + attempt  # Equal intervals could meet a timer in the same phase.
            yield from self._await_explanation(list(mirrors.values()), self._past_losses, patience_s)

    def _timeline(self, mirrors: Mapping[str, str], since_ns: int) -> list[tuple[int, PlannedChange]]:
        """Return the mirrors' changes with their original times. Those without a key begin by `since_ns`."""
        timeline: list[tuple[int, PlannedChange]] = []
        for original, key in mirrors.items():
            times_ns = (one.time_ns for one in self._pairs.objects.changes(original))
            timeline += zip(times_ns, self._planner.changes_of(original, key), strict=True)
        since_ns = min([since_ns, *(time_ns for time_ns, _ in timeline)])
        keyless = [one for one in self._pending_keyless() if one.time_ns >= since_ns]
        # A run cannot afford to repeat all of an old object's life. Younger data only makes a mirror keep more.
        start_ns = max([since_ns, *(time_ns for time_ns, _ in timeline), *(one.time_ns for one in keyless)])
        start_ns -= round(self._patience_s * 1e9)
        timeline = [(max(time_ns, start_ns), change) for time_ns, change in timeline]
        timeline += [(one.time_ns, self._planned_keyless(one)) for one in keyless if one.time_ns > start_ns]
        return sorted(timeline, key=lambda one: one[0])

    def _send_at_intervals(self, timeline: Sequence[tuple[int, PlannedChange]]) -> Generator[Action, None, bool]:
        """Send changes one at a time, and return whether all were sent. It gives up if the system falls far behind.

        A late change delays all further ones. A shorter interval would make its data too young for a purge.
        """
        shift_ns, delay_s = self._planner.now_ns() - timeline[0][0], 0.0
        for time_ns, change in timeline:
            remaining_s = (time_ns + shift_ns) / 1e9 + delay_s - self._now_s()
            if remaining_s > 0:
                yield Pause(remaining_s)
            else:
                delay_s -= remaining_s
            if delay_s > self._patience_s:
                return False
            yield Send([[change]])
        return True

    def _await_last_keyless(self, began_s: float) -> Iterator[Action]:
        """Give the last change without a key as much time as the first has had, so that it reaches no new object."""
        if sent_ns := self._last_keyless_ns():
            yield from self._read_while(lambda: True, sent_ns / 1e9 - began_s)

    def _changes_of_control(self, original: str, control: str) -> list[PlannedChange]:
        """Return an object's first change, and the later ones that were done or may set a deadline."""
        changes = self._planner.changes_of(original, control)
        declared, pending = self._pairs.settings.declared, self._pending[original]
        of_original = self._pairs.objects.changes(original)[1:]
        are_kept = (one not in pending or declared[one.operation].expires for one in of_original)
        return [*changes[:1], *compress(changes[1:], are_kept)]

    def _answers(self, keys: Sequence[str] = ()) -> _Answers:
        """Return the compared values of the last answers about the twins, or about these keys."""
        values = []
        for read, habits in self._pairs.habits.items():
            for question in (Question(read, key) for key in keys or self._twins.values()):
                replies = self._pairs.replies.get(question)
                fields = replies.answers[0].fields if replies else {}
                values += [(question, path, fields[path]) for path in fields if not habits.is_ignored_over_time(path)]
        return values


def _first_of_each(changes: Sequence[PlannedChange]) -> list[PlannedChange]:
    """Return the first request of each operation, in the order of their last ones.

    A slow effect may be credited to an operation that is sent later. That is then one which is less likely to be past.
    """
    firsts: dict[str, PlannedChange] = {}
    for change in changes:
        firsts[change.step.operation] = firsts.pop(change.step.operation, change)
    return list(firsts.values())
