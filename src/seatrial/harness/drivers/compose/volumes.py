"""Places the mounts of a project's services in the run directory.

Invariant: no container can write to the user's files. A writable bind mount is a private copy, from which the
user's private files are removed at the end. Secrets and configs are never in the run directory.
"""

from __future__ import annotations

import filecmp
import hashlib
import os
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Final
from urllib.parse import quote

from msgspec.structs import replace

from seatrial.engine.sharing import Sharing
from seatrial.harness.drivers.compose.layout import ComposeLayout
from seatrial.harness.drivers.compose.service import Mount
from seatrial.harness.drivers.packages.installer import announce
from seatrial.harness.environments.containers.container import ServiceContainer, volume_of, write_secret
from seatrial.harness.output.rundir import RunDirectory

COPY_BYTES_MAX: Final = 4 << 30
KERNEL_FILES: Final = ("/proc", "/sys", "/dev")


class Volumes:
    """The volumes of one run. `directories` holds the data directory of each service."""

    def __init__(self, driver: ComposeLayout, directories: Mapping[str, Path], run: RunDirectory) -> None:
        self._driver = driver
        self._services = driver.services
        self._directories = directories
        self._run = run.root
        self._sources: dict[Path, Path] = {}  # by the path of the copy

    def mounted_in(self, container: ServiceContainer, name: str) -> ServiceContainer:
        """Prepare a service's mounts, and return its container with them. Raises OSError or ValueError."""
        service = self._services[name]
        tmpfs = [entry.partition(":")[0] for entry in service.tmpfs]
        read_only: dict[str, str] = {}
        shared: dict[str, str] = {}
        seeded = []
        for mount in service.volumes:
            if mount.type == "tmpfs":
                tmpfs.append(mount.target)
            elif mount.type == "content":
                identity = self._directories[name] / _file_name(mount.target)
                read_only[mount.target] = str(write_secret(identity, mount.source, mount.mode & 0o777))
            elif self._is_input(mount):
                read_only[mount.target] = mount.source
            else:
                path = self._place(name, mount)
                (read_only if mount.read_only else shared)[mount.target] = str(path)
                if mount.type == "bind":
                    self._copy(Path(mount.source), path)
                elif not mount.volume.get("nocopy"):
                    seeded.append(mount.target)
        return replace(container, tmpfs=tuple(tmpfs), read_only=read_only, shared=shared, seeded=tuple(seeded))

    def _is_input(self, mount: Mount) -> bool:
        """Return whether a mount shows the host's own files, because no service changes them."""
        source = Path(mount.source)
        if mount.type == "file":
            source.stat()  # Unlike a bind mount, it must exist.
            return True
        if mount.type != "bind" or not source.exists():
            return False
        if source.is_socket():
            raise ValueError(f"{source} is a socket of the host, which a container may not use")
        return any(map(source.is_relative_to, KERNEL_FILES)) or not self._writers(mount)

    def _writers(self, mount: Mount) -> dict[str, str]:
        """Return the services that may write to a mount's source, each with its mount point."""
        mounts = [(name, one) for name, service in self._services.items() for one in service.volumes]
        return {name: one.target for name, one in mounts if one.source == mount.source and not one.read_only}

    def _place(self, name: str, mount: Mount) -> Path:
        """Return where a volume lies. Data that only one service writes is in its data directory, for disk faults."""
        if not mount.source:
            return volume_of(self._directories[name], mount.target)
        writers = self._writers(mount)
        servers = writers.keys() - self._driver.jobs
        if len(owners := servers.intersection(self._driver.groups[0]) or servers) == 1:
            owner = owners.pop()
            is_declared = writers[owner] in (self._driver.fetch(owner).configuration.volumes or ())
            if mount.type == "volume" or is_declared or _is_empty(Path(mount.source)):
                return volume_of(self._directories[owner], writers[owner])
        return self._run / "volumes" / _file_name(mount.source)

    def _copy(self, source: Path, copy: Path) -> None:
        self._sources[copy] = source
        if os.path.lexists(copy) or not source.exists():
            return
        copy.parent.mkdir(parents=True, exist_ok=True)
        self._require_small(source)
        partial = copy.with_name(f"{copy.name}.partial")
        shutil.rmtree(partial, ignore_errors=True)
        try:
            if source.is_dir():
                shutil.copytree(source, partial, symlinks=True, ignore=self._omitted)
            else:
                shutil.copy2(source, partial)
        except shutil.Error as error:
            raise ValueError(f"{source} cannot be copied: {error.args[0][0][2]}") from error
        partial.rename(copy)

    def remove_private_copies(self) -> None:
        """Delete the copies of the user's private files, unless a service has changed them. They are then its data."""
        for copy, source in self._sources.items():
            sharing = Sharing([source], ())
            for file in [copy] if copy.is_file() else _files_below(copy):
                original = source / file.relative_to(copy)
                try:
                    if _is_unchanged(file, original) and not sharing.allows(str(original)):
                        file.unlink()
                except OSError as error:
                    announce(f"warning: the run directory may hold a copy of {original}: {error.strerror}")

    def _require_small(self, source: Path) -> None:
        size = source.stat().st_size
        for parent, directories, files in os.walk(source):
            directories[:] = set(directories).difference(self._omitted(parent, directories))
            size += sum(Path(parent, name).lstat().st_size for name in files)
            if size > COPY_BYTES_MAX:
                break
        if size > COPY_BYTES_MAX:
            raise ValueError(f"{source} exceeds the {COPY_BYTES_MAX >> 30} GiB that are copied; mount it with `:ro`")

    def _omitted(self, parent: str, names: list[str]) -> list[str]:
        return [name for name in names if not self._is_copied(Path(parent, name))]

    def _is_copied(self, path: Path) -> bool:
        """Return False for sockets, devices and the directories of runs."""
        if path.is_symlink() or path.is_file():
            return True
        if not path.is_dir() or path.samefile(self._run):
            return False
        return not (RunDirectory(path).trial.exists() and RunDirectory(path).history.exists())


def _files_below(directory: Path) -> list[Path]:
    """A service may have replaced any directory by a link, which is not followed."""
    walked = () if directory.is_symlink() else os.walk(directory)
    return [Path(parent, name) for parent, _, names in walked for name in names]


def _is_unchanged(copy: Path, original: Path) -> bool:
    return not copy.is_symlink() and copy.is_file() and original.is_file() and filecmp.cmp(copy, original)


def _is_empty(source: Path) -> bool:
    if not source.exists():
        return True
    return source.is_dir() and all(path.name.startswith((".git", ".keep")) for path in source.iterdir())


def _file_name(text: str) -> str:
    name = quote(text, safe="")
    return name if len(name) < 200 else hashlib.sha256(name.encode()).hexdigest()
