"""Track the file operations of one node inside the seccomp supervisor.

`LoggingTracker` keeps a complete log for crash-point exploration. `UnsyncedWrites` keeps only what a power failure
can lose, and applies that loss to the real files. Both leave the decision about what is lost to `persistence`.

Invariant: at most one changing call of a node is in progress, and it is logged only after its effect has been observed
in the file system. The log therefore has the real order, and contains no call that the kernel rejected.
"""

# pathlib is too slow here, because a node waits for every call.
# ruff: noqa: PTH101, PTH104, PTH115, PTH116, PTH118, PTH123, PTH208

from __future__ import annotations

import os
import shutil
import stat
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

from seatrial.harness.environments.local.linux.seccomp_calls import (
    Inode,
    RequestedOperation,
    inode_at,
    inode_of,
    read_proc,
)
from seatrial.harness.environments.local.linux.seccomp_confinement import Confinement, is_view
from seatrial.harness.environments.local.persistence import (
    ATTRIBUTES,
    CREATES,
    EMPTY_PAGE,
    HOME,
    INSPECTIONS,
    NAMES,
    PAGE,
    PRIVATE,
    ROOT,
    Entry,
    File,
    Operation,
    Tree,
    is_modelled,
    pages_of,
    read_attributes,
    read_file,
)
from seatrial.harness.environments.local.unsynced import UnsyncedFile, open_regardless, writable

SETTLE_TIMEOUT_S: Final = 5.0
SETTLE_POLL_S: Final = 0.00005
# A file with more unsynced data than this counts as written back, which bounds the supervisor's memory.
UNSYNCED_BYTES_MAX: Final = 256 << 20
OPERATION_BYTES: Final = 300


def relative(path: str, directory: str) -> str:
    """Return a path relative to the node's directory, if it is in that or in the node's HOME or TMPDIR.

    For the directory /n/data, /n/data/wal gives "wal" and /n/home/.rc gives "../home/.rc". Other paths are unchanged.
    """
    if (path + "/").startswith(directory + "/"):
        return path[len(directory) + 1 :] or "."
    parent = directory.rpartition("/")[0]
    via_parent = "../" + path.removeprefix(parent + "/")
    # This is "../home" for a path in HOME. For a path outside `parent`, it is "../", which matches nothing.
    sibling = "/".join(via_parent.split("/")[:2])
    is_in_home_or_tmpdir = sibling in PRIVATE
    return via_parent if is_in_home_or_tmpdir else path


