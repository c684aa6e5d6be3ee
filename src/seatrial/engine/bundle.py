"""A bundle holds the engine and the files that an execution used, so that a replay needs only a kernel and a CPU.

bundle/manifest.json   the paths, with their types, modes and times
bundle/contents.txt    a list of the files whose content is included or was withheld
bundle/objects/        the contents, compressed with Zstandard and named by their SHA-256

Invariant: a bundle may come from anyone. Unpacking writes only below its target, and verifies every content.
"""

from __future__ import annotations

import ctypes
import hashlib
import json
import os
import platform
import posixpath
import shutil
import stat
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, Literal, Self, TypeAlias

import cramjam
import msgspec

from seatrial import private_state
from seatrial.cache import cache_directory
from seatrial.engine.sharing import INCLUDE
from seatrial.errors import CannotRunHere

DIRECTORY: Final = "bundle"
MANIFEST: Final = "manifest.json"
CONTENTS: Final = "contents.txt"
OBJECTS: Final = "objects"
ENGINE: Final = "/seatrial/engine"  # The sandbox hides this directory.
BYTES_MAX: Final = 4 << 30
LINKS_MAX: Final = 40
UNPACKED_KEPT: Final = 4
IN_USE_S: Final = 3600
MISSING_SHOWN: Final = 12
# Programs choose their code and their hash functions by these, and most hosts cannot hide them.
CPU_FEATURES: Final = {
    "x86_64": frozenset({"aes", "avx", "avx2", "bmi1", "bmi2", "fma", "pclmulqdq", "popcnt", "sse4_2"}),
    "aarch64": frozenset({"aes", "atomics", "crc32", "pmull", "sha1", "sha2"}),
}
PR_GET_TSC: Final = 25

Digest: TypeAlias = Annotated[str, msgspec.Meta(pattern=r"\A([0-9a-f]{64})?\Z")]


class Entry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One path. A file that the run did not open has no `content`, and is unpacked as zeros.

    A file that is `withheld` may be secret (see `sharing`). Its `keyed_digest` finds it in the private state of the
    user who packed it, and any other host must have it at the same path.
    """

    path: str
    kind: Literal["directory", "file", "symlink", "hardlink", "withheld"]
    mode: Annotated[int, msgspec.Meta(ge=0, le=0o777)] = 0o644
    size: Annotated[int, msgspec.Meta(ge=0)] = 0
    modified_ns: int = 0
    content: Digest = ""
    keyed_digest: str = ""
    target: str = ""
    has_key: bool = False  # Whether the stored content includes a private key.

    @property
    def is_stored(self) -> bool:
        return self.kind == "file" and bool(self.content)


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """The description of a bundle.

    Attributes:
        command: The program that the engine starts, with its arguments.
        variables: The names of the user's variables that the run was given. Their values may be secret.
        mounts: For each path that programs see, the path of its entry.
        entries: A directory precedes its entries, and a file its hard links.
        has_template: Whether the command becomes a template, and a copy of it runs.
        machine: The architecture of the engine and the programs, as `uname -m` prints it.
        page_size: That of the recording host. It decides the addresses that programs get.
    """

    format: Literal[1] = 1
    command: list[str]
    variables: list[str]
    cpu_features: list[str]
    mounts: dict[str, str]
    entries: list[Entry]
    has_template: bool = False
    machine: str = "x86_64"
    page_size: int = 4096

    def __post_init__(self) -> None:
        kinds = {"/": "directory"}
        for entry in self.entries:
            if not _is_plain(entry.path) or entry.path in kinds:
                raise ValueError(f"the path {entry.path!r} is malformed or repeated")
            if kinds.get(posixpath.dirname(entry.path)) != "directory":
                raise ValueError(f"{entry.path!r} is not in one of its directories")
            if entry.kind == "hardlink" and kinds.get(entry.target) != "file":
                raise ValueError(f"{entry.path!r} is not a link to one of its files")
            kinds[entry.path] = entry.kind
        for path, source in self.mounts.items():
            if not _is_plain(path) or kinds.get(source) in (None, "symlink"):
                raise ValueError(f"the mount {path!r} is not one of its files or directories")
        if kinds.get(ENGINE) != "file":
            raise ValueError("it has no engine")
        require_size(sum(entry.size for entry in self.entries if entry.is_stored))


def require_size(size: int) -> None:
    if size > BYTES_MAX:
        raise ValueError(f"its files have {size / 2**30:.1f} GiB, and the limit is {BYTES_MAX >> 30} GiB")


def _is_plain(path: str) -> bool:
    root, *names = path.split("/")
    return bool(names) and not root and not {"", ".", ".."}.intersection(names)


def cpu_features() -> list[str]:
    return sorted(CPU_FEATURES[platform.machine()].intersection(Path("/proc/cpuinfo").read_text().split()))


def uncontrolled_instruction() -> str:
    """Name the instruction that varies between runs and that this host cannot trap or hide, or return "".

    A node's compiled program has breakpoints in its place, but the native code under an interpreter has none.
    """
    if platform.machine() == "aarch64":
        can_trap = ctypes.CDLL(None).prctl(PR_GET_TSC, ctypes.byref(ctypes.c_int()), 0, 0, 0) == 0
        return "" if can_trap else "the counter cntvct_el0, which only Linux 6.12 and later can trap"
    return "" if "cpuid_fault" in Path("/proc/cpuinfo").read_text().split() else "rdrand"


def replay_warning(interpreters: Sequence[str], instruction: str) -> str:
    """Return why a run with these interpreters may not replay, given the host's uncontrolled instruction, or ""."""
    if not (interpreters and instruction):
        return ""
    return f"if native code under {' and '.join(interpreters)} uses {instruction}, this run will not replay exactly"


