"""Names the functions that may have caused a failure. All of them are only leads, of three sorts:

- the code that wrote what a power failure then found unsynced;
- the unusual code of the node that went wrong, just before it did (`traces`);
- the branches at which the failing runs left the paths of the passing ones (`contrast`).
"""

from __future__ import annotations

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from seatrial.checkers.problems import Harm
from seatrial.fault_traits import Trait
from seatrial.harness.environments.exact.coverage import Block, Coverage
from seatrial.harness.environments.exact.execution import Execution, Settings
from seatrial.harness.environments.exact.launcher import Launcher
from seatrial.harness.environments.exact.stacks import Occasion
from seatrial.harness.environments.exact.trial.holds import Place, Places, describe_blocks
from seatrial.harness.environments.exact.trial.traces import Trace
from seatrial.harness.output.explain.timing import spans_of
from seatrial.harness.output.report.summary import Story
from seatrial.history import FaultEvent

SUSPECTS_MAX: Final = 3
FOLLOWED_NS: Final = 2_000_000_000
EVENT_NS: Final = 3_000_000  # The blocks that are first reached within this time belong to one event.
BLOCKS_PER_LINE_MAX: Final = 8  # A denser function is a macro's.
TYPE_ARGUMENTS: Final = re.compile(r"<[^<>]*>")
RUST_CLOSURE: Final = "{{closure}}"
GENERATED_FILES: Final = re.compile(
    r"[._](pb|pb-c|pb\.gw|capnp|gen|generated|string|easyjson)\.\w+$|/zz_generated|/gen-(cpp|go)/|/build/[^/]+/out/"
)
CODECS: Final = re.compile(r"(?i)pack(?![a-z])|marshal|(en|de)code|seriali[sz]")


@dataclass(frozen=True, slots=True, kw_only=True)
class Moment:
    """When a run went wrong.

    Attributes:
        node: The node that did so at `time_ns`, if that is known.
        since_ns: The earliest time of the cause.
        seen_ns: The time after which nothing can have caused the problem.
        powered_ns: The end of the last power failure before that, or 0.
    """

    node: int | None = None
    time_ns: int = 0
    since_ns: int = 0
    seen_ns: float = math.inf
    powered_ns: int = 0


def moment_of(story: Story, faults: Sequence[FaultEvent]) -> Moment:
    seen_ns = story.seen_ns or math.inf
    spans = [span for span in spans_of(faults) if span.begin_ns <= seen_ns]
    power_failures = [span for span in spans if span.injected.has(Trait.LOSES_UNSYNCED_DATA)]
    powered_ns = max(((span.healed or span.injected).time_ns for span in power_failures), default=0)
    moment = Moment(seen_ns=seen_ns, powered_ns=powered_ns)
    if story.breach:
        return Moment(seen_ns=seen_ns)  # Its own stack says more than another replay would.
    if story.signature.harm is Harm.OUTAGE or story.harm_ns is None or story.op is not None:
        return moment
    return replace(moment, node=story.node, time_ns=story.harm_ns, since_ns=story.onset_ns or 0)


class Replay(NamedTuple):
    """The means to repeat the launcher's recording."""

    launcher: Launcher
    arguments: Sequence[str]
    seed: int

    @property
    def origin_ns(self) -> int:
        return self.launcher.recorded.origin_ns if self.launcher.recorded else 0

    def follow(self, moment: Moment) -> Execution:
        """Follow the node's code shortly before the moment, and all writes. Raises ValueError if the replay differs."""
        if moment.node is None and not moment.powered_ns:
            return Execution()
        return self.until(
            max(moment.time_ns, moment.powered_ns),
            follow_node=moment.node,
            follow_from_ns=self.origin_ns + max(0, moment.time_ns - FOLLOWED_NS),
            follow_until_ns=self.origin_ns + moment.time_ns,
            follow_writes=1 if moment.powered_ns else None,
        )

    def until(self, time_ns: int, **tracing: Any) -> Execution:
        """Replay up to a time of the history, with these settings of the engine. Raises ValueError if it differs."""
        settings = Settings(seed=self.seed, until_ns=self.origin_ns + time_ns, **tracing)
        execution = self.launcher.execute(self.arguments, settings, len)
        if reason := execution.failure or self.launcher.divergence(execution):
            raise ValueError(reason)
        return execution