class Tracker(ABC):
    """The base class for tracking a node's file operations. Its subclasses are `LoggingTracker` and `UnsyncedWrites`.

    Only one system call that modifies files runs at a time, so that the order of the changes is known.
    """

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.phase = ""
        self.identities: dict[Inode, int] = {}
        self._descriptors: dict[int, int] = {}  # An open descriptor prevents the reuse of an inode number.
        self._last_identity = ROOT
        self._pending: list[RequestedOperation] = []  # Only `io_submit` makes several requests in one call.
        self._completing: RequestedOperation | None = None
        self._thread = 0  # The thread that may still be executing the pending request.

    def close(self) -> None:
        for descriptor in self._descriptors.values():
            os.close(descriptor)
        self._descriptors.clear()
        self.identities.clear()

    def saw_thread(self, thread: int) -> None:
        """Record that a thread has made a new call, which means that its previous call has returned."""
        if thread == self._thread:
            self._thread = 0

    def covers(self, path: str) -> bool:
        """Return whether a path outside the node's directory is tracked. None is, unless a subclass says so."""
        return False

    def is_busy(self) -> bool:
        """Return whether another thread's syscall may still be in progress, so that `settle` would have to wait."""
        return bool(self._pending) and self._thread != 0

    @abstractmethod
    def begin(self, request: RequestedOperation, thread: int) -> None:
        """Called just before the kernel executes a file operation that `thread` has requested."""

    @abstractmethod
    def unexamined(self) -> None:
        """Record that a syscall could not be examined, so its effect is unknown."""

    @abstractmethod
    def _complete(self, request: RequestedOperation) -> None:
        """Called after a file operation has been executed, to log what it actually changed."""

    def settle(self) -> None:
        """Wait for the file operation in progress, if there is one, and log what it changed. Raises OSError.

        The wait ends when the change is visible in the file system or the system call has returned.
        """
        while self._pending:
            self._settle(self._pending.pop(0))

    def _await(self, request: RequestedOperation, thread: int) -> None:
        self._pending.append(request)
        self._thread = thread

    def _settle(self, request: RequestedOperation) -> None:
        deadline = time.monotonic() + SETTLE_TIMEOUT_S
        while self._thread and not self._has_effect(request) and _may_be_in_call(self._thread):
            if time.monotonic() > deadline:
                raise TimeoutError(
                    f"the {request.kind} call on {request.path} did not become visible in the file system "
                    f"within {SETTLE_TIMEOUT_S:g} s"
                )
            time.sleep(SETTLE_POLL_S)
        self._completing = request
        try:
            self._complete(request)
        finally:
            self._completing = None

    def _has_effect(self, request: RequestedOperation) -> bool:
        if request.kind in CREATES or request.kind == "link":
            return inode_at(request.target or request.path) is not None
        assert request.status is not None
        if request.kind in NAMES:
            return inode_at(request.path) != inode_of(request.status)
        descriptor = self._descriptors[self._identity(request)]
        if request.kind == "chmod":
            return stat.S_IMODE(os.fstat(descriptor).st_mode) == request.permissions
        if request.kind == "xattr":
            attributes = read_attributes(f"/proc/self/fd/{descriptor}")
            return attributes.get(request.attribute) == request.data
        if request.kind == "truncate":
            return os.fstat(descriptor).st_size == request.offset
        if request.in_background:
            return os.fstat(descriptor).st_size >= request.offset + request.length
        return request.data is not None and os.pread(descriptor, request.length, request.offset) == request.data

    def _identity(self, request: RequestedOperation) -> int:
        assert request.status is not None
        return self.identities[inode_of(request.status)]

    def _register(self, path: str, status: os.stat_result, identity: int | None = None) -> int:
        if identity is None:
            identity = self._last_identity = self._last_identity + 1
        is_file = stat.S_ISREG(status.st_mode)
        flags = os.O_RDONLY if is_file else os.O_PATH | (os.O_NOFOLLOW if stat.S_ISLNK(status.st_mode) else 0)
        self._descriptors[identity] = open_regardless(path, flags)
        self.identities[inode_of(status)] = identity
        return identity

    def operation(self, kind: str, path: str, file: int = -1, **fields: Any) -> Operation:
        """Build an `Operation`, timestamped at its syscall. Its effect may be logged much later."""
        at = self._completing.time if self._completing else time.monotonic()
        return Operation(kind, relative(path, self.directory), file, phase=self.phase, time=at, **fields)

    def _content_changes(self, request: RequestedOperation) -> Iterator[Operation]:
        """Yield log entries for what a write or truncation actually changed, found by inspecting the file."""
        assert request.status is not None
        file, path, offset = self._identity(request), request.path, request.offset
        descriptor = self._descriptors[file]
        size = os.fstat(descriptor).st_size
        if request.kind != "write" and (size != request.status.st_size or size == offset == 0):
            yield self.operation("truncate", path, file, offset=size)
        if request.kind == "truncate":
            return
        end = min(size, offset + request.length)
        if size > request.status.st_size and not request.submitted:
            end = size
        if end <= offset:
            return
        data = request.data if request.in_background else os.pread(descriptor, end - offset, offset)
        yield self.operation("write", path, file, offset=offset, data=data)
        # An O_DIRECT overwrite is durable, because it changes no metadata.
        if request.durable or (request.direct and end <= request.status.st_size):
            yield self.operation("sync", path, file, offset=offset, length=end - offset)


