"""Turns the call stacks that the engine reports (`native/inspection/stacks.c`) into the places of hangs and crashes.

Invariant: the threads that are blamed for a hang do not depend on how many others are idle, or are queued behind them.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from enum import StrEnum
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from seatrial.engine.blocks.elf import MALFORMED
from seatrial.engine.blocks.functions import Origin
from seatrial.engine.blocks.sources import Sources
from seatrial.engine.coverage import Block, ProgramCoverage
from seatrial.engine.lines import decode_text
from seatrial.frames import CHANNEL, CONDITION, LOCK, Frame, Waiters
from seatrial.text.surrogates import encodable

FRAMES_KEPT: Final = 4
HANDLER_NS: Final = 1_000_000_000  # A signal handler that prints a report and aborts takes at most this long.
PROGRAMS_CACHED: Final = 8
# What a thread waits for, by the functions of a runtime that it has called. The first match counts.
WAITS: Final = {
    CONDITION: re.compile(r"(?i:cond(var|ition_variable|_wait|_clockwait))|^sem_wait|sync\.\(\*(Cond|WaitGroup)\)"),
    LOCK: re.compile(r"(?i:mutex|rwlock)|^mtx_lock|lll_lock"),
    CHANNEL: re.compile(r"^runtime\.chan(send|recv)|4mpsc|4mpmc"),
}
GO_RUNTIME: Final = re.compile(r"runtime\.(goexit|main)|.*\.gowrap\d+$")
INSTALLED_PYTHON: Final = re.compile(r"/lib(64)?/python[\d.]+t?/|^<(frozen |shim>)")
GO_SEND: Final = "runtime.chansend"


class Occasion(StrEnum):
    START = "start"  # The cluster is up, and has had no request.
    OUTAGE = "outage"
    END = "end"  # The run ends in a deadlock or at its time limit.
    HOLD = "hold"
    SIGNAL = "signal"
    CAUSE = "cause"  # It follows a signal's stack that ordinary unwinding may have got wrong.


def parse_frames(frames: Sequence[str], programs: Sequence[ProgramCoverage]) -> tuple[Block, ...]:
    """Convert frames that the engine has written as PROGRAM:OFFSET."""
    pairs = (frame.split(":") for frame in frames)
    return tuple(Block(programs[int(number)].hash, int(offset)) for number, offset in pairs)


class Stack(NamedTuple):
    """The calls of one thread, the innermost first.

    Attributes:
        thread: Its ID, or 0 for a goroutine.
        is_blocked: Whether it has waited for some time, without a deadline.
        owner: The thread that holds the mutex for which it waits, or 0.
        interpreted_frames: Its calls in the Python or Java code of a command, the innermost first.
        awaits_lock: Whether its runtime has reported that it waits for a lock.
    """

    occasion: Occasion
    node: int
    time_ns: int
    thread: int
    is_blocked: bool
    owner: int
    calls: tuple[Block, ...]
    interpreted_frames: tuple[Frame, ...] = ()
    awaits_lock: bool = False

    @classmethod
    def parse(cls, record: str, programs: Sequence[ProgramCoverage]) -> Stack:
        occasion, node, time_ns, thread, is_blocked, owner, *frames = record.split()
        calls = parse_frames(frames, programs)
        return cls(Occasion(occasion), int(node), int(time_ns), int(thread), is_blocked == "1", int(owner), calls)

    def with_python_frame(self, record: str) -> Stack:
        line, function, file = record.split()
        frame = Frame(_from_code_points(function), _from_code_points(file), "" if line == "0" else line)
        return self._replace(interpreted_frames=(*self.interpreted_frames, frame))


def add_announced_calls(stacks: list[Stack], record: str) -> None:
    """Give the latest stack of a thread the calls that its runtime has announced."""
    thread, awaits_lock, *calls = record.split()
    fields = (call.split(":") for call in calls)
    frames = tuple(Frame(decode_text(function), decode_text(file), line) for line, function, file in fields)
    for index in reversed(range(len(stacks))):
        if stacks[index].thread == int(thread):
            stacks[index] = stacks[index]._replace(interpreted_frames=frames, awaits_lock=awaits_lock == "1")
            return


@lru_cache(maxsize=4096)
def _from_code_points(text: str) -> str:
    points = [int(point, 16) for point in text.split(".") if point]
    return encodable("".join(chr(point) for point in points if point <= sys.maxunicode))


class Call(NamedTuple):
    frame: Frame
    is_own: bool


class Thread(NamedTuple):
    """A stack with its source lines. `frames` are those of the program's own code."""

    stack: Stack
    frames: tuple[Frame, ...]
    waits_for: str
    is_event_loop: bool  # whether it is a goroutine that waits for work in its first function
    is_sending: bool  # to a channel, which unlike receiving is no ordinary way to wait


