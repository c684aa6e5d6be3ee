"""The persistence model, which computes the directory that a log of file operations leaves behind after a crash.

`surviving` holds the rules, and `Tree` replays the operations that survive. Both `power-failure` and crash-point
exploration use them.

Invariant: if it is uncertain whether a file system can lose an operation, the model keeps it. For example, any sync
commits all earlier directory changes and truncations, as the journals of ext4 and XFS do, and a write is torn only at
page boundaries. The seccomp supervisor imports this module, so it uses only the standard library.
"""

from __future__ import annotations

import errno
import hashlib
import os
import re
import stat
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import StrEnum
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

PAGE: Final = 4096
EMPTY_PAGE: Final = bytes(PAGE)
ROOT: Final = 0
# In an exploration, a node's HOME and TMPDIR are beside its directory. A tree holds them as entries of its root.
HOME, TEMPORARY = PRIVATE = ("../home", "../tmp")
CREATES: Final = frozenset({"create", "mkdir", "symlink"})
NAMES: Final = CREATES | {"link", "unlink", "rename"}
SYNCS: Final = frozenset({"sync", "sync_all"})
ATTRIBUTES: Final = frozenset({"chmod", "xattr"})
INSPECTIONS: Final = frozenset({"open", "read", "stat", "fstat", "access"})  # Listing a directory is a read.
_NUMBER: Final = re.compile(r"[0-9a-f]*[0-9][0-9a-f]*")

# A directory entry is the identity of the directory and a name.
Entry: TypeAlias = tuple[int, str]
# The label of a write, and the piece's number among those with that label, from the last. It is valid in another run.
PieceName: TypeAlias = tuple[str, int]


class Mode(StrEnum):
    """A kind of crash, which determines the file operations that survive it."""

    KILL = "kill"  # The process dies, and everything that it wrote is kept.
    POWER = "power"  # Unsynced data is lost. Directory changes and truncations are kept.
    # As POWER, but directory changes and truncations since the last sync of any file are lost too.
    ROLLBACK = "rollback"
    TORN = "torn"  # Everything is kept, but the last write ends at a page boundary.
    # Everything is kept, except that the last written file loses the first of its several unsynced pages.
    HOLE = "hole"
    ZEROS = "zeros"  # As POWER, but each file keeps its size, so unsynced data at its end reads as zeros.
    REORDER = "reorder"  # As POWER, but only a chosen subset of the unsynced data is lost.
    POSIX = "posix"  # As POWER, but a directory entry is kept only if its own directory was synced afterwards.


class Operation(NamedTuple):
    """One file operation below a node's directory."""

    kind: str  # One of NAMES, SYNCS, ATTRIBUTES or INSPECTIONS, or write, truncate or close.
    path: str = ""  # The path relative to the node's directory.
    file: int = -1  # The identity of the file, which survives renames.
    old: Entry | None = None  # The entry that is removed.
    new: Entry | None = None  # The entry that is added.
    offset: int = 0  # For a truncation, this is the new size.
    length: int = 0  # The length of a synced range. Zero means the whole file.
    data: bytes = b""  # The bytes written, or the target of a symbolic link.
    target: str = ""  # The new path of a rename or link.
    replaces: bool = False  # Whether a rename replaces an existing file.
    permissions: int = 0o700
    phase: str = ""
    time: float = 0.0
    error: int = 0  # The errno of an injected failure. Such an operation has no effect.
    external: bool = False  # Whether the harness or the driver did it. Such an operation is always durable.
    mapped: bool = False  # Whether it is a store through a shared mapping, which makes no system call.
    exchanged: int = -1  # For a rename that swaps two names, the identity of the file that moves to `old`.
    attributes: tuple[tuple[str, bytes], ...] = ()  # All extended attributes of the file after an xattr operation.
    masks: tuple[str, ...] = ()  # The patterns of the random parts of names, which `label` omits.
    modified_ns: int = 0  # The modification time that the operation gave the file, if it is known.

    @property
    def label(self) -> str:
        """The operation's kind and path, without the parts of the path that vary (see `label_of`)."""
        return label_of(self, self.masks)

    def describe(self) -> str:
        """Return one human-readable line."""
        text = f"{'mmap-' * self.mapped}{self.kind} {self._names()}"
        if self.error:
            return f"{text} (failed: {os.strerror(self.error)})"
        if self.kind == "write":
            return f"{text} ({len(self.data)} bytes at offset {self.offset})"
        return f"{text} (to {self.offset} bytes)" if self.kind == "truncate" else text

    def _names(self) -> str:
        return f"{self.path} -> {self.target}" if self.target else self.path