def _may_be_in_call(thread: int) -> bool:
    """Return whether a thread may still be inside a system call on a local file.

    That is possible only in the states R (running) and D (waiting for a disk), because such a call never sleeps
    interruptibly.
    """
    try:
        return read_proc(f"/proc/{thread}/stat").rpartition(") ")[2][:1] in ("R", "D")
    except (FileNotFoundError, ProcessLookupError):
        return False


class _Rename:
    """A rename that a power failure may have to undo.

    Create it before the rename is executed, so that it can keep the file that the rename overwrites.
    """

    def __init__(self, request: RequestedOperation) -> None:
        self.request = request
        self._replaced = open_regardless(request.target, os.O_RDONLY) if inode_at(request.target) else None

    @staticmethod
    def can_be_undone(request: RequestedOperation, directory: str) -> bool:
        paths = (request.path, request.target)
        if request.kind != "rename" or not all(path.startswith(directory + "/") for path in paths):
            return False
        return all(stat.S_ISREG(os.lstat(path).st_mode) for path in paths if inode_at(path))

    def close(self) -> None:
        if self._replaced is not None:
            os.close(self._replaced)

    def undo(self) -> bool:
        """Rename the file back and restore any file that it overwrote. Return False if the rename never happened."""
        path, target, status = self.request.path, self.request.target, self.request.status
        assert status is not None
        if inode_at(path) is not None or inode_at(target) != inode_of(status):
            return False
        os.rename(target, path)
        if self._replaced is not None:
            replaced = os.fstat(self._replaced)
            with open(self._replaced, "rb", closefd=False) as old, open(target, "xb") as new:
                shutil.copyfileobj(old, new)
            if os.geteuid() == 0:
                os.chown(target, replaced.st_uid, replaced.st_gid)
            os.chmod(target, stat.S_IMODE(replaced.st_mode))
        return True


