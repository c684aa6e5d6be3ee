"""Runs pip, apt, conda, Maven and Go so that they fetch packages into one directory, without root."""

from __future__ import annotations

import importlib.util
import os
import pwd
import re
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import IO, Final
from xml.sax.saxutils import escape

INSTALL_S: Final = 3600.0
PROGRESS_S: Final = 5.0  # between the lines that show the progress of a package manager
GO_MIN: Final = (1, 21)  # From this release on, Go fetches the newer toolchain that a module requires.
STOP: Final[ContextVar[threading.Event | None]] = ContextVar("stop", default=None)  # Setting the event interrupts.
POM: Final = """<project><modelVersion>4.0.0</modelVersion>
<groupId>seatrial</groupId><artifactId>zoo</artifactId><version>1</version>
<dependencies>{}</dependencies></project>"""
# Disable the host's apt hooks. Even a private `apt-get update` would run them, and they change files on the host.
APT_CONFIGURATION: Final = """#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
Debug::NoLocking "true";
APT::Install-Recommends "false";
Dir::Cache "{scratch}";
Dir::Cache::archives "{scratch}/archives";
Dir::State::status "{scratch}/status";
Dir::State::extended_states "{scratch}/extended_states";
"""
_COLOUR: Final = re.compile(r"\x1b\[[0-9;]*[A-Za-z]")
_ERROR: Final = re.compile(r"(E:|ERROR:|\[ERROR\]|error:) +\S")
_ADVICE: Final = re.compile(r"To see the full stack trace|Re-run Maven|For more information|\[Help \d+\] http")


class CannotInstall(Exception):
    """A package manager is missing or failed, or the program that it fetched does not start."""


class Interrupted(Exception):
    """The event in `STOP` was set."""


def announce(line: str) -> None:
    """Report progress on standard error."""
    print(line, file=sys.stderr, flush=True)


def pip_command() -> list[str] | None:
    """Return a command that installs packages for this interpreter, using pip, uv or Python's bundled pip."""
    pip = ["install", "--no-user", "--disable-pip-version-check", "--progress-bar=off"]
    if importlib.util.find_spec("pip") is not None:
        return [sys.executable, "-m", "pip", *pip]
    if uv := shutil.which(os.environ.get("UV") or "uv"):
        return [uv, "pip", "install", "--python", sys.executable]
    bundled = Path(
        sysconfig.get_config_var("WHEEL_PKG_DIR") or Path(sysconfig.get_path("stdlib"), "ensurepip/_bundled")
    )
    for wheel in bundled.glob("pip-*.whl"):
        return [sys.executable, str(wheel / "pip"), *pip]
    return None


def fetch_pip(requirements: Sequence[str], place: Path) -> None:
    command = pip_command()
    if command is None:
        raise CannotInstall(f"installing {' '.join(requirements)} requires pip or uv, and neither was found")
    _run([*command, "--target", str(place), *requirements], f"pip install {shlex.join(requirements)}")


def fetch_debian(names: Sequence[str], downloads: Path, place: Path) -> None:
    """Unpack Debian packages and all of their dependencies except the base system.

    apt keeps its files in `downloads`, and resumes what an interrupted call left there.
    """
    is_resumed = downloads.exists()
    for part in ("archives", "lists"):
        (downloads / part / "partial").mkdir(parents=True, exist_ok=True)
    (downloads / "status").write_text(_base_system(names))
    (downloads / "apt.conf").write_text(APT_CONFIGURATION.format(scratch=downloads))
    apt = ["-q", "-c", str(downloads / "apt.conf")]
    try:
        _download(apt, names)
    except CannotInstall:  # Container images have no package lists, and other hosts may have outdated ones.
        apt += ["-o", f"Dir::State::lists={downloads / 'lists'}"]
        _run(["apt-get", *apt, "update"], "apt-get update")
        _download(apt, names)
    if is_resumed:  # Delete the archives that newer versions have replaced since.
        _run(["apt-get", *apt, "autoclean"], "apt-get autoclean")
    for archive in sorted((downloads / "archives").glob("*.deb")):
        _run(["dpkg-deb", "--extract", str(archive), str(place)], f"dpkg-deb --extract {archive.name}")
    _relocate_links(place)


