"""Prepares a container's files on the host, and builds the commands that create and join it.

Invariant: the volumes lie in the node's data directory, so that disk faults and `wipe` affect them. The container's
other changes are in an overlay beside that directory, and last until the data directory is emptied.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple
from urllib.parse import quote

import msgspec

from seatrial import private_state
from seatrial.harness.cluster.driver import Container
from seatrial.harness.environments.containers import enter
from seatrial.harness.environments.containers.accounts import Account, account_of, group_id, switched_to, volume_owner
from seatrial.harness.environments.containers.images import Image, fetch
from seatrial.harness.environments.containers.layers import BadImage
from seatrial.harness.environments.containers.paths import MOUNTS
from seatrial.harness.environments.containers.runtime.spec import RUNNING, Spec

STATE: Final = Path(MOUNTS).parent.name  # The directory of the overlay, beside the data directory.
SPEC: Final = "spec.json"
VOLUMES: Final = "volumes"
CREATED: Final = "_created"  # Another service may create a volume first, so this directory marks the first start.
DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
DEFAULT_SYSCTLS: Final = {"net.ipv4.ip_unprivileged_port_start": "0"}
DEFAULT_LIMITS: Final = {"nofile": (1 << 20, 1 << 20)}
SCRIPT_BYTES_MAX: Final = 1 << 18


class ServiceContainer(Container, frozen=True, kw_only=True):
    """A container with the further settings of a Compose service. Their defaults apply to all other containers."""

    has_init: bool = True
    has_input: bool = False
    is_read_only: bool = False
    groups: tuple[str, ...] = ()
    tmpfs: tuple[str, ...] = ()
    # The mount points that get the image's files if they are empty, in addition to `data` and the image's volumes.
    seeded: tuple[str, ...] = ()
    limits: dict[str, tuple[int, int]] = msgspec.field(default_factory=dict)
    sysctls: dict[str, str] = msgspec.field(default_factory=dict)


class _Mount(NamedTuple):
    source: Path
    read_only: bool = False


def volume_of(directory: Path, target: str) -> Path:
    """Return where the volume that is mounted at `target` lies in a data directory."""
    return directory / VOLUMES / quote(target.strip("/").replace("_", "__"), safe="/").replace("/", "_")


def create_command(
    container: Container,
    command: Sequence[str],
    environment: Mapping[str, str],
    directory: Path,
    *,
    hosts: Iterable[tuple[str, str]],
    network: Sequence[int],
    shared: Iterable[Path] = (),
) -> list[str]:
    """Write the container's files, and return the command that runs it. Raises BadImage or OSError.

    Args:
        command: Replaces the image's default command, unless it is empty.
        directory: The data directory. The container sees it at the same path, like the directories in `shared`.
        hosts: The names that must resolve, each with an address.
        network: This process's descriptors of the network namespace, and of the user namespace that owns it.
    """
    container = ServiceContainer(**msgspec.structs.asdict(container))
    image = fetch(container.image)
    defaults = image.configuration
    state = directory.with_name(STATE)
    is_new = not (directory / VOLUMES / CREATED).exists()
    for path in (state, directory / VOLUMES / CREATED):
        path.mkdir(parents=True, exist_ok=True)
    (state / RUNNING).unlink(missing_ok=True)

    mounts, volumes = _mounts(container, image, directory)
    seeded = [target for target in volumes if is_new and _seed(image, target, mounts[target].source)]
    mounts |= {image.resolve(str(path)): _Mount(path) for path in (directory, *shared)}
    # Only the writable mounts can be part of a data directory.
    writable = {target: str(source.resolve()) for target, (source, read_only) in mounts.items() if not read_only}
    (directory.parent / MOUNTS).write_text(json.dumps(writable))
    mounts = _name_files(state, container.hostname, hosts) | mounts
    listed = [(target, str(source.resolve()), read_only) for target, (source, read_only) in mounts.items()]
    listed += [(image.resolve(target), "", False) for target in container.tmpfs]

    argv = _argv(container, image, command)
    working_dir = str(PurePosixPath("/", container.working_dir or defaults.working_dir or ""))
    variables = {"PATH": DEFAULT_PATH, "HOSTNAME": container.hostname}
    variables |= dict(one.partition("=")[::2] for one in defaults.env or ()) | dict(environment)
    script = _script(image, mounts, argv, [working_dir, *variables["PATH"].split(":")])
    user, service_user = _users(container, image, script)
    spec = Spec(
        image=str(image.root),
        state=str(state),
        is_new=is_new,
        network=[f"/proc/{os.getpid()}/fd/{descriptor}" for descriptor in network],
        hostname=container.hostname,
        argv=argv,
        directory=working_dir,
        environment_file=str(write_secret(state / "environment", json.dumps(variables))),
        homes={str(account.uid): account.home for account in (user, service_user)},
        mounts=sorted(listed),
        user=(user.uid, user.gid),
        groups=[user.gid, *user.groups, *(group_id(image, group) for group in container.groups)],
        service_user=(service_user.uid, service_user.gid),
        owners=_foreign_files(image, service_user, mounts, seeded),
        limits=DEFAULT_LIMITS | container.limits,
        sysctls=DEFAULT_SYSCTLS | container.sysctls,
        has_init=container.has_init,
        has_input=container.has_input,
        is_read_only=container.is_read_only,
    )
    (state / SPEC).write_text(json.dumps(spec._asdict()))
    return join_command(directory, ())


def write_secret(name: Path, text: str, mode: int = 0o600) -> Path:
    """Write a file that a container needs but that no result may hold. `name` identifies it. Raises OSError."""
    file = private_state.process_directory() / hashlib.sha256(os.fsencode(name.absolute())).hexdigest()
    new = file.with_suffix(".new")  # A command may be joining the container.
    new.unlink(missing_ok=True)
    new.write_text(text, encoding="utf-8")
    new.chmod(mode)
    return new.replace(file)


def join_command(directory: Path, command: Sequence[str]) -> list[str]:
    """Return a command that runs `command` in the running container with this data directory."""
    return [sys.executable, "-I", "-S", enter.__file__, str(directory.with_name(STATE) / SPEC), *command]


def incarnation_of(directory: Path) -> str | None:
    """Return a text that identifies the latest start of the container with this data directory, once it exists."""
    file = directory.with_name(STATE) / RUNNING
    return file.read_text() if file.exists() else None


def stop_signal(container: Container) -> signal.Signals:
    """Return the signal that stops a container gracefully. Raises BadImage."""
    name = (container.stop_signal or fetch(container.image).configuration.stop_signal or "TERM").upper()
    try:
        return signal.Signals(int(name)) if name.isdecimal() else signal.Signals["SIG" + name.removeprefix("SIG")]
    except (KeyError, ValueError):
        raise BadImage(f"the stop signal {name} of {container.image} is not supported") from None


def _argv(container: Container, image: Image, command: Sequence[str]) -> list[str]:
    defaults = image.configuration
    if container.entrypoint is None:
        argv = [*(defaults.entrypoint or ()), *(command or defaults.cmd or ())]
    else:
        argv = [*container.entrypoint, *command]
    if not argv:
        raise BadImage(f"the image {container.image} has no default command; give one")
    return argv


def _mounts(container: ServiceContainer, image: Image, directory: Path) -> tuple[dict[str, _Mount], list[str]]:
    """Return the mounts by their mount points, and the mount points of those that are volumes."""
    mounts = {image.resolve(target): _Mount(Path(source), True) for target, source in container.read_only.items()}
    mounts |= {image.resolve(target): _Mount(Path(source)) for target, source in container.shared.items()}
    volumes = [image.resolve(target) for target in container.seeded]
    in_memory = {image.resolve(target) for target in container.tmpfs}
    for name in (*container.data, *(image.configuration.volumes or ())):
        if (target := image.resolve(name)) not in mounts.keys() | in_memory:
            mounts[target] = _Mount(volume_of(directory, name))
            volumes.append(target)
    if "/" in mounts:
        raise BadImage("the root directory cannot be a volume")
    for target, (source, _) in mounts.items():
        if source.is_relative_to(directory) and not source.resolve().is_relative_to(directory.resolve()):
            raise BadImage(f"the volume at {target} leads out of the data directory")
        if not source.exists():
            source.mkdir(parents=True)
    return mounts, volumes


def _seed(image: Image, target: str, volume: Path) -> bool:
    """Copy the image's files into a volume if it is empty, and return whether it was."""
    # A volume that cannot be written has been taken over by a user of another container.
    if not image.file(target).is_dir() or not os.access(volume, os.W_OK) or any(volume.iterdir()):
        return False
    shutil.copytree(image.file(target), volume, symlinks=True, dirs_exist_ok=True)
    return True


