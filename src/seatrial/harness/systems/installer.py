"""Installs systems by the names of package managers into the cache, beside what the machine has.

Rule: nothing of the machine is changed, and a directory under its last name is complete.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec

INSTALL_S: Final = 600.0
POM: Final = """<project><modelVersion>4.0.0</modelVersion>
<groupId>seatrial</groupId><artifactId>zoo</artifactId><version>1</version>
<dependencies>{}</dependencies></project>"""


class CannotInstall(Exception):
    """A package manager is missing or failed; the message says what it said."""


class Packages(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What a system takes.  `debian`: package and the program that it is for, which may be on PATH already."""

    pip: tuple[str, ...] = ()
    debian: dict[str, str] = {}
    maven: tuple[str, ...] = ()  # group:artifact:version
    go: dict[str, str] = {}  # package@version or a module's directory, and what its program is called


def unavailable(packages: Packages) -> str | None:
    """Which package manager is missing for what is not there yet; None where all can be had.  Without the network."""
    wanted = {
        "apt-get": ("debian", _missing(packages)),
        "mvn": ("maven", packages.maven),
        "go": ("go", tuple(packages.go)),
    }
    for program, (manager, names) in wanted.items():
        if names and not _place(manager, names).is_dir() and shutil.which(program) is None:
            return f"{program} is not here, which is needed to install {' '.join(names)}"
    return None


def environment(packages: Packages, say: Callable[[str], None]) -> dict[str, str]:
    """Install what is not there; the environment in which it is found.  Raises CannotInstall."""
    found: dict[str, list[str]] = {"PATH": [], "PYTHONPATH": [], "LD_LIBRARY_PATH": [], "CLASSPATH": []}
    if packages.pip:
        place = _installed("pip", packages.pip, _pip, say)
        found["PYTHONPATH"].append(str(place))
        found["PATH"].append(str(place / "bin"))
    if missing := _missing(packages):
        place = _installed("debian", missing, _debian, say)
        found["PATH"] += [str(place / "usr" / "bin"), str(place / "usr" / "sbin")]
        found["LD_LIBRARY_PATH"] += map(str, (place / "usr" / "lib").glob("*-linux-gnu*"))
    if packages.maven:
        found["CLASSPATH"].append(f"{_installed('maven', packages.maven, _maven, say)}/*")
    if packages.go:
        found["PATH"].append(str(_installed("go", list(packages.go), partial(_go, packages.go), say)))
    return {
        name: os.pathsep.join([*places, *filter(None, [os.environ.get(name)])])
        for name, places in found.items()
        if places
    }


def _missing(packages: Packages) -> list[str]:
    """Debian's, whose programs are not on PATH."""
    return [package for package, program in packages.debian.items() if shutil.which(program) is None]


def _place(manager: str, names: Sequence[str]) -> Path:
    """Where these are in the cache, or will be."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "seatrial" / "zoo"
    key = sha256(" ".join([*names, sys.version]).encode())
    for directory in filter(Path.is_dir, map(Path, names)):
        for file in sorted(directory.iterdir()):
            key.update(file.read_bytes())
    return cache / f"{manager}-{key.hexdigest()[:16]}"


def _installed(
    manager: str, names: Sequence[str], install: Callable[[Sequence[str], Path], None], say: Callable[[str], None]
) -> Path:
    place = _place(manager, names)
    if not place.is_dir():
        say(f"installing {' '.join(names)} ({manager})")
        partial = place.with_name(f"{place.name}.{os.getpid()}")
        partial.mkdir(parents=True)
        try:
            install(names, partial)
            if not place.is_dir():  # another one was faster
                partial.rename(place)
        finally:
            shutil.rmtree(partial, ignore_errors=True)
    return place


def _pip(names: Sequence[str], place: Path) -> None:
    _run(
        [
            sys.executable,
            "-m",
            "pip",
            "install",
            "--quiet",
            "--disable-pip-version-check",
            "--target",
            str(place),
            *names,
        ]
    )


def _debian(names: Sequence[str], place: Path) -> None:
    _run(["apt-get", "download", *names], place)
    for package in place.glob("*.deb"):
        _run(["dpkg", "-x", package.name, "."], place)
        package.unlink()


def _maven(names: Sequence[str], place: Path) -> None:
    keys = ("groupId", "artifactId", "version")
    each = [zip(keys, name.split(":"), strict=True) for name in names]
    wanted = ["".join(f"<{key}>{value}</{key}>" for key, value in name) for name in each]
    (place / "pom.xml").write_text(POM.format("".join(f"<dependency>{one}</dependency>" for one in wanted)))
    copy = "dependency:copy-dependencies"
    _run(["mvn", "-q", "-B", copy, "-DincludeScope=runtime", "-DoutputDirectory=."], place)


def _go(programs: Mapping[str, str], names: Sequence[str], place: Path) -> None:
    """Not `go install`, which refuses a module that replaces another."""
    for directory in filter(Path.is_dir, map(Path, names)):
        _run(["go", "build", "-o", str(place / programs[str(directory)]), "."], directory)
    if not (others := [name for name in names if not Path(name).is_dir()]):
        return
    _run(["go", "mod", "init", "zoo"], place)
    for name in others:
        _run(["go", "get", name], place)
        _run(["go", "build", "-o", programs[name], name.partition("@")[0]], place)


def _run(argv: Sequence[str], cwd: Path | None = None) -> None:
    try:
        done = subprocess.run(argv, cwd=cwd, capture_output=True, text=True, timeout=INSTALL_S)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CannotInstall(f"{argv[0]}: {error}") from error
    if done.returncode != 0:
        said = (done.stderr.strip() or done.stdout.strip() or "no message").splitlines()
        raise CannotInstall(f"`{' '.join(argv)}` failed: {said[-1]}")
