"""Names the functions that may have caused wrong data, from replays that follow the code of one node.

Just before a wrong response, a suspect took branches that it seldom takes. Before a wrong status, which may come much
later than its cause, it ran although it seldom runs. A write may also have been acknowledged rightly, and given up
later. So one suspect is the first new code that its node ran afterwards. All these are only leads.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.checkers.problems import Harm
from seatrial.harness.environments.exact.coverage import Block
from seatrial.harness.environments.exact.execution import Settings
from seatrial.harness.environments.exact.launcher import Launcher
from seatrial.harness.environments.exact.trial.holds import Place, Places, describe_blocks
from seatrial.harness.output.explain.affected import Fate
from seatrial.harness.output.report.summary import Step, Story

SUSPECTS_MAX: Final = 3
FOLLOWED_NS: Final = 3_000_000_000
BEFORE_RESPONSE_NS: Final = 3_000_000  # A sync may come between the code that decides and the response.
NEW_BLOCKS: Final = 40  # about those of one unusual event

Visit = tuple[int, Block]


@dataclass(frozen=True, slots=True)
class Trace:
    """The blocks of its own code that a node ran in each millisecond."""

    visits: Sequence[Visit]
    places: Places

    @classmethod
    def of(cls, visits: Sequence[Visit], places: Places) -> Trace:
        own = [(time_ns, block) for time_ns, block in visits if not places[block].is_foreign]
        # Beside code that has debug information, the rest is probably a library that was linked statically.
        return cls([(time_ns, block) for time_ns, block in own if places[block].has_line] or own, places)

    def until(self, end_ns: int) -> Trace:
        return Trace([(time_ns, block) for time_ns, block in self.visits if time_ns <= end_ns], self.places)

    def deciding(self) -> list[Place]:
        """Return the functions that may have decided on a response at the end of the trace, the likeliest first."""
        if not self.visits:
            return []
        counts = Counter(block for _, block in self.visits)
        last_ns, _ = self.visits[-1]
        calls = {function: counts[blocks[-1]] for function, blocks in self._by_function(counts, counts).items()}
        busiest = max(calls.values())
        by_branches: dict[Place, float] = {}
        by_calls: dict[Place, float] = {}
        for function, blocks in self._by_function(self._since(last_ns - BEFORE_RESPONSE_NS), counts).items():
            usual = calls[function]
            if surprises := [math.log(usual / counts[block]) for block in blocks if counts[block] < usual]:
                # An event loop has many branches that decide nothing. Each of the two scores discounts them.
                by_branches[self.places[blocks[0]]] = sum(surprises) / math.sqrt(len(surprises))
                by_calls[self.places[blocks[0]]] = sum(surprises) * math.log(busiest / usual)
        in_turn = zip(_highest_first(by_branches), _highest_first(by_calls), strict=True)
        return list(dict.fromkeys(place for pair in in_turn for place in pair))

    def seldom_run(self, since_ns: int) -> list[Place]:
        """Return the functions that have run since a time, those with the most rare blocks first."""
        counts = Counter(block for _, block in self.visits)
        most = max(counts.values(), default=0)
        rare = [block for block in self._since(since_ns) if counts[block] < most]
        surprises = {
            self.places[blocks[0]]: sum(math.log(most / counts[block]) for block in blocks)
            for blocks in self._by_function(rare, counts).values()
        }
        return _highest_first(surprises)

    def first_new(self, since_ns: int) -> list[Place]:
        """Return the functions of the first blocks that had not run before a time, those with the most first."""
        known = {block for time_ns, block in self.visits if time_ns < since_ns}
        new = [block for block in self._since(since_ns) if block not in known][:NEW_BLOCKS]
        by_function = self._by_function(new, Counter())
        return _highest_first({self.places[blocks[0]]: len(blocks) for blocks in by_function.values()})

    def _since(self, since_ns: int) -> list[Block]:
        return list(dict.fromkeys(block for time_ns, block in self.visits if time_ns >= since_ns))

    def _by_function(self, blocks: Iterable[Block], counts: Counter[Block]) -> dict[str, list[Block]]:
        """Return the blocks of each function, the rarest first."""
        by_function = defaultdict(list)
        for block in sorted(blocks, key=counts.__getitem__):
            by_function[self.places[block].function].append(block)
        return by_function


def _highest_first(scores: Mapping[Place, float]) -> list[Place]:
    return sorted(scores, key=scores.__getitem__, reverse=True)


def find_suspects(story: Story, launcher: Launcher, arguments: Sequence[str], seed: int) -> tuple[str, ...]:
    """Replay the launcher's recording, and return the suspects. Raises ValueError if the replay differs."""
    recorded = launcher.recorded
    if recorded is None or story.signature.harm is not Harm.DATA:
        return ()
    if story.node is None or story.onset_ns is None or story.harm_ns is None:
        return ()
    origin_ns = recorded.origin_ns

    def follow(node: int, around_ns: int, until_ns: int) -> Trace:
        from_ns = origin_ns + max(0, around_ns - FOLLOWED_NS)
        settings = Settings(seed=seed, until_ns=origin_ns + until_ns, follow_node=node, follow_from_ns=from_ns)
        execution = launcher.execute(arguments, settings, len)
        if reason := execution.failure or launcher.divergence(execution):
            raise ValueError(reason)
        visits = [(time_ns - origin_ns, block) for time_ns, block in execution.visits]
        places = describe_blocks({block for _, block in visits}, execution.coverage.programs, launcher.file)
        return Trace.of(visits, places)

    write = _write_before_a_fault(story)
    later: list[Place] = []
    before = None
    if write is not None and write.node is not None:
        until_ns = min(write.time_ns + FOLLOWED_NS, story.seen_ns or recorded.elapsed_ns - origin_ns)
        around_write = follow(write.node, write.time_ns, until_ns)
        later = around_write.first_new(write.time_ns)
        if (write.node, write.time_ns) == (story.node, story.harm_ns):
            before = around_write.until(story.harm_ns)
    before = before or follow(story.node, story.harm_ns, story.harm_ns)
    earlier = before.seldom_run(story.onset_ns) if story.op is None else before.deciding()
    return _named([*earlier[: SUSPECTS_MAX - 1], *later[:1], *earlier, *later])


def _write_before_a_fault(story: Story) -> Step | None:
    """Return the acknowledgement of the damaged write, unless all faults had ended by then."""
    write = next((step for step in story.steps if step.label in (Fate.LOST.value, Fate.MISSED.value)), None)
    ends_ns = [step.end_ns or math.inf for step in story.steps if step.fault is not None]
    return write if write and write.time_ns < max(ends_ns, default=0) else None


def _named(places: Iterable[Place]) -> tuple[str, ...]:
    """Return the first place in each of the first few functions."""
    by_function: dict[str, str] = {}
    for place in places:
        by_function.setdefault(place.function, place.text)
    return tuple(by_function.values())[:SUSPECTS_MAX]