def _name_files(state: Path, hostname: str, hosts: Iterable[tuple[str, str]]) -> dict[str, _Mount]:
    """Write the files by which a container resolves names, and return their mounts."""
    lines = [f"{address}\t{name}\n" for name, address in (("localhost", "127.0.0.1"), *hosts)]
    texts = {"hosts": "".join(lines), "hostname": f"{hostname}\n", "resolv.conf": "nameserver 127.0.0.11\n"}
    for name, text in texts.items():
        (state / name).unlink(missing_ok=True)
        (state / name).write_text(text)
        (state / name).chmod(0o644)
    return {f"/etc/{name}": _Mount(state / name) for name in texts}


def _mount_point(path: str, mounts: Mapping[str, _Mount]) -> str | None:
    """Return the mount point of the innermost mount that contains a path."""
    while path and path not in mounts:
        path = path.rpartition("/")[0]
    return path or None


def _script(image: Image, mounts: Mapping[str, _Mount], argv: Sequence[str], search: Sequence[str]) -> str:
    """Return the text of a command and of the scripts that its first words name, as in `tini -- entrypoint.sh`."""
    texts = [" ".join(argv)]
    words = [word for word in argv[:4] if len(word.encode()) < 256]
    for name in dict.fromkeys(PurePosixPath(directory, word) for word in words for directory in search):
        path = image.resolve(str(name))
        target = _mount_point(path, mounts)
        file = image.file(path) if target is None else mounts[target].source / path.removeprefix(target).lstrip("/")
        if not os.access(file, os.R_OK) or not file.is_file():
            continue
        with file.open("rb") as opened:
            if opened.read(2) == b"#!":
                texts.append(opened.read(SCRIPT_BYTES_MAX).decode(errors="replace"))
    return "\n".join(texts)


def _users(container: ServiceContainer, image: Image, script: str) -> tuple[Account, Account]:
    """Return the user that starts the container's command, and the one as which the service then runs."""
    user = account_of(image, container.user or image.configuration.user or "")
    if user.uid:
        return user, user
    owner = volume_owner(image, (*container.data, *container.seeded, *(image.configuration.volumes or ())))
    if owner and not container.user:
        return owner, owner
    return user, switched_to(image, script, owner) or user


def _foreign_files(
    image: Image, service_user: Account, mounts: Mapping[str, _Mount], seeded: Sequence[str]
) -> dict[str, tuple[int, int]]:
    """Return the owners of the image's files that belong to neither root nor the service, unless a mount hides them."""
    visible = {None, *(target for target in seeded if not mounts[target].read_only)}
    foreign = {path: owner for path, owner in image.owners.items() if owner[0] != service_user.uid}
    kernel = ("/dev/", "/sys/", "/proc/")
    return {
        path: owner
        for path, owner in foreign.items()
        if _mount_point(path, mounts) in visible and not f"{path}/".startswith(kernel)
    }
