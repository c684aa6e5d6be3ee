"""Prepares a container's files on the host, and builds the commands that create and join it.

Invariant: the volumes lie in the node's data directory, so that disk faults and `wipe` affect them. The container's
other changes are in an overlay beside that directory, and last until the data directory is emptied.
"""

from __future__ import annotations

import json
import shutil
import signal
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import quote

from seatrial.harness.cluster.driver import Container
from seatrial.harness.containers import enter
from seatrial.harness.containers.images import Image, fetch
from seatrial.harness.containers.layers import BadImage
from seatrial.harness.containers.paths import MOUNTS

STATE: Final = Path(MOUNTS).parent.name  # The directory of the overlay, beside the data directory.
SPEC: Final = "spec.json"
VOLUMES: Final = "volumes"
DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def volume_of(directory: Path, target: str) -> Path:
    """Return where the volume that is mounted at `target` lies in a data directory."""
    return directory / VOLUMES / quote(target.strip("/").replace("_", "__"), safe="/").replace("/", "_")


def create_command(
    container: Container,
    command: Sequence[str],
    environment: Mapping[str, str],
    directory: Path,
    *,
    hosts: Mapping[str, str],
    shared: Iterable[Path] = (),
) -> list[str]:
    """Write the container's files, and return the command that runs it. Raises BadImage or OSError.

    Args:
        command: Replaces the image's default command, unless it is empty.
        directory: The data directory. The container sees it at the same path, like the directories in `shared`.
        hosts: The address of each name that must resolve.
    """
    image, state = fetch(container.image), directory.with_name(STATE)
    defaults = image.configuration
    if container.entrypoint is None:
        argv = [*(defaults.entrypoint or ()), *(command or defaults.cmd or ())]
    else:
        argv = [*container.entrypoint, *command]
    if not argv:
        raise BadImage(f"the image {container.image} has no default command; give one")
    if not (directory / VOLUMES).exists() and state.exists():
        shutil.rmtree(state)
    for path in (state / "changes", state / "work", state / "root", directory / VOLUMES):
        path.mkdir(parents=True, exist_ok=True)
    (state / "running").unlink(missing_ok=True)
    mounts = _mounts(container, image, directory)
    mounts |= {image.resolve(str(one)): (one, False) for one in (directory, *shared)}
    # Only the writable mounts can be part of a data directory.
    writable = {target: str(source.resolve()) for target, (source, read_only) in mounts.items() if not read_only}
    (directory.parent / MOUNTS).write_text(json.dumps(writable))
    lines = [f"{address} {name}\n" for name, address in {"localhost": "127.0.0.1", **hosts}.items()]
    for name, text in {"hosts": "".join(lines), "hostname": f"{container.hostname}\n"}.items():
        (state / name).write_text(text)
        mounts[f"/etc/{name}"] = (state / name, False)
    user, group, home = _account(container, image)
    variables = {"PATH": DEFAULT_PATH, "HOME": home, "HOSTNAME": container.hostname}
    spec = {
        "image": str(image.root),
        "state": str(state),
        "hostname": container.hostname,
        "user": user,
        "group": group,
        "argv": argv,
        "directory": container.working_dir or defaults.working_dir or "/",
        "environment": variables | dict(one.partition("=")[::2] for one in defaults.env or ()) | dict(environment),
        "mounts": [(target, str(source.resolve()), flag) for target, (source, flag) in sorted(mounts.items())],
    }
    (state / SPEC).write_text(json.dumps(spec))
    return join_command(directory, ())


def join_command(directory: Path, command: Sequence[str]) -> list[str]:
    """Return a command that runs `command` in the running container with this data directory."""
    return [sys.executable, "-I", "-S", enter.__file__, str(directory.with_name(STATE) / SPEC), *command]


def incarnation_of(directory: Path) -> str | None:
    """Return a text that identifies the latest start of the container with this data directory, once it exists."""
    file = directory.with_name(STATE) / "running"
    return file.read_text() if file.exists() else None


def stop_signal(container: Container) -> signal.Signals:
    """Return the signal that stops a container gracefully. Raises BadImage."""
    name = (container.stop_signal or fetch(container.image).configuration.stop_signal or "TERM").upper()
    try:
        return signal.Signals(int(name)) if name.isdecimal() else signal.Signals["SIG" + name.removeprefix("SIG")]
    except (KeyError, ValueError):
        raise BadImage(f"the stop signal {name} of {container.image} is not supported") from None


def _mounts(container: Container, image: Image, directory: Path) -> dict[str, tuple[Path, bool]]:
    """Return the source of each mount point, and whether it is read-only. A new volume gets the image's files."""
    mounts = {image.resolve(target): (Path(source), True) for target, source in container.read_only.items()}
    mounts |= {image.resolve(target): (Path(source), False) for target, source in container.shared.items()}
    for source, _ in mounts.values():
        if not source.exists():
            source.mkdir(parents=True)
    for name in (*container.data, *(image.configuration.volumes or ())):
        if (target := image.resolve(name)) == "/":
            raise BadImage(f"{name} is the root directory, and cannot be a volume")
        if target not in mounts:
            mounts[target] = (source := volume_of(directory, name), False)
            if not source.exists() and image.file(target).is_dir():
                shutil.copytree(image.file(target), source, symlinks=True)
            source.mkdir(exist_ok=True)
    return mounts


def _account(container: Container, image: Image) -> tuple[int, int, str]:
    """Return the user ID, the group ID and the home directory with which the container runs.

    Only one user can be mapped, so an entrypoint cannot switch from root to the service's user. If the image starts as
    root and another user owns one of its volumes, the container starts as that user instead.
    """
    user, _, group = (container.user or image.configuration.user or "0").partition(":")
    volumes = [image.resolve(name) for name in (*container.data, *(image.configuration.volumes or ()))]
    owner = next((image.owners[volume] for volume in volumes if volume in image.owners), None)
    if owner and not container.user and user in ("0", "root"):
        user, group = map(str, owner)
    account = _entry(image, "passwd", user) or ["", "", "0" if user == "root" else user, "0", "", "/"]
    group = (_entry(image, "group", group) or ["", "", "0" if group == "root" else group])[2] if group else account[3]
    if not (account[2].isdecimal() and group.isdecimal()):
        raise BadImage(f"the image {container.image} has no user {container.user or image.configuration.user}")
    return int(account[2]), int(group), account[5]


def _entry(image: Image, database: str, name: str) -> list[str] | None:
    """Return the fields of the line in /etc/passwd or /etc/group that has this name or number."""
    file = image.file(f"/etc/{database}")
    lines = file.read_text(errors="replace").splitlines() if file.is_file() else ()
    return next((row for line in lines if name and name in (row := (line + ":" * 6).split(":"))[0:3:2]), None)
