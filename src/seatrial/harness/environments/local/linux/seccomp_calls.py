"""Decode an intercepted system call into the file operation that it requests.

The calling thread is blocked while it is examined through /proc. The kernel executes the call afterwards, so the
node's own credentials, umask and file offsets apply.
"""

# pathlib is too slow here, because a node waits for every call.
# ruff: noqa: PTH115, PTH116, PTH118

from __future__ import annotations

import ctypes
import errno
import os
import select
import stat
import struct
import time
from collections.abc import Callable, Container
from enum import Enum, auto
from typing import Final, NamedTuple, TypeAlias

from seatrial.harness.environments.containers.paths import mounts_of
from seatrial.harness.environments.local.linux import seccomp_exec
from seatrial.harness.environments.local.linux.host import call_libc
from seatrial.harness.environments.local.persistence import INSPECTIONS, is_modelled

CALL_NAMES: Final = {number: name for calls, _ in seccomp_exec.SCOPES.values() for name, number in calls.items()}
CURRENT_DIRECTORY: Final = -100
PATH_MAX: Final = 4096
IOV_MAX: Final = 1024
PIPE_BYTES: Final = 1 << 20  # One splice moves at most the capacity of a pipe.
RWF_DSYNC, RWF_SYNC, RWF_APPEND, RWF_NOAPPEND = 0x2, 0x4, 0x10, 0x20
PIDFD_OPEN, PIDFD_GETFD = 434, 438
MS_SYNC: Final = 4
MAP_SYNC: Final = 0x80000
KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 0x1, 0x2, 0x10
AT_SYMLINK_NOFOLLOW, AT_SYMLINK_FOLLOW = 0x100, 0x400
ATTRIBUTE_BYTES_MAX: Final = 1 << 16
# The fields of a `struct iocb`: RWF flags, command, descriptor, buffer, count and offset.
AIO_REQUEST: Final = struct.Struct("<12xIH2xIQQq")
AIO_WRITE, AIO_FSYNC, AIO_FDATASYNC, AIO_WRITEV = 1, 2, 3, 8
AIO_REQUESTS_MAX: Final = 1 << 16
HANDLER_AND_FLAGS: Final = struct.Struct("<QQ")  # the start of a `struct sigaction`
# The errors that show that the kernel will reject a call.
REJECTIONS: Final = (errno.ENOENT, errno.ENOTDIR, errno.EFAULT, errno.ELOOP, errno.ENAMETOOLONG, errno.ESRCH)

# An inode is a device number and an inode number.
Inode: TypeAlias = tuple[int, int]


def inode_of(status: os.stat_result) -> Inode:
    return status.st_dev, status.st_ino


def inode_at(path: str) -> Inode | None:
    """Return the inode of a name without following a symbolic link, or None if the name does not exist."""
    try:
        return inode_of(os.lstat(path))
    except (FileNotFoundError, NotADirectoryError):
        return None


def read_proc(path: str) -> str:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.fsdecode(b"".join(iter(lambda: os.read(descriptor, 1 << 16), b"")))
    finally:
        os.close(descriptor)


def status_field(thread: int, name: str) -> str:
    """Return the first word of a field in a thread's status, such as "Tgid". Raises OSError."""
    return read_proc(f"/proc/{thread}/status").partition(f"\n{name}:")[2].split()[0]


def signals_in(thread: int, name: str) -> set[int]:
    """Return the signals of a mask in a thread's status, such as "SigCgt". Raises OSError."""
    mask = int(status_field(thread, name), 16)
    return {bit + 1 for bit in range(mask.bit_length()) if mask >> bit & 1}


def copy_descriptor(pid: int, descriptor: int) -> int:
    """Duplicate a descriptor of another process. Raises OSError."""
    process = call_libc("syscall", PIDFD_OPEN, pid, 0)  # Some builds of Python lack `os.pidfd_open`.
    try:
        return call_libc("syscall", PIDFD_GETFD, process, descriptor, 0)
    finally:
        os.close(process)


