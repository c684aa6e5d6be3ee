"""The seccomp supervisor, which allows, delays, fails and tracks the file system calls of a cluster's nodes.

It runs as a separate process, so that a busy harness does not delay the nodes. Its arguments are three descriptors. The
control socket carries JSON messages: a message with a listener registers a filter, and any other message is a request
from `disk_faults` (see the `_do_` methods). On the second socket the supervisor asks the harness to open the memory of
a node, because Yama allows that only to an ancestor of the node. The third is a file in which the supervisor publishes
when each node last had a call interrupted by a signal (see `SupervisedNode.set_interrupted`).

Invariant: a call that no rule matches continues at once, and a call that cannot be examined is counted. The supervisor
runs under `python -I -S`, so it and its imports use only the standard library.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import heapq
import json
import marshal
import math
import os
import resource
import select
import socket
import struct
import sys
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final

from seatrial.harness.environments.local.linux import seccomp_exec
from seatrial.harness.environments.local.linux.io_uring import only_polls
from seatrial.harness.environments.local.linux.seccomp_calls import (
    Call,
    RequestedOperation,
    copy_descriptor,
    status_field,
)
from seatrial.harness.environments.local.linux.seccomp_confinement import ALLOW, Confinement, Seen
from seatrial.harness.environments.local.linux.seccomp_handlers import HarmfulHandlers
from seatrial.harness.environments.local.linux.seccomp_tracking import LoggingTracker, Tracker, UnsyncedWrites, relative
from seatrial.harness.environments.local.persistence import INSPECTIONS, Operation, label_of
from seatrial.harness.environments.local.unsynced import open_regardless

RECEIVE, SEND, ADD_DESCRIPTOR, SET_FLAGS = 0xC0502100, 0xC0182101, 0x40182103, 0x40082104  # SECCOMP_IOCTL_NOTIF_*
SYNC_WAKE_UP = 1
CONTINUE = 1
ADD_AND_SEND = 2
MESSAGE_BYTES = 1 << 16
ASYNCHRONOUS: Final = ("io_uring_setup", "io_uring_enter", "io_setup", "io_submit")
PROBLEMS_MAX: Final = 20
BLOCK_BYTES: Final = 4096
INTERRUPTION: Final = struct.Struct("d?")  # The fields of `interruptions.Interruption`, or zeros.


@dataclass
class CallFault:
    """A fault to inject into certain system calls of a node.

    The fields `on`, `kind`, `label` and `phase` select the calls, and an empty one matches every call. `on` is "write",
    "sync" or the name of a system call. A write with O_DSYNC counts as both a write and a sync. The other three are
    compared with the fields of the call's `persistence.Operation`.

    The fault begins at the `nth` matching call. It affects `times` calls, or all further ones if `times` is 0.
    """

    id: int
    on: str = ""
    kind: str = ""
    label: str = ""
    masks: tuple[str, ...] = ()  # The argument of `persistence.label_of`.
    phase: str = ""
    files: str = "*"
    nth: int = 1
    times: int = 0
    error: int = 0
    delay_s: float = 0
    action: str = ""  # "short", "stop", "stop-after", or "hold" to delay all calls until the rule is removed
    whole_blocks: bool = False  # Whether a short write that does not extend its file ends at the end of a block.
    held: str = ""  # The call at which the hold began.
    seen: int = 0
    hit: int = 0
    unexamined: int = 0  # The calls of the node that could not be examined while the rule was active.

    def takes(self, call: Call, request: RequestedOperation, operation: Operation) -> bool:
        """Return whether the rule applies to a syscall. This counts matches, so pass each syscall only once."""
        # Truncation allocates no blocks, even if it extends the file, so it succeeds on a full disk.
        is_exempt = self.error in (errno.ENOSPC, errno.EDQUOT) and call.name in ("truncate", "ftruncate")
        classes = {
            "write": call.name in seccomp_exec.WRITES and not is_exempt,
            "sync": request.durable or request.kind in ("sync", "flush"),
            "rename": request.kind == "rename",
            "": request.kind not in ("map", "close", "flush"),
        }
        has_two_names = operation.target and (self.action == "hold" or self.on == "rename")
        names = (operation.path, operation.target) if has_two_names else (operation.path,)
        if not (
            classes.get(self.on, self.on == call.name)
            and (self.action != "short" or request.kind == "write")
            and self.kind in ("", operation.kind)
            and self.phase in ("", operation.phase)
            and any(fnmatchcase(name, self.files) for name in names)
            and (not self.label or self.label == label_of(operation, tuple(self.masks)))
        ):
            return False
        self.seen += 1
        return self.seen >= self.nth and not 0 < self.times <= self.hit


@dataclass
class SupervisedNode:
    """The state of a node, which outlives its processes."""

    number: int
    interruptions: int
    directory: str = ""
    tracker: Tracker | None = None
    confinement: Confinement | None = None
    rules: dict[int, CallFault] = field(default_factory=dict)
    handlers: HarmfulHandlers = field(default_factory=HarmfulHandlers)
    unexamined: int = 0
    problems: list[str] = field(default_factory=list)
    asynchronous: str = ""  # The asynchronous I/O interface that the node has used.
    full_file: str = ""  # The file whose next write fails, after a short write.
    stopped: bool = False
    held_by: int = 0  # The rule that holds the node's calls.
    interrupted: bool = False
    interrupted_at: float = 0

    def set_interrupted(self, interrupted: bool) -> None:
        """Report to the harness whether a signal has just interrupted a file system call of the node.

        Pass False when the node makes another file operation, which shows that it survived the interruption.

        A signal handler without SA_RESTART makes an intercepted call fail with EINTR if the supervisor has not received
        the call yet. A local disk never causes that error, so an exit that follows it is not a bug in the node.
        """
        if interrupted:
            self.interrupted_at = time.monotonic()
        if interrupted or self.interrupted:
            published = INTERRUPTION.pack(self.interrupted_at, not interrupted)
            os.pwrite(self.interruptions, published, self.number * INTERRUPTION.size)
        self.interrupted = interrupted

    def release(self) -> None:
        """End the node's confinement, if it has one."""
        if self.confinement is not None:
            self.confinement.release()
        self.confinement = None

    def report(self, problem: str) -> None:
        if problem not in self.problems and len(self.problems) < PROBLEMS_MAX:
            self.problems.append(problem)

    @contextlib.contextmanager
    def examining(self, what: str) -> Iterator[None]:
        """Catch and count any error while a syscall is examined, so that the supervisor keeps running."""
        try:
            yield
        except Exception as error:  # If the supervisor exited, every call of every node would fail.
            self.unexamined += 1
            for rule in self.rules.values():
                rule.unexamined += 1
            self.report(f"{what} could not be examined: {type(error).__name__}: {error}")
            if self.tracker is not None:
                self.tracker.unexamined()

    def settle(self) -> None:
        if self.tracker is not None:
            with self.examining("the effect of a call"):
                self.tracker.settle()

    def track_submitted(self, call: Call) -> None:
        """Track the requests of Linux AIO. No rule applies to them, because the call does not report their results."""
        if self.tracker is None:
            return
        self.settle()
        with self.examining(f"a call of {call.name}"):
            for request in call.decode_submitted(self.directory, self.tracker.identities):
                self.tracker.begin(request, call.thread)


