"""Plans the experiment that shows what queued changes do without a fault. `late_effects` judges it.

A twin gets the changes that its original had shown, then each pending one alone, and finally those without a key. It is
read after each of these stages, until it shows the change or has had its time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import zip_longest
from typing import Final

from seatrial.checkers.answers.actions import (
    PAUSE_S_MAX,
    POLL_S_MIN,
    Action,
    Experiment,
    Pause,
    PlannedChange,
    Read,
    Send,
    Twin,
)
from seatrial.checkers.answers.log import Change, Question, SurveyKind, Twinned, TwinPurpose, TwinsEnded
from seatrial.checkers.answers.planner import Planner
from seatrial.checkers.answers.queued import QUEUE_WAIT_S_MAX, QUEUE_WAIT_S_MIN
from seatrial.checkers.answers.rules import Mismatch
from seatrial.checkers.answers.sequences import Step

SINGLE_CHANGES_MAX: Final = 6  # of each twin. Its earlier pending changes are sent together.
KEYLESS_CHANGES_MAX: Final = 24
WAITS_MAX: Final = 4  # A twin that keeps changing is given up after so many times the longest wait.


class QueueTwins:
    """One experiment, for mismatches that have pending changes."""

    def __init__(self, planner: Planner, mismatches: Sequence[Mismatch]) -> None:
        self._planner = planner
        self._pairs = planner.comparison.pairs
        self._mismatches = mismatches
        self._pending = {key: changes for one in mismatches for key, changes in one.pending.items()}
        self._twins = {original: planner.requests.new_key() for original in self._pending}
        self._wait_s_max = max(self._pairs.settings.declared[one.question.read].settles_within for one in mismatches)
        self._wait_s_max = self._wait_s_max or QUEUE_WAIT_S_MAX
        self._stage_s = min(QUEUE_WAIT_S_MIN, self._wait_s_max)

    def plan(self) -> Iterator[Action]:
        """Make the twins, and send each stage to all of them at once."""
        first_stage, *later_stages = zip_longest(*map(self._stages_of, self._twins), fillvalue=())
        entries = [Twinned.of(twin, original, TwinPurpose.QUEUE) for original, twin in self._twins.items()]
        yield Experiment([Twin(one.key, changes, entry=one) for one, changes in zip(entries, first_stage, strict=True)])
        began_s = self._now_s()
        yield from self._read_while(self._is_any_unchanged, self._wait_s_max)
        self._stage_s = max(self._stage_s, min(2 * (self._now_s() - began_s), self._wait_s_max / 2))
        for stage in later_stages:
            yield Send(stage)
            yield from self._read_while(self._is_any_unchanged, self._stage_s)
        if keyless := self._keyless_changes():
            yield from self._send_keyless(keyless)
        if keyless or any(map(self._planner.is_awaiting_queue, self._twins.values())):
            yield from self._await_explanation()
        yield TwinsEnded.of(TwinPurpose.QUEUE)

    def _now_s(self) -> float:
        return self._planner.now_ns() / 1e9

    def _has_key(self, change: Change) -> bool:
        return self._pairs.settings.declared[change.operation].has_key

    def _stages_of(self, original: str) -> list[Sequence[PlannedChange]]:
        """Return the changes of a twin. The first comes alone, because the others may be refused until it has shown."""
        changes = self._planner.changes_of(original, self._twins[original])
        of_original = self._pairs.objects.changes(original)
        pending = [index for index, one in enumerate(of_original) if one in self._pending[original]]
        single = pending[-SINGLE_CHANGES_MAX:]
        starts = sorted({0, 1, *pending[:1], *single, *(index + 1 for index in single)})
        first, *later = (changes[start:end] for start, end in zip_longest(starts, starts[1:]))
        return [first, *filter(None, later)]

    def _keyless_changes(self) -> list[PlannedChange]:
        """Return those of the oldest original, which include those of the others."""
        by_original = ([one for one in changes if not self._has_key(one)] for changes in self._pending.values())
        steps = [Step(one.operation, one.value) for one in max(by_original, key=len)[-KEYLESS_CHANGES_MAX:]]
        requests = self._planner.requests
        return [PlannedChange(requests.new_key(), step, requests.nodes) for step in steps]

    def _send_keyless(self, changes: Sequence[PlannedChange]) -> Iterator[Action]:
        """Send the first request of each operation before the others, to see what a single one does."""
        firsts: dict[str, PlannedChange] = {}
        repeated = [one for one in changes if firsts.setdefault(one.step.operation, one) is not one]
        before = self._answers()
        yield Send([list(firsts.values())])
        if repeated:
            yield from self._read_while(lambda: self._answers() == before, self._stage_s)
            yield Send([repeated])

    def _is_any_unchanged(self) -> bool:
        return any(map(self._planner.is_queue_worth_awaiting, self._twins.values()))

    def _read_while(self, is_wanted: Callable[[], bool], seconds: float) -> Iterator[Action]:
        """Read the twins at least once, and then at growing intervals."""
        began_s = self._now_s()
        while True:
            yield Read(SurveyKind.BASELINE, list(self._twins.values()))
            waited_s = self._now_s() - began_s
            if waited_s >= seconds or not is_wanted():
                return
            yield Pause(min(max(POLL_S_MIN, waited_s / 4), PAUSE_S_MAX))

    def _await_explanation(self) -> Iterator[Action]:
        """Wait until the twins have stopped changing, because they may lag. Wait longer if they explain too little."""
        late_effects = self._pairs.late_effects
        last, changed_s = self._answers(), self._now_s()

        def is_wanted() -> bool:
            nonlocal last, changed_s
            if (answers := self._answers()) != last:
                last, changed_s = answers, self._now_s()
            is_explained = all(map(late_effects.is_like_twins, self._mismatches))
            return self._now_s() - changed_s < (self._stage_s if is_explained else self._wait_s_max)

        yield from self._read_while(is_wanted, WAITS_MAX * self._wait_s_max)

    def _answers(self) -> list[tuple[Question, str, list[str]]]:
        """Return the compared values of the last answers about the twins."""
        values = []
        for read, habits in self._pairs.habits.items():
            for question in (Question(read, key) for key in self._twins.values()):
                replies = self._pairs.replies.get(question)
                fields = replies.answers[0].fields if replies else {}
                values += [(question, path, fields[path]) for path in fields if not habits.is_ignored_over_time(path)]
        return values
