"""Names the place at which the engine held a thread while the operations behind an anomaly or a hang were in flight.

Invariant: the sentence states what the records show, and claims no cause.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

import msgspec

from seatrial.checkers.catch_up import CatchUp
from seatrial.checkers.problems import NO_RECOVERY
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.engine.blocks.functions import Origin
from seatrial.engine.blocks.sources import Location, Sources
from seatrial.engine.coverage import Block, Coverage, Hold, ProgramCoverage
from seatrial.engine.execution import ErrorExit
from seatrial.harness.output.explain.hangs import HANG_NS, first_hung_request
from seatrial.harness.output.report.summary import AnomalySummary, Explanation, RunSummary, Step, load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.loops import Place as Place
from seatrial.harness.trial.judge.run_record import Observations
from seatrial.history import History, Json, Op

SHARE_MIN: Final = 0.75  # Without the fault `preempt`, threads are held for at most a third of the time.
BEFORE_NS: Final = 5_000_000  # A hold that ends this soon before an event counts as active.
OCCASIONS_MIN: Final = 3
HOLD_NS_MAX: Final = 50_000_000
FUNCTIONS_NAMED: Final = 2
PLACES_NAMED: Final = 2
OPERATIONS_LISTED: Final = 20
ONSET_NS: Final = 500_000_000  # By this time after such a request began, its threads have stopped.
HANG_PLACES_NAMED: Final = 3
# Their anomalies have the time of a status request, so the holds at that time are in the code that answered it.
STATUS_CHECKERS: Final = (RaftInvariants.name, ReplicaEquality.name, CatchUp.name)


class Window(NamedTuple):
    """The time for which an operation was in flight, or the moment of an anomaly without operations."""

    begin_ns: int
    end_ns: int
    node: int | str | None = None
    op: int | None = None

    def overlaps(self, hold: Hold) -> bool:
        """Return whether a thread was held during this window, or shortly before it."""
        # An operation may involve every node. An anomaly without operations concerns only its node, if that is known.
        concerns_one_node = self.op is None and self.node is not None
        if concerns_one_node and hold.node != self.node:
            return False
        hold_end_ns = hold.time_ns + hold.duration_ns
        return hold.time_ns <= self.end_ns and self.begin_ns <= hold_end_ns + BEFORE_NS


Places: TypeAlias = Mapping[Block, Place]


class Pattern(NamedTuple):
    """Violations, and the holds that they overlap. It `is_repeated` at `OCCASIONS_MIN` separate times."""

    violations: list[Sequence[Window]]
    holds: list[Hold]
    places: list[Place]  # of those holds, the most suspicious first
    is_repeated: bool


def explanations_of(
    run: RunDirectory, crash: ErrorExit | None, find_file: Callable[[str], Path | None]
) -> dict[str, Json]:
    """Return the field `explanations` of a failed run's verdict, with an explanation by held threads added.

    A hold is a time for which the engine suspended one thread while the others ran. The new explanation is about the
    first kind of anomaly, or about a hang if there is no anomaly. Return {} if no holds coincide with that.
    One or two violations often overlap a hold by chance, so such a hold only becomes a step in the field `stories`.
    """
    summary, coverage = load_summary(run.verdict), Coverage.of_run(run.root)
    if not coverage.holds:
        return {}
    if not summary.anomalies:
        of_hang = _explain_hang(run, coverage, find_file)
        return {"explanations": msgspec.to_builtins([of_hang])} if of_hang else {}
    checker, first_anomaly = summary.anomalies[0]
    if checker.checker in STATUS_CHECKERS:  # The anomaly's time is that of a status poll, and not that of its cause.
        return {}
    name = first_anomaly.name
    violations = windows_of([anomaly for _, anomaly in summary.anomalies if anomaly.name == name], run.load_history())
    if not violations and crash:  # A crash cites no operations, so its own instant stands for the violation.
        violations = [[Window(crash.time_ns, crash.time_ns, crash.node)]]
    places = describe_blocks({hold.block for hold in coverage.holds}, coverage.programs, find_file)
    pattern = find_pattern(violations, coverage.holds, places)
    if pattern is None:
        return {}
    if not pattern.is_repeated:
        return _stories_with_hold(summary, name, pattern, places)
    return {"explanations": msgspec.to_builtins([_explain(name, pattern, len(violations)), *summary.explanations])}


def _stories_with_hold(summary: RunSummary, anomaly: str, pattern: Pattern, places: Places) -> dict[str, Json]:
    """Return the field `stories`, with the most suspicious hold as a step of the anomaly's first story."""
    hold = next(hold for hold in pattern.holds if places[hold.block] == pattern.places[0])
    until = f"until {(hold.time_ns + hold.duration_ns) / 1e9:.3f} s"
    step = Step(time_ns=hold.time_ns, text=f"a thread of node {hold.node} is held in {pattern.places[0].text}, {until}")
    stories = list(summary.stories)
    for number, story in enumerate(stories):
        if story.signature.anomaly == anomaly and step.time_ns <= (story.seen_ns or math.inf):
            steps = sorted((*story.steps, step), key=lambda step: step.time_ns)
            stories[number] = msgspec.structs.replace(story, steps=tuple(steps))
            return {"stories": msgspec.to_builtins(stories)}
    return {}


