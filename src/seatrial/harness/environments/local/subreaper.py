"""The parent process of one node: `subreaper.py DESCRIPTOR`.

It is a child subreaper, so every process that the node starts stays its descendant, even after `setsid` or a double
fork. It writes "PID STATUS" to the descriptor for each child that exits, and it exits when no descendant is left. On
SIGTERM, which the kernel also sends when the harness dies, it kills all descendants.

`node_tree.py` forks the node, sets the subreaper attribute and blocks the signals before it executes this file. The
file imports only the standard library, so that it starts in a few milliseconds with `python -I -S`.
"""

import _signal as signal  # type: ignore[import-not-found]  # `signal` imports `enum`, which is a third of the start.
import os
import sys

KILL_AGAIN_S = 0.01
HAS_CHILDREN_FILES = os.access(f"/proc/self/task/{os.getpid()}/children", os.R_OK)


def read_proc(path: str) -> bytes:
    """Return the content of a file below /proc, or nothing if its process has exited."""
    try:
        with open(f"/proc/{path}", "rb", buffering=0) as file:  # noqa: PTH123
            return file.readall()
    except (FileNotFoundError, ProcessLookupError):
        return b""


def list_proc(path: str) -> list[int]:
    """Return the numbered entries of a directory below /proc, or none if its process has exited."""
    try:
        return [int(name) for name in os.listdir(f"/proc/{path}") if name.isdecimal()]  # noqa: PTH208
    except (FileNotFoundError, ProcessLookupError):
        return []


def descendants(root: int) -> list[int]:
    """Return all descendants of a process. A parent comes before its children."""
    by_parent: dict[int, list[int]] = {}
    if not HAS_CHILDREN_FILES:  # The kernel was built without CONFIG_PROC_CHILDREN.
        for pid in list_proc(""):
            if fields := read_proc(f"{pid}/stat").rpartition(b")")[2].split():
                by_parent.setdefault(int(fields[1]), []).append(pid)
    found = [root]
    for pid in found:
        children = by_parent.get(pid, [])
        for thread in list_proc(f"{pid}/task") if HAS_CHILDREN_FILES else ():
            children += map(int, read_proc(f"{pid}/task/{thread}/children").split())
        found += [child for child in dict.fromkeys(children) if child not in found]
    return found[1:]


def reap(report: int) -> bool:
    """Reap the children that have exited, and return whether any child is left.

    The pid and exit status of each are written to the descriptor `report`.
    """
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return False
        if pid == 0:
            return True
        try:  # noqa: SIM105
            os.write(report, b"%d %d\n" % (pid, os.waitstatus_to_exitcode(status)))
        except BrokenPipeError:  # The harness has died.
            pass


def main(report: int) -> None:
    # Some builds of Python try every number in a range, which takes minutes if the limit on open files is 2^30.
    for descriptor in set(list_proc("self/fd")) - {0, 1, 2, report}:
        os.closerange(descriptor, descriptor + 1)  # This ignores the listing's own descriptor, which is closed.
    while reap(report) and signal.sigwait({signal.SIGCHLD, signal.SIGTERM}) != signal.SIGTERM:
        pass
    while reap(report):
        for pid in descendants(os.getpid()):
            try:
                os.kill(pid, signal.SIGKILL)
            except (ProcessLookupError, PermissionError):  # The harness reports a process that survives.
                continue
        signal.sigtimedwait({signal.SIGCHLD}, KILL_AGAIN_S)
    os._exit(0)


if __name__ == "__main__":
    main(int(sys.argv[1]))
