"""Keeps a node of an exploration from changing files outside the exploration, and reports each attempt.

    A file that is opened for writing   The node gets a private copy instead.
    A new name in /tmp or /dev/shm      It is allowed, and removed when the node's run ends. So is one in a directory
                                        in which a command has been found to need new names.
    Any other change                    It fails with EROFS.

An open without any of WRITING_FLAGS is not intercepted, so it reaches the original, not the copy.

This protects against accidents. It is no security boundary, since a path can change after it has been examined.
"""

# pathlib is too slow here, because a node waits for every call.
# ruff: noqa: PTH103, PTH112, PTH114, PTH115, PTH116, PTH118, PTH120, PTH123

from __future__ import annotations

import contextlib
import errno
import os
import re
import shutil
import stat
from collections.abc import Collection, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from seatrial.harness.environments.local.linux.seccomp_calls import Change, Intent
from seatrial.harness.environments.local.persistence import HOME, is_modelled

SHARED_MEMORY: Final = "/dev/shm/"
KERNEL_DIRECTORIES: Final = ("/dev/", "/proc/", "/sys/")
# Runtimes keep these for themselves, and work without them.
RUNTIME_CACHE: Final = re.compile(r"/(__pycache__|hsperfdata_[^/]*)(/|$)")
# The end of a path that names a log, a lock or a scratch file by convention, or a file in a directory of those.
AUXILIARY: Final = re.compile(
    r"[/._-](log|lock|lck|pid|tmp|temp|scratch)(file)?(\.\d+|\.txt)?$|/(logs?|locks?|scratch)/[^/]+$", re.IGNORECASE
)
COPY_BYTES_MAX: Final = 64 << 20
OBSERVATIONS_PER_KIND_MAX: Final = 12  # All observations must fit into one message to the harness.
NAME_LENGTH_MAX: Final = 250
# An open of a copy fails with these because of its flags, as an open of the user's file would.
ERRORS_OF_FLAGS: Final = (errno.EEXIST, errno.ENOENT, errno.ENOTDIR, errno.EINVAL)


class Seen(StrEnum):
    """A kind of action that an exploration cannot test like an operation in the data directory."""

    REFUSED = "refused-interface"
    STALLED = "stall"  # The harness observes this one, and names the fault.
    TEMPORARY = "shared-temporary-file"
    APPENDED = "appended-outside"
    CREATED = "created-outside"
    CHANGED = "changed-outside"
    AUXILIARY = "auxiliary-outside"  # A new name that holds no data in the end, or a file with an AUXILIARY name.
    RESOLVED = "resolved-link"  # A link in the private home, by which the node found a place that it tried to change.


OUTSIDE: Final = (Seen.APPENDED, Seen.CREATED, Seen.CHANGED, Seen.AUXILIARY)  # The changes that are not tested.


class Observation(NamedTuple):
    """Such an action, with the name of the interface or the absolute path."""

    kind: Seen
    name: str


class Ruling(NamedTuple):
    """The treatment of a call. By default, the kernel executes it."""

    error: int = 0
    copy: int | None = None  # A descriptor to return in place of the file that the call opens.


ALLOW: Final = Ruling()


def is_view(path: str, user_home: str) -> bool:
    """Return whether a name in a private home directory is a link to the user's own file."""
    if not os.path.islink(path):
        return False
    target, real_home = os.readlink(path), user_home.rstrip("/")
    # Such a link has the same path within the private home as its target has within the user's home.
    private_home_suffix = HOME.removeprefix("..")  # HOME is "../home", relative to the node's data directory.
    expected_suffix = private_home_suffix + target.removeprefix(real_home)
    return target.startswith(real_home) and path.endswith(expected_suffix)


