"""Starts a node below `engine/native/guest/subreaper.c`, and asks the engine for its processes.

A fork of the harness, and a look at /proc, each cost more under the engine than many requests do.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from seatrial.engine.control import Request, control
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.environments.local.node_tree import NodeTree, read_main_pid
from seatrial.harness.environments.local.process import Processes
from seatrial.harness.environments.local.process_tree import ProcessInfo

SUBREAPER: Final = "/seatrial/subreaper"
MEMBER: Final = struct.Struct("5i16s")  # `Member` of engine/control.h
USUAL_MEMBERS_MAX: Final = 16


class ExactTree(NodeTree):
    """The processes of a node under the engine."""

    def members(self) -> list[ProcessInfo]:
        return _members_below(self.child) if self.alive else []

    def _watch_stopping(self, pids: Sequence[int]) -> None:
        """Do nothing, because the statuses would depend on the host's kernel, and a replay must not."""


def _members_below(subreaper: int, capacity: int = USUAL_MEMBERS_MAX) -> list[ProcessInfo]:
    buffer = ctypes.create_string_buffer(capacity * MEMBER.size)
    count = control(Request.LIST_MEMBERS, 0, subreaper, buffer, capacity)
    if count > capacity:
        return _members_below(subreaper, 2 * count)
    return [
        ProcessInfo(
            pid=pid,
            parent=parent,
            name=name.rstrip(b"\0").decode(errors="replace"),
            state="stopped" if is_paused else "sleeping",
            started=started,
            forked=bool(is_forked),
            exiting=False,
            exit_status=0,
        )
        for pid, parent, started, is_paused, is_forked, name in MEMBER.iter_unpack(buffer.raw[: count * MEMBER.size])
    ]


def spawn_tree(
    processes: Processes,
    name: str,
    argv: Sequence[str],
    *,
    environment: dict[str, str],
    logs: Path,
    inherited: Sequence[int],
    namespace: Sequence[int],
) -> NodeTree:
    """Do what `local.node_tree.spawn_tree` does. The engine needs no namespace to tell the nodes apart."""
    reports, report = os.pipe()
    try:
        try:
            command = [SUBREAPER, str(report), _find_program(argv[0], environment, logs), *argv]
            popen, starts = processes.popen(name, command, environment, logs, logs, [*inherited, report], None)
        finally:
            os.close(report)
        main = read_main_pid(reports)
        if main < 0:
            popen.wait()
            error = OSError(-main, os.strerror(-main), argv[0])
            if error.errno in (errno.ENOENT, errno.EACCES, errno.EPERM):
                raise CannotRunHere(f"{name}: cannot start {argv[0]}: {error.strerror}") from error
            raise error
    except BaseException:
        os.close(reports)
        raise
    tree = ExactTree(name, popen, starts, processes.on_exit, reports, main)
    processes.add(tree)
    return tree


def _find_program(name: str, environment: Mapping[str, str], directory: Path) -> str:
    """Search PATH, only with `access`. The scheduler does not see that call, so PATH does not change the execution."""
    if "/" in name:
        return name
    candidates = [str(directory / entry / name) for entry in os.get_exec_path(environment)]
    files = [path for path in candidates if os.access(path, os.F_OK) and not os.access(f"{path}/", os.F_OK)]
    return next((path for path in files if os.access(path, os.X_OK)), files[0] if files else "")
