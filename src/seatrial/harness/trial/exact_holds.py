"""Names the place at which the engine held a thread while the operations behind an anomaly were in flight.

Invariant: the sentence states what the records show, and claims no cause.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from seatrial.harness.exact.blocks.sources import Location, Sources
from seatrial.harness.exact.coverage import Block, Coverage, Hold, ProgramCoverage
from seatrial.harness.exact.execution import ErrorExit
from seatrial.harness.report.summary import AnomalySummary, Explanation, load_summary
from seatrial.harness.rundir import RunDirectory
from seatrial.history import History, Json
from seatrial.inputs.wording import plural

SHARE_MIN: Final = 0.75  # A node's threads are held for at most a third of the time.
BEFORE_NS: Final = 5_000_000  # A hold that ends this soon before an event counts as active.
VIOLATIONS_FOR_A_PATTERN: Final = 3
PLACES_NAMED: Final = 2
OPERATIONS_LISTED: Final = 20


class Window(NamedTuple):
    """The time for which an operation was in flight, or the moment of an anomaly without operations."""

    begin_ns: int
    end_ns: int
    node: int | str | None = None
    op: int | None = None

    def overlaps(self, hold: Hold) -> bool:
        if self.op is None and self.node not in (None, hold.node):  # An operation may involve every node.
            return False
        return hold.time_ns <= self.end_ns and self.begin_ns <= hold.time_ns + hold.duration_ns + BEFORE_NS


def explanations_of(
    run: RunDirectory, crash: ErrorExit | None, find_file: Callable[[str], Path | None]
) -> dict[str, Json]:
    """Return the field `explanations` of an INVALID run's verdict with the holds, or no field if they say nothing."""
    summary, coverage = load_summary(run.verdict), Coverage.of_run(run.root)
    if not coverage.holds:
        return {}
    name = summary.anomalies[0][1].name
    violations = windows_of([one for _, one in summary.anomalies if one.name == name], run.load_history())
    if not violations and crash:
        violations = [[Window(crash.time_ns, crash.time_ns, crash.node)]]
    found = explain_by_holds(name, violations, coverage, find_file)
    if found is None:
        return {}
    # A single violation overlaps a hold by chance too often for that to displace a fault as the explanation.
    is_strong = len(violations) >= VIOLATIONS_FOR_A_PATTERN
    ordered = [found, *summary.explanations] if is_strong else [*summary.explanations, found]
    return {"explanations": msgspec.to_builtins(ordered)}


def windows_of(anomalies: Sequence[AnomalySummary], history: History) -> list[list[Window]]:
    """Return the windows of each violation. A hold in any one of them could be behind that violation."""
    violations = [events for anomaly in anomalies for events in _events_of(anomaly)]
    wanted = {index for events in violations for index in events}
    windows = {}
    for response, request in history.answered():
        if request is not None and not wanted.isdisjoint((request.index, response.index)):
            window = Window(request.time_ns, response.time_ns, response.node, request.index)
            windows[request.index] = windows[response.index] = window
    found = [[windows[index] for index in events if index in windows] for events in violations]
    moments = [Window(one.time_ns, one.time_ns, one.node) for one in anomalies if one.time_ns and not one.ops]
    return [*filter(None, found), *([moment] for moment in moments)]


def _events_of(anomaly: AnomalySummary) -> list[Sequence[int]]:
    """An anomaly may stand for many lost writes."""
    listed = anomaly.detail.get("acknowledgements")
    if isinstance(listed, list | tuple) and listed:
        return [[index] for index in listed if isinstance(index, int)]
    return [anomaly.ops]


def explain_by_holds(
    anomaly: str, violations: Sequence[Sequence[Window]], coverage: Coverage, find_file: Callable[[str], Path | None]
) -> Explanation | None:
    """Return the places of the holds, if most violations overlap one. `find_file` finds a program by its path."""
    overlapping = [_holds_during(windows, coverage.holds) for windows in violations]
    count = sum(map(bool, overlapping))
    if not count or count < SHARE_MIN * len(violations):
        return None
    holds = sorted({hold for some in overlapping for hold in some}, key=lambda hold: hold.time_ns)
    places = describe_blocks({hold.block for hold in holds}, coverage.programs, find_file)
    ranked = Counter(place for some in overlapping for place in dict.fromkeys(places[hold.block] for hold in some))
    named = [place for place, _ in ranked.most_common(PLACES_NAMED)]
    where = " or ".join(named)
    if len(ranked) > len(named):
        where = f"{', '.join(named)} or {plural(len(ranked) - len(named), 'other place')}"
    when = "the violation" if len(violations) == 1 else f"{count} of {len(violations)} violations"
    return Explanation(
        anomaly=anomaly,
        sentence=f"at the time of {when}, the engine was holding a thread in {where}, while the other threads ran",
        nodes=tuple(sorted({hold.node for hold in holds})),
        begin_ns=holds[0].time_ns,
        end_ns=holds[-1].time_ns + holds[-1].duration_ns,
        ops=tuple(window.op for some in violations for window in some if window.op is not None)[:OPERATIONS_LISTED],
    )


def _holds_during(windows: Sequence[Window], holds: Sequence[Hold]) -> list[Hold]:
    return [hold for hold in holds if any(window.overlaps(hold) for window in windows)]


def describe_blocks(
    blocks: set[Block], programs: Sequence[ProgramCoverage], find_file: Callable[[str], Path | None]
) -> dict[Block, str]:
    """Return the function and line of each block, or as much as its program tells."""
    offsets = defaultdict(list)
    for block in blocks:
        offsets[block.program].append(block.offset)
    described: dict[Block, str] = {}
    for program in (one for one in programs if one.hash in offsets):
        name, file = Path(program.path).name, find_file(program.path)
        if file is None or not file.is_file():
            described |= {Block(program.hash, at): f"{name} at the offset {at:#x}" for at in offsets[program.hash]}
            continue
        sources = Sources(file)
        addresses = {offset: sources.program.elf.address_of(offset) for offset in offsets[program.hash]}
        locations = sources.locate(list(addresses.values()))
        for offset, address in addresses.items():
            described[Block(program.hash, offset)] = _describe(locations[address], f"{name} at {address:#x}")
    return described


def _describe(location: Location, address: str) -> str:
    place = f"{Path(location.file).name}:{location.line}" if location.file else address
    return f"{location.function} ({place})" if location.function else place