_sources: dict[str, Sources] = {}  # by hash. A worker of a search examines the same programs repeatedly.


class Symbols:
    """The source lines of some stacks. The calls in a program that cannot be read are omitted.

    `own_files` are those whose lines a runtime has announced. They are the project's even if they are installed.
    """

    def __init__(
        self,
        stacks: Iterable[Stack],
        programs: Sequence[ProgramCoverage],
        find_file: Callable[[str], Path | None],
        own_files: Container[str] = (),
    ) -> None:
        self._own_files = own_files
        blocks = {block for stack in stacks for block in stack.calls}
        self._calls: dict[Block, Call] = {}
        self._sources: dict[str, Sources] = {}
        for program in programs:
            offsets = [block.offset for block in blocks if block.program == program.hash]
            file = find_file(program.path) if offsets else None
            if file is None:
                continue
            try:
                self._add(program, _sources_of(program, file), offsets)
            except (OSError, *MALFORMED):
                continue

    def _add(self, program: ProgramCoverage, sources: Sources, offsets: Sequence[int]) -> None:
        self._sources[program.hash] = sources
        name = Path(program.path).name
        with_own_code = {}
        for offset in offsets:
            address = sources.program.elf.address_of(offset)
            if function := sources.program.function_at(address):
                origin = sources.program.origin_of(function)
                self._calls[Block(program.hash, offset)] = Call(Frame(function.name, "", ""), is_own=False)
                if origin is not Origin.RUNTIME:
                    with_own_code[address] = offset, function, origin
        for address, location in sources.locate(list(with_own_code), as_in_gdb=False).items():
            offset, function, origin = with_own_code[address]
            is_inlined_own = bool(location.file) and not sources.program.go.functions
            if not location.is_foreign and (origin is Origin.OWN or is_inlined_own):
                function_name = location.function or f"{name} at {function.start:#x}"
                frame = Frame(function_name, location.file, str(location.line or ""))
                self._calls[Block(program.hash, offset)] = Call(frame, is_own=not GO_RUNTIME.match(function_name))

    def thread_of(self, stack: Stack) -> Thread:
        calls = [self._calls[block] for block in stack.calls if block in self._calls]
        depth = next((depth for depth, call in enumerate(calls) if call.is_own), len(calls))
        called = [call.frame.function for call in calls[:depth]]
        waits = (what for what, pattern in WAITS.items() if any(map(pattern.search, called)))
        waits_for = LOCK if stack.awaits_lock else next(waits, "") if stack.is_blocked else ""
        is_first_function = all(GO_RUNTIME.match(call.frame.function) for call in calls[depth + 1 :])
        is_sending = GO_SEND in called
        is_event_loop = not stack.thread and is_first_function and not is_sending
        frames = [call.frame for call in calls if call.is_own]
        return Thread(stack, (*frames, *self._own_interpreted_frames(stack)), waits_for, is_event_loop, is_sending)

    def own_calls(self, stack: Stack) -> tuple[Frame, ...]:
        """Return the frames of `thread_of`, with the calls between them that the compiler has inlined.

        A Python thread that has not yet reached the user's code gets those of the library.
        """
        frames = []
        for block in stack.calls:
            if block in self._calls and self._calls[block].is_own:
                frames += [self._calls[block].frame, *self._inlining_callers(block)]
        return (*frames, *self._own_interpreted_frames(stack)) or stack.interpreted_frames

    def _inlining_callers(self, block: Block) -> list[Frame]:
        sources = self._sources[block.program]
        try:
            callers = sources.inlining_callers(sources.program.elf.address_of(block.offset))
        except (OSError, *MALFORMED):
            return []
        return [Frame(caller.function, caller.file, str(caller.line)) for caller in callers]

    def _own_interpreted_frames(self, stack: Stack) -> list[Frame]:
        frames = stack.interpreted_frames
        return [frame for frame in frames if frame.file in self._own_files or not INSTALLED_PYTHON.search(frame.file)]


def _sources_of(program: ProgramCoverage, file: Path) -> Sources:
    if program.hash not in _sources or _sources[program.hash].path != file:
        if len(_sources) >= PROGRAMS_CACHED:
            _sources.clear()
        _sources[program.hash] = Sources(file)
    return _sources[program.hash]