def _explain_hang(run: RunDirectory, coverage: Coverage, find_file: Callable[[str], Path | None]) -> Explanation | None:
    """Describe where threads were last held before they stopped, if the run ended because requests hung."""
    observed = Observations.load(run)
    if observed is None or observed.claims is None or not observed.claims.outage:
        return None
    request = first_hung_request(run.load_history(), run.load_faults())
    holds = holds_before_stop(request, coverage.holds) if request else []
    if request is None or not holds:
        return None
    places = describe_blocks({hold.block for hold in holds}, coverage.programs, find_file)
    named = [place.text for place in last_places(holds, places)[:HANG_PLACES_NAMED]]
    return Explanation(
        anomaly=NO_RECOVERY,
        sentence=f"as a {request.f} began to hang, the engine last held threads in {', '.join(named)}",
        nodes=tuple(sorted({hold.node for hold in holds})),
        begin_ns=min(hold.time_ns for hold in holds),
        end_ns=max(hold.time_ns + hold.duration_ns for hold in holds),
        ops=(request.index,),
    )


def holds_before_stop(request: Op, holds: Sequence[Hold]) -> list[Hold]:
    """Return the holds in the first `ONSET_NS` of a hung request, of those threads that may then have got stuck."""
    onset = Window(request.time_ns, request.time_ns + ONSET_NS, op=request.index)
    # A thread that is held later in the hang was still executing code then, so it is not stuck.
    still_running = {hold.thread for hold in holds if onset.end_ns < hold.time_ns <= request.time_ns + HANG_NS}
    return [hold for hold in holds if onset.overlaps(hold) and hold.thread not in still_running]


def last_places(holds: Sequence[Hold], places: Places) -> list[Place]:
    """Return the place of each thread's last hold, in the user's code if possible.

    A thread stops soon after its last hold. The longest holds come first, because the most can happen during them.
    """
    in_own_code = [hold for hold in holds if not places[hold.block].is_foreign]
    last = {hold.thread: hold for hold in in_own_code or holds}
    longest_first = sorted(last.values(), key=lambda hold: -hold.duration_ns)
    return list(dict.fromkeys(places[hold.block] for hold in longest_first))


def windows_of(anomalies: Sequence[AnomalySummary], history: History) -> list[list[Window]]:
    """Return the time windows of each violation. A thread held in any of them could have caused that violation.

    A violation has a window for each of its operations, from request to response. An anomaly without operations has one
    window, which is its moment.
    """
    events_by_violation = [events for anomaly in anomalies for events in _events_of(anomaly)]
    cited_events = {index for events in events_by_violation for index in events}
    window_by_event = _windows_of_events(cited_events, history)
    violations = []
    for events in events_by_violation:
        windows = [window_by_event[index] for index in events if index in window_by_event]
        if windows:
            violations.append(windows)
    for anomaly in anomalies:
        if anomaly.time_ns and not anomaly.ops:
            moment = Window(anomaly.time_ns, anomaly.time_ns, anomaly.node)
            violations.append([moment])
    return violations