def _download(apt: Sequence[str], names: Sequence[str]) -> None:
    """Download the packages. A version in a name pins every package that is built from the same source."""
    pins = []
    for name, _, version in (name.partition("=") for name in names if "=" in name):
        table = _run(["apt-cache", *apt, "madison", "--", name], f"apt-cache madison {name}")
        offered = list(dict.fromkeys(row.split("|")[1].strip() for row in table.splitlines() if "|" in row))
        # Accept the upstream version, such as 10.11.6 for 1:10.11.6-0+deb12u1.
        upstream = re.compile(rf"(\d+:)?{re.escape(version)}($|[-+.~])")
        if (exact := next(filter(upstream.match, offered), None)) is None:
            raise CannotInstall(f"apt has no version {version} of {name}; it offers {', '.join(offered) or 'none'}")
        record = _run(["apt-cache", *apt, "show", "--", f"{name}={exact}"], f"apt-cache show {name}")
        source = re.search(r"^Source: (\S+)", record, re.MULTILINE)
        pins.append(f"Package: {name} src:{source[1] if source else name}\nPin: version {exact}\nPin-Priority: 1001\n")
    with tempfile.NamedTemporaryFile("w", suffix=".pref") as preferences:
        print(*pins, sep="\n", file=preferences, flush=True)
        pinned = ["-o", f"Dir::Etc::Preferences={preferences.name}"] if pins else []
        install = ["install", "--download-only", "--yes", "--", *(name.partition("=")[0] for name in names)]
        _run(["apt-get", *apt, *pinned, *install], f"apt-get install {shlex.join(names)}")


def _base_system(wanted: Sequence[str]) -> str:
    """Return the text of a dpkg status file that lists only the host's priority "required" packages and its C library.

    Given this file, apt downloads every other dependency, even one that is already installed. That is necessary because
    packages refer to each other's files by relative symbolic links. The C library has to be the host's, since it must
    match the dynamic loader.
    """
    fields = ("Package", "Status", "Version", "Architecture", "Multi-Arch", "Provides")
    columns = "\t".join(f"${{{field}}}" for field in ("Priority", "source:Package", *fields))
    stanzas = []
    for line in _run(["dpkg-query", "--show", "--showformat", f"{columns}\n"], "dpkg-query").splitlines():
        priority, source, *values = line.split("\t")
        if (priority == "required" or source == "glibc") and values[0] not in wanted:
            stanzas.append("".join(f"{field}: {value}\n" for field, value in zip(fields, values, strict=True) if value))
    return "\n".join(stanzas)


def _relocate_links(root: Path) -> None:
    """Point each absolute symbolic link at the unpacked copy of its target, if there is one."""
    for link in filter(Path.is_symlink, list(root.rglob("*"))):
        target = link.readlink()
        if target.is_absolute() and os.path.lexists(inside := root / target.relative_to("/")):
            link.unlink()
            link.symlink_to(os.path.relpath(inside, link.parent))


def conda_program() -> str | None:
    return next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)


def fetch_conda(names: Sequence[str], place: Path) -> None:
    """Install these packages from conda-forge into a new environment at `place / "usr"`.

    Their programs end up in `usr/bin`, like those of unpacked Debian packages. They contain this path, so the directory
    cannot be moved.
    """
    program = conda_program() or "micromamba"
    create = ["create", "--yes", "--prefix", str(place / "usr"), "--override-channels", "-c", "conda-forge"]
    _run([program, *create, *names], f"{Path(program).name} create {shlex.join(names)}")


def fetch_maven(coordinates: Sequence[str], place: Path) -> None:
    dependencies = ""
    for coordinate in coordinates:
        if len(parts := coordinate.split(":")) != 3:
            raise CannotInstall(f"{coordinate!r} is not a Maven coordinate; write group:artifact:version")
        group, artifact, version = map(escape, parts)
        dependencies += f"<dependency><groupId>{group}</groupId><artifactId>{artifact}</artifactId>"
        dependencies += f"<version>{version}</version></dependency>"
    (place / "pom.xml").write_text(POM.format(dependencies))
    copy = ["dependency:copy-dependencies", "-DincludeScope=runtime", "-DoutputDirectory=."]
    _run(["mvn", "-B", *_maven_repository(), *copy], "mvn dependency:copy-dependencies", place)


def _maven_repository() -> list[str]:
    """Return the arguments that move Maven's local repository to $HOME if its default place is not writable.

    Java takes the home directory from the user database, which has none for `nobody` or a container's arbitrary user.
    """
    with suppress(KeyError):
        if os.access(pwd.getpwuid(os.getuid()).pw_dir, os.W_OK):
            return []
    return [f"-Dmaven.repo.local={Path.home() / '.m2' / 'repository'}"]


