"""Finds the threads that died of an uncaught exception or panic while their process lived on, in the nodes' logs.

Invariant: a thread that died of a closed or refused connection is not reported, because the harness causes that at any
time. Nor is one that was shown to end whenever a client hangs up (`live/hang_ups`). An error of a file or of the memory
is excused only on a node that has met a fault which causes it, and any other I/O error only shortly after a fault.
So is a closed channel, unless threads keep dying of it.
"""

from __future__ import annotations

import math
import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from seatrial.assumptions import Assumption, Check, how_to_set
from seatrial.checkers.assumed import with_advice
from seatrial.checkers.problems import THREAD_DIED, Omission, OmissionKind, Problem, Signature
from seatrial.fault_traits import Trait
from seatrial.frames import Frame
from seatrial.harness.cluster.errors import INJECTED_ERROR, LATE_EXIT_S, NodeExited
from seatrial.harness.cluster.logs import LINE_MAX
from seatrial.harness.cluster.stack_traces import PROGRAMMING_ERROR, error_template
from seatrial.harness.cluster.traces.trace import error_of_signature
from seatrial.harness.faults.base import UNAFFECTED
from seatrial.harness.faults.registry import FAULTS
from seatrial.harness.output.explain.complaint import SAMPLING_NS
from seatrial.harness.output.explain.timing import RECORDING_NS
from seatrial.harness.output.report.incident import LogSize
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.thread_logs import LOGS, Death, deaths_in, type_of
from seatrial.history import FaultEvent

HANG_UPS: Final = 4  # A thread belongs to a connection if its death follows each of this many hang-ups.
# A channel has lost its other end for good if so many threads die of it over so long a time, without a longer pause.
LASTING_DEATHS: Final = 20
LASTING_NS: Final = 3_000_000_000
LASTING_PAUSE_NS: Final = 1_500_000_000
STAYS_CLOSED: Final = Signature(THREAD_DIED, "a channel stays closed")

# Clients hang up, and nodes start and stop one after another, even without a fault.
_CLOSED_CONNECTION: Final = re.compile(
    r"(?:EOF|SSL|Socket|ClosedChannel|Connect(?:ion)?)(?:Error|Exception)|Unexpected(?:Eof|EOF)|WriteZero|BrokenPipe"
    r"|RemoteDisconnected|IncompleteRead|IncompleteMessage|BadStatusLine"
    r"|(?i:(?:connection|socket|stream) ?(?:was |is )?(?:reset|refused|closed|aborted|lost)|broken pipe|not ?connected)"
    # A parser has reached the end of a message that a closed connection cut short.
    r"|(?i:\beof\b|unexpected end of)|Expecting value: line 1 column 1 |unpack(?:_from)? requires a buffer"
)
_IO_ERROR: Final = re.compile(
    # The types of I/O errors, and the forms in which Python and Rust print the operating system's errors.
    r"(?:OS|IO|EOF|SSL|URL|Socket|Channel|Connect(?:ion)?|Timeout|Bind|UnknownHost|NoRouteToHost|FileSystem)\w*"
    r"(?:Error|Exception)|\[Errno -?\d+\]|\bOs \{ code: |\(os error \d+\)|\bIo(?:Error)?\("
    r"|TimedOut|\bElapsed\b|(?i:timed out)"
)
# The other end of a channel inside the process has closed, as it does when a connection ends or the program stops.
_CLOSED_CHANNEL: Final = re.compile(
    r"\b(?:Recv|Send|Cancelled)Error\b|\bDisconnected\b|Interrupted\w*Exception|RejectedExecutionException"
)
# No connection causes these errors, although they have the types of I/O errors.
_FILE_ERROR: Final = re.compile(
    r"No such file or directory|Permission denied|File exists|(?:Is|Not) a directory|Directory not empty"
)


# A parser has got too little input. That may be a connection's end, or a bug elsewhere.
_SHORT_INPUT: Final = re.compile(
    r"not enough values to unpack|with base \d+: b?''|Ran out of input|No line found|JSONDecodeError"
    r'|For input string: ""|Cannot parse null string|readLine\(\)" is null|kind: Empty'
)