def describe_missing(names: Sequence[str]) -> str:
    """Return a clause that names the withheld files and variables that a replay lacks, or "" if there are none."""
    more = f" and {len(names) - MISSING_SHOWN} more" if len(names) > MISSING_SHOWN else ""
    return f"this host must supply {', '.join(names[:MISSING_SHOWN])}{more}" if names else ""


def digest_of(content: bytes | bytearray) -> str:
    return hashlib.sha256(content).hexdigest()


def read_object(path: Path, size: int) -> bytearray:
    """Return the verified content of an object. Raises ValueError."""
    if not path.is_file():
        raise ValueError(f"{path} is missing")
    content = bytearray(size)
    try:
        cramjam.zstd.decompress_into(path.read_bytes(), content)
    except cramjam.DecompressionError as error:
        raise ValueError(f"{path} is damaged: {error}") from error
    if digest_of(content) != path.name:
        raise ValueError(f"{path} is damaged")
    return content


def lookup(path: str, root: str = "", *, directory: str = "") -> Iterator[str]:
    """Yield each directory, link and file that the kernel visits to look up a path, and last its result or "".

    The lookup begins in `directory`, whose own path has no links.
    """
    links = 0
    names = path.split("/")
    while names and links <= LINKS_MAX:
        name = names.pop(0)
        if name in ("", "."):
            continue
        step = directory.rpartition("/")[0] if name == ".." else f"{directory}/{name}"
        try:
            is_link = stat.S_ISLNK(os.lstat(root + step or "/").st_mode)
        except OSError:
            yield ""
            return
        yield step
        if not is_link:
            directory = step
            continue
        target = os.readlink(root + step)  # noqa: PTH115  # Path would normalize it.
        links += 1
        names[:0] = target.split("/")
        if target.startswith("/"):
            directory = ""
    yield "" if names else directory


def link_or_copy(source: Path, target: Path) -> None:
    try:
        target.hardlink_to(source)
    except FileExistsError:
        return
    except OSError:  # They are on different file systems, or the source belongs to another user.
        shutil.copyfile(source, target)