def _windows_of_events(indexes: set[int], history: History) -> dict[int, Window]:
    """Return the windows of the operations with these events, each under the index of its request and its response."""
    windows = {}
    for response, request in history.answered():
        if request is not None and (request.index in indexes or response.index in indexes):
            window = Window(request.time_ns, response.time_ns, response.node, request.index)
            windows[request.index] = windows[response.index] = window
    return windows


def _events_of(anomaly: AnomalySummary) -> list[Sequence[int]]:
    """Return the history indexes of each violation in an anomaly.

    If the anomaly lists the acknowledgements of lost writes, each is a violation. Otherwise the anomaly is one.
    """
    listed = anomaly.detail.get("acknowledgements")
    if isinstance(listed, list | tuple) and listed:
        return [[index] for index in listed if isinstance(index, int)]
    return [anomaly.ops]


def find_pattern(violations: Sequence[Sequence[Window]], holds: Sequence[Hold], places: Places) -> Pattern | None:
    """Look for one or two functions in which a thread was held (suspended) during most of the violations.

    Each violation is given as its time windows. Return the matching violations, holds and places in the code, or None
    if there are no such functions or the match could be a coincidence.
    """
    holds_by_violation = [_holds_during(windows, holds) for windows in violations]
    violation_counts = _count_violations_by_function(holds_by_violation, places)
    ranked_places = _least_coincidental_first(holds_by_violation, holds, places)
    suspect_functions = _choose_suspect_functions(ranked_places, violation_counts, len(violations))

    def is_in_suspect_function(hold: Hold) -> bool:
        return places[hold.block].function in suspect_functions

    matching_violations = []
    matching_holds: list[Hold] = []
    for violation, its_holds in zip(violations, holds_by_violation, strict=True):
        if suspect_holds := [hold for hold in its_holds if is_in_suspect_function(hold)]:
            matching_violations.append(violation)
            matching_holds += suspect_holds
    if not matching_violations or len(matching_violations) < SHARE_MIN * len(violations):
        return None

    occasions = _count_occasions(matching_violations)  # Simultaneous violations count as one occasion.
    # With few occasions and many functions to choose from, some function matches by chance. So do libraries.
    had_many_candidates = len(violation_counts) > FUNCTIONS_NAMED
    is_in_library = all(places[hold.block].is_foreign for hold in matching_holds)
    if occasions < OCCASIONS_MIN and (had_many_candidates or is_in_library):
        return None
    return Pattern(
        violations=matching_violations,
        holds=matching_holds,
        places=[place for place in ranked_places if place.function in suspect_functions],
        is_repeated=occasions >= OCCASIONS_MIN,
    )


def _count_violations_by_function(holds_by_violation: Sequence[Sequence[Hold]], places: Places) -> Counter[str]:
    """Return for each function the number of violations during which a thread was held in it."""
    counts: Counter[str] = Counter()
    for holds in holds_by_violation:
        distinct_functions = list(dict.fromkeys(_functions(holds, places)))
        counts.update(distinct_functions)
    return counts


def _choose_suspect_functions(ranked_places: Sequence[Place], violation_counts: Counter[str], total: int) -> list[str]:
    """Return the few functions that an explanation should name.

    `violation_counts` has, for each function, how many of the `total` violations overlap a hold in it. Functions with
    more than half come first, in the order of `ranked_places`. The others follow, the highest count first.
    """
    in_majority = [place.function for place in ranked_places if violation_counts[place.function] > total / 2]
    by_count = [function for function, _ in violation_counts.most_common()]
    distinct = list(dict.fromkeys(in_majority + by_count))
    return distinct[:FUNCTIONS_NAMED]


def _least_coincidental_first(
    holds_by_violation: Sequence[Sequence[Hold]], all_holds: Sequence[Hold], places: Places
) -> list[Place]:
    """Rank the places in the code at which threads were held during violations, the least likely coincidence first.

    A hold during a violation means little if the run is full of equally long holds at the same place.
    """
    durations_by_place: dict[Place, list[int]] = defaultdict(list)
    for hold in all_holds:
        durations_by_place[places[hold.block]].append(hold.duration_ns)
    # Summing logarithms multiplies a place's chances over all violations.
    log_chance: dict[Place, float] = defaultdict(float)
    for violation_holds in holds_by_violation:
        for place, longest_ns in _longest_by_place(violation_holds, places).items():
            similar_holds = sum(1 for duration_ns in durations_by_place[place] if duration_ns >= longest_ns)
            # Estimate the chance of getting a similar hold if the violation's holds were picked from all at random.
            chance = min(1, similar_holds * len(violation_holds) / len(all_holds))
            log_chance[place] += math.log(chance)
    return sorted(log_chance, key=lambda place: log_chance[place])


