"""Installs the packages of a system into the user's cache, and returns the environment variables to use them.

Invariant: a directory gets its manifest last, after its programs have started, and is not used without one. It is
checked again before each use, and fetched again if it is damaged.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

from seatrial.cache import cache_directory, locked
from seatrial.harness.drivers.packages import package_managers as managers
from seatrial.harness.drivers.packages.package_managers import CannotInstall as CannotInstall
from seatrial.harness.drivers.packages.package_managers import announce as announce
from seatrial.lifetimes.cancellation import run_shielded

MANIFEST: Final = ".seatrial-files.json"  # the size of each file that was installed
PROBE_S: Final = 10.0
ABANDONED_S: Final = 7 * 86_400  # the age at which the files of an unfinished installation are deleted
NOT_LOADED: Final = 127  # the dynamic loader's exit status for a missing library or symbol
PROGRAM_DIRECTORIES: Final = ("usr/bin", "usr/sbin", "bin", "sbin", "usr/lib/*/*/bin")
LIBRARY_DIRECTORIES: Final = ("usr/lib/*-linux-gnu*", "lib/*-linux-gnu*", "usr/lib")

Log = Callable[[str], None]


class Crate(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A Rust package in a `directory`. `versions` replaces the versions of some of its dependencies, by their names."""

    directory: str
    versions: dict[str, str] = {}