class HangUps(msgspec.Struct, frozen=True):
    """The size of a log before the harness opened connections, before and after it closed them, and after a pause."""

    name: str
    opened: int
    before: int
    after: int
    later: int
    lost_threads: int = 0  # by how much the number of the node's threads fell meanwhile


class _Log:
    """The deaths that one log had during the run, and the errors that only a hang-up has caused afterwards."""

    def __init__(self, run: RunDirectory, node: int, name: str) -> None:
        self.node = node
        path = run.node(node) / name
        tests = [test for test in _hang_ups_of(run, node) if test.name == name]
        self.deaths = [death for death in deaths_in(path) if not tests or death.offset < tests[0].opened]
        later = list(deaths_in(path, tests[0].opened)) if tests else []
        self.of_hang_ups = {identity for test in tests for identity in _caused_by(test, later)}
        self.whole = [death for death in (*self.deaths, *later) if not death.is_mixed]
        self._sizes = _sizes_of(run, node, name) if self.deaths else []

    def time_of(self, death: Death) -> int | None:
        sample = bisect_right(self._sizes, death.offset, key=lambda sample: sample.size)
        return self._sizes[sample].time_ns if sample < len(self._sizes) else None


def dead_threads(
    run: RunDirectory, nodes: Sequence[int], faults: Sequence[FaultEvent], exits: Sequence[NodeExited] = ()
) -> list[Problem]:
    """Return the first death of a thread with each signature, if possible one that no closed connection explains."""
    logs = [_Log(run, node, name) for node in nodes for name in LOGS]
    of_hang_ups = {identity for log in logs for identity in log.of_hang_ups}
    whole = _WholeTracebacks([death for log in logs for death in log.whole])
    certain: dict[Signature, Problem] = {}
    cut_off: dict[Signature, Problem] = {}
    for log in logs:
        if lasting := _lasting_closed_channel(log):
            certain.setdefault(lasting.signature, lasting)
        for death in log.deaths:
            is_known = death.is_mixed and whole.explain(death)
            if is_known or _identity_of(death) in of_hang_ups or (lasting and _is_of_closed_channel(death)):
                continue
            problem = _problem(death, log.node, log.time_of(death))
            if problem.signature in certain or _is_due_to_fault(death, problem, faults):
                continue
            if not (death.is_main and _may_have_exited(problem, faults, exits)):
                (cut_off if _may_be_cut_off(problem, faults) else certain).setdefault(problem.signature, problem)
    return _with_one_closed_channel(list((cut_off | certain).values()))


def _with_one_closed_channel(deaths: list[Problem]) -> list[Problem]:
    """Make one problem of the deaths at closed channels if they have several places, which all use one ended task."""
    closed = [death for death in deaths if death.signature == STAYS_CLOSED or _CLOSED_CHANNEL.search(death.message)]
    if len(closed) < 2:
        return deaths
    lasting = [death for death in closed if death.signature == STAYS_CLOSED] or [_stays_closed(closed[0])]
    return [*(death for death in deaths if death not in closed), *lasting]


def _stays_closed(first: Problem) -> Problem:
    message = f"{first.message}, and others did too, so the task at the channel's other end has probably ended"
    return msgspec.structs.replace(first, signature=STAYS_CLOSED, message=message)


def reportable_deaths(
    deaths: Iterable[Problem], faults: Sequence[FaultEvent], *, may_die_at_eof: bool
) -> list[Problem]:
    """Return the deaths that are problems. A system may excuse a thread whose connection a fault may have closed."""
    assumption = Assumption(
        statement="a thread handles the end of its connection",
        otherwise="threads_die_at_eof is set",
        declared=not may_die_at_eof,
    )
    check = Check("threads that die of short input", assumption, switch=how_to_set("threads_die_at_eof", "true"))
    problems: list[Problem] = []
    for death in deaths:
        if not _may_be_cut_off(death, faults):
            problems.append(death)
        elif assumption.holds:
            message = with_advice(death.message, check)
            problems.append(msgspec.structs.replace(death, message=message))
    return problems