def waiters_of(stacks: Sequence[Stack], symbols: Symbols) -> list[Waiters]:
    """Group the threads by the place at which they waited during an outage. The likeliest cause is first."""
    at_start = [symbols.thread_of(stack) for stack in stacks if stack.occasion is Occasion.START]
    idle = {thread.frames for thread in at_start}
    threads, *later_looks = _looks_at_outage(stacks, symbols) or [[]]
    stuck = {thread for thread in threads if _is_stuck(thread, idle)} - _moved_on(threads, later_looks)
    blamed = _blamed(stuck, threads)

    def group_of(thread: Thread) -> Waiters:
        frames = thread.frames[:FRAMES_KEPT]
        return Waiters(
            thread.stack.node,
            frames,
            thread.waits_for,
            is_stuck=thread in stuck or thread in blamed,
            is_blamed=thread in blamed,
        )

    groups = [group._replace(count_of_threads=count) for group, count in Counter(map(group_of, threads)).items()]
    return sorted(groups, key=lambda group: (not group.is_blamed, not group.is_stuck, group.frames, group.node))


def _looks_at_outage(stacks: Sequence[Stack], symbols: Symbols) -> list[list[Thread]]:
    """Return the threads that are in the program's own code, for each time at which the harness asked for them."""
    looks: dict[int, list[Thread]] = {}
    for stack in stacks:
        if stack.occasion is Occasion.OUTAGE:
            looks.setdefault(stack.time_ns, []).append(symbols.thread_of(stack))
    return [[thread for thread in threads if thread.frames] for threads in looks.values()]


def _moved_on(threads: Sequence[Thread], later_looks: Sequence[Sequence[Thread]]) -> set[Thread]:
    """Return the threads at a lock that somebody has taken since, or at a channel that has been read since.

    A goroutine has no ID, but the queue at a lock that nobody takes never becomes shorter.
    """

    def place_of(thread: Thread) -> tuple[int, int, tuple[Frame, ...], str]:
        return thread.stack.node, thread.stack.thread, thread.frames, thread.waits_for

    queued = [thread for thread in threads if thread.waits_for == LOCK or thread.is_sending]
    lengths = Counter(map(place_of, queued))
    shortened = {place for look in later_looks for place in lengths - Counter(map(place_of, look))}
    return {thread for thread in queued if place_of(thread) in shortened}


def _is_stuck(thread: Thread, idle: set[tuple[Frame, ...]]) -> bool:
    if thread.waits_for == LOCK:
        return True
    return bool(thread.waits_for) and not thread.is_event_loop and thread.frames not in idle


def _blamed(stuck: set[Thread], threads: Sequence[Thread]) -> set[Thread]:
    """Return the threads that the others wait for: those that hold a lock, as far as that can be seen.

    If none waits for a lock, only those that cannot send are blamed. The others may merely be waiting for work.
    """
    by_id = {thread.stack.thread: thread for thread in threads if thread.stack.thread}
    at_locks = {thread for thread in stuck if thread.waits_for == LOCK}
    if not at_locks:
        return {thread for thread in stuck if thread.is_sending}
    owners = {by_id[thread.stack.owner] for thread in at_locks if thread.stack.owner in by_id}
    for _ in range(len(owners)):  # Follow each chain of owners. Its end remains, or the cycle that it leads to.
        owners = {by_id.get(thread.stack.owner, thread) for thread in owners}
    passed = {thread for thread in stuck if any(_has_passed(thread, other) for other in at_locks)}
    nodes = {thread.stack.node for thread in at_locks}
    senders = {thread for thread in stuck if thread.is_sending and thread.stack.node in nodes}
    places = Counter((thread.stack.node, thread.frames) for thread in threads)

    def alone(candidates: set[Thread]) -> set[Thread]:
        """A lock has one holder, so no other thread is at the same place."""
        return {thread for thread in candidates if places[thread.stack.node, thread.frames] == 1}

    return owners or alone(senders) or alone(passed) or passed or at_locks


def _has_passed(thread: Thread, queued: Thread) -> bool:
    """Return whether a thread is further on in the function in which another one waits for a lock."""
    lock = queued.frames[0]
    same = [frame for frame in thread.frames if frame.function == lock.function and frame.line and lock.line]
    return thread.stack.node == queued.stack.node and any(int(frame.line) > int(lock.line) for frame in same)


def crashed_frame(
    stacks: Sequence[Stack], symbols: Symbols, node: int, time_ns: int, occasion: Occasion = Occasion.SIGNAL
) -> Frame | None:
    """Return the place of the signal that led to the end of a node's process at a time, if it is known."""
    signalled = [stack for stack in stacks if stack.occasion is occasion and stack.node == node]
    recent = [stack for stack in signalled if 0 <= time_ns - stack.time_ns <= HANDLER_NS]
    frames = [frame for stack in recent for frame in symbols.thread_of(stack).frames]
    # Beside code that has debug information, the rest is probably a library that was linked statically.
    return min(frames, key=lambda frame: not frame.line, default=None)