class Packages(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The packages that a system requires, by package manager."""

    pip: tuple[str, ...] = ()
    debian: dict[str, str] = {}  # package -> its program; the package is skipped if the program is on the PATH
    # As `debian`, but for conda-forge. A package with a pinned version (name=1.2) is never skipped.
    # A program that `debian` also lists comes from conda-forge only on a host without apt.
    conda: dict[str, str] = {}
    maven: tuple[str, ...] = ()  # group:artifact:version
    go: dict[str, str] = {}  # package@version or a module's directory -> the name of its program
    cargo: dict[str, Crate] = {}  # the name of a program -> the package that builds it


async def interruptibly(prepare: Callable[[], None]) -> None:
    """Call a function that may install packages, in a thread. Cancellation kills the package manager."""
    token = managers.STOP.set(stop := threading.Event())
    task = asyncio.ensure_future(asyncio.to_thread(prepare))
    managers.STOP.reset(token)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        stop.set()
        await run_shielded(asyncio.wait([task]))
        task.exception()  # otherwise asyncio logs that it was never retrieved
        raise


def packages_directory() -> Path:
    return cache_directory() / "zoo"


def unavailable(packages: Packages) -> str | None:
    """Return an error message if a required package manager is missing, or None. This does not use the network."""
    debian, conda = _by_manager(packages)
    wanted = (
        ("pip", "pip or uv", packages.pip, managers.pip_command()),
        ("debian", "apt-get", list(debian), shutil.which("apt-get")),
        ("conda", "micromamba or conda", list(conda), managers.conda_program()),
        ("maven", "mvn", packages.maven, shutil.which("mvn")),
        ("go", "go", list(packages.go), shutil.which("go")),
        *(("cargo", "cargo", _names_of(crate), shutil.which("cargo")) for crate in packages.cargo.values()),
    )
    for manager, program, names, found in wanted:
        if names and not found and _damage(_place(manager, names)) is not None:
            ways = {"debian": debian, "conda": conda}.get(manager, {})
            programs = dict.fromkeys(each for name, each in ways.items() if "=" not in name)
            other = f"; or install {' and '.join(programs)} yourself, on the PATH" if programs else ""
            return f"installing {names[0]} requires {program}, which is not on the PATH{other}"
    return None


def environment(packages: Packages, say: Log) -> dict[str, str]:
    """Install the missing packages, and return the environment variables needed to use them.

    `say` receives progress messages. Raises CannotInstall.
    """
    first: dict[str, list[Path]] = {"PATH": [], "PYTHONPATH": [], "LD_LIBRARY_PATH": [], "CLASSPATH": []}
    last: dict[str, list[Path]] = {}
    if packages.pip:
        place = install_pip(packages.pip, say)
        first["PYTHONPATH"].append(place)
        first["PATH"].append(place / "bin")
    debian, conda = _by_manager(packages)
    if debian:
        fetch = partial(managers.fetch_debian, list(debian), _beside(_place("debian", list(debian)), "downloads"))
        place = _install("debian", list(debian), fetch, say, partial(_check_programs, set(debian.values())))
        # Append to the PATH, so that dependencies do not shadow the host's programs. Prepend if a version is pinned.
        side = first if any("=" in name for name in debian) else last
        side.setdefault("PATH", []).extend(_directories(place, PROGRAM_DIRECTORIES))
        first["LD_LIBRARY_PATH"] += _directories(place, LIBRARY_DIRECTORIES)
    if conda:
        fetch, check = partial(managers.fetch_conda, list(conda)), partial(_check_programs, set(conda.values()))
        first["PATH"].append(_install("conda", list(conda), fetch, say, check) / "usr" / "bin")
    if packages.maven:
        place = _install("maven", packages.maven, partial(managers.fetch_maven, packages.maven), say)
        first["CLASSPATH"].append(place / "*")
    if packages.go:
        first["PATH"].append(_install("go", list(packages.go), partial(managers.fetch_go, packages.go), say))
    for program, crate in packages.cargo.items():
        target = _beside(_place("cargo", _names_of(crate)), "downloads")
        build = partial(managers.build_crate, Path(crate.directory), crate.versions, program, target)
        first["PATH"].append(_install("cargo", _names_of(crate), build, say))
    return {
        name: os.pathsep.join(map(str, filter(None, [*places, os.environ.get(name), *last.get(name, ())])))
        for name, places in first.items()
        if places or name in last
    }


def install_pip(requirements: Sequence[str], say: Log, check: Callable[[Path], None] | None = None) -> Path:
    """Install these Python packages into the cache and return their directory.

    `say` receives progress messages. `check` is called with the directory and raises if the installation is unusable.
    Raises CannotInstall.
    """
    return _install("pip", requirements, partial(managers.fetch_pip, requirements), say, check)


def cached_pip(requirements: Sequence[str]) -> Path | None:
    """Return the directory that holds these Python packages, if they are already cached and intact."""
    place = _place("pip", requirements)
    return place if _damage(place) is None else None


def cached_go(programs: Mapping[str, str]) -> Path | None:
    """Return the directory that holds these Go programs, if they are already built and intact."""
    place = _place("go", list(programs))
    return place if _damage(place) is None else None


def _names_of(crate: Crate) -> list[str]:
    return [crate.directory, *(f"{name}@{version}" for name, version in crate.versions.items())]


def _by_manager(packages: Packages) -> tuple[dict[str, str], dict[str, str]]:
    """Return the packages to install from Debian and from conda-forge. A program that both offer comes from one."""
    debian, conda = _missing(packages.debian), _missing(packages.conda)
    if shutil.which("apt-get") or _damage(_place("debian", list(debian))) is None:
        return debian, {name: one for name, one in conda.items() if "=" in name or one not in debian.values()}
    return {name: one for name, one in debian.items() if "=" in name or one not in conda.values()}, conda


def _missing(programs: Mapping[str, str]) -> dict[str, str]:
    """Return the packages that must be installed, from a mapping of package names to their programs.

    A package is needed if its name specifies a version (`name=1.2`) or if its program is not on the PATH. Programs in
    the active virtual environment are ignored.
    """
    scripts = Path(sys.prefix, "bin") if sys.prefix != sys.base_prefix else None
    path = os.pathsep.join(directory for directory in os.get_exec_path() if Path(directory) != scripts)
    return {name: program for name, program in programs.items() if "=" in name or not shutil.which(program, path=path)}


def _directories(place: Path, patterns: Sequence[str]) -> list[Path]:
    return [directory for pattern in patterns for directory in sorted(place.glob(pattern))]


def _place(manager: str, names: Sequence[str]) -> Path:
    """Return the cache directory of these packages, which may not exist yet."""
    # The interpreter is part of the key, because pip writes its path into the installed scripts.
    interpreter = [sys.version, sys.prefix] if manager == "pip" else []
    # A crate is built from a copy, so installations with the same sources share its slow build.
    labels = [Path(name).name for name in names] if manager == "cargo" else names
    key = sha256(" ".join([*labels, *interpreter]).encode())
    for directory in (Path(name) for name in names if manager == "go" or os.sep in name):
        for file in sorted(filter(Path.is_file, _sources(manager, directory))):
            key.update(file.read_bytes())
    return packages_directory() / f"{manager}-{key.hexdigest()[:16]}"


def _sources(manager: str, directory: Path) -> Iterator[Path]:
    """Return the paths from which a package manager builds the project in a directory."""
    if manager == "cargo":
        return (file for file in directory.rglob("*") if not file.is_relative_to(directory / "target"))
    if manager == "go":
        return directory.rglob("*")
    return directory.glob("*")  # The other managers write their build output into subdirectories.


def _install(
    manager: str,
    names: Sequence[str],
    fetch: Callable[[Path], None],
    say: Log,
    check: Callable[[Path], None] | None = None,
) -> Path:
    place = _place(manager, names)
    if _damage(place, check) is None:
        return place
    say_once = cache(say)

    def on_wait() -> None:
        say_once(f"waiting for another process that is installing {' '.join(names)}")
        managers.pause(0)

    try:
        with locked(_beside(place, "locks"), managers.INSTALL_S, on_wait):
            if (damage := _damage(place, check)) is not None:
                repair = f" again, because the cached copy is damaged: {damage}" if place.exists() else ""
                say(f"installing {' '.join(names)} ({manager}){repair}")
                _sweep(place)
                _fill(place, fetch, check)
    except TimeoutError as error:
        raise CannotInstall(str(error)) from error
    except OSError as error:
        raise CannotInstall(
            f"cannot write to the cache ({error}); set XDG_CACHE_HOME to a writable directory"
        ) from error
    return place


def _beside(place: Path, kind: str) -> Path:
    """Return the path of a cache directory's lock or downloads."""
    return place.parent.with_name(kind) / place.name


def _sweep(place: Path) -> None:
    """Delete what killed or abandoned installations left beside `place`."""
    unfinished = [each for each in place.parent.glob("*-*") if not (each / MANIFEST).exists()]
    for directory in (*unfinished, *_beside(place, "downloads").parent.glob("*")):
        with suppress(FileNotFoundError):  # Another process may sweep at the same time.
            if time.time() - directory.stat().st_mtime > ABANDONED_S:
                shutil.rmtree(directory, ignore_errors=True)


def _fill(place: Path, fetch: Callable[[Path], None], check: Callable[[Path], None] | None) -> None:
    """Install at the final path, which conda writes into its programs. A failure leaves only the downloads."""
    if place.exists():
        (place / MANIFEST).unlink(missing_ok=True)
        shutil.rmtree(place)
    place.mkdir(parents=True)
    try:
        fetch(place)
        if check is not None:
            check(place)
        files = [file for file in place.rglob("*") if file.is_file() and "__pycache__" not in file.parts]
        sizes = {str(file.relative_to(place)): file.lstat().st_size for file in files}
        (place / MANIFEST).write_bytes(msgspec.json.encode(sizes))
    except BaseException:
        shutil.rmtree(place, ignore_errors=True)
        raise
    shutil.rmtree(_beside(place, "downloads"), ignore_errors=True)


def _damage(place: Path, check: Callable[[Path], None] | None = None) -> str | None:
    """Return why the cache directory `place` is damaged, or None if it is intact.

    File sizes are compared with the directory's manifest. `check` is an additional test that raises on failure.
    """
    try:
        for name, size in msgspec.json.decode((place / MANIFEST).read_bytes(), type=dict[str, int]).items():
            if (place / name).lstat().st_size != size:
                return f"{name} has changed"
        if check is not None:
            check(place)
    except (OSError, msgspec.DecodeError, CannotInstall) as error:
        return str(error)
    return None


def _check_programs(programs: Collection[str], place: Path) -> None:
    """Raise CannotInstall unless each program is there and the dynamic loader can start it."""
    path = os.pathsep.join(map(str, _directories(place, PROGRAM_DIRECTORIES)))
    libraries = os.pathsep.join(map(str, _directories(place, LIBRARY_DIRECTORIES)))
    for program in sorted(programs):
        found = shutil.which(program, path=path)
        if found is None:
            raise CannotInstall(f"the packages do not contain an executable program {program}")
        with Path(found).open("rb") as file:
            if file.read(2) == b"#!":  # Debian's wrapper scripts use absolute paths, and may start a service.
                continue
        try:
            done = managers.run_to_end([found, "--version"], PROBE_S, place, {"LD_LIBRARY_PATH": libraries})
        except subprocess.TimeoutExpired:
            continue  # The program started, but does not exit on --version.
        except OSError as error:
            raise CannotInstall(f"{program} does not start: {error.strerror}") from error
        if done.returncode < 0 or done.returncode == NOT_LOADED or "not found (required by" in done.stderr:
            raise CannotInstall(f"{program} does not start: {managers.describe_failure(done)}")