class UnsyncedWrites(Tracker):
    """The changes to file content that a power failure can still lose.

    Directory changes are kept, with one exception: a rename is lost if no sync or other directory change has followed
    it. A journaling file system loses only the most recent directory changes, so the result is always a state that a
    real kernel can leave.
    """

    def __init__(self, directory: str) -> None:
        super().__init__(directory)
        self.counted: Counter[str] = Counter(writes_seen=0, writes_lost=0)
        self._dirty: dict[Inode, UnsyncedFile] = {}
        self._growing: dict[Inode, int] = {}  # The size that a file will have after a write that is still in progress.
        self._last_sync = 0.0
        self._rename: _Rename | None = None

    def close(self) -> None:
        super().close()
        self._dirty.clear()
        self._keep_rename()

    def _keep_rename(self) -> None:
        if self._rename is not None:
            self._rename.close()
            self._rename = None

    def unexamined(self) -> None:
        """Handle a system call that could not be examined. It may have been a sync, so treat all writes as durable."""
        self._pending.clear()
        self.close()

    def begin(self, request: RequestedOperation, thread: int) -> None:
        if request.kind == "sync_all":
            self.close()
        if request.kind in NAMES or request.durable or request.direct:
            self._keep_rename()
            if _Rename.can_be_undone(request, self.directory):
                self._rename = _Rename(request)
        if request.status is None:
            return
        if request.kind == "sync":
            self._sync(inode_of(request.status), request.time)
        elif request.kind in ("write", "truncate", "rewrite"):
            self.counted["writes_seen"] += request.kind == "write"
            self._begin_change(request, thread)

    def _sync(self, inode: Inode, began: float) -> None:
        """Make a file's earlier writes durable. Those that arrived while the sync was delayed are not covered."""
        self._last_sync = time.monotonic()
        self._keep_rename()
        operations = self._dirty[inode].operations if inode in self._dirty else []
        if any(operation.time > began for operation in reversed(operations)):
            operations.append(Operation("sync", file=self.identities[inode], time=began))
        else:
            self._forget(inode)

    def _begin_change(self, request: RequestedOperation, thread: int) -> None:
        assert request.status is not None
        inode = inode_of(request.status)
        size = request.status.st_size
        if request.kind == "write" and size < self._growing.get(inode, 0):
            self._growing[inode] = max(self._growing[inode], request.offset + request.length)
            return
        self._growing.pop(inode, None)
        if inode not in self._dirty:
            if request.direct and request.offset + request.length <= size:  # It is durable, and hides no other write.
                self._last_sync = request.time
                return
            self._register(request.handle, request.status)
            self._dirty[inode] = UnsyncedFile(File(size))
        dirty, descriptor = self._dirty[inode], self._descriptors[self.identities[inode]]
        end = min(dirty.before.size, size if request.kind == "truncate" else request.offset + request.length)
        start = request.offset - request.offset % PAGE
        if dirty.memory + max(0, end - start) > UNSYNCED_BYTES_MAX:
            self._forget(inode)
            return
        for number in pages_of(start, end - start):
            if number not in dirty.before.pages:
                page = os.pread(descriptor, PAGE, number * PAGE).ljust(PAGE, b"\0")
                dirty.before.pages[number] = EMPTY_PAGE if page == EMPTY_PAGE else page
                dirty.memory += PAGE
        self._await(request, thread)

    def _complete(self, request: RequestedOperation) -> None:
        assert request.status is not None
        inode = inode_of(request.status)
        if request.in_background and not self._has_effect(request):
            # Until the file has grown, its size is uncertain, so all writes to it count as durable.
            ends = [other.offset + other.length for other in self._pending if other.path == request.path]
            self._growing[inode] = max([request.offset + request.length, *ends])
            self._forget(inode)
            return
        dirty = self._dirty[inode]
        for operation in self._content_changes(request):
            dirty.operations.append(operation)
            dirty.memory += OPERATION_BYTES + len(operation.data)
            if operation.kind == "sync":
                self._last_sync = operation.time

    def _forget(self, inode: Inode) -> None:
        self._keep_rename()
        if self._dirty.pop(inode, None):
            self._pending = [other for other in self._pending if self._identity(other) != self.identities[inode]]
            os.close(self._descriptors.pop(self.identities.pop(inode)))

    def lose(self, written_back_at: float) -> None:
        """Simulate a power failure by reverting the unsynced changes in the node's real files.

        Changes before the monotonic time `written_back_at` are kept. The node must have exited. Raises OSError.
        """
        for inode, dirty in self._dirty.items():
            with writable(f"/proc/self/fd/{self._descriptors[self.identities[inode]]}") as descriptor:
                lost = dirty.revert(descriptor, last_sync=self._last_sync, written_back_at=written_back_at)
            self.counted["writes_lost"] += lost
        if self._rename is not None and self._rename.request.time > written_back_at and self._rename.undo():
            self.counted["renames_lost"] += 1