class Confinement:
    """The limits of one run of a node. `directory` holds the node's data, and is inside `exploration_directory`.

    If `only_home` is true, the process is a command of the user's, and only the configuration in `user_home` is
    protected from it. In each of the `scratch` directories, the node may create names as it may in /tmp.
    """

    def __init__(
        self,
        exploration_directory: str,
        directory: str,
        user_home: str,
        *,
        only_home: bool,
        scratch: Collection[str] = (),
    ) -> None:
        self.user_home = user_home
        self._only_home = only_home  # If true, only the user's home is protected. Otherwise all outside files are.
        self.ruling_if_path_unreadable = ALLOW if only_home else Ruling(errno.EROFS)
        self.observed: list[Observation] = []

        # The node may change files below these two. Its private home stands in for `user_home`.
        self._exploration_prefix = exploration_directory + "/"
        self._private_home_prefix = os.path.normpath(os.path.join(directory, HOME)) + "/"

        # It may also create files in shared directories such as /tmp. The dict serves as an ordered set.
        self._created_in_shared: dict[str, None] = {}
        self._scratch = scratch

        # Whether a new name elsewhere holds data is known only at the end. This maps the user's path to the real one.
        self._new_elsewhere: dict[str, str] = {}
        # The targets of the links in the private home that the node has read, by their paths in the user's home.
        self._resolved: dict[str, str] = {}

        # If it opens a protected file for writing, it gets a copy instead. Both collections use the original's path.
        self._copies_directory = os.path.join(os.path.dirname(directory), "copies")
        self._copies: dict[str, str] = {}
        self._copied_as_zeros: set[str] = set()

    def observe(self, kind: Seen, name: str) -> None:
        """Record an action of the node, unless it is known or there are already many of its kind."""
        observation = Observation(kind, name[:NAME_LENGTH_MAX])
        if observation in self.observed:
            return
        if sum(earlier.kind == kind for earlier in self.observed) < OBSERVATIONS_PER_KIND_MAX:
            self.observed.append(observation)

    def is_temporary(self, path: str) -> bool:
        """Return whether the node has created this file in a directory such as /tmp. Shared memory does not count."""
        return path in self._created_in_shared and not path.startswith(SHARED_MEMORY)

    def release(self) -> None:
        """Record what the node left in new files elsewhere. Remove the copies, and the names that it created."""
        for name, path in self._new_elsewhere.items():
            is_data = _holds_data(path) and not AUXILIARY.search(name)
            self.observe(Seen.CREATED if is_data else Seen.AUXILIARY, name)
        shutil.rmtree(self._copies_directory, ignore_errors=True)
        for path in reversed(self._created_in_shared):  # A directory's entries are removed before the directory.
            if os.path.realpath(os.path.dirname(path)) != os.path.dirname(path):
                continue  # The node has replaced a directory by a link, so the name may now be one of the user's.
            with contextlib.suppress(OSError):  # The node has removed it, or another program uses the directory.
                is_directory = stat.S_ISDIR(os.lstat(path).st_mode)
                remove = os.rmdir if is_directory else os.unlink
                remove(path)

    def rule(self, changes: Sequence[Change]) -> Ruling:
        """Decide whether a call that makes these changes is executed, diverted to a copy or refused. Raises OSError."""
        for change in filter(self._is_protected, changes):
            if (ruling := self._rule(change)) != ALLOW:
                self._observe_links_to(change.path)
                return ruling
        if changes and changes[-1].intent is Intent.REPLACE:
            self._follow_rename(source=changes[0].path, target=changes[-1].path)
        return ALLOW

    def _observe_links_to(self, path: str) -> None:
        """Record each link that may have led the node to a path: one to that path, above it or beside it."""
        for name, target in self._resolved.items():
            is_beside = os.path.dirname(path) == os.path.dirname(target)
            if is_beside or path.startswith(target + "/"):
                self.observe(Seen.RESOLVED, name)

    def _follow_rename(self, source: str, target: str) -> None:
        """If a directory gets a new name outside the exploration, treat its content as created there."""
        if target not in self._created_in_shared or os.path.islink(source):
            return
        for parent, directories, files in os.walk(source):
            for name in (*directories, *files):
                self._allow_new(os.path.join(target + parent.removeprefix(source), name))

    def _allow_new(self, path: str, *, only_appends: bool = False) -> None:
        """Remember a name that the node creates outside the exploration, so that it is removed again."""
        self._created_in_shared[path] = None
        if self.is_temporary(path):
            self.observe(Seen.TEMPORARY, path)
        parent = os.path.dirname(path)
        if parent not in self._scratch and parent not in self._new_elsewhere:
            return
        if only_appends:
            self.observe(Seen.APPENDED, path)
        else:
            self._new_elsewhere[path] = path

    def _is_protected(self, change: Change) -> bool:
        """Return whether a change would reach a file that is protected from the node, and so needs a ruling."""
        path = change.path
        if (path + "/").startswith(self._exploration_prefix):
            # The exploration's files are free to change, except the private home's links to the user's files.
            return path.startswith(self._private_home_prefix) and is_view(path, self.user_home)
        if path.startswith(KERNEL_DIRECTORIES) and not path.startswith(SHARED_MEMORY):
            return False
        if self._only_home:
            # Only the user's configuration is protected: the dotfiles, and all paths through the private home.
            # `named` is the path as the program gave it, before its symbolic links are resolved.
            return change.named.startswith(self._private_home_prefix) or path.startswith(self.user_home + "/.")
        return path not in self._created_in_shared

    def _rule(self, change: Change) -> Ruling:
        """Decide about one change to a protected path. A call that can do no harm is allowed."""
        if change.intent is Intent.RESOLVE:
            if change.path.startswith(self._private_home_prefix):
                self._resolved[self._users_path(change)] = os.path.realpath(change.path)
            return ALLOW
        if change.flags & os.O_PATH:  # The kernel ignores the flags that would change the file.
            return ALLOW
        try:
            status = os.lstat(change.path)
        except (FileNotFoundError, NotADirectoryError):
            return self._rule_on_new(change)
        if not is_modelled(status):  # A device, pipe or socket has no stored content to protect.
            return ALLOW
        if change.intent is Intent.CREATE:  # The name exists, so the kernel will fail the call.
            return ALLOW
        if change.intent is Intent.LINK:  # Writes to the new name would reach the user's file.
            return Ruling(errno.EXDEV)
        if change.intent is Intent.OPEN:
            return self._rule_on_open(change, status)
        return self._refuse(Seen.CHANGED, change)

    def _rule_on_open(self, change: Change, status: os.stat_result) -> Ruling:
        """Decide about opening a protected file that exists. An open for writing is diverted to a private copy."""
        is_exclusive = change.flags & os.O_CREAT and change.flags & os.O_EXCL
        if is_exclusive or change.flags & os.O_DIRECTORY or not stat.S_ISREG(status.st_mode):
            return ALLOW  # Such an open fails or changes nothing.
        is_read_only = not change.flags & (os.O_ACCMODE | os.O_TRUNC)
        if is_read_only and change.path not in self._copies:  # If there is a copy, the node must read that instead.
            return ALLOW
        is_write_only = (change.flags & os.O_ACCMODE) == os.O_WRONLY
        needed_access = os.W_OK if is_write_only else os.R_OK | os.W_OK
        if not os.access(change.path, needed_access):  # Opening a copy would succeed, and so hide this error.
            return Ruling(errno.EACCES)
        # An empty file, such as a lock, has no content to lose, so a write to it counts as an append.
        may_lose_content = status.st_size > 0 and not is_read_only
        return self._divert(Seen.CHANGED if may_lose_content else Seen.APPENDED, change, status.st_size)

    def _rule_on_new(self, change: Change) -> Ruling:
        """Decide about a change of a path that does not exist. The node may create files in /tmp and the like."""
        if change.intent is Intent.OPEN and change.path in self._copies:  # For the node, the file exists.
            return self._divert(Seen.CREATED, change, size=None)
        parent = os.path.dirname(change.path)
        creates = change.intent in (Intent.CREATE, Intent.REPLACE) or change.flags & os.O_CREAT
        if not creates or not os.path.isdir(parent):
            return ALLOW  # The kernel will fail the call, because the path or its parent is missing.
        if RUNTIME_CACHE.search(change.path):  # Runtimes work without a cache such as __pycache__, even in /tmp.
            return Ruling(errno.EROFS)
        if parent in self._created_in_shared or parent in self._scratch or _is_shared(parent):
            self._allow_new(change.path, only_appends=_only_appends(change.flags))
            return ALLOW
        if not os.access(parent, os.W_OK):
            return Ruling(errno.EACCES)
        if change.intent is Intent.OPEN:
            return self._divert(Seen.CREATED, change, size=None)
        return self._refuse(Seen.CREATED, change)

    def _refuse(self, kind: Seen, change: Change) -> Ruling:
        """Fail a call as a read-only file system would, and record it unless it only concerns a runtime's cache."""
        if not RUNTIME_CACHE.search(change.path):
            self.observe(kind, self._users_path(change))
        return Ruling(errno.EROFS)

    def _divert(self, kind: Seen, change: Change, size: int | None) -> Ruling:
        """Open a private copy in place of the user's file, and record that as an action of this `kind`.

        `size` is the size of the user's file, or None if it does not exist.
        """
        is_write_only = (change.flags & os.O_ACCMODE) == os.O_WRONLY
        truncates = bool(change.flags & os.O_TRUNC)
        if change.path not in self._copies:
            self._make_copy(change.path, size, with_content=not truncates)
        may_read_old_content = not (is_write_only or truncates)
        # The copy of a file that is too large or unreadable holds only zeros, which the node must not read.
        if change.path in self._copied_as_zeros and may_read_old_content:
            return self._refuse(Seen.CHANGED, change)
        try:
            copy = os.open(self._copies[change.path], change.flags, 0o600)
        except OSError as error:
            if error.errno in ERRORS_OF_FLAGS:  # Opening the user's file with these flags would fail too.
                return Ruling(error.errno)
            raise
        if truncates:  # The zeros are gone, so the copy may be read from now on.
            self._copied_as_zeros.discard(change.path)
        name = self._users_path(change)
        if _only_appends(change.flags):
            self.observe(Seen.APPENDED, name)
        elif kind is Seen.CREATED:
            self._new_elsewhere[name] = self._copies[change.path]
        else:
            self.observe(Seen.AUXILIARY if AUXILIARY.search(name) else kind, name)
        return Ruling(copy=copy)

    def _make_copy(self, path: str, size: int | None, *, with_content: bool) -> None:
        """Assign a path to a file's copy, and create the copy unless `size` is None, which means a missing file.

        If the content is not needed, too large or unreadable, the copy has the same size but holds only zeros.
        """
        os.makedirs(self._copies_directory, exist_ok=True)
        copy = os.path.join(self._copies_directory, str(len(self._copies)))
        if size is not None:
            if with_content and size <= COPY_BYTES_MAX and os.access(path, os.R_OK):
                shutil.copyfile(path, copy)
            else:
                with open(copy, "wb") as sparse:
                    sparse.truncate(size)
                self._copied_as_zeros.add(path)
        self._copies[path] = copy

    def _users_path(self, change: Change) -> str:
        """Return the path that the node would have used outside an exploration."""
        for path in (change.named, change.path):  # As the program gave it, and with its links resolved.
            if path.startswith(self._private_home_prefix):
                return os.path.join(self.user_home, path.removeprefix(self._private_home_prefix))
        return change.path


def _only_appends(flags: int) -> bool:
    return flags & (os.O_ACCMODE | os.O_APPEND | os.O_TRUNC) == os.O_WRONLY | os.O_APPEND


def _holds_data(path: str) -> bool:
    try:
        status = os.lstat(path)
    except OSError as error:
        return error.errno not in (errno.ENOENT, errno.ENOTDIR)
    return stat.S_ISREG(status.st_mode) and status.st_size > 0


def _is_shared(directory: str) -> bool:
    """Return whether all users keep temporary files in this directory."""
    sticky_and_world_writable = stat.S_ISVTX | stat.S_IWOTH  # as /tmp is
    return (os.stat(directory).st_mode & sticky_and_world_writable) == sticky_and_world_writable