def _may_be_cut_off(death: Problem, faults: Sequence[FaultEvent]) -> bool:
    """Return whether a thread died of short input during a fault other than a restart of its own node."""
    if death.time_ns is None or not _SHORT_INPUT.search(death.message):
        return False
    healed_ns = {event.id: event.time_ns for event in faults if event.type == "heal"}
    for event in (event for event in faults if event.type == "inject" and event.targets):
        is_own_restart = event.has(Trait.STOPS_PROCESS) and death.node in event.targets
        end_ns = healed_ns.get(event.id, death.time_ns) + SAMPLING_NS
        if not is_own_restart and event.onset_ns - RECORDING_NS <= death.time_ns <= end_ns:
            return True
    return False


def excused_threads(run: RunDirectory, nodes: Sequence[int]) -> list[Omission]:
    """Return a note on each error that is ignored, because hanging up was seen to cause it."""
    notes = {}
    for log in (_Log(run, node, name) for node in nodes if run.hang_ups(node).exists() for name in LOGS):
        for death in (death for death in log.deaths if _identity_of(death) in log.of_hang_ups):
            place = f" at {death.frame.location}" if death.frame else ""
            text = f"not reported: a thread ends with {death.headline[:LINE_MAX]}{place} whenever a client hangs up"
            notes[place] = Omission(text, OmissionKind.CHECK, f"dead threads{place}")
    return list(notes.values())


class _WholeTracebacks:
    """The types and the lines in the tracebacks that were printed without interruption."""

    def __init__(self, deaths: Sequence[Death]) -> None:
        self._types = {type_of(error) for death in deaths for error in death.errors} - {""}
        self._locations = {frame.location for death in deaths for frame in death.stack}

    def explain(self, mixed: Death) -> bool:
        """Return whether a mixed traceback has nothing that these lack. Other pieces may adhere to its type."""
        has_known_place = mixed.frame is None or mixed.frame.location in self._locations
        return has_known_place and any(name in mixed.errors[0] for name in self._types)


def _identity_of(death: Death) -> tuple[str, Frame | None]:
    return error_template(death.headline), death.frame


def _hang_ups_of(run: RunDirectory, node: int) -> list[HangUps]:
    path = run.hang_ups(node)
    return msgspec.json.decode(path.read_bytes(), type=list[HangUps]) if path.exists() else []


def _caused_by(test: HangUps, deaths: Sequence[Death]) -> set[tuple[str, Frame | None]]:
    """Return the errors that have followed each hang-up, and occurred neither before the first nor in the pause."""
    if test.lost_threads > HANG_UPS // 2:  # They belong to a pool that does not replace them.
        return set()
    during = [death for death in deaths if test.before <= death.offset < test.after]
    mixed = sum(death.is_mixed for death in during)
    counts = Counter(_identity_of(death) for death in during if not death.is_mixed)
    quiet_times = range(test.opened, test.before), range(test.after, test.later)
    unprovoked = {_identity_of(death) for death in deaths if any(death.offset in time for time in quiet_times)}
    return {identity for identity, count in counts.items() if count + mixed >= HANG_UPS} - unprovoked


def _problem(death: Death, node: int, time_ns: int | None) -> Problem:
    error = error_of_signature(death.headline, death.frame, death.wrapper)
    return Problem(
        signature=Signature(THREAD_DIED, error, death.frame.place if death.frame else ""),
        message=f"a thread of node {node} died of {death.headline[:LINE_MAX]}",
        location=death.frame.location if death.frame else "",
        node=node,
        time_ns=time_ns,
    )


def _is_of_closed_channel(death: Death) -> bool:
    return any(map(_CLOSED_CHANNEL.search, death.errors))