class LoggingTracker(Tracker):
    """A tracker that logs every file operation of a node.

    The log begins with `history`, the earlier operations that produced the directory's current content. For a
    confined node, the log also covers the PRIVATE directories, and its files in /tmp, which have no name in the tree.
    """

    def __init__(
        self, directory: str, history: Sequence[Operation], hold_s: float, confinement: Confinement | None = None
    ) -> None:
        super().__init__(directory)
        self._confinement = confinement
        self.log = list(history)
        self.hold_s = hold_s
        self._tree = Tree(history)
        self._last_identity = max([ROOT, *(operation.file for operation in history)])
        self._mapped: dict[int, str] = {}
        self._emptied: set[int] = set()  # Files that were truncated to zero and not closed since.

    def covers(self, path: str) -> bool:
        """Return whether a path is in a confined node's HOME or TMPDIR, or is one of its temporary files."""
        if self._confinement is None:
            return False
        return self._confinement.is_temporary(path) or relative(path, self.directory).startswith(PRIVATE)

    def start(self) -> None:
        """Called when the node starts. Log the changes that were made to its directory while it was down."""
        self.close()
        self._mapped.clear()
        self._register(self.directory, os.stat(self.directory), ROOT)
        for name, identity in self._tree.paths().items():
            path = os.path.normpath(os.path.join(self.directory, name))
            if (inode := inode_at(path)) and inode not in self.identities and identity not in self._descriptors:
                status = os.lstat(path)
                of_its_type = {stat.S_IFREG: self._tree.files, stat.S_IFDIR: self._tree.directories}
                if identity in of_its_type.get(stat.S_IFMT(status.st_mode), ()):  # type: ignore[operator]
                    self._register(path, status, identity)
        self._compare_directory(self.directory, ROOT, external=True)

    def unexamined(self) -> None:
        self._pending.clear()

    def append(self, operation: Operation) -> None:
        self.log.append(operation)
        self._tree.apply(operation)

    def compare_mappings(self) -> None:
        """Find and log the writes to memory-mapped files by comparing the files, because such writes make no syscall.

        All writes that are found together get the same timestamp.
        """
        first, now = len(self.log), time.monotonic()
        for identity, path in self._mapped.items():
            self._compare_file(path, identity, external=False, mapped=True)
        self.log[first:] = [operation._replace(time=now) for operation in self.log[first:]]

    def begin(self, request: RequestedOperation, thread: int) -> None:
        kind, path = request.kind, request.path
        if kind not in ("close", *INSPECTIONS):
            self.compare_mappings()
        if kind in NAMES:
            self._await(request, thread)
            return
        if request.status is None:
            self.append(self.operation(kind, path))
            return
        if inode_of(request.status) not in self.identities:  # For example, a file that was opened with O_TMPFILE.
            self._adopt(request.handle, request.status, None, external=True)
        file = self._identity(request)
        if kind in ("write", "truncate", "rewrite", *ATTRIBUTES):
            self._await(request, thread)
        elif kind == "map":
            self._mapped[file] = path
        elif kind in ("sync", *INSPECTIONS) or (kind == "close" and file in self._emptied):
            self.append(self.operation(kind, path, file))
            if kind == "close":
                self._emptied.remove(file)

    def _complete(self, request: RequestedOperation) -> None:
        if request.kind in ATTRIBUTES:
            self._compare_attributes(request.path, self._identity(request), external=False, always=request.kind)
            return
        if request.kind not in NAMES:
            for operation in self._content_changes(request):
                self.append(operation)
                if operation.kind == "truncate" and operation.offset == 0:
                    self._emptied.add(operation.file)
            return
        if not self._has_effect(request):
            return
        kind, path, target = request.kind, request.path, request.target
        old, new = self._entry(path), self._entry(target)
        file = self.identities.get(inode_at(target) or (0, 0))
        if kind == "create" and not old:
            self._adopt(path, os.lstat(path), None, external=False)
        elif kind in CREATES and old:
            self._adopt(path, os.lstat(path), old, external=False)
        elif kind == "unlink" and old:
            self.append(self.operation(kind, path, self._tree.directories[old[0]].get(old[1], -1), old=old))
        elif new and file is not None and (kind == "link" or inode_at(path) is None):
            replaces = new[1] in self._tree.directories[new[0]]
            fields = {"old": old, "replaces": replaces} if kind == "rename" else {}
            self.append(self.operation(kind, path, file, new=new, target=relative(target, self.directory), **fields))
        elif old and new and file is not None and (other := self.identities.get(inode_at(path) or (0, 0))):
            name = relative(target, self.directory)
            self.append(self.operation(kind, path, file, old=old, new=new, target=name, exchanged=other))
        elif old or new or not self.covers(path):  # The call moved a file across the boundary of the directory.
            self._compare_directory(self.directory, ROOT, external=False)

    def _entry(self, path: str) -> Entry | None:
        parent, name = os.path.split(path)
        identity = self.identities.get(inode_at(parent) or (0, 0))
        return None if identity is None else (identity, name)

    def _adopt(self, path: str, status: os.stat_result, entry: Entry | None, *, external: bool) -> int:
        """Start to track a file that is not in the log yet. Log its creation and its content, and return its new id."""
        identity = self._register(path, status)
        kind = {stat.S_IFREG: "create", stat.S_IFDIR: "mkdir", stat.S_IFLNK: "symlink"}[stat.S_IFMT(status.st_mode)]
        data = os.readlink(os.fsencode(path)) if kind == "symlink" else b""
        fields = {"new": entry, "data": data, "permissions": stat.S_IMODE(status.st_mode), "external": external}
        self.append(self.operation(kind, path, identity, **fields))
        # The content was not written under this name, so log it as external, which makes it durable.
        if kind == "create" and status.st_size:
            self._compare_file(path, identity, external=True)
        self._compare_attributes(path, identity, external=True)
        return identity

    def _compare_attributes(self, path: str, identity: int, *, external: bool, always: str = "") -> None:
        """Log the changes of a file's permissions and extended attributes. The kind `always` is logged in any case."""
        if identity in self._tree.symlinks:
            return
        descriptor = self._descriptors[identity]
        permissions = stat.S_IMODE(os.fstat(descriptor).st_mode)
        if always == "chmod" or permissions != self._tree.permissions[identity]:
            self.append(self.operation("chmod", path, identity, permissions=permissions, external=external))
        attributes = tuple(read_attributes(f"/proc/self/fd/{descriptor}").items())
        if always == "xattr" or attributes != self._tree.attributes.get(identity, ()):
            self.append(self.operation("xattr", path, identity, attributes=attributes, external=external))

    def _compare_directory(self, directory: str, identity: int, *, external: bool) -> None:
        paths = self._list(directory)
        real = {name: os.lstat(path) for name, path in paths.items()}
        entries = self._tree.directories[identity]
        for name in sorted(entries.keys() - real.keys()):
            path = os.path.join(directory, name)
            self.append(self.operation("unlink", path, entries[name], old=(identity, name), external=external))
        for name, status in real.items():
            if not is_modelled(status):
                continue
            path, child = paths[name], self.identities.get(inode_of(status))
            if child is None:
                child = self._adopt(path, status, (identity, name), external=external)
            else:
                if entries.get(name) != child:
                    self.append(self.operation("link", path, child, new=(identity, name), external=external))
                if child in self._tree.files:
                    self._compare_file(path, child, external=external)
                self._compare_attributes(path, child, external=external)
            if child in self._tree.directories:
                self._compare_directory(path, child, external=external)

    def _list(self, directory: str) -> dict[str, str]:
        """Return the absolute path of each recorded entry of a directory, by name.

        A confined node's HOME and TMPDIR count as entries of its directory. Links to the user's own files do not.
        """
        paths = {name: os.path.join(directory, name) for name in sorted(os.listdir(directory))}
        if self._confinement is None:
            return paths
        if directory == self.directory:
            private = {name: os.path.normpath(os.path.join(directory, name)) for name in PRIVATE}
            return paths | {name: path for name, path in private.items() if inode_at(path)}  # those that exist
        if relative(directory, self.directory).startswith(HOME):
            return {name: path for name, path in paths.items() if not is_view(path, self._confinement.user_home)}
        return paths

    def _compare_file(self, path: str, identity: int, *, external: bool, mapped: bool = False) -> None:
        real, known = read_file(self._descriptors[identity]), self._tree.files[identity]
        if real.size != known.size:
            self.append(self.operation("truncate", path, identity, offset=real.size, external=external))
        runs: list[list[int]] = []
        for number in sorted(real.pages.keys() | known.pages.keys()):
            if real.pages.get(number, EMPTY_PAGE) != known.pages.get(number, EMPTY_PAGE):
                if not runs or runs[-1][-1] != number - 1:
                    runs.append([])
                runs[-1].append(number)
        for run in runs:
            offset = run[0] * PAGE
            data = b"".join(real.pages.get(number, EMPTY_PAGE) for number in run)[: real.size - offset]
            fields = {"offset": offset, "data": data, "external": external, "mapped": mapped}
            self.append(self.operation("write", path, identity, **fields))
