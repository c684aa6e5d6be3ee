"""Answers for the system calls of nodes that `call_filter` started: each goes on at once, later, or fails.

A process of its own, so that a busy harness delays no node.  Its one argument is a socket of whole messages, which are
JSON objects.  Who puts a node under a filter sends the fields of a `Node`, with its listener.  The harness is answered:
`{"add": …}` takes the fields of a `Rule`, `{"remove": ID}` ends one and tells how many calls it had hit,
`{"remember": NODE}` makes it lasting, and `{"power_off": NODE, "written_back_s": …}` takes back what a node that has
ended wrote in so many seconds before and did not sync, and tells how many writes that were.

Rule: a call that nothing here is about goes on at once, and only files below a node's directory are touched.  Where it
is not certain that a write was lost, it was not: nobody is blamed for what they may have done right.  Nothing but the
standard library, and no import of this package (`python -I -S`).
"""

# pathlib takes longer than all the rest, while a node waits.
# ruff: noqa: PTH115, PTH116

from __future__ import annotations

import contextlib
import errno
import fcntl
import heapq
import json
import math
import os
import resource
import select
import socket
import stat
import struct
import sys
import time
from dataclasses import dataclass
from fnmatch import fnmatchcase

RECEIVE, SEND, SET_FLAGS = 0xC0502100, 0xC0182101, 0x40082104  # SECCOMP_IOCTL_NOTIF_…
SYNC_WAKE_UP = 1
GO_ON = 1
NO_OFFSET = (1 << 64) - 1
WRITE, PWRITE, WRITEV, PWRITEV, PWRITEV2, FTRUNCATE, FALLOCATE = 1, 18, 20, 296, 328, 77, 285
FSYNC, FDATASYNC, SYNC_FILE_RANGE = 74, 75, 277
SYNCS = {FSYNC, FDATASYNC, SYNC_FILE_RANGE}
SYNCS_OF_ALL = {26, 162, 306}  # msync, sync, syncfs
BY_NAME = {FSYNC: "fsync", FDATASYNC: "fdatasync", FTRUNCATE: "ftruncate", FALLOCATE: "fallocate"}
MESSAGE_BYTES = 1 << 16


@dataclass
class Node:
    """Who calls.  `lasting`: whether to remember what would be lost with its power."""

    node: int
    directory: str
    lasting: bool


@dataclass
class Rule:
    """What becomes of a node's calls.  `on`: "write" or "sync", or one of `BY_NAME`; a write to a file opened with
    O_DSYNC is both of the first.

    `error`: the number that they fail with, or 0; `delay_s`: how long they wait.  `files`: a pattern of names below the
    node's directory; `nth`: the first of these calls that it is about; `times`: how many of them, or 0: all.
    """

    id: int
    node: int
    on: str
    error: int = 0
    delay_s: float = 0
    files: str = "*"
    nth: int = 1
    times: int = 0
    seen: int = 0
    hit: int = 0

    def takes(self, node: int, kinds: set[str], file: str) -> bool:
        """Whether this call is one of those that it is about; each is shown to it once."""
        if node != self.node or self.on not in kinds or not fnmatchcase(file, self.files):
            return False
        self.seen += 1
        return self.seen >= self.nth and not 0 < self.times <= self.hit


class Unsynced:
    """What was written to a file since its last sync: when, its size before, where, and what stood there."""

    def __init__(self, path: str) -> None:
        self.file = os.open(path, os.O_RDWR)
        self.writes: list[tuple[float, int, int, bytes]] = []

    def cover(self, offset: int, size: int) -> None:
        """So much is about to be written."""
        length = os.fstat(self.file).st_size
        before = os.pread(self.file, max(0, min(size, length - offset)), offset)
        self.writes.append((time.monotonic(), length, offset, before))

    def take_back(self, since: float) -> int:
        """As if none of it had come to the disk from this time on; how many writes."""
        lost = [write for write in self.writes if write[0] >= since]
        for _, size, offset, before in reversed(lost):
            os.pwrite(self.file, before, offset)
            os.ftruncate(self.file, size)
        return len(lost)


@dataclass
class Call:
    """A call that waits for our word."""

    thread: int
    number: int
    arguments: tuple[int, ...]

    @property
    def file(self) -> str:
        """Asked anew at each call: the numbers of files are used again."""
        return f"/proc/{self.thread}/fd/{self.arguments[0]}"

    def described(self) -> dict[str, int]:
        """Flags and position of the file."""
        words = _read(f"/proc/{self.thread}/fdinfo/{self.arguments[0]}", 256).decode().split()
        return {"flags": int(words[words.index("flags:") + 1], 8), "pos": int(words[words.index("pos:") + 1])}

    def covers(self, size: int, described: dict[str, int]) -> tuple[int, int]:
        """(offset, length) of what it changes in a file of this size."""
        _, second, third, fourth, *_ = self.arguments
        if self.number == FTRUNCATE:
            return second, max(0, size - second)
        if self.number == FALLOCATE:
            return third, fourth if second else 0
        here = self.number in (WRITE, WRITEV) or (self.number == PWRITEV2 and fourth == NO_OFFSET)
        offset = described["pos"] if here else fourth
        if described["flags"] & os.O_APPEND:
            offset = size
        return offset, third if self.number in (WRITE, PWRITE) else self._vectors(second, third)

    def _vectors(self, at: int, count: int) -> int:
        return sum(struct.unpack(f"<{2 * count}Q", _read(f"/proc/{self.thread}/mem", 16 * count, at))[1::2])


def _read(path: str, size: int, at: int = 0) -> bytes:
    file = os.open(path, os.O_RDONLY)
    try:
        return os.pread(file, size, at)
    finally:
        os.close(file)


