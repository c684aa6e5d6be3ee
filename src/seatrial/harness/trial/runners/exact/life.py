"""Replays a failed run to follow its value, and once more to find the code that broke the rule."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from seatrial.engine.coverage import Coverage
from seatrial.engine.execution import Execution, Settings
from seatrial.engine.launcher import Launcher
from seatrial.engine.stacks import parse_frames
from seatrial.harness.output.explain.life.events import CannotFollow, Event, Kind
from seatrial.harness.output.explain.life.inquiry import HANDLING_NS, Inquiry
from seatrial.harness.output.explain.timing import spans_of
from seatrial.harness.output.report.life import Fact, Life, NoStack
from seatrial.harness.output.report.summary import Story
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.run_record import Observations
from seatrial.harness.trial.runners.exact.flow import read_flow
from seatrial.harness.trial.runners.exact.holds import Place, describe_blocks

ACTIONS: Final = {
    Kind.SEND: "answered",
    Kind.WRITE: "wrote",
    Kind.TRUNCATE: "truncated the file",
    Kind.DELETE: "removed the file",
    Kind.RENAME: "renamed the file",
}
TYPE_ARGUMENTS: Final = re.compile(r"<[^<>]*>")
RUST_CLOSURE: Final = "{{closure}}"
GENERATED_FILES: Final = re.compile(
    r"[._](pb|pb-c|pb\.gw|capnp|gen|generated|string|easyjson)\.\w+$|/zz_generated|/gen-(cpp|go)/|/build/[^/]+/out/"
)


class Replay(NamedTuple):
    """The means to repeat the launcher's recording."""

    launcher: Launcher
    arguments: Sequence[str]
    seed: int

    @property
    def origin_ns(self) -> int:
        return self.launcher.recorded.origin_ns if self.launcher.recorded else 0

    def until(self, time_ns: int, **tracing: Any) -> Execution:
        """Replay up to a time of the history, with these settings of the engine. Raises ValueError if it differs."""
        settings = Settings(seed=self.seed, until_ns=self.origin_ns + time_ns, **tracing)
        execution = self.launcher.execute(self.arguments, settings, len)
        if reason := execution.failure or self.launcher.divergence(execution):
            raise ValueError(reason)
        return execution


def life_of(story: Story, run: RunDirectory, nodes: Sequence[int], replay: Replay, *, is_sharded: bool) -> Life | None:
    """Return what a traced replay shows about a story, or None if that is about neither a value nor a term."""
    observed = Observations.load(run)
    inquiry = Inquiry(
        audit=observed.claims.audit_record if observed and observed.claims else None,
        history=run.load_history(),
        statuses=run.load_statuses(),
        faults=spans_of(run.load_faults()),
        nodes=nodes,
        trace=lambda begin_ns, end_ns: trace(replay, begin_ns, end_ns)[0],
        is_sharded=is_sharded,
    )
    outcome = inquiry.explain(story)
    if outcome is None:
        return None
    life, event = outcome
    if event is None or event.kind not in ACTIONS:
        return life
    has_code = any(program.blocks for program in Coverage.of_run(run.root).programs)
    breach = replace(life.facts[0], action=ACTIONS[event.kind])
    try:
        breach = _with_stack(breach, event, replay) if has_code else replace(breach, no_stack=NoStack.NO_SOURCE_LINES)
        return replace(life, facts=(breach, *life.facts[1:]))
    except CannotFollow as reason:
        return replace(life, limits=(*life.limits, f"the code was not found, because {reason}"))


def trace(replay: Replay, begin_ns: float, end_ns: int, watched: Event | None = None) -> tuple[list[Event], Coverage]:
    """Return the events between two times, with stacks for the process of `watched`. Raises CannotFollow."""
    with tempfile.NamedTemporaryFile(prefix="seatrial-flow-") as file:
        try:
            execution = replay.until(
                end_ns,
                flow=Path(file.name),
                flow_from_ns=int(max(0, replay.origin_ns + begin_ns)),
                flow_process=watched.process if watched else None,
                flow_buffer=watched.position if watched and watched.kind is Kind.SEND else None,
            )
        except ValueError as error:
            raise CannotFollow(f"the replay failed: {error}") from error
        return list(read_flow(Path(file.name), replay.origin_ns)), execution.coverage


def _with_stack(fact: Fact, event: Event, replay: Replay) -> Fact:
    """Add the stack of the event. An event loop sends everything, so the code that filled the buffer is preferred."""
    events, coverage = trace(replay, event.time_ns - HANDLING_NS, event.time_ns + 1, event)
    own = [one for one in events if one.process == event.process and one.time_ns <= event.time_ns]
    composed = [one for one in own if one.kind is Kind.COMPOSE]
    same = [one for one in own if (one.kind, one.time_ns) == (event.kind, event.time_ns)]
    stacks = {one: parse_frames(one.stack.split(), coverage.programs) for one in (*composed[-1:], *same)}
    calls = {call for stack in stacks.values() for call in stack}
    places = describe_blocks(calls, coverage.programs, replay.launcher.file, as_in_gdb=False)
    for acted, stack in stacks.items():
        if frames := _telling_frames([places[call] for call in stack], event):
            received_ns = [one.time_ns for one in own if one.kind is Kind.RECEIVE and one.time_ns <= acted.time_ns]
            onset_ns = min(fact.onset_ns or 0, max(received_ns, default=acted.time_ns))
            return replace(fact, stack=tuple(map(briefly, frames)), onset_ns=onset_ns)
    return replace(fact, no_stack=why_no_stack(list(places.values())))


def why_no_stack(places: Sequence[Place]) -> NoStack:
    """Return why no frame is worth showing. One without a source line may be the program's own."""
    is_identified = bool(places) and all(place.file or place.is_foreign for place in places)
    return NoStack.LIBRARY if is_identified else NoStack.NO_SOURCE_LINES


def _telling_frames(stack: Sequence[Place], event: Event) -> list[Place]:
    """Return the program's own frames. Without any, a storage library's say something, but an RPC library's do not."""
    known = [place for place in stack if place.file and not (place.is_runtime or is_generated(place))]
    own = [place for place in known if not place.is_foreign]
    return own if own or event.kind is Kind.SEND else known


def briefly(place: Place) -> str:
    """Return a place without its function's type arguments and outer modules, which can fill several lines."""
    if not place.file:
        return place.text
    name = place.function
    while TYPE_ARGUMENTS.search(name):
        name = TYPE_ARGUMENTS.sub("", name)
    parts = [part for part in name.rpartition("/")[2].split("::") if part and part != RUST_CLOSURE]
    return place.text.replace(place.function, "::".join(parts[-2:]) or place.function, 1)


def is_generated(place: Place) -> bool:
    """Return whether the file has a name that a generator gives, such as protoc, Thrift or a build script of Cargo."""
    return GENERATED_FILES.search(place.file) is not None
