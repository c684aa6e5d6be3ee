"""Packs the files that an execution used into a bundle.

Contents go to one store in the cache, and bundles hold hard links to it. The runs of a search therefore share them.
The contents of withheld files go to the user's private state instead.
"""

from __future__ import annotations

import os
import platform
import stat
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from enum import IntEnum
from pathlib import Path
from typing import Final

import cramjam
from msgspec.structs import replace

from seatrial import private_state
from seatrial.cache import cache_directory
from seatrial.engine.build import built
from seatrial.engine.bundle import (
    ENGINE,
    Bundle,
    Entry,
    Manifest,
    cpu_features,
    digest_of,
    lookup,
    read_object,
    require_size,
)
from seatrial.engine.execution import Execution, host_mounts
from seatrial.engine.sharing import Sharing, holds_key

COMPRESSION_LEVEL: Final = 1
UNUSED_S: Final = 24 * 3600  # The store drops a content that no bundle has linked to for this long.


class Need(IntEnum):
    """How much of a path a replay needs."""

    NAME = 0
    ATTRIBUTES = 1
    CONTENT = 2


def pack(
    run: Path,
    execution: Execution,
    *,
    command: Sequence[str],
    shares: Sequence[str],
    variables: Sequence[str],
    sharing: Sharing,
    has_template: bool = False,
) -> Bundle:
    """Write the bundle of an execution on this host's files into its run directory. Raises OSError or ValueError."""
    mounts = host_mounts(shares)
    needs = _Needs(mounts, sharing)
    for use, path in dict.fromkeys(execution.paths):
        needs.add(use, path)
    require_size(sum(os.lstat(path).st_size for path, need in needs.by_path.items() if need is Need.CONTENT))
    packer = _Packer(needs.withheld)
    entries = [packer.entry(path, need) for path, need in sorted(needs.by_path.items())]
    entries.append(Entry(path=str(Path(ENGINE).parent), kind="directory"))
    entries.append(replace(packer.entry(str(built()), Need.CONTENT), path=ENGINE, modified_ns=0))
    manifest = Manifest(
        command=list(command),
        variables=list(variables),
        cpu_features=cpu_features(),
        mounts={path: str(source) for path, source in mounts.items()},
        entries=entries,
        has_template=has_template,
        machine=platform.machine(),
        page_size=os.sysconf("SC_PAGE_SIZE"),
    )
    bundle = Bundle.write(run, manifest, packer.store)
    packer.remove_unused()
    private_state.remove_oldest()
    return bundle


class _Needs:
    """The paths of the host that a run depends on, including each directory and link on the way to them."""

    def __init__(self, mounts: Mapping[str, Path], sharing: Sharing) -> None:
        self.by_path: dict[str, Need] = {}
        self.withheld: set[str] = set()
        self._sharing = sharing
        self._resolved: dict[str, str] = {}  # the result of looking up each directory
        self._sources = tuple(f"{source}/" for source in mounts.values())
        for path in mounts:
            self.by_path |= dict.fromkeys(filter(None, lookup(path)), Need.ATTRIBUTES)

    def add(self, use: str, path: str) -> None:
        parent, _, name = path.rpartition("/")
        if parent not in self._resolved:  # Most files share their directory with many others.
            self._resolved[parent] = self._follow(lookup(parent))
        directory = self._resolved[parent]
        found = self._follow(lookup(name, directory=directory) if directory else lookup(path))
        if not self._is_visible(found):
            return
        if use == "opened":
            self._raise(found, Need.CONTENT)
            if not self._sharing.allows(path):
                self.withheld.add(found)
        elif use == "listed":
            with suppress(NotADirectoryError):
                for child in Path(found).iterdir():
                    self._raise(str(child), Need.NAME)

    def _follow(self, lookup_steps: Iterable[str]) -> str:
        """Add each step of a lookup, and return its result."""
        steps = list(lookup_steps)
        for step in filter(self._is_visible, steps):
            self._raise(step, Need.ATTRIBUTES)
        return steps[-1]

    def _is_visible(self, path: str) -> bool:
        """A link may lead to the host's /run, /proc or /tmp, which the run has not seen."""
        return f"{path}/".startswith(self._sources)

    def _raise(self, path: str, need: Need) -> None:
        self.by_path[path] = max(need, self.by_path.get(path, need))


class _Packer:
    """Describes paths as entries, and puts their contents into the store."""

    def __init__(self, withheld: set[str]) -> None:
        self.store = cache_directory() / "exact" / "objects"
        self.store.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._withheld = withheld
        self._stored: dict[tuple[int, int], str] = {}  # The first path of each inode.

    def entry(self, path: str, need: Need) -> Entry:
        if need is Need.NAME:
            return _name_only(path)
        status = os.lstat(path)
        mode = status.st_mode & 0o777
        if stat.S_ISDIR(status.st_mode):
            return Entry(path=path, kind="directory", mode=mode)
        if stat.S_ISLNK(status.st_mode):
            return Entry(path=path, kind="symlink", target=os.readlink(path))  # noqa: PTH115
        inode = (status.st_dev, status.st_ino)
        if inode in self._stored:
            return Entry(path=path, kind="hardlink", target=self._stored[inode])
        entry = Entry(path=path, kind="file", mode=mode, size=status.st_size, modified_ns=status.st_mtime_ns)
        if not os.access(path, os.R_OK):
            return replace(entry, mode=mode & ~stat.S_IRUSR)  # The replaying user will own it.
        if need is not Need.CONTENT or not stat.S_ISREG(status.st_mode):
            return entry
        content = Path(path).read_bytes()
        if path in self._withheld:
            return replace(entry, kind="withheld", size=len(content), keyed_digest=private_state.keep(content))
        entry = replace(entry, size=len(content), content=digest_of(content), has_key=holds_key(Path(path), content))
        self._put(self.store / entry.content, content)
        self._stored[inode] = path
        return entry

    def _put(self, stored: Path, content: bytes) -> None:
        with suppress(ValueError):  # It is missing, or was damaged through one of its links.
            read_object(stored, len(content))
            return
        with tempfile.NamedTemporaryFile(dir=self.store, delete=False) as file:
            file.write(cramjam.zstd.compress(content, level=COMPRESSION_LEVEL))
        Path(file.name).chmod(0o644)
        Path(file.name).replace(stored)

    def remove_unused(self) -> None:
        oldest = time.time() - UNUSED_S
        for stored in list(os.scandir(self.store)):
            with suppress(FileNotFoundError):  # A concurrent run has removed it.
                status = stored.stat()
                if status.st_nlink == 1 and status.st_ctime < oldest:
                    Path(stored).unlink()


def _name_only(path: str) -> Entry:
    if os.path.islink(path):  # noqa: PTH114  # Unlike those of Path, these functions raise no PermissionError.
        return Entry(path=path, kind="symlink")
    return Entry(path=path, kind="directory" if os.path.isdir(path) else "file")  # noqa: PTH112