@dataclass(frozen=True, slots=True)
class Bundle:
    """A bundle on disk. `digest` covers the manifest, and thereby every file."""

    directory: Path
    manifest: Manifest
    digest: str

    @classmethod
    def of_run(cls, run: Path) -> Self | None:
        """Read the bundle of a run directory, if it has one. Raises ValueError."""
        directory = run / DIRECTORY
        if not directory.is_dir():
            return None
        try:
            data = json.loads((directory / MANIFEST).read_bytes())  # Unlike msgspec, json allows any file name.
            return cls(directory, msgspec.convert(data, Manifest), digest_of(json.dumps(data).encode()))
        except (OSError, ValueError, RecursionError, msgspec.ValidationError) as error:
            raise _unusable(directory, error) from error

    @classmethod
    def write(cls, run: Path, manifest: Manifest, objects: Path) -> Self:
        """Create the bundle of a run directory. It shares its contents with the directory `objects`."""
        text = json.dumps(msgspec.to_builtins(manifest))
        with tempfile.TemporaryDirectory(dir=run) as scratch:
            new = Path(scratch, DIRECTORY)
            (new / OBJECTS).mkdir(parents=True)
            for content in {entry.content for entry in manifest.entries if entry.is_stored}:
                link_or_copy(objects / content, new / OBJECTS / content)
            (new / MANIFEST).write_text(text)
            (new / CONTENTS).write_bytes(os.fsencode(_listing(manifest)))
            return cls(new.rename(run / DIRECTORY), manifest, digest_of(text.encode()))

    @property
    def withheld(self) -> list[Entry]:
        return [entry for entry in self.manifest.entries if entry.kind == "withheld"]

    @property
    def from_host(self) -> list[Entry]:
        """The withheld files that are not in the user's private state."""
        return [entry for entry in self.withheld if private_state.find(entry.keyed_digest) is None]

    def missing_files(self) -> list[str]:
        return [entry.path for entry in self.withheld if _source_of(entry) is None]

    def summary(self) -> str:
        stored = sum(entry.is_stored for entry in self.manifest.entries)
        size = sum(path.stat().st_size for path in (self.directory / OBJECTS).iterdir())
        text = f"packed {stored:,} files ({size / 1e6:.0f} MB), listed in {self.directory / CONTENTS}"
        needed = [entry.path for entry in self.withheld] + [f"${name}" for name in self.manifest.variables]
        if needed:
            text += f"; another host also needs {', '.join(needed)}, which may be secret"
        return text + (f" ({INCLUDE}=PATH packs a file)" if self.withheld else "")

    def key_warning(self) -> str:
        """Return a sentence that names the packed files with private keys, or "" if there are none."""
        paths = ", ".join(entry.path for entry in self.manifest.entries if entry.has_key)
        return paths and f"the bundle includes the private keys in {paths}; share the run only if they are not secret"

    def require_matching_cpu(self) -> None:
        """Raise CannotRunHere if programs would behave differently on this host's CPU."""
        if self.manifest.machine != platform.machine():
            raise CannotRunHere(
                f"this run was recorded on {self.manifest.machine}, and its programs cannot run on this "
                f"{platform.machine()} host; --no-bundle runs the same trial with this host's programs"
            )
        if self.manifest.page_size != (page_size := os.sysconf("SC_PAGE_SIZE")):
            raise CannotRunHere(
                f"this host has pages of {page_size >> 10} KiB and the recording one had "
                f"{self.manifest.page_size >> 10} KiB, so no replay can agree"
            )
        if different := sorted(set(self.manifest.cpu_features) ^ set(cpu_features())):
            raise CannotRunHere(
                f"this CPU and the recording one differ in {', '.join(different)}, so no replay can agree"
            )

    def mounts(self) -> dict[str, Path]:
        """Return the engine's mounts. Raises ValueError."""
        root = self.unpacked()
        return {path: root / source[1:] for path, source in self.manifest.mounts.items()}

    def file(self, path: str) -> Path | None:
        """Return the unpacked file that the run found at a path, if its content is known."""
        root = self.unpacked()
        found = list(lookup(path, str(root)))[-1]
        entry = next((entry for entry in self.manifest.entries if entry.path == found), None)
        return root / found[1:] if entry and (entry.is_stored or _source_of(entry)) else None

    def unpacked(self) -> Path:
        """Return the directory that stands for "/", and fill it first if necessary. Raises ValueError."""
        try:
            root = self._place_to_unpack()
            if not root.exists():
                self._unpack(root)
            os.utime(root)
        except (OSError, ValueError, OverflowError) as error:
            raise _unusable(self.directory, error) from error
        return root

    def _place_to_unpack(self) -> Path:
        """Withheld files must not be in the cache, which CI jobs upload. Those of the host may appear or change."""
        if not self.withheld:
            return cache_directory().absolute() / "exact" / "unpacked" / self.digest[:32]
        versions = [
            (entry.path, _is_on_host(entry) and Path(entry.path).stat().st_ctime_ns) for entry in self.from_host
        ]
        return private_state.directory("unpacked") / digest_of(ascii((self.digest, versions)).encode())[:32]

    def _unpack(self, root: Path) -> None:
        root.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        _remove_unused(root.parent)
        with tempfile.TemporaryDirectory(dir=root.parent) as scratch:
            new = Path(scratch, "root")
            self._extract(self.manifest.entries, new)
            try:
                new.rename(root)
            except OSError:
                if not root.exists():  # Otherwise a concurrent replay was first.
                    raise

    def write_sysroot(self, root: Path) -> None:
        """Create a directory with the programs and libraries for a debugger. Its symbolic links stay inside it."""
        unpacked = self.unpacked()
        for entry in self.manifest.entries:
            source, path = unpacked / entry.path[1:], root / entry.path[1:]
            if entry.kind == "symlink" and entry.target:
                parent = posixpath.dirname(entry.path)
                path.parent.mkdir(parents=True, exist_ok=True)
                path.symlink_to(posixpath.relpath(posixpath.join(parent, entry.target), parent))
            elif (entry.is_stored or entry.kind == "hardlink") and _is_elf(source):
                path.parent.mkdir(parents=True, exist_ok=True)
                link_or_copy(source, path)

    def _extract(self, entries: Sequence[Entry], root: Path) -> None:
        root.mkdir()
        for entry in entries:
            path = root / entry.path[1:]
            if entry.kind == "directory":
                path.mkdir()
                path.chmod(entry.mode | 0o700)
            elif entry.kind == "symlink":
                path.symlink_to(entry.target or "unused")
            elif entry.kind == "hardlink":
                path.hardlink_to(root / entry.target[1:])
            else:
                self._extract_file(entry, path)

    def _extract_file(self, entry: Entry, path: Path) -> None:
        with path.open("xb") as file:
            if entry.is_stored:
                file.write(read_object(self.directory / OBJECTS / entry.content, entry.size))
            elif source := _source_of(entry):
                file.write(source.read_bytes())
            else:
                file.truncate(entry.size)
        path.chmod(entry.mode)
        os.utime(path, ns=(entry.modified_ns, entry.modified_ns))