def _lasting_closed_channel(log: _Log) -> Problem | None:
    """Return one problem for a long series of deaths at closed channels. Their many places all use one ended task."""
    series: list[tuple[int, Death]] = []
    for death in log.deaths:
        time_ns = log.time_of(death)
        if time_ns is None or not _is_of_closed_channel(death):
            continue
        if series and time_ns - series[-1][0] > LASTING_PAUSE_NS:
            series = []
        series.append((time_ns, death))
        if len(series) >= LASTING_DEATHS and time_ns - series[0][0] >= LASTING_NS:
            return _stays_closed(_problem(series[0][1], log.node, series[0][0]))
    return None


def _is_due_to_fault(death: Death, problem: Problem, faults: Sequence[FaultEvent]) -> bool:
    if PROGRAMMING_ERROR.match(death.errors[0]):
        return False
    errors = "\n".join(death.errors)
    if INJECTED_ERROR.search(errors) or _FILE_ERROR.search(errors):
        return _has_met_error(problem, faults, within_ns=LATE_EXIT_S * 1e9)
    is_transient = _IO_ERROR.search(errors) or _is_of_closed_channel(death)
    if _CLOSED_CONNECTION.search(errors) or (is_transient and _follows_fault(problem, faults)):
        return True
    return problem.time_ns is not None and _has_met_error(problem, faults, within_ns=SAMPLING_NS)


def _follows_fault(death: Problem, faults: Sequence[FaultEvent]) -> bool:
    """Return whether a fault was active at a death, or shortly before. A crash of only that node leaves it no error."""
    healed_ns = {event.id: event.time_ns for event in faults if event.type == "heal"}
    for event in (event for event in faults if event.type == "inject"):
        is_crash = event.has(Trait.STOPS_PROCESS) and not event.has(Trait.GRACEFUL)
        if is_crash and set(event.targets) == {death.node}:
            continue
        end_ns = healed_ns.get(event.id, math.inf) + LATE_EXIT_S * 1e9
        if death.time_ns is None or event.onset_ns - RECORDING_NS <= death.time_ns <= end_ns:
            return True
    return False


def _may_have_exited(problem: Problem, faults: Sequence[FaultEvent], exits: Sequence[NodeExited]) -> bool:
    """Return whether a Java process may have ended with its main thread. Its exit is then judged instead."""
    if problem.time_ns is None or any(exited.node == problem.node for exited in exits):
        return True
    for event in faults:
        if event.type != "inject" or problem.node not in event.targets or problem.time_ns < event.onset_ns:
            continue
        was_stopping = event.has(Trait.GRACEFUL) and problem.time_ns <= event.time_ns + SAMPLING_NS
        if was_stopping or _allows_exit(event):  # Such an exit may come well after the fault.
            return True
    return False


def _allows_exit(event: FaultEvent) -> bool:
    return event.fault in FAULTS and FAULTS[event.fault].may_exit


def _has_spared(heal: FaultEvent, node: int | None) -> bool:
    """Return whether the fault that ends with this event had no effect on the node."""
    unaffected = (heal.evidence or {}).get(UNAFFECTED, ())
    return heal.bit is False or node in unaffected


def _has_met_error(death: Problem, faults: Sequence[FaultEvent], *, within_ns: float) -> bool:
    """Return whether the node has met a fault that allows an exit, and that ended at most `within_ns` before a death.

    A death without a time may have followed any fault.
    """
    heals = {event.id: event for event in faults if event.type == "heal"}
    for event in faults:
        if event.type != "inject" or death.node not in event.targets or not _allows_exit(event):
            continue
        heal = heals.get(event.id)
        if heal and _has_spared(heal, death.node):
            continue
        end_ns = heal.time_ns + within_ns if heal else math.inf
        if death.time_ns is None or event.time_ns <= death.time_ns <= end_ns:
            return True
    return False


def _sizes_of(run: RunDirectory, node: int, name: str) -> list[LogSize]:
    """Return the recorded sizes of one log."""
    encoded = run.log_sizes.read_bytes().split(b"\n")[:-1] if run.log_sizes.exists() else []
    samples = (msgspec.json.decode(line, type=LogSize) for line in encoded)
    return [sample for sample in samples if (sample.node, sample.name) == (node, name)]