class Piece(NamedTuple):
    """The part of an unsynced write that falls into one page. It reaches the disk completely or not at all."""

    position: int  # The index of the write in the log.
    file: int
    page: int
    name: PieceName


def label_of(operation: Operation, masks: tuple[str, ...]) -> str:
    """Return a name that the same operation also has on another file of its kind, and in another run."""
    paths = (mask_path(path, masks) for path in (operation.path, operation.target) if path)
    return f"{'mmap-' * operation.mapped}{operation.kind} {' -> '.join(paths)}"


@lru_cache(maxsize=1 << 14)
def mask_path(path: str, masks: tuple[str, ...]) -> str:
    """Return a path with "#" in place of numbers and identifiers, and "*" in place of random letters.

    `masks` are regular expressions. One without groups matches an identifier anywhere in the path. One with three
    groups matches a whole file name, whose second group is random. Only the first of those that matches applies. One
    with a single group matches the file names that are known not to be random.
    """
    return _NUMBER.sub("#", mask_random_parts(path, masks, identifier="#"))


def mask_random_parts(path: str, masks: tuple[str, ...], *, identifier: str) -> str:
    """Apply the masks of `mask_path`, and keep ordinary numbers. The text `identifier` replaces each identifier."""
    by_groups: dict[int, list[re.Pattern[str]]] = {0: [], 1: [], 3: []}
    for expression in map(re.compile, masks):
        by_groups.setdefault(expression.groups, []).append(expression)

    def mask_name(name: str) -> str:
        for expression in by_groups[3]:
            if match := expression.fullmatch(name):
                return f"{match[1]}*{match[3]}"
        return name

    masked = path
    for expression in by_groups[0]:
        masked = expression.sub(identifier, masked)
    names = [mask_name(name) for name in masked.split("/")]
    if masked.count("/") == path.count("/"):  # An identifier can span several directories.
        for index, name in enumerate(path.split("/")):
            if any(real.fullmatch(name) for real in by_groups[1]):
                names[index] = name
    return "/".join(names)