def fetch_go(programs: Mapping[str, str], place: Path) -> None:
    """Build Go programs into the directory `place`.

    `programs` maps a Go package or a local module directory to the name of its executable. This uses `go build`,
    because `go install` rejects a module that has a `replace` directive.
    """
    found = re.search(r"go(\d+)\.(\d+)", _run(["go", "version"], cwd=place))
    if found and (int(found[1]), int(found[2])) < GO_MIN:
        raise CannotInstall(f"the build requires Go 1.{GO_MIN[1]} or later, but the PATH has {found[0]}")
    for name, program in programs.items():
        if Path(name).is_dir():
            _run(
                ["go", "build", "-v", "-buildvcs=false", "-o", str(place / program), "."],
                f"go build {name}",
                Path(name),
            )
            continue
        if not (place / "go.mod").exists():
            _run(["go", "mod", "init", "zoo"], cwd=place)
        _run(["go", "get", name], cwd=place)
        _run(["go", "build", "-v", "-o", program, name.partition("@")[0]], cwd=place)


def build_crate(source: Path, versions: Mapping[str, str], program: str, work: Path, place: Path) -> None:
    """Build a Rust program with its symbols into the directory `place`.

    `versions` replaces the versions of dependencies. The build uses a copy of `source` in `work`, where it can resume.
    """
    shutil.copytree(source, work, ignore=shutil.ignore_patterns("target"), dirs_exist_ok=True)
    for name, version in versions.items():
        _run(["cargo", "add", f"{name}@={version}"], cwd=work)
    target = work / os.environ.get("CARGO_TARGET_DIR", "target")
    # Use the dev profile for its debug assertions, but optimize it a little, or each trial is several times slower.
    optimized = ["--config", "profile.dev.opt-level=1"]
    _run(["cargo", "build", *optimized, "--bin", program, "--target-dir", str(target)], f"cargo build {source}", work)
    shutil.copy(target / "debug" / program, place)


def run_to_end(
    argv: Sequence[str],
    timeout_s: float,
    cwd: Path | None = None,
    environment: Mapping[str, str] | None = None,
    *,
    progress: Callable[[str], None] | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run a command, then kill whatever is left of its process group. Raises OSError, TimeoutExpired or Interrupted.

    `progress` regularly receives the elapsed time and the command's latest output.
    """
    began, reports = time.monotonic(), 0
    with (
        tempfile.TemporaryFile() as output,
        tempfile.TemporaryFile() as errors,
        subprocess.Popen(
            argv,
            cwd=cwd,
            env={**os.environ, **(environment or {})},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=errors,
            start_new_session=True,
        ) as process,
    ):
        try:
            while process.poll() is None:
                if (elapsed := time.monotonic() - began) > timeout_s:
                    raise subprocess.TimeoutExpired(argv, timeout_s)
                if progress is not None and elapsed // PROGRESS_S > reports:
                    reports = int(elapsed // PROGRESS_S)
                    latest = _COLOUR.sub("", _text(output) or _text(errors)).strip().splitlines() or [
                        Path(argv[0]).name
                    ]
                    progress(f"  {elapsed:.0f} s: {''.join(filter(str.isprintable, latest[-1].strip()))[:100]}")
                pause(min(0.1, 0.002 + elapsed / 10))
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        return subprocess.CompletedProcess(argv, process.returncode, _text(output), _text(errors))


def pause(seconds: float) -> None:
    """Sleep, unless the installation is interrupted. Raises Interrupted."""
    if (STOP.get() or threading.Event()).wait(seconds):
        raise Interrupted


def _text(file: IO[bytes]) -> str:
    """Return a file's content without moving its offset, at which a running command writes."""
    return os.pread(file.fileno(), os.fstat(file.fileno()).st_size, 0).decode(errors="replace")


def describe_failure(done: subprocess.CompletedProcess[str]) -> str:
    """Return the lines of a command's output that name the error, or else its last lines."""
    streams = [_COLOUR.sub("", stream).strip() for stream in (done.stdout, done.stderr)]
    lines = "\n".join(streams).splitlines()
    errors = [line for line in lines if _ERROR.match(line) and not _ADVICE.search(line)]
    chosen = errors[:3] or (streams[1] or streams[0]).splitlines()[-4:]
    return " ".join(" ".join(chosen).split()) or f"exit status {done.returncode}, no output"


def _run(argv: Sequence[str], title: str = "", cwd: Path | None = None) -> str:
    """Return the command's output. `title` is a short form of the command for error messages."""
    title = title or shlex.join(argv)
    try:
        done = run_to_end(argv, INSTALL_S, cwd, progress=announce)
    except OSError as error:
        raise CannotInstall(f"cannot run {argv[0]}: {error.strerror}") from error
    except subprocess.TimeoutExpired as error:
        raise CannotInstall(f"`{title}` did not finish within {INSTALL_S:g} s; run again to resume") from error
    if done.returncode != 0:
        raise CannotInstall(f"`{title}` failed: {describe_failure(done)}")
    return done.stdout
