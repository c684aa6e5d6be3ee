"""A helper process that kills the harness's children and removes its temporary directories after the harness exits.

It runs as a separate process with a pipe as its standard input. The harness writes one line per item: `+ PID` for a
child, `- PID` when it has exited, and `d PATH` for a directory to remove. However the harness ends, even by SIGKILL,
the pipe closes and everything still listed is removed.

It imports only the standard library, so that it starts in a few milliseconds with `python -I -S`.

Invariant: it acts only on what it was sent, and only after its harness is gone.
"""

from __future__ import annotations

import contextlib
import os
import select
import shutil
import signal
import sys
import time

PARENT_POLL_S = 0.5
EXIT_TIMEOUT_S = 5.0


def listen(descriptor: int, parent: int) -> tuple[set[int], set[str]]:
    """Read the harness's commands until the pipe closes or the harness exits.

    Return the process groups that remain to be killed, and the directories that remain to be removed.
    """
    groups: set[int] = set()
    directories: set[str] = set()
    pending = b""
    # Also check that the parent is alive, because another child of the harness may hold the pipe open.
    while os.getppid() == parent:
        if not select.select([descriptor], [], [], PARENT_POLL_S)[0]:
            continue
        data = os.read(descriptor, 65536)
        if not data:
            break
        *lines, pending = (pending + data).split(b"\n")
        for line in lines:
            match line.decode().split(" ", 1):
                case "+", pid:
                    groups.add(int(pid))
                case "-", pid:
                    groups.discard(int(pid))
                case "d", path:
                    directories.add(path)
    return groups, directories


def signal_groups(groups: set[int], number: int) -> None:
    for group in sorted(groups):
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(group, number)


def is_running(pid: int) -> bool:
    try:
        with open(f"/proc/{pid}/stat", "rb") as stat:  # noqa: PTH123
            return not stat.read().rpartition(b") ")[2].startswith(b"Z")
    except OSError:
        return False


def main() -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    groups, directories = listen(sys.stdin.fileno(), int(sys.argv[1]))
    signal_groups(groups, signal.SIGTERM)  # A subreaper needs a moment to kill its node's processes.
    deadline = time.monotonic() + EXIT_TIMEOUT_S
    while any(map(is_running, groups)) and time.monotonic() < deadline:
        time.sleep(0.01)
    signal_groups(groups, signal.SIGKILL)
    for directory in sorted(directories):
        # A dying process may still create a file during the removal, so repeat it.
        for _ in range(3):
            shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