class Answers:
    """All rules, listeners and calls that wait."""

    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self._rules: dict[int, Rule] = {}
        self._nodes: dict[int, Node] = {}  # by listener
        self._unsynced: dict[int, dict[tuple[int, int], Unsynced]] = {}  # by node, then by device and file
        self._waiting: list[tuple[float, int, int, int]] = []  # until when, rule, listener, call
        self._poll = select.poll()
        self._poll.register(control, select.POLLIN)

    def serve(self) -> None:
        """Until the harness has gone."""
        while True:
            left_s = self._waiting[0][0] - time.monotonic() if self._waiting else None
            ready = self._poll.poll(None if left_s is None else max(0, left_s * 1000))
            for descriptor, events in ready:
                if descriptor == self._control.fileno():
                    if not self._hear():
                        return
                elif events & select.POLLIN:
                    self._decide(descriptor)
                else:  # nobody is left under that filter
                    self._poll.unregister(descriptor)
                    del self._nodes[descriptor]
                    self._waiting = sorted(call for call in self._waiting if call[2] != descriptor)
                    os.close(descriptor)
            while self._waiting and self._waiting[0][0] <= time.monotonic():
                _, _, listener, call = heapq.heappop(self._waiting)
                _answer(listener, call)

    def _hear(self) -> bool:
        message, descriptors, _, _ = socket.recv_fds(self._control, MESSAGE_BYTES, 1)
        if not message:
            return False
        for listener in descriptors:
            with contextlib.suppress(OSError):  # Linux 6.6: the answer is given on the same processor
                fcntl.ioctl(listener, SET_FLAGS, SYNC_WAKE_UP)
            self._nodes[listener] = Node(**json.loads(message))
            self._poll.register(listener, select.POLLIN)
        if not descriptors:
            self._control.send(json.dumps(self._obey(json.loads(message))).encode())
        return True

    def _obey(self, request: dict) -> dict:  # type: ignore[type-arg]
        if "add" in request:
            rule = Rule(**request["add"])
            self._rules[rule.id] = rule
            return {}
        if "remember" in request:
            for node in self._nodes.values():
                node.lasting |= node.node == request["remember"]
            return {}
        if "power_off" in request:
            return {"lost": self._forget(request["power_off"], time.monotonic() - request["written_back_s"])}
        over = self._rules.pop(request["remove"])
        self._waiting = [(0.0 if call[1] == over.id else call[0], *call[1:]) for call in self._waiting]
        heapq.heapify(self._waiting)
        return {"hit": over.hit}

    def _decide(self, listener: int) -> None:
        asked = bytearray(80)
        try:
            fcntl.ioctl(listener, RECEIVE, asked)
        except OSError:  # the thread was killed meanwhile
            return
        call, thread, _, number, _, _, *arguments = struct.unpack_from("<QIIiIQ6Q", asked)
        node, rule = self._nodes[listener], None
        if self._rules or node.lasting:
            # What is not open, has ended, or makes no sense: the call itself will tell.
            with contextlib.suppress(OSError, OverflowError, ValueError, struct.error):
                rule = self._look(node, Call(thread, number, tuple(arguments)))
        if rule is not None:
            rule.hit += 1
        if rule is not None and rule.delay_s:
            heapq.heappush(self._waiting, (time.monotonic() + rule.delay_s, rule.id, listener, call))
        else:
            _answer(listener, call, 0 if rule is None else rule.error)

    def _look(self, node: Node, call: Call) -> Rule | None:
        """The rule for this call; where none refuses it, remember what it changes."""
        if call.number in SYNCS_OF_ALL:
            self._forget(node.node)
            return None
        file = os.readlink(call.file)
        if not file.startswith(node.directory + "/"):
            return None
        described = call.described()
        kinds = {"sync" if call.number in SYNCS else "write", BY_NAME.get(call.number, "")}
        if described["flags"] & os.O_DSYNC:
            kinds.add("sync")
        below = file[len(node.directory) + 1 :]
        rule = next(iter([rule for rule in self._rules.values() if rule.takes(node.node, kinds, below)]), None)
        if node.lasting and (rule is None or not rule.error) and call.number != SYNC_FILE_RANGE:
            self._remember(node, call, described, synced="sync" in kinds)
        return rule

    def _remember(self, node: Node, call: Call, described: dict[str, int], *, synced: bool) -> None:
        status = os.stat(call.file)
        files, key = self._unsynced.setdefault(node.node, {}), (status.st_dev, status.st_ino)
        if synced:
            if key in files:
                os.close(files.pop(key).file)
        elif stat.S_ISREG(status.st_mode):
            if key not in files:
                files[key] = Unsynced(call.file)
            files[key].cover(*call.covers(status.st_size, described))

    def _forget(self, node: int, since: float = math.inf) -> int:
        """Take back what the node wrote from this time on, and hold all else for synced; how many writes are lost."""
        lost = 0
        for unsynced in self._unsynced.pop(node, {}).values():
            lost += unsynced.take_back(since)
            os.close(unsynced.file)
        return lost


def _answer(listener: int, call: int, error: int = 0) -> None:
    """0: the call goes on."""
    try:
        fcntl.ioctl(listener, SEND, struct.pack("<QqiI", call, 0, -error, 0 if error else GO_ON))
    except OSError as failed:
        if failed.errno != errno.ENOENT:  # the thread was killed meanwhile
            raise


if __name__ == "__main__":
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # a file that is not synced is kept open
    with socket.socket(fileno=int(sys.argv[1])) as control:
        Answers(control).serve()