@dataclass
class Notification:
    """A call that waits for the supervisor's response."""

    listener: int
    id: int
    call: Call
    matched: bool = False  # Whether the rules have already seen it.
    held: bool = False  # Whether the recorder has already delayed it.

    def respond(self, *, error: int = 0, result: int | None = None) -> None:
        """Unblock the intercepted system call.

        With `error`, the call fails with that errno. With `result`, it returns that value without being executed. By
        default, the kernel executes it.
        """
        flags = 0 if error or result is not None else CONTINUE
        with contextlib.suppress(FileNotFoundError):  # The thread has been killed.
            fcntl.ioctl(self.listener, SEND, struct.pack("<QqiI", self.id, result or 0, -error, flags))

    def respond_with(self, descriptor: int, flags: int) -> None:
        """Return a duplicate of `descriptor` as the result of an open with these flags, and close it here."""
        request = struct.pack("<QIIII", self.id, ADD_AND_SEND, descriptor, 0, flags & os.O_CLOEXEC)
        try:
            fcntl.ioctl(self.listener, ADD_DESCRIPTOR, request)
        except OSError as error:
            self.respond(error=error.errno or errno.EIO)
        finally:
            os.close(descriptor)


class Supervisor:
    """The event loop over all listeners."""

    def __init__(self, control: socket.socket, memory: socket.socket, interruptions: int) -> None:
        self._control = control
        self._memory = memory
        self._interruptions = interruptions
        self._nodes: dict[int, SupervisedNode] = {}
        self._listeners: dict[int, SupervisedNode] = {}
        self._last_ids: dict[int, int] = {}
        self._waiting: list[tuple[float, int, int, Notification]] = []  # deadline, order of arrival, rule
        self._arrivals = 0
        self._poll = select.poll()
        self._poll.register(control, select.POLLIN)

    def serve(self) -> None:
        """Serve until the harness closes the control socket."""
        try:
            self._serve()
        finally:
            for node in self._nodes.values():
                node.release()

    def _serve(self) -> None:
        while True:
            left_s = self._waiting[0][0] - time.monotonic() if self._waiting else None
            for descriptor, events in self._poll.poll(None if left_s is None else min(max(0, left_s), 3600) * 1000):
                if descriptor == self._control.fileno():
                    if not self._receive_message():
                        return
                elif events & select.POLLIN:
                    self._receive_call(descriptor)
                elif events & select.POLLHUP:  # No process is left under this filter.
                    self._poll.unregister(descriptor)
                    del self._listeners[descriptor]
                    self._last_ids.pop(descriptor, None)
                    self._waiting = sorted(entry for entry in self._waiting if entry[3].listener != descriptor)
                    os.close(descriptor)
            while self._waiting and self._waiting[0][0] <= time.monotonic():
                self._handle(heapq.heappop(self._waiting)[3])

    def _receive_message(self) -> bool:
        message, descriptors, _, _ = socket.recv_fds(self._control, MESSAGE_BYTES, 1)
        if not message:
            return False
        fields = json.loads(message)
        number = fields.pop("node")
        node = self._nodes.setdefault(number, SupervisedNode(number, self._interruptions))
        if descriptors:
            self._register(node, descriptors[0], **fields)
            return True
        try:
            response = getattr(self, f"_do_{fields.pop('do')}")(node, **fields)
        except OSError as error:
            response = {"failed": str(error)}
        except MemoryError:
            response = {"failed": "it ran out of memory"}
        self._control.send(json.dumps(response or {}).encode())
        return True

    def _register(self, node: SupervisedNode, listener: int, *, directory: str, lasting: bool, starts: bool) -> None:
        # On Linux 6.6 and later, this flag wakes the supervisor on the caller's CPU, which is faster.
        with contextlib.suppress(OSError):
            fcntl.ioctl(listener, SET_FLAGS, SYNC_WAKE_UP)
        self._listeners[listener] = node
        self._poll.register(listener, select.POLLIN)
        node.directory = directory
        if lasting:
            self._do_track(node, directory)
        if starts:
            node.stopped, node.full_file, node.held_by = False, "", 0
            node.interrupted = False
            node.handlers.restart()
            os.pwrite(self._interruptions, bytes(INTERRUPTION.size), node.number * INTERRUPTION.size)
            self._do_position(node)
            if isinstance(node.tracker, LoggingTracker):
                with node.examining("the directory"):
                    node.tracker.start()

    def _do_add(self, node: SupervisedNode, **fields: Any) -> None:
        node.rules[fields["id"]] = CallFault(**fields)

    def _do_hits(self, node: SupervisedNode, rule: int) -> dict[str, Any]:
        return {"hit": node.rules[rule].hit, "held": node.rules[rule].held}

    def _do_remove(self, node: SupervisedNode, rule: int) -> dict[str, int]:
        self._waiting = sorted((0.0 if entry[2] == rule else entry[0], *entry[1:]) for entry in self._waiting)
        removed = node.rules.pop(rule)
        if node.held_by == rule:
            node.held_by = 0
        if removed.action == "short":
            node.full_file = ""
        return {"hit": removed.hit, "unexamined": removed.unexamined}

    def _do_status(self, node: SupervisedNode) -> dict[str, Any]:
        writes_seen = node.tracker.counted["writes_seen"] if isinstance(node.tracker, UnsyncedWrites) else 0
        return {"problems": node.problems, "writes_seen": writes_seen}

    def _do_signals_seen(self, node: SupervisedNode) -> dict[str, int]:
        return {"count": node.handlers.signals_seen()}

    def _do_guard_for_stop(self, node: SupervisedNode, processes: list[int]) -> None:
        node.handlers.guard_for_stop(processes)

    def _do_guarded(self, node: SupervisedNode, processes: list[int]) -> dict[str, list[int]]:
        return {"processes": node.handlers.guarded(processes)}

    def _do_suspend_guards(self, node: SupervisedNode, processes: list[int]) -> None:
        node.handlers.suspend(processes)

    def _do_resume_guards(self, node: SupervisedNode) -> None:
        node.handlers.resume()

    def _do_track(self, node: SupervisedNode, directory: str) -> None:
        if node.tracker is None:
            node.tracker = UnsyncedWrites(directory)

    def _do_power_off(self, node: SupervisedNode, written_back_at: float | None) -> dict[str, Any]:
        """Discard the unsynced writes that an exited node made after the time `written_back_at`, and stop tracking it.

        If `written_back_at` is None, no writes are discarded.
        """
        node.settle()
        tracker, counted = node.tracker, Counter[str]()
        counted["calls_unexamined"] = node.unexamined
        response = {"counted": counted, "asynchronous": node.asynchronous, "problems": node.problems}
        if isinstance(tracker, UnsyncedWrites):
            node.tracker = None
            with contextlib.closing(tracker):
                if written_back_at is not None and not node.asynchronous:
                    tracker.lose(written_back_at)
            counted.update(tracker.counted)
            node.unexamined, node.problems = 0, []
        node.asynchronous = ""
        return response

    def _do_confine(self, node: SupervisedNode, *, own: str, **fields: Any) -> None:
        """Replace a node's confinement. The request's field `own` is the directory in which it may change files."""
        node.release()
        node.confinement = Confinement(exploration_directory=own, **fields)

    def _do_release(self, node: SupervisedNode) -> dict[str, Any]:
        """End a node's confinement, and return its observations, such as the paths that the node tried to change."""
        observed = node.confinement.observed if node.confinement else []
        node.release()
        return {"observed": observed}

    def _do_record(self, node: SupervisedNode, directory: str, history: str, phase: str, hold_s: float) -> None:
        self._do_finish(node)
        operations = [Operation(*fields) for fields in marshal.loads(Path(history).read_bytes())]
        node.tracker = LoggingTracker(directory, operations, hold_s, node.confinement)
        node.tracker.phase = phase

    def _do_position(self, node: SupervisedNode, phase: str | None = None) -> dict[str, int]:
        node.settle()
        if not isinstance(node.tracker, LoggingTracker):
            return {}
        with node.examining("a mapped file"):
            node.tracker.compare_mappings()
        if phase is not None:
            node.tracker.phase = phase
        return {"position": len(node.tracker.log)}

    def _do_dump(self, node: SupervisedNode, path: str) -> None:
        self._do_position(node)
        if not isinstance(node.tracker, LoggingTracker):
            raise OSError(f"the file operations of node {node.number} are not being recorded")
        Path(path).write_bytes(marshal.dumps([tuple(operation) for operation in node.tracker.log]))

    def _do_finish(self, node: SupervisedNode) -> None:
        if node.tracker is not None:
            node.tracker.close()
        node.tracker, node.unexamined, node.problems = None, 0, []
        node.rules = {number: rule for number, rule in node.rules.items() if rule.on or rule.action == "hold"}

    def _open_memory(self, thread: int) -> int:
        try:
            return os.open(f"/proc/{thread}/mem", os.O_RDONLY)
        except PermissionError:
            self._memory.send(str(thread).encode())
            for descriptor in socket.recv_fds(self._memory, 1, 1)[1]:
                return descriptor
            raise

    def _receive_call(self, listener: int) -> None:
        received, node = bytearray(80), self._listeners[listener]
        try:
            fcntl.ioctl(listener, RECEIVE, received)
        except FileNotFoundError:  # The call was interrupted, or its thread was killed.
            return
        identifier, thread, _, number, _, _, *arguments = struct.unpack_from("<QIIiIQ6q", received)
        # The kernel numbers the notifications of a filter, so a gap is a call that was interrupted before this point.
        if identifier != self._last_ids.get(listener, identifier - 1) + 1:
            node.set_interrupted(True)
        self._last_ids[listener] = identifier
        if node.tracker is not None:
            node.tracker.saw_thread(thread)
        self._handle(Notification(listener, identifier, Call(thread, number, arguments, self._open_memory)))

    def _handle(self, notification: Notification) -> None:
        node, call = self._listeners[notification.listener], notification.call
        if call.name == "rt_sigaction":
            node.handlers.add(call)
        elif call.name == "prctl":
            if call.names_a_tracer():
                node.handlers.release(call.thread)
        elif call.name in ASYNCHRONOUS:
            # Reject asynchronous I/O while recording. A program that never gets it falls back to ordinary syscalls.
            if isinstance(node.tracker, LoggingTracker):
                if node.confinement is not None:
                    node.confinement.observe(Seen.REFUSED, "io_uring" if "uring" in call.name else "Linux AIO")
                notification.respond(error=errno.ENOSYS)
                return
            if call.name == "io_submit":
                node.track_submitted(call)
            elif call.name == "io_uring_enter" and not (node.asynchronous or only_polls(call.thread)):
                node.asynchronous = "io_uring"
        elif node.confinement is not None and _divert_or_reject(node, node.confinement, notification):
            return
        elif node.rules or node.tracker or node.interrupted:
            with node.examining(f"a call of {call.name}"):
                request = self._decode(node, call)
                if request is not None and self._intervene(node, notification, request):
                    return
        notification.respond()

    def _decode(self, node: SupervisedNode, call: Call) -> RequestedOperation | None:
        if node.tracker is None:
            splits_writes = any(rule.action == "short" for rule in node.rules.values())
            return call.decode(node.directory, (), reads_data=splits_writes)
        # The previous call can change the size, offset or names that this one depends on.
        if node.tracker.is_busy() and not call.concerns(node.directory, node.tracker.identities):
            return None
        node.settle()
        return call.decode(node.directory, node.tracker.identities, reads_data=True, outside=node.tracker.covers)

    def _intervene(self, node: SupervisedNode, notification: Notification, request: RequestedOperation) -> bool:
        """Inject any matching fault into an intercepted system call, and pass the call to the node's tracker.

        Return True if the call has been completed, delayed or blocked here, and False if the kernel should execute it
        now.
        """
        call, tracker = notification.call, node.tracker
        node.set_interrupted(False)
        if node.stopped:
            return True
        if node.held_by:
            self._delay(notification, math.inf, node.held_by)
            return True
        recorder = tracker if isinstance(tracker, LoggingTracker) else None
        if recorder and recorder.hold_s and not notification.held and request.kind not in ("close", *INSPECTIONS):
            notification.held = True
            self._delay(notification, recorder.hold_s, 0)
            return True
        operation = Operation(
            request.kind,
            relative(request.path, node.directory),
            target=relative(request.target, node.directory),
            phase=tracker.phase if tracker else "",
            time=time.monotonic(),
        )
        rule = None
        if not notification.matched:
            notification.matched = True
            rule = next(iter([rule for rule in node.rules.values() if rule.takes(call, request, operation)]), None)
        if rule is not None and rule.action == "hold":
            rule.hit, node.held_by = 1, rule.id
            rule.held = " -> ".join(filter(None, (f"{operation.kind} {operation.path}", operation.target)))
            notification.matched = False  # A fault that begins during the hold applies to this call.
            self._delay(notification, math.inf, rule.id)
            return True
        error = 0
        if request.kind == "write" and request.path == node.full_file:
            node.full_file, error = "", errno.ENOSPC
        elif rule is not None:
            rule.hit += 1
            error, node.stopped = rule.error, rule.action.startswith("stop")
            if rule.delay_s:
                self._delay(notification, rule.delay_s, rule.id)
            if rule.delay_s or rule.action == "stop":
                return True
            if rule.action == "short":
                if _write_half(node, notification, request, whole_blocks=rule.whole_blocks):
                    return True
                error = errno.ENOSPC
                if rule.whole_blocks:
                    node.full_file = request.path
        if error:
            if recorder:
                recorder.append(operation._replace(error=error))
            notification.respond(error=error)
            return True
        if tracker is not None:
            tracker.begin(request, call.thread)
        # Skip the real sync while recording. The persistence model decides what is durable.
        if recorder and request.kind in ("sync", "sync_all"):
            notification.respond(result=0)
            return True
        return False

    def _delay(self, notification: Notification, seconds: float, rule: int) -> None:
        self._arrivals += 1
        heapq.heappush(self._waiting, (time.monotonic() + seconds, self._arrivals, rule, notification))