def _nowhere(path: str) -> bool:
    return False


class RequestedOperation:
    """The file operation that a syscall requests. It has not happened yet, and it can still fail.

    `kind` is the kind of a `persistence.Operation`, or "map" for a writable shared mapping, "flush" for a write-back
    that guarantees nothing, or "rewrite" for a change that can only be found by comparing the file.
    """

    offset = 0
    length = 0
    data: bytes | None = None  # The bytes to be written, if they are known in advance.
    target = ""  # The absolute new path of a rename or link.
    durable = False  # Whether a write is on the disk when the call returns.
    direct = False  # Whether a write bypasses the page cache.
    moves_offset = False  # Whether a write uses and advances the offset of its descriptor.
    appends = False
    submitted = False  # Whether it is a request of Linux AIO.
    descriptor = -1
    permissions = 0  # The mode that a chmod sets.
    attribute = ""  # The name of the extended attribute that is set to `data`, or removed if `data` is None.

    def __init__(self, kind: str, path: str, handle: str = "", status: os.stat_result | None = None) -> None:
        self.kind = kind
        self.path = path  # The absolute path.
        self.handle = handle or path  # A path that opens the file even if it has been deleted.
        self.status = status
        self.time = time.monotonic()

    @property
    def in_background(self) -> bool:
        """Whether it can still be in progress after its system call has returned."""
        return self.submitted and self.direct


class Intent(Enum):
    """The way in which a call changes a path."""

    OPEN = auto()
    CREATE = auto()  # The call fails if the name exists.
    REPLACE = auto()  # The name is the target of a rename.
    ALTER = auto()  # The call fails unless the name exists.
    LINK = auto()  # The file gets another name.
    RESOLVE = auto()  # The call only reads a symbolic link, whose target the program may change next.


class Change(NamedTuple):
    """A path that a call would change, wherever it is."""

    intent: Intent
    path: str
    named: str  # The absolute path as the program gave it, with its symbolic links.
    flags: int = 0  # Those of an open.


