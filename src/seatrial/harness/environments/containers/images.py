"""Fetches images with skopeo, and keeps them unpacked in the cache under their digests.

Invariant: a tag is resolved once in each process, so a rebuilt image is never mistaken for its predecessor, and all
nodes of a run have the same image. A directory under a digest's name is complete.
"""

from __future__ import annotations

import hashlib
import json
import platform
import re
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path
from typing import Final

import msgspec

from seatrial.harness.drivers.packages.installer import announce, packages_directory
from seatrial.harness.drivers.packages.package_managers import run_to_end
from seatrial.harness.environments.containers.layers import BadImage, RootFileSystem
from seatrial.harness.environments.containers.paths import resolve_in

ARCHIVES: Final = ("docker-archive:", "oci-archive:", "oci:", "dir:")  # The transports that start with a path.
TRANSPORTS: Final = ("docker://", "docker-daemon:", "containers-storage:", *ARCHIVES)
LOOPBACK: Final = re.compile(r"docker://(localhost|127(\.\d{1,3}){3})(:\d+)?/")
REMOTE: Final = re.compile(r"(?P<name>docker://.*?)(:[\w.-]+)?(@(?P<digest>sha256:[0-9a-f]{64}))?")
ARCHIVE_SUFFIXES: Final = (".tar", ".tar.gz", ".tgz", ".tar.zst", ".tar.xz", ".tar.bz2")
# The architectures whose programs a machine runs, its own first.
ARCHITECTURES: Final = {"x86_64": ("amd64", "386"), "aarch64": ("arm64", "arm")}
FORMAT: Final = 2  # The version of an unpacked image's directory.
RESOLVE_S, PULL_S = 120, 3600


class HealthCheck(msgspec.Struct, frozen=True, rename="pascal"):
    test: tuple[str, ...] | None = None
    timeout: int = 0  # in nanoseconds


class Configuration(msgspec.Struct, frozen=True, rename="pascal"):
    """The defaults for running an image, under the names of the OCI image specification."""

    user: str | None = None
    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    env: tuple[str, ...] | None = None
    volumes: dict[str, object] | None = None
    working_dir: str | None = None
    stop_signal: str | None = None
    exposed_ports: dict[str, object] | None = None
    healthcheck: HealthCheck | None = None


class Image(msgspec.Struct, frozen=True):
    """An unpacked image. `owners` has the user and group of each file that does not belong to root."""

    digest: str
    configuration: Configuration
    owners: dict[str, tuple[int, int]]

    @property
    def root(self) -> Path:
        return _directory(self.digest) / "root"

    def resolve(self, name: str) -> str:
        """Return a path in the image without symbolic links."""
        return resolve_in(str(self.root), name)

    def file(self, name: str) -> Path:
        """Return where a file of the image is on the host."""
        return self.root / self.resolve(name).lstrip("/")


def unavailable() -> str | None:
    return None if shutil.which("skopeo") else "container images require skopeo: apt-get install skopeo"


def source_of(reference: str, beside: Path) -> str:
    """Return skopeo's name for an image. A path in the reference is relative to the directory `beside`."""
    if reference.endswith(ARCHIVE_SUFFIXES) and not reference.startswith(TRANSPORTS):
        reference = f"docker-archive:{reference}"
    if reference.startswith(ARCHIVES):
        transport, _, rest = reference.partition(":")
        return f"{transport}:{beside.absolute() / Path(rest).expanduser()}"
    return reference if reference.startswith(TRANSPORTS) else f"docker://{reference}"


def _directory(digest: str) -> Path:
    return packages_directory() / "images" / f"{digest.replace(':', '-')}.{FORMAT}"


@cache
def fetch(source: str) -> Image:
    """Return an image, after pulling it unless the cache has it. This may take minutes. Raises BadImage."""
    # Like Docker, accept plain HTTP only from a registry on this host.
    verify = ["tls-verify=false"] if LOOPBACK.match(source) else []
    remote = REMOTE.fullmatch(source)
    if not (digest := remote and remote["digest"]):
        manifest = _skopeo(source, RESOLVE_S, "inspect", "--raw", *(f"--{one}" for one in verify), source)
        digest = f"sha256:{hashlib.sha256(manifest.encode()).hexdigest()}"
    directory = _directory(digest)
    if not directory.exists():
        announce(f"fetching the image {source}")
        exact = f"{remote['name']}@{digest}" if remote else source
        directory.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="partial-", dir=directory.parent) as temporary:
            blobs, unpacked = Path(temporary, "blobs"), Path(temporary, "image")
            _skopeo(source, PULL_S, "copy", "--quiet", *(f"--src-{one}" for one in verify), exact, f"dir:{blobs}")
            try:
                _unpack(digest, blobs, unpacked)
                unpacked.rename(directory)
            except (OSError, ValueError, KeyError, TypeError) as error:
                if not directory.exists():  # Otherwise another process was faster.
                    raise BadImage(f"the image {source} cannot be unpacked: {error}") from error
    return msgspec.json.decode((directory / "image.json").read_bytes(), type=Image)


def _unpack(digest: str, blobs: Path, directory: Path) -> None:
    def blob(descriptor: dict[str, str]) -> Path:
        return blobs / Path(descriptor["digest"].partition(":")[2]).name

    manifest = json.loads((blobs / "manifest.json").read_bytes())
    described = json.loads(blob(manifest["config"]).read_bytes())
    _require_platform(described.get("os") or "linux", described.get("architecture"))
    configuration = described.get("config") or {}
    files = RootFileSystem(directory / "root")
    for layer in manifest["layers"]:
        files.apply(blob(layer))
    image = Image(digest, msgspec.convert(configuration, Configuration), files.owners)
    (directory / "image.json").write_bytes(msgspec.json.encode(image))


def _require_platform(system: str, architecture: str | None) -> None:
    native = ARCHITECTURES.get(platform.machine(), (platform.machine(),))
    if system != "linux" or (architecture and architecture not in native):
        raise BadImage(f"it is for {system}/{architecture}, but this host's architecture is linux/{native[0]}")


def _skopeo(source: str, timeout: float, *arguments: str) -> str:
    try:
        done = run_to_end(["skopeo", *arguments], timeout, progress=announce)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise BadImage(f"the image {source} cannot be fetched: {error}") from error
    if done.returncode:
        reason = done.stderr.strip().rpartition(" msg=")[2].replace('\\"', "").strip('"')
        raise BadImage(f"the image {source} cannot be fetched: {reason[-500:]}")
    return done.stdout
