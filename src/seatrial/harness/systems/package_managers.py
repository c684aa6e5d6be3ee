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
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final
from xml.sax.saxutils import escape

INSTALL_S: Final = 600.0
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


def pip_command() -> list[str] | None:
    """Return a command that installs packages for this interpreter, using pip, uv or Python's bundled pip."""
    pip = ["install", "--quiet", "--disable-pip-version-check"]
    if importlib.util.find_spec("pip") is not None:
        return [sys.executable, "-m", "pip", *pip]
    if uv := shutil.which(os.environ.get("UV") or "uv"):
        return [uv, "pip", "install", "--quiet", "--python", sys.executable]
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


def fetch_debian(names: Sequence[str], place: Path) -> None:
    """Unpack Debian packages and all of their dependencies except the base system."""
    with tempfile.TemporaryDirectory(dir=place) as directory:
        scratch = Path(directory)
        for part in ("archives", "lists"):
            (scratch / part / "partial").mkdir(parents=True)
        (scratch / "status").write_text(_base_system(names))
        (scratch / "apt.conf").write_text(APT_CONFIGURATION.format(scratch=scratch))
        apt = ["apt-get", "-q", "-c", str(scratch / "apt.conf")]
        download, title = ["install", "--download-only", "--yes", "--", *names], f"apt-get install {shlex.join(names)}"
        try:
            _run([*apt, *download], title)
        except CannotInstall:  # Container images have no package lists, and other hosts may have outdated ones.
            apt += ["-o", f"Dir::State::lists={scratch / 'lists'}"]
            _run([*apt, "update"], "apt-get update")
            _run([*apt, *download], title)
        for archive in sorted((scratch / "archives").glob("*.deb")):
            _run(["dpkg-deb", "--extract", str(archive), str(place)], f"dpkg-deb --extract {archive.name}")
    _relocate_links(place)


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

    Their programs end up in `usr/bin`, like those of unpacked Debian packages.
    """
    program = conda_program() or "micromamba"
    create = ["create", "--yes", "--quiet", "--prefix", str(place / "usr"), "--override-channels", "-c", "conda-forge"]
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
    _run(["mvn", "-q", "-B", *_maven_repository(), *copy], "mvn dependency:copy-dependencies", place)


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
    for name, program in programs.items():
        if Path(name).is_dir():
            _run(["go", "build", "-buildvcs=false", "-o", str(place / program), "."], f"go build {name}", Path(name))
            continue
        if not (place / "go.mod").exists():
            _run(["go", "mod", "init", "zoo"], cwd=place)
        _run(["go", "get", name], cwd=place)
        _run(["go", "build", "-o", program, name.partition("@")[0]], cwd=place)


def run_to_end(
    argv: Sequence[str], timeout_s: float, cwd: Path | None = None, environment: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command, then kill whatever is left of its process group. Raises OSError or TimeoutExpired."""
    with subprocess.Popen(
        argv,
        cwd=cwd,
        env={**os.environ, **(environment or {})},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        errors="replace",
        start_new_session=True,
    ) as process:
        try:
            output, errors = process.communicate(timeout=timeout_s)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    return subprocess.CompletedProcess(argv, process.returncode, output, errors)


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
        done = run_to_end(argv, INSTALL_S, cwd)
    except OSError as error:
        raise CannotInstall(f"cannot run {argv[0]}: {error.strerror}") from error
    except subprocess.TimeoutExpired as error:
        raise CannotInstall(f"`{title}` did not finish within {INSTALL_S:g} s") from error
    if done.returncode != 0:
        raise CannotInstall(f"`{title}` failed: {describe_failure(done)}")
    return done.stdout
