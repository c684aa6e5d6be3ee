"""Gives a cluster's user namespace the caller's subordinate IDs (subuid(5)), for the users of its containers."""

from __future__ import annotations

import os
import pwd
import shutil
import stat
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from seatrial.harness.environments.containers.runtime.users import IDS, first_subordinate

MAP_S: Final = 20


def delegated(file: Path) -> int | None:
    """Return the start of a sufficient range of IDs that /etc/subuid or /etc/subgid delegates to the caller."""
    try:
        names = (str(os.getuid()), pwd.getpwuid(os.getuid()).pw_name)
        lines = file.read_text(errors="replace").splitlines()
    except (OSError, KeyError):
        return None
    for line in lines:
        match line.strip().split(":"):
            case [owner, first, count] if first.isdecimal() and count.isdecimal():
                if owner in names and int(count) >= IDS:
                    return int(first)
    return None


@contextmanager
def mapped_afterwards() -> Iterator[None]:
    """Map the IDs of the user namespace that the block creates to themselves. Raises OSError.

    The caller keeps its own IDs, because some programs refuse to run as root.
    """
    own = {"uid": os.getuid(), "gid": os.getgid()}
    commands = ["read created || exit"]
    for kind, number in own.items():
        if shutil.which(f"new{kind}map") and (first := delegated(Path(f"/etc/sub{kind}"))):
            commands.append(f"new{kind}map {os.getpid()} {number} {number} 1 {first} {first} {IDS}")
    # These programs have their privileges only outside of the namespace, so their shell starts before it exists.
    with subprocess.Popen(["/bin/sh", "-c", "\n".join(commands)], stdin=subprocess.PIPE) as shell:
        yield
        shell.communicate(b"\n", MAP_S)
    for kind, number in own.items():
        if (file := Path(f"/proc/self/{kind}_map")).read_text():
            continue
        if kind == "gid":
            Path("/proc/self/setgroups").write_text("deny")
        file.write_text(f"{number} {number} 1")


def reclaim(root: str) -> None:
    """Give the files that containers have left below `root` to the caller, who can then remove them."""
    first = first_subordinate("uid")
    foreign = range(0) if first is None else range(first, first + IDS)
    for _, directories, files, parent in os.fwalk(root):
        if (mode := os.fstat(parent).st_mode) & stat.S_IRWXU != stat.S_IRWXU:
            os.fchmod(parent, mode | stat.S_IRWXU)
        for name in (*directories, *files):
            with suppress(FileNotFoundError):  # Another container shares the directory.
                if os.lstat(name, dir_fd=parent).st_uid in foreign:
                    os.chown(name, os.getuid(), os.getgid(), dir_fd=parent, follow_symlinks=False)