class Call:
    """An intercepted syscall. The callback `open_memory` returns a descriptor for reading a thread's memory."""

    def __init__(self, thread: int, number: int, arguments: list[int], open_memory: Callable[[int], int]) -> None:
        self.thread = thread
        self.name = CALL_NAMES[number]
        self.arguments = arguments
        self._open_memory = open_memory
        self._arrived = time.monotonic()
        self._directory = ""
        self._known: Container[Inode] = ()
        self._reads_data = False
        self._outside: Callable[[str], bool] = _nowhere

    def changes(self, directory: str) -> list[Change]:
        """Return the paths that this call would change, unless the kernel will reject it. Raises OSError."""
        self._directory = directory + "/"
        try:
            return self._changes() if self.name in seccomp_exec.FOR_CONFINEMENT else []
        except OSError as error:
            if error.errno in REJECTIONS:
                return []
            raise

    def _changes(self) -> list[Change]:
        """Return the paths that this call would change."""
        name = self.name
        if name in seccomp_exec.OPENS:
            directory, address, flags = self._open_arguments()
            if not flags & seccomp_exec.WRITING_FLAGS:
                return []
            is_exclusive = flags & os.O_CREAT and flags & os.O_EXCL  # Alone, O_EXCL means nothing for a file.
            follow = not (is_exclusive or flags & os.O_NOFOLLOW)
            return [self._change(Intent.OPEN, directory, address, follow=follow)._replace(flags=flags)]
        if name in seccomp_exec.NAMES:
            return self._changed_names()
        if name in seccomp_exec.LINK_READS:
            directory, address, *_ = self.arguments if name.endswith("at") else [CURRENT_DIRECTORY, *self.arguments]
            return [self._change(Intent.RESOLVE, directory, address)]
        return [self._change_to_one_file()]

    def _change_to_one_file(self) -> Change:
        """Return the change that a call such as chmod, chown or mknod would make.

        The call's name shows how it identifies the file: chmod takes a path, fchmod a descriptor, and fchmodat a
        directory's descriptor and a path.
        """
        name = self.name
        takes_directory = name.endswith(("at", "at2"))
        if takes_directory:
            descriptor, path_address, *rest = self.arguments
        elif name.startswith("f"):
            descriptor, *rest = self.arguments
            path_address = 0  # There is no path.
        else:
            descriptor = CURRENT_DIRECTORY
            path_address, *rest = self.arguments
        if name.startswith("mknod"):
            return self._change(Intent.CREATE, descriptor, path_address)
        # Only these calls take flags, each at its own position among the remaining arguments.
        flags = {"utimensat": rest[1], "fchmodat2": rest[1], "fchownat": rest[2]}.get(name, 0)
        # A call whose name begins with "l", such as lchown, changes a symbolic link itself.
        follow = not name.startswith("l") and not flags & AT_SYMLINK_NOFOLLOW
        return self._change(Intent.ALTER, descriptor, path_address, follow=follow)

    def _changed_names(self) -> list[Change]:
        """Return the paths that a call such as rename, link or unlink would change."""
        kind, (directory, address, new_directory, new_address, flags) = self._name_arguments()
        if kind == "rename":
            return [
                self._change(Intent.ALTER, directory, address),
                self._change(Intent.REPLACE, new_directory, new_address),
            ]
        if kind == "link":
            source = self._change(Intent.LINK, directory, address, follow=bool(flags & AT_SYMLINK_FOLLOW))
            return [source, self._change(Intent.CREATE, new_directory, new_address)]
        return [self._change(Intent.CREATE if kind in ("mkdir", "symlink") else Intent.ALTER, directory, address)]

    def _change(self, intent: Intent, directory: int, address: int, *, follow: bool = False) -> Change:
        """Describe the change of a path that a syscall passes as a directory's descriptor and the `address` of a name.

        If the address is 0, the syscall changes the descriptor's own file. `follow` is whether it follows a final
        symbolic link.
        """
        name = self._string(address) if address else ""
        named = self._absolute(directory, name)
        return Change(intent, self._resolve(named, follow=follow), os.path.normpath(named))

    def decode(
        self, directory: str, known: Container[Inode], *, reads_data: bool, outside: Callable[[str], bool] = _nowhere
    ) -> RequestedOperation | None:
        """Return the file operation that this system call requests, or None if the call is irrelevant.

        A call is relevant if its file is below `directory`, is accepted by `outside` or has its inode in `known`,
        unless the kernel will reject the call. The data and length of a write are filled in only if `reads_data` is
        true. Raises OSError if the call cannot be examined.
        """
        self._directory, self._known, self._reads_data = directory + "/", known, reads_data
        self._outside = outside
        if self.name in seccomp_exec.UNRECORDED or self.name in seccomp_exec.LINK_READS:
            return None
        try:
            if self.name.endswith(("truncate", "fallocate")):
                return self._resize()
            if self.name in seccomp_exec.WRITES:
                return self._write(self.name, self.arguments)
            if self.name in seccomp_exec.SYNCS:
                request = self._sync()
                if request is not None:
                    request.time = self._arrived
                return request
            if self.name in seccomp_exec.OPENS:
                return self._open()
            if self.name in seccomp_exec.NAMES:
                return self._change_name()
            if self.name in seccomp_exec.ATTRIBUTES:
                return self._change_attribute()
            if self.name in seccomp_exec.LOOKUPS:
                return self._look_up()
            if self.name == "mmap":
                # MAP_SYNC succeeds only on persistent memory. InnoDB tries it for its log, and then uses writes.
                is_writable = self.arguments[2] & 2 and not self.arguments[3] & MAP_SYNC
                return self._on_descriptor("map", self.arguments[4]) if is_writable else None
            return self._on_descriptor("close" if self.name == "close" else "read", self.arguments[0])
        except OSError as error:
            if error.errno in REJECTIONS:
                return None
            raise

    def decode_submitted(self, directory: str, known: Container[Inode]) -> list[RequestedOperation]:
        """Return the relevant writes and syncs of an `io_submit`, up to the first that the kernel will reject."""
        self._directory, self._known, self._reads_data = directory + "/", known, True
        _, count, pointers, *_ = self.arguments
        requests: list[RequestedOperation] = []
        ends: dict[str, int] = {}
        for index in range(min(count, AIO_REQUESTS_MAX)):
            try:
                request = self._submitted(self._integer_at(pointers + 8 * index))
            except OSError as error:
                if error.errno in REJECTIONS:
                    break
                raise
            if request is None:
                continue
            request.submitted = True
            end = ends.get(request.path, 0)
            if request.appends:
                request.offset = max(request.offset, end)
            ends[request.path] = max(end, request.offset + request.length)
            requests.append(request)
        return requests

    def _submitted(self, address: int) -> RequestedOperation | None:
        block = self._memory((address, AIO_REQUEST.size))
        options, command, descriptor, buffer, count, offset = AIO_REQUEST.unpack(block)
        if command in (AIO_FSYNC, AIO_FDATASYNC):
            return self._on_descriptor("sync", descriptor)
        if command not in (AIO_WRITE, AIO_WRITEV):
            return None
        name = "pwrite64" if command == AIO_WRITE else "pwritev"
        return self._write(name, [descriptor, buffer, count, offset, 0, options])

    def concerns(self, directory: str, known: Container[Inode]) -> bool:
        """Return whether this system call may concern a file that is below `directory` or whose inode is in `known`.

        This is a quick test that rules out reads, writes and closes of other descriptors, such as sockets.
        """
        self._directory, self._known = directory + "/", known
        if self.name not in ("read", "readv", "write", "writev", "close"):
            return True
        try:
            return self._on_descriptor("read", self.arguments[0]) is not None
        except FileNotFoundError:
            return False

    def signal_action(self) -> tuple[int, int]:
        """Return the handler and the flags that a call of `rt_sigaction` sets. Raises OSError."""
        handler, flags = HANDLER_AND_FLAGS.unpack(self._memory((self.arguments[1], HANDLER_AND_FLAGS.size)))
        return handler, flags

    def names_a_tracer(self) -> bool:
        """Return whether a call of `prctl` permits one particular process to trace the caller."""
        option, tracer = (ctypes.c_int(argument).value for argument in self.arguments[:2])
        return option == seccomp_exec.PR_SET_PTRACER and tracer > 0

    def would_wait(self) -> bool:
        """Return whether this call would now wait for another process, as a write to a full pipe does."""
        first, second, third, *_ = self.arguments
        try:
            if self.name in seccomp_exec.OPENS:
                directory, address, flags = self._open_arguments()
                is_pipe = stat.S_ISFIFO(os.stat(self._absolute(directory, self._string(address))).st_mode)
                return is_pipe and not flags & os.O_NONBLOCK
            if self.name == "splice":
                return self._would_wait_for(first, select.POLLIN) or self._would_wait_for(third, select.POLLOUT)
            if self.name == "sendfile":
                return self._would_wait_for(second, select.POLLIN) or self._would_wait_for(first, select.POLLOUT)
            return "write" in self.name and self._would_wait_for(first, select.POLLOUT)
        except OSError:  # A call on a missing file or a closed descriptor does not wait.
            return False

    def _would_wait_for(self, descriptor: int, event: int) -> bool:
        if stat.S_ISREG(os.stat(self._handle(descriptor)).st_mode):
            return False
        copy = copy_descriptor(int(status_field(self.thread, "Tgid")), ctypes.c_int(descriptor).value)
        try:
            poll = select.poll()
            poll.register(copy, event)
            return os.get_blocking(copy) and not poll.poll(0)
        finally:
            os.close(copy)

    def _on_host(self, path: str) -> str:
        """Translate a path from /proc, which for a node in a container is a path in that container."""
        return mounts.on_host(path) if (mounts := mounts_of(self._directory)) else path

    def _is_inside(self, path: str) -> bool:
        return (path + "/").startswith(self._directory) or self._outside(path)

    def _memory(self, *ranges: tuple[int, int], exact: bool = True) -> bytes:
        memory = self._open_memory(self.thread)
        try:
            data = b"".join(os.pread(memory, length, address) for address, length in ranges)
        except (OSError, OverflowError, MemoryError) as error:
            raise OSError(errno.EFAULT, "bad address") from error
        finally:
            os.close(memory)
        if exact and len(data) != sum(length for _, length in ranges):
            raise OSError(errno.EFAULT, "bad address")
        return data

    def _integer_at(self, address: int) -> int:
        return int.from_bytes(self._memory((address, 8)), "little", signed=True)

    def _handle(self, descriptor: int) -> str:
        return f"/proc/{self.thread}/fd/{ctypes.c_int(descriptor).value}"

    def _offset_and_flags(self, descriptor: int) -> tuple[int, int]:
        words = read_proc(f"/proc/{self.thread}/fdinfo/{ctypes.c_int(descriptor).value}").split()
        return int(words[1]), int(words[3], 8)

    def _on_descriptor(self, kind: str, descriptor: int) -> RequestedOperation | None:
        handle = self._handle(descriptor)
        path = self._on_host(os.readlink(handle))
        if not path.startswith("/") or not (self._known or self._is_inside(path)):
            return None
        request = self._on_file(kind, path.removesuffix(" (deleted)"), handle)
        if request is not None:
            request.descriptor = ctypes.c_int(descriptor).value
        return request

    def _on_file(self, kind: str, path: str, handle: str = "") -> RequestedOperation | None:
        status = os.stat(handle or path)
        if not is_modelled(status) or not (self._is_inside(path) or inode_of(status) in self._known):
            return None
        if stat.S_ISDIR(status.st_mode) and kind not in ("sync", "chmod", "xattr", *INSPECTIONS):
            return None
        return RequestedOperation(kind, path, handle, status)

    def _string(self, address: int) -> str:
        return os.fsdecode(self._memory((address, PATH_MAX), exact=False).partition(b"\0")[0])

    def _absolute(self, directory: int, name: str) -> str:
        if name.startswith(("/proc/self/", "/dev/fd/")):
            return f"/proc/{self.thread}/" + name.removeprefix("/proc/self/").removeprefix("/dev/")
        if name.startswith("/"):
            return name
        is_current = ctypes.c_int(directory).value == CURRENT_DIRECTORY
        return os.path.join(os.readlink(f"/proc/{self.thread}/cwd" if is_current else self._handle(directory)), name)

    def _on_known_name(self, kind: str, directory: int, name: str) -> RequestedOperation | None:
        """Return a request for an existing file. Most names are ruled out without resolving their path."""
        name = self._absolute(directory, name)
        if mounts_of(self._directory):
            name = self._resolve(name, follow=True)
        if self._known and inode_of(os.stat(name)) not in self._known:
            return None
        return self._on_file(kind, os.path.realpath(name))

    def _path(self, directory: int, address: int, *, follow: bool = False) -> str:
        """Resolve a path argument as the calling thread would."""
        return self._resolve(self._absolute(directory, self._string(address)), follow=follow)

    def _resolve(self, name: str, *, follow: bool) -> str:
        if mounts := mounts_of(self._directory):
            return mounts.resolve(self.thread, name, follow=follow)
        parent, last = os.path.split(name.rstrip("/") or "/")
        if follow or last in (".", ".."):
            return os.path.realpath(name)
        return os.path.join(os.path.realpath(parent), last)

    def _write(self, name: str, arguments: list[int]) -> RequestedOperation | None:
        first, second, third, fourth, fifth, sixth = arguments
        copies = name in ("splice", "copy_file_range")
        request = self._on_descriptor("write", third if copies else first)
        if request is None:
            return None
        assert request.status is not None
        position, flags = self._offset_and_flags(request.descriptor)
        options = sixth if self.name in ("pwritev2", "io_submit") else 0
        request.durable = bool(flags & os.O_DSYNC or options & (RWF_DSYNC | RWF_SYNC))
        request.direct = bool(flags & os.O_DIRECT)
        if not self._reads_data:
            return request
        if copies:
            request.moves_offset = not fourth
            request.offset = self._integer_at(fourth) if fourth else position
            request.data = self._source(first, second, fifth)
        else:
            request.moves_offset = not name.startswith("pwrite") or (name == "pwritev2" and fourth == -1)
            request.offset = position if request.moves_offset else fourth
            if name == "sendfile":
                request.data = self._source(second, third, fourth)
            elif name in ("write", "pwrite64"):
                request.data = self._memory((second, third))
            elif 0 < third <= IOV_MAX:
                request.data = self._memory(*struct.iter_unpack("<QQ", self._memory((second, 16 * third))))
            else:
                return None
        request.length = PIPE_BYTES if request.data is None else len(request.data)
        if options & RWF_APPEND or (flags & os.O_APPEND and not options & RWF_NOAPPEND):
            request.appends = True
            request.offset = request.status.st_size
        return request if request.length and request.offset >= 0 and flags & os.O_ACCMODE else None

    def _source(self, descriptor: int, offset_address: int, count: int) -> bytes | None:
        """Return the bytes that a copy between descriptors will move, or None if they come from a pipe or socket."""
        status = os.stat(self._handle(descriptor))
        if not stat.S_ISREG(status.st_mode):
            return None
        offset = self._integer_at(offset_address) if offset_address else self._offset_and_flags(descriptor)[0]
        source = os.open(self._handle(descriptor), os.O_RDONLY)
        try:
            return os.pread(source, max(0, min(count % 2**64, status.st_size - offset)), max(0, offset))
        finally:
            os.close(source)

    def _resize(self) -> RequestedOperation | None:
        first, second, offset, length, *_ = self.arguments
        if self.name == "truncate":
            request = self._on_file("truncate", self._path(CURRENT_DIRECTORY, first, follow=True))
        else:
            request = self._on_descriptor("truncate", first)
        if request is None:
            return None
        assert request.status is not None
        if self.name != "fallocate":
            request.offset = second
        elif offset < 0 or length <= 0:
            return None
        elif second & ~KEEP_SIZE:
            request.kind, request.offset = "rewrite", offset
            request.length = length if second & (PUNCH_HOLE | ZERO_RANGE) else request.status.st_size + length
        else:
            request.offset = request.status.st_size if second else max(request.status.st_size, offset + length)
        return request if request.offset >= 0 else None

    def _sync(self) -> RequestedOperation | None:
        first, length, flags, *_ = self.arguments
        if self.name == "msync":
            return self._mapped_file(first, length) if flags & MS_SYNC else None
        if self.name == "syncfs" and os.stat(self._handle(first)).st_dev != os.stat(self._directory).st_dev:
            return None
        if self.name in ("sync", "syncfs"):
            return RequestedOperation("sync_all", self._directory[:-1])
        return self._on_descriptor("flush" if self.name == "sync_file_range" else "sync", first)

    def _mapped_file(self, address: int, length: int) -> RequestedOperation | None:
        found: dict[Inode, RequestedOperation] = {}
        for line in read_proc(f"/proc/{self.thread}/maps").splitlines():
            span, permissions, _, device, number, *name = line.split(maxsplit=5)
            start, end = (int(bound, 16) for bound in span.split("-"))
            if permissions.endswith("s") and name and start < address + length and address < end:
                if name[0].endswith(" (deleted)"):
                    # Another hard link can still name the file, and only the inode number identifies it.
                    major, minor = (int(part, 16) for part in device.split(":"))
                    if (os.makedev(major, minor), int(number)) in self._known:
                        return RequestedOperation("sync_all", self._directory[:-1])
                elif (request := self._on_file("sync", self._on_host(name[0]))) and request.status:
                    found[inode_of(request.status)] = request
        return (
            RequestedOperation("sync_all", self._directory[:-1]) if len(found) > 1 else next(iter(found.values()), None)
        )

    def _open_arguments(self) -> tuple[int, int, int]:
        directory, address, flags, *_ = (
            self.arguments if "at" in self.name[4:] else [CURRENT_DIRECTORY, *self.arguments]
        )
        if self.name == "creat":
            flags = os.O_CREAT | os.O_TRUNC | os.O_WRONLY
        elif self.name == "openat2":
            flags = self._integer_at(flags)
        return directory, address, ctypes.c_int(flags).value

    def _open(self) -> RequestedOperation | None:
        directory, address, flags = self._open_arguments()
        if not flags & (os.O_CREAT | os.O_TRUNC):
            return self._on_known_name("open", directory, self._string(address))
        path = self._path(directory, address, follow=True)
        if inode_at(path) is None:
            return RequestedOperation("create", path) if flags & os.O_CREAT and self._is_inside(path) else None
        if flags & os.O_CREAT and flags & os.O_EXCL:
            return None
        return self._on_file("truncate" if flags & os.O_TRUNC else "open", path)

    def _look_up(self) -> RequestedOperation | None:
        directory, address, *_ = (
            [CURRENT_DIRECTORY, *self.arguments] if self.name in ("stat", "lstat", "access") else self.arguments
        )
        name = self._string(address) if address and self.name != "fstat" else ""
        if not name:
            return self._on_descriptor("fstat", directory)
        return self._on_known_name("access" if "access" in self.name else "stat", directory, name)

    def _change_attribute(self) -> RequestedOperation | None:
        kind, is_relative = "chmod" if "chmod" in self.name else "xattr", self.name.startswith("fchmodat")
        directory, file, first, second, third, *_ = (
            self.arguments if is_relative else [CURRENT_DIRECTORY, *self.arguments]
        )
        if self.name.startswith("f") and not is_relative:
            request = self._on_descriptor(kind, file)
        else:
            request = self._on_known_name(kind, directory, self._string(file))
        if request is not None and kind == "chmod":
            request.permissions = first & 0o7777
        elif request is not None:
            request.attribute = self._string(first)
            if "set" in self.name:
                request.data = self._memory((second, min(third, ATTRIBUTE_BYTES_MAX)))
        return request

    def _name_arguments(self) -> tuple[str, tuple[int, int, int, int, int]]:
        """Return the kind of a change of names, and its arguments in the order of `linkat`."""
        kind = self.name.removesuffix("2").removesuffix("at")
        first, second, third, fourth, fifth, _ = self.arguments
        if kind == self.name:  # Convert the arguments to those of the variant with directory descriptors.
            first, second, third, fourth, fifth = CURRENT_DIRECTORY, first, CURRENT_DIRECTORY, second, 0
            if kind == "symlink":
                first, second = third, fourth
        elif kind == "symlink":
            first, second = second, third
        return kind, (first, second, third, fourth, fifth)

    def _change_name(self) -> RequestedOperation | None:
        kind, (first, second, third, fourth, fifth) = self._name_arguments()
        path = self._path(first, second, follow=kind == "link" and bool(fifth & AT_SYMLINK_FOLLOW))
        if kind in ("mkdir", "symlink"):
            return RequestedOperation(kind, path) if self._is_inside(path) and inode_at(path) is None else None
        request = RequestedOperation("unlink" if kind == "rmdir" else kind, path)
        if kind in ("rename", "link"):
            request.target = self._path(third, fourth)
        if not (self._is_inside(path) or self._is_inside(request.target)):
            return None
        if kind == "link":  # The source can be a file without a name (O_TMPFILE).
            return request if inode_at(request.target) is None else None
        request.status = os.lstat(path)
        return request if is_modelled(request.status) else None