def pages_of(offset: int, length: int) -> range:
    """Return the numbers of the pages that a byte range touches."""
    return range(offset // PAGE, (offset + length - 1) // PAGE + 1) if length > 0 else range(0)


def surviving(
    operations: Sequence[Operation], mode: Mode, *, auto_da_alloc: bool = False, lost: Collection[PieceName] = ()
) -> list[Operation] | None:
    """Return the operations that survive a crash right after the last of `operations`. A write may survive in part.

    Return None if the kind of crash `mode` is impossible there, such as a torn write after a rename.

    `auto_da_alloc` models the ext4 option of that name, which is on by default. It flushes a file's data when the file
    is renamed over another one, or is closed after a truncation to zero. `lost` is the subset for Mode.REORDER.
    """
    done = [operation for operation in operations if not operation.error]
    if mode == Mode.KILL:
        return done
    if mode == Mode.REORDER:
        return _without(done, set(lost), _Syncs(done, mode, auto_da_alloc=auto_da_alloc))
    if mode in (Mode.TORN, Mode.HOLE) and not (done and done[-1].kind == "write" and not done[-1].external):
        return None
    if mode == Mode.TORN:
        last = done[-1]
        pages = pages_of(last.offset, len(last.data))
        return [*done[:-1], *_parts(last, pages[: len(pages) // 2])] if len(pages) > 1 else None
    syncs = _Syncs(done, mode, auto_da_alloc=auto_da_alloc)
    if mode == Mode.HOLE:
        return _with_hole(done, syncs)
    kept: list[Operation] = []
    for index, operation in enumerate(done):
        if operation.external:
            kept.append(operation)
        elif operation.kind == "write":
            pages = pages_of(operation.offset, len(operation.data))
            synced = [page for page in pages if syncs.cover(index, operation.file, page)]
            kept += _parts(operation, synced)
            if mode == Mode.ZEROS and len(synced) < len(pages):  # A write of no bytes only extends the file.
                kept.append(operation._replace(offset=operation.offset + len(operation.data), data=b""))
        elif not _is_rolled_back(index, operation, mode, syncs):
            kept.append(operation)
        elif operation.kind in CREATES:
            kept.append(operation._replace(new=None))  # A later rename or link can still give the file a name.
    return kept


class _Syncs:
    """The position of the last sync of each file and page in a log."""

    def __init__(self, operations: Sequence[Operation], mode: Mode, *, auto_da_alloc: bool) -> None:
        self.last = max((index for index, operation in enumerate(operations) if operation.kind in SYNCS), default=-1)
        self._everything = -1
        self._files: dict[int, int] = {}
        self._pages: dict[tuple[int, int], int] = {}
        for index, operation in enumerate(operations):
            if operation.kind == "sync_all":
                self._everything = index
            elif operation.kind == "sync" and operation.length:
                for page in pages_of(operation.offset, operation.length):
                    self._pages[operation.file, page] = index
            elif operation.kind == "sync" or (
                auto_da_alloc
                and (operation.replaces or operation.kind == "close")
                and (mode != Mode.ROLLBACK or index < self.last)
            ):
                self._files[operation.file] = index

    def cover(self, index: int, file: int, page: int = -1) -> bool:
        """Return whether the file, or this page of it, was synced after the operation at `index`."""
        return index < max(self._everything, self._files.get(file, -1), self._pages.get((file, page), -1))


def unsynced_pieces(operations: Sequence[Operation]) -> list[Piece]:
    """Return the pieces that a power failure after these operations can lose, in the order of their writes."""
    done = [Operation("failed") if one.error else one for one in operations]
    syncs = _Syncs(done, Mode.POWER, auto_da_alloc=False)
    counts: Counter[str] = Counter()
    pieces = []
    for index, write in reversed(list(enumerate(done))):
        if write.kind != "write" or write.external:
            continue
        for page in reversed(pages_of(write.offset, len(write.data))):
            if not syncs.cover(index, write.file, page):
                label = write.label
                counts[label] += 1
                pieces.append(Piece(index, write.file, page, (label, counts[label])))
    return pieces[::-1]


def _without(operations: Sequence[Operation], lost: Collection[PieceName], syncs: _Syncs) -> list[Operation]:
    """Drop the lost pieces, and all later ones in the same pages, because the kernel writes back whole pages."""
    stale: set[tuple[int, int]] = set()
    dropped: dict[int, set[int]] = {}
    for piece in unsynced_pieces(operations):
        if piece.name in lost and not syncs.cover(piece.position, piece.file, piece.page):
            stale.add((piece.file, piece.page))
        if (piece.file, piece.page) in stale:
            dropped.setdefault(piece.position, set()).add(piece.page)
    kept: list[Operation] = []
    for index, operation in enumerate(operations):
        if index in dropped:
            pages = pages_of(operation.offset, len(operation.data))
            kept += _parts(operation, [page for page in pages if page not in dropped[index]])
        else:
            kept.append(operation)
    return kept


def _is_rolled_back(index: int, operation: Operation, mode: Mode, syncs: _Syncs) -> bool:
    if mode == Mode.ROLLBACK:
        return index > syncs.last
    if mode == Mode.POSIX and operation.kind in NAMES:
        return not any(syncs.cover(index, entry[0]) for entry in (operation.old, operation.new) if entry)
    return False


def _with_hole(operations: Sequence[Operation], syncs: _Syncs) -> list[Operation] | None:
    file = operations[-1].file
    writes = {
        index: pages_of(operation.offset, len(operation.data))
        for index, operation in enumerate(operations)
        if operation.kind == "write" and operation.file == file and not operation.external
    }
    dirty = {page for index, pages in writes.items() for page in pages if not syncs.cover(index, file, page)}
    if len(dirty) < 2:
        return None
    hole = min(dirty)
    kept: list[Operation] = []
    for index, operation in enumerate(operations):
        if index in writes and not syncs.cover(index, file, hole):
            kept += _parts(operation, [page for page in writes[index] if page != hole])
        else:
            kept.append(operation)
    return kept


def _parts(write: Operation, pages: Sequence[int]) -> list[Operation]:
    """Return the parts of a write that fall into these pages."""
    if len(pages) == len(pages_of(write.offset, len(write.data))):
        return [write]
    bounds = ((max(write.offset, page * PAGE), (page + 1) * PAGE) for page in pages)
    return [
        write._replace(offset=start, data=write.data[start - write.offset : end - write.offset])
        for start, end in bounds
    ]


class File:
    """The content of a regular file. It is sparse, because logs are often preallocated."""

    def __init__(self, size: int = 0, pages: dict[int, bytes] | None = None) -> None:
        self.size = size
        self.pages = pages or {}

    def apply(self, operation: Operation) -> None:
        """Apply a write or a truncation. Other operations do not change the content."""
        offset, data = operation.offset, operation.data
        if operation.kind == "truncate":
            self.size = offset
            self.pages = {
                number: page[: offset - number * PAGE].ljust(PAGE, b"\0")
                for number, page in self.pages.items()
                if number * PAGE < offset
            }
        elif operation.kind == "write":
            self.size = max(self.size, offset + len(data))
            for number in pages_of(offset, len(data)):
                start = number * PAGE
                part = data[max(0, start - offset) : start + PAGE - offset]
                page, inside = self.pages.get(number, EMPTY_PAGE), max(0, offset - start)
                self.pages[number] = page[:inside] + part + page[inside + len(part) :]

    def nonzero_pages(self) -> dict[int, bytes]:
        """Return the pages that contain anything but zeros, in order."""
        return {number: page for number, page in sorted(self.pages.items()) if page != EMPTY_PAGE}


def read_file(descriptor: int) -> File:
    """Read a real file, skipping its holes. This moves the descriptor's offset."""
    file, end = File(os.fstat(descriptor).st_size), 0
    while end < file.size:
        try:
            start = os.lseek(descriptor, end, os.SEEK_DATA)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            break
        end = os.lseek(descriptor, start, os.SEEK_HOLE)
        for number in pages_of(start, end - start):
            if (page := os.pread(descriptor, PAGE, number * PAGE).ljust(PAGE, b"\0")) != EMPTY_PAGE:
                file.pages[number] = page
    return file


def read_attributes(path: str | Path) -> dict[str, bytes]:
    """Return the extended attributes that a user can set on a file, sorted by name."""
    try:
        return {name: os.getxattr(path, name) for name in sorted(os.listxattr(path)) if name.startswith("user.")}
    except OSError as error:
        if error.errno not in (errno.ENOTSUP, errno.EACCES, errno.ENODATA):
            raise
        return {}


class Tree:
    """A directory tree in memory. Files, directories and symbolic links are keyed by identity."""

    def __init__(self, operations: Iterable[Operation] = ()) -> None:
        self.files: dict[int, File] = {}
        self.directories: dict[int, dict[str, int]] = {ROOT: {}}
        self.symlinks: dict[int, bytes] = {}
        self.permissions: dict[int, int] = {ROOT: 0o700}
        self.attributes: dict[int, tuple[tuple[str, bytes], ...]] = {}
        self.modified_ns: dict[int, int] = {}
        for operation in operations:
            self.apply(operation)

    def apply(self, operation: Operation) -> None:
        """Apply one operation in full."""
        if operation.error:
            return
        if operation.kind == "create":
            self.files[operation.file] = File()
        elif operation.kind == "mkdir":
            self.directories[operation.file] = {}
        elif operation.kind == "symlink":
            self.symlinks[operation.file] = operation.data
        elif operation.kind == "xattr":
            self.attributes[operation.file] = operation.attributes
        elif operation.file in self.files:
            self.files[operation.file].apply(operation)
        if operation.kind in CREATES or operation.kind == "chmod":
            self.permissions[operation.file] = operation.permissions
        if operation.old and operation.exchanged >= 0:
            self.directories[operation.old[0]][operation.old[1]] = operation.exchanged
        elif operation.old:
            self.directories[operation.old[0]].pop(operation.old[1], None)
        if operation.new:
            self.directories[operation.new[0]][operation.new[1]] = operation.file
        if operation.modified_ns:
            self._touch(operation)

    def _touch(self, operation: Operation) -> None:
        if operation.kind in CREATES or operation.kind in ("write", "truncate"):
            self.modified_ns[operation.file] = operation.modified_ns
        for entry in (operation.old, operation.new):
            if entry and not operation.external:
                self.modified_ns[entry[0]] = operation.modified_ns

    def paths(self) -> dict[str, int]:
        """Return the identity at every relative path. A directory precedes its content."""
        return dict(self._walk((ROOT,), ""))

    def _walk(self, parents: tuple[int, ...], prefix: str) -> Iterator[tuple[str, int]]:
        for name, identity in sorted(self.directories[parents[-1]].items()):
            if identity not in parents:  # Renames that were lost out of order can leave a cycle.
                yield prefix + name, identity
                if identity in self.directories:
                    yield from self._walk((*parents, identity), f"{prefix}{name}/")

    def content(self, path: str) -> bytes:
        """Return the content of a regular file."""
        file = self.files[self.paths()[path]]
        return b"".join(file.pages.get(number, EMPTY_PAGE) for number in pages_of(0, file.size))[: file.size]

    def fingerprint(self) -> str:
        """Return a digest that is equal for trees with the same names, content and attributes."""
        digest = hashlib.sha256()
        for path, identity in self.paths().items():
            file = self.files.get(identity, File(-1))
            pages = file.nonzero_pages()
            digest.update(repr((path, file.size, list(pages), self.symlinks.get(identity))).encode())
            digest.update(repr((self.permissions[identity], self.attributes.get(identity, ()))).encode())
            digest.update(b"".join(pages.values()))
        return digest.hexdigest()

    def lay_out(self, directory: Path, *, private: bool = False) -> None:
        """Write the tree into a directory that is absent or empty. If `private`, write HOME and TMPDIR beside it."""
        paths = {name: identity for name, identity in self.paths().items() if private or not name.startswith(PRIVATE)}
        directory.mkdir(0o700, parents=True, exist_ok=True)
        written: dict[int, Path] = {}
        for name, identity in paths.items():
            path = directory / name
            if identity in self.directories:
                path.mkdir(0o700)
            elif identity in self.symlinks:
                path.symlink_to(os.fsdecode(self.symlinks[identity]))
            elif identity in written:
                path.hardlink_to(written[identity])
            else:
                written[identity] = path
                with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as out:
                    for number, page in self.files[identity].nonzero_pages().items():
                        out.seek(number * PAGE)
                        out.write(page)
                    out.truncate(self.files[identity].size)
            if identity not in self.symlinks:
                self._set_attributes(path, identity)
        self._set_attributes(directory, ROOT)
        for name, identity in paths.items():
            if modified_ns := self.modified_ns.get(identity):
                os.utime(directory / name, ns=(modified_ns, modified_ns), follow_symlinks=False)

    def _set_attributes(self, path: Path, identity: int) -> None:
        for name, value in dict(self.attributes.get(identity, ())).items() - read_attributes(path).items():
            try:
                os.setxattr(path, name, value)
            except OSError as error:  # A copy for the user may be on a file system without extended attributes.
                if error.errno != errno.ENOTSUP:
                    raise
        path.chmod(self.permissions[identity] | (0o700 if identity in self.directories else 0))

    def differences(self, directory: Path) -> list[str]:
        """Return the paths at which a real directory differs. Sockets and pipes are ignored."""
        real = {
            os.path.relpath(path, directory): path
            for parent, directories, files in os.walk(directory)
            for path in (Path(parent, name) for name in directories + files)
            if is_modelled(path.lstat())
        }
        paths = {name: identity for name, identity in self.paths().items() if not name.startswith(PRIVATE)}
        unequal = {name for name in real.keys() & paths.keys() if not self._matches(paths[name], real[name])}
        return sorted((real.keys() ^ paths.keys()) | unequal)

    def _matches(self, identity: int, path: Path) -> bool:
        if path.is_symlink():
            return self.symlinks.get(identity) == os.readlink(os.fsencode(path))  # noqa: PTH115
        attributes = (stat.S_IMODE(path.stat().st_mode), tuple(read_attributes(path).items()))
        if attributes != (self.permissions[identity], self.attributes.get(identity, ())):
            return False
        if path.is_dir():
            return identity in self.directories
        with path.open("rb") as opened:
            real, file = read_file(opened.fileno()), self.files.get(identity, File(-1))
        return (real.size, real.pages) == (file.size, file.nonzero_pages())


def is_modelled(status: os.stat_result) -> bool:
    """Return whether this is a regular file, a directory or a symbolic link."""
    return stat.S_IFMT(status.st_mode) in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)