def find_suspects(moment: Moment, replay: Replay, coverage: Coverage, scores: Mapping[Block, float]) -> tuple[str, ...]:
    """Return the suspects of a run with this coverage. Raises ValueError if its replay differs."""
    first_visits = coverage.first_visits()
    if not first_visits:
        return ()
    followed = replay.follow(moment)
    calls = {call for stack in followed.stacks for call in stack.calls if stack.occasion is not Occasion.START}
    described = describe_blocks({*first_visits, *calls}, coverage.programs, replay.launcher.file, as_in_gdb=False)
    places = logic_of(own_places(described))
    on_node = _unusual_on_node(moment, followed, replay.origin_ns, places)
    new = {block: time_ns for block, time_ns in first_visits.items() if 0 < time_ns <= moment.seen_ns}
    forks = _distinct(places[block] for block in forks_of(new, scores, places))
    writes = Counter(calls[0] for calls in _stacks(followed, Occasion.UNSYNCED, places) if calls)
    writers = [place for place, _ in writes.most_common(1)]
    suspects = _distinct([*writers, *on_node[:1], *forks[:1], *on_node[1:], *forks[1:]])
    return tuple(map(briefly, suspects[:SUSPECTS_MAX]))


def briefly(place: Place) -> str:
    """Return a place without its function's type arguments and outer modules, which can fill several lines."""
    if not place.file:
        return place.text
    name = place.function
    while TYPE_ARGUMENTS.search(name):
        name = TYPE_ARGUMENTS.sub("", name)
    parts = [part for part in name.rpartition("/")[2].split("::") if part and part != RUST_CLOSURE]
    return place.text.replace(place.function, "::".join(parts[-2:]) or place.function, 1)


def _unusual_on_node(moment: Moment, followed: Execution, origin_ns: int, places: Places) -> list[Place]:
    trace = Trace([(time_ns - origin_ns, block) for time_ns, block in followed.visits if block in places], places)
    seldom = trace.seldom_run(moment.since_ns)
    crashing = _distinct(place for calls in _stacks(followed, Occasion.SIGNAL, places) for place in calls)
    if not crashing:
        return seldom
    # Either the caller passed bad data, or earlier code damaged it. That is usually in the same file as the crash.
    on_stack = {place.function for place in crashing}
    earlier = [place for place in seldom if place.function not in on_stack]
    return [*crashing[1:2], *sorted(earlier, key=lambda place: place.file != crashing[0].file)]


def is_generated(place: Place) -> bool:
    """Return whether the file has a name that a generator gives, such as protoc, Thrift or a build script of Cargo."""
    return GENERATED_FILES.search(place.file) is not None


def own_places(places: Places) -> Places:
    """Omit libraries and generated code. Beside code with debug information, the rest is probably a static library."""
    own = {block: place for block, place in places.items() if not place.is_foreign and not is_generated(place)}
    return {block: place for block, place in own.items() if place.file} or own


def logic_of(places: Places) -> Places:
    """Omit the functions that seldom decide anything: macros, functions of one line, and codecs."""
    by_function = defaultdict(list)
    for place in places.values():
        by_function[place.function].append(place)
    plumbing = {function for function, of_blocks in by_function.items() if _is_plumbing(function, of_blocks)}
    return {block: place for block, place in places.items() if place.function not in plumbing} or places


def _is_plumbing(function: str, of_blocks: Sequence[Place]) -> bool:
    lines = len(set(of_blocks))
    return lines == 1 or len(of_blocks) > BLOCKS_PER_LINE_MAX * lines or CODECS.search(function) is not None


def forks_of(first_visits: Mapping[Block, int], scores: Mapping[Block, float], places: Places) -> Iterator[Block]:
    """Yield the blocks that go best with the failure. The rest of each event follows from its first such block."""
    candidates = [block for block in first_visits if block in scores and block in places]
    events_ns: list[int] = []
    for block in sorted(candidates, key=lambda block: (-scores[block], first_visits[block])):
        if all(abs(first_visits[block] - time_ns) > EVENT_NS for time_ns in events_ns):
            events_ns.append(first_visits[block])
            yield block


def _stacks(execution: Execution, occasion: Occasion, places: Places) -> list[list[Place]]:
    """Return the known places of each stack at an occasion, the innermost first."""
    stacks = [stack for stack in execution.stacks if stack.occasion is occasion]
    return [[places[call] for call in stack.calls if call in places] for stack in stacks]


def _distinct(places: Iterable[Place]) -> list[Place]:
    """Return the first place in each function."""
    by_function: dict[str, Place] = {}
    for place in places:
        by_function.setdefault(place.function, place)
    return list(by_function.values())
