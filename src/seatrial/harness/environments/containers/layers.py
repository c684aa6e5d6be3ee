"""Unpacks the layers of an image into a directory that belongs to the caller.

Invariant: whatever a layer contains, nothing outside the root directory is read or written, and no more than the limits
allow is created. Devices and the set-user-ID bits are dropped, and the owner may write to every directory.
"""

from __future__ import annotations

import lzma
import os
import shutil
import tarfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import zstandard

from seatrial.harness.environments.containers.paths import resolve_in

BYTES_MAX: Final = 16 << 30
ENTRIES_MAX: Final = 2_000_000
HEADER_BYTES_MAX: Final = 1 << 20
ALL_HEADERS_BYTES_MAX: Final = 256 << 20  # in one layer
CHAINED_HEADERS_MAX: Final = 8
DEPTH_MAX: Final = 128
WHITEOUT, OPAQUE = ".wh.", ".wh..wh..opq"
ZSTD: Final = b"\x28\xb5\x2f\xfd"
DAMAGED: Final = (tarfile.TarError, OSError, EOFError, ValueError, OverflowError, zlib.error, lzma.LZMAError)


class BadImage(ValueError):
    """An image cannot be fetched or used. The message says why."""


class _Entry(tarfile.TarInfo):
    """An entry whose extended headers are limited, because `tarfile` keeps them in memory."""

    def _proc_member(self, archive: _Archive) -> tarfile.TarInfo:
        if self.type in (b"x", b"X", b"g", b"L", b"K"):
            archive.count_header(self.size)
        else:
            archive.chained_headers = 0
        entry: tarfile.TarInfo = super()._proc_member(archive)  # type: ignore[misc]
        return entry


class _Archive(tarfile.TarFile):
    tarinfo = _Entry
    header_bytes = 0
    chained_headers = 0

    def count_header(self, size: int) -> None:
        self.header_bytes += size
        self.chained_headers += 1
        if not 0 <= size <= HEADER_BYTES_MAX:
            raise BadImage(f"a layer has a header of {size:,} bytes; the limit is {HEADER_BYTES_MAX:,}")
        if self.header_bytes > min(ALL_HEADERS_BYTES_MAX, BYTES_MAX):
            raise BadImage(f"a layer's headers exceed the limit of {ALL_HEADERS_BYTES_MAX:,} bytes")
        if self.chained_headers > CHAINED_HEADERS_MAX:
            raise BadImage(f"a file's headers exceed the limit of {CHAINED_HEADERS_MAX}")


@contextmanager
def _opened(layer: Path) -> Iterator[tarfile.TarFile]:
    with layer.open("rb") as file:
        if file.peek().startswith(ZSTD):
            stream = zstandard.ZstdDecompressor().stream_reader(file, read_across_frames=True)
            yield _Archive.open(fileobj=stream, mode="r|")
        else:
            yield _Archive.open(fileobj=file)


class RootFileSystem:
    """The files of an image. `owners` has the user and group in the image of each file that is not root's."""

    def __init__(self, root: Path) -> None:
        root.mkdir(parents=True)
        self.root = root.resolve()
        self.owners: dict[str, tuple[int, int]] = {}
        self._bytes = self._entries = 0
        self._added: set[str] = set()  # What the current layer contains, including the parents.

    def apply(self, layer: Path) -> None:
        """Add the next layer, which is a tar archive, compressed or not. Raises BadImage."""
        self._added = set()
        try:
            with _opened(layer) as archive:
                for entry in archive:
                    self._add(archive, entry)
                    archive.pax_headers = {}  # Docker ignores global headers, and each entry would get a copy of them.
        except (*DAMAGED, zstandard.ZstdError) as error:
            raise BadImage(f"the layer {layer.name[:12]} cannot be unpacked: {error}") from error

    def _name(self, name: str) -> str:
        if ".." in name.split("/"):
            raise BadImage(f"a layer names {name!r}, which may lie outside the image")
        if name.count("/") <= DEPTH_MAX:
            name = resolve_in(str(self.root), name, follow=False)
        if name.count("/") > DEPTH_MAX:
            raise BadImage(f"the directories of {name[:40]!r} exceed the limit of {DEPTH_MAX} levels")
        return name

    def _path(self, name: str) -> Path:
        return self.root / name.lstrip("/")

    def _count(self, size: int) -> None:
        self._bytes += max(0, size)
        self._entries += 1
        if self._bytes > BYTES_MAX or self._entries > ENTRIES_MAX:
            raise BadImage(f"the layers exceed the limit of {BYTES_MAX:,} bytes or {ENTRIES_MAX:,} files")

    def _make_directories(self, name: str) -> None:
        """Create a directory that the layer implies, and its parents."""
        if not name or (name in self._added and self._path(name).exists()):
            return
        self._make_directories(name.rpartition("/")[0])
        self._added.add(name)
        if not (path := self._path(name)).exists():
            self._count(0)
            path.mkdir()
            path.chmod(0o755)

    def _add(self, archive: tarfile.TarFile, entry: tarfile.TarInfo) -> None:
        self._count(entry.size)
        name = self._name(entry.name)
        parent, _, last = name.rpartition("/")
        if name == "/" or entry.isdev():
            return
        path = self._path(name)
        self._make_directories(parent)
        if last.startswith(WHITEOUT):
            hidden = [child.name for child in path.parent.iterdir()] if last == OPAQUE else [last[len(WHITEOUT) :]]
            for child in (child for child in hidden if child not in ("", ".", "..")):
                self._hide(name.removesuffix(last) + child)
            return
        self._added.add(name)
        self.owners.pop(name, None)
        if entry.uid:
            self.owners[name] = (entry.uid, entry.gid)
        if not (entry.isdir() and _is_directory(path)):
            _remove(path)
        if entry.isdir():
            path.mkdir(exist_ok=True)
            path.chmod(entry.mode & 0o3777 | 0o700)
        elif entry.issym():
            path.symlink_to(entry.linkname)
        elif entry.islnk():
            os.link(self._path(self._name(entry.linkname)), path, follow_symlinks=False)
        elif content := archive.extractfile(entry):
            with path.open("xb") as file:
                shutil.copyfileobj(content, file, 1 << 20)
            path.chmod(entry.mode & 0o777)
            os.utime(path, (entry.mtime, entry.mtime))

    def _hide(self, name: str) -> None:
        """Remove what the lower layers have at or below a name."""
        path = self._path(name)
        if name not in self._added:
            _remove(path)
        elif _is_directory(path):
            for child in list(path.iterdir()):
                self._hide(f"{name}/{child.name}")


def _is_directory(path: Path) -> bool:
    return not path.is_symlink() and path.is_dir()


def _remove(path: Path) -> None:
    if _is_directory(path):
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