def _source_of(entry: Entry) -> Path | None:
    """Return the file that supplies the content of a withheld entry, if there is one."""
    if entry.kind != "withheld":
        return None
    return private_state.find(entry.keyed_digest) or (Path(entry.path) if _is_on_host(entry) else None)


def _is_on_host(entry: Entry) -> bool:
    """Return whether this host has a file at the same path, and with the same digest if the entry has one."""
    path = Path(entry.path)
    try:
        is_readable = path.is_file() and os.access(path, os.R_OK)
        return is_readable and (not entry.content or entry.content == digest_of(path.read_bytes()))
    except OSError:
        return False


def _is_elf(path: Path) -> bool:
    if not os.access(path, os.R_OK):
        return False
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"


def _listing(manifest: Manifest) -> str:
    lines = [f"{'private key':>12}  {entry.path}\n" for entry in manifest.entries if entry.has_key]
    lines += [f"{'withheld':>12}  ${name}\n" for name in manifest.variables]
    lines += [f"{'withheld':>12}  {entry.path}\n" for entry in manifest.entries if entry.kind == "withheld"]
    lines += [f"{entry.size:12}  {entry.path}\n" for entry in manifest.entries if entry.is_stored]
    return "".join(lines)


def _unusable(directory: Path, error: Exception) -> ValueError:
    return ValueError(f"cannot use the bundle {directory}: {error}; --no-bundle uses this host's files instead")


def _remove_unused(unpacked: Path) -> None:
    with suppress(FileNotFoundError):  # A concurrent replay is doing the same.
        by_use = sorted((root.stat().st_mtime, root) for root in unpacked.iterdir())
        for used, root in by_use[:-UNPACKED_KEPT]:
            if used < time.time() - IN_USE_S:
                shutil.rmtree(root.rename(root.with_suffix(".removed")), ignore_errors=True)