def _divert_or_reject(node: SupervisedNode, confinement: Confinement, notification: Notification) -> bool:
    """If a call would change a protected file, respond with a copy of it or an error. Return whether that was done."""
    call = notification.call
    # If the block below raises, `examining` records and swallows the exception, and this ruling stays in force.
    ruling = ALLOW if call.name in seccomp_exec.LINK_READS else confinement.ruling_if_path_unreadable
    with node.examining(f"a call of {call.name}"):
        changes = call.changes(node.directory)
        ruling = confinement.rule(changes)
    if ruling.copy is not None:  # The call is an open, which has one change. It returns the copy's descriptor.
        notification.respond_with(ruling.copy, changes[0].flags)
    elif ruling.error:
        notification.respond(error=ruling.error)
    return ruling != ALLOW


def _write_half(
    node: SupervisedNode, notification: Notification, request: RequestedOperation, *, whole_blocks: bool
) -> bool:
    """Simulate a disk that fills up: write half of the data on the node's behalf, and report a short write.

    Return False if this call cannot be split.
    """
    kept = request.length // 2
    appends = request.status is not None and request.offset + request.length > request.status.st_size
    if whole_blocks and (request.direct or not appends):
        kept = BLOCK_BYTES - request.offset % BLOCK_BYTES
    call, half = notification.call, (request.data or b"")[:kept]
    if not half or kept >= request.length or "write" not in call.name:
        return False
    if request.moves_offset and not _seek(call.thread, request.descriptor, request.offset + len(half)):
        return False
    request.data, request.length, node.full_file = half, len(half), request.path
    if node.tracker is not None:
        node.tracker.begin(request, 0)
    descriptor = open_regardless(request.handle, os.O_WRONLY)
    try:
        notification.respond(result=os.pwrite(descriptor, half, request.offset))
    finally:
        os.close(descriptor)
    return True


def _seek(thread: int, descriptor: int, offset: int) -> bool:
    """Move the offset of another process's descriptor. Return False if the host forbids it."""
    try:
        shared = copy_descriptor(int(status_field(thread, "Tgid")), descriptor)
    except PermissionError:
        return False
    os.lseek(shared, offset, os.SEEK_SET)
    os.close(shared)
    return True


def main() -> None:
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    # Raise the limit on open files, because every tracked file is kept open.
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    control, memory, interruptions = map(int, sys.argv[1:])
    Supervisor(socket.socket(fileno=control), socket.socket(fileno=memory), interruptions).serve()