def _longest_by_place(holds: Sequence[Hold], places: Places) -> dict[Place, int]:
    """Return the duration of the longest hold at each place."""
    shortest_first = sorted(holds, key=lambda hold: hold.duration_ns)
    return {places[hold.block]: hold.duration_ns for hold in shortest_first}  # A later entry replaces an earlier one.


def _functions(holds: Sequence[Hold], places: Places) -> list[str]:
    return [places[hold.block].function for hold in holds]


def _count_occasions(violations: Sequence[Sequence[Window]]) -> int:
    """Count the separate times at which violations occurred. Those that one hold could overlap count as one."""
    spans = [_span_of(windows) for windows in violations]
    spans.sort(key=lambda span: (span.end_ns, span.begin_ns))
    count = 0
    last_end_ns = -math.inf
    for span in spans:
        if span.begin_ns > last_end_ns + HOLD_NS_MAX:  # The gap is too long for one hold to overlap both violations.
            count += 1
            last_end_ns = span.end_ns
    return count


def _span_of(windows: Sequence[Window]) -> Window:
    """Return the shortest window that contains all of these."""
    begin_ns = min(window.begin_ns for window in windows)
    end_ns = max(window.end_ns for window in windows)
    return Window(begin_ns, end_ns)


def _explain(anomaly: str, pattern: Pattern, total: int) -> Explanation:
    """Describe where threads were held during the violations of a pattern, out of `total` violations of the anomaly."""
    ranked = [place.text for place in pattern.places]
    where = " or ".join(ranked) if len(ranked) <= PLACES_NAMED else f"{', '.join(ranked[:PLACES_NAMED])} or nearby"
    when = f"{len(pattern.violations)} of {total} anomalies"
    ops = [window.op for windows in pattern.violations for window in windows if window.op is not None]
    return Explanation(
        anomaly=anomaly,
        sentence=f"during {when}, the engine held a thread in {where}, and the others ran on",
        nodes=tuple(sorted({hold.node for hold in pattern.holds})),
        begin_ns=min(hold.time_ns for hold in pattern.holds),
        end_ns=max(hold.time_ns + hold.duration_ns for hold in pattern.holds),
        ops=tuple(ops[:OPERATIONS_LISTED]),
    )


def _holds_during(windows: Sequence[Window], holds: Sequence[Hold]) -> list[Hold]:
    return [hold for hold in holds if any(window.overlaps(hold) for window in windows)]


def describe_blocks(
    blocks: set[Block],
    programs: Sequence[ProgramCoverage],
    find_file: Callable[[str], Path | None],
    *,
    as_in_gdb: bool = True,
) -> Places:
    """Return the function and line of each block, or as much as its program tells."""
    offsets = defaultdict(list)
    for block in blocks:
        offsets[block.program].append(block.offset)
    described: dict[Block, Place] = {}
    for program in (candidate for candidate in programs if candidate.hash in offsets):
        name, file = Path(program.path).name, find_file(program.path)
        if file is None or not file.is_file():
            for offset in offsets[program.hash]:
                described[Block(program.hash, offset)] = _describe(Location(), f"{name} at the offset {offset:#x}")
            continue
        sources = Sources(file)
        for offset, location in sources.locate_offsets(offsets[program.hash], as_in_gdb=as_in_gdb).items():
            address = sources.program.elf.address_of(offset)
            place = _describe(location, f"{name} at {address:#x}")
            function = sources.program.function_at(address)
            if function and sources.program.origin_of(function) is Origin.RUNTIME:
                place = place._replace(is_foreign=True, is_runtime=True)
            described[Block(program.hash, offset)] = place
    return described


def _describe(location: Location, address: str) -> Place:
    """Return a location as "function (file:line)". `address` stands in for an unknown file and line."""
    place = f"{Path(location.file).name}:{location.line}" if location.file else address
    text = f"{location.function} ({place})" if location.function else place
    return Place(location.function or place, text, location.is_foreign, location.file)
