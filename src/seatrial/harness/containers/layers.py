"""Unpacks the layers of an image into a directory that belongs to the caller.

Invariant: whatever a layer contains, nothing outside the root directory is read or written, and no more than the limits
allow is created. Devices and the set-user-ID bits are dropped.
"""

from __future__ import annotations

import os
import shutil
import tarfile
import zlib
from pathlib import Path
from typing import Final

from seatrial.harness.containers.paths import resolve_in

BYTES_MAX: Final = 16 << 30
ENTRIES_MAX: Final = 2_000_000
HEADER_BYTES_MAX: Final = 1 << 20
WHITEOUT, OPAQUE = ".wh.", ".wh..wh..opq"
ZSTD: Final = b"\x28\xb5\x2f\xfd"


class BadImage(ValueError):
    """An image cannot be fetched or used. The message says why."""


class _Entry(tarfile.TarInfo):
    """An entry whose extended header has a limited size, because `tarfile` reads that into memory."""

    def _proc_member(self, archive: tarfile.TarFile) -> tarfile.TarInfo:
        if self.type in (b"x", b"X", b"g", b"L", b"K") and self.size > HEADER_BYTES_MAX:
            raise BadImage(f"a layer has a header of {self.size:,} bytes; the limit is {HEADER_BYTES_MAX:,}")
        entry: tarfile.TarInfo = super()._proc_member(archive)  # type: ignore[misc]
        return entry


class RootFileSystem:
    """The files of an image. `owners` has the user and group in the image of each directory that is not root's."""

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
            with layer.open("rb") as file:
                if file.read(len(ZSTD)) == ZSTD:
                    raise ValueError("zstd is not supported; use `skopeo copy --dest-compress-format gzip`")
            with tarfile.open(layer, tarinfo=_Entry) as archive:
                for entry in archive:
                    self._add(archive, entry)
        except (tarfile.TarError, OSError, EOFError, ValueError, OverflowError, zlib.error) as error:
            raise BadImage(f"the layer {layer.name[:12]} cannot be unpacked: {error}") from error

    def _name(self, name: str) -> str:
        if ".." in name.split("/"):
            raise BadImage(f"a layer names {name!r}, which may lie outside the image")
        return resolve_in(str(self.root), name, follow=False)

    def _path(self, name: str) -> Path:
        return self.root / name.lstrip("/")

    def _add(self, archive: tarfile.TarFile, entry: tarfile.TarInfo) -> None:
        self._bytes, self._entries = self._bytes + max(0, entry.size), self._entries + 1
        if self._bytes > BYTES_MAX or self._entries > ENTRIES_MAX:
            raise BadImage(f"the layers exceed the limit of {BYTES_MAX:,} bytes or {ENTRIES_MAX:,} files")
        name = self._name(entry.name)
        parent, _, last = name.rpartition("/")
        if name == "/" or entry.isdev():
            return
        path = self._path(name)
        path.parent.mkdir(parents=True, exist_ok=True)
        while parent and parent not in self._added:
            self._added.add(parent)
            parent = parent.rpartition("/")[0]
        if last.startswith(WHITEOUT):
            hidden = [child.name for child in path.parent.iterdir()] if last == OPAQUE else [last[len(WHITEOUT) :]]
            for child in (child for child in hidden if child not in ("", ".", "..")):
                self._hide(name.removesuffix(last) + child)
            return
        self._added.add(name)
        self.owners.pop(name, None)
        if not (entry.isdir() and _is_directory(path)):
            _remove(path)
        if entry.isdir():
            path.mkdir(exist_ok=True)
            path.chmod(entry.mode & 0o1777 | 0o700)
            self.owners |= {name: (entry.uid, entry.gid)} if entry.uid else {}
        elif entry.issym():
            path.symlink_to(entry.linkname)
        elif entry.islnk():
            os.link(self._path(self._name(entry.linkname)), path, follow_symlinks=False)
        elif content := archive.extractfile(entry):
            with path.open("xb") as file:
                shutil.copyfileobj(content, file, 1 << 20)
            path.chmod(entry.mode & 0o777 | 0o600)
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
