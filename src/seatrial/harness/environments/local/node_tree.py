"""One incarnation of a node: the process that the driver starts, and all of its descendants.

The main process is the one that was started. If it exits with status 0 and leaves other processes behind, it has
daemonized, and the oldest of them becomes the main process. Any other exit of the main process, or the exit of a
critical process, is a crash, and the remaining processes are killed.

Invariant: a node is reported as down only after its last process has exited.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.environments.local import process_tree, subreaper
from seatrial.harness.environments.local.process import NodeProcess, Processes, die_with_parent
from seatrial.harness.environments.local.process_tree import ProcessInfo
from seatrial.lifetimes import processes as process_lifetime

CRITICAL_POLL_S = 0.05
FORK_ATTEMPTS = 3


def spawn_tree(
    processes: Processes,
    name: str,
    argv: Sequence[str],
    *,
    environment: dict[str, str],
    logs: Path,
    inherited: Sequence[int],
    namespace: Sequence[int],
    attempts: int = FORK_ATTEMPTS,
) -> NodeTree:
    """Start a node's process under a dedicated child subreaper, which keeps track of all of its descendants.

    The arguments and exceptions are the same as for `Processes.spawn`.
    """
    harness = os.getpid()
    reports, report = os.pipe()

    def supervise() -> None:
        os.set_inheritable(report, True)
        os.execv(sys.executable, [sys.executable, "-I", "-S", subreaper.__file__, str(report)])

    def prepare() -> None:
        # This runs between fork and exec. It forks again: the child goes on to execute the node's program, so the node
        # does not wait for an interpreter to start, and the parent becomes the subreaper.
        parent = process_lifetime.fork_below_subreaper(harness, report, supervise)
        die_with_parent(parent, namespace)()

    try:
        popen, starts = processes.popen(name, argv, environment, logs, logs, inherited, prepare)
    except BaseException:
        os.close(reports)
        raise
    finally:
        os.close(report)
    try:
        main = read_main_pid(reports)
    except ValueError:  # The fork handlers of a client's library, such as gRPC, can crash the subreaper.
        os.close(reports)
        popen.kill()
        status = popen.wait()
        if attempts == 1:
            raise ClusterError(f"{name}: the process that starts it ended with status {status}; see {logs}") from None
        again = partial(spawn_tree, environment=environment, logs=logs, inherited=inherited, namespace=namespace)
        return again(processes, name, argv, attempts=attempts - 1)
    tree = NodeTree(name, popen, starts, processes.on_exit, reports, main)
    processes.add(tree)
    return tree


def read_main_pid(reports: int) -> int:
    """Read the first report of a subreaper, which has a fixed width."""
    return int(os.read(reports, 10))


class NodeTree(NodeProcess):
    """The processes of a node. `pid` and `exit_status` are those of the main process, or of the one that crashed."""

    def __init__(
        self,
        name: str,
        popen: subprocess.Popen[bytes],
        log_starts: dict[Path, int],
        on_exit: Callable[[NodeProcess], None],
        reports: int,
        main: int,
    ) -> None:
        self.signalled = 0  # The number of processes that received the signal of `end`.
        self._reports = reports
        self._unread = b""
        self._main_status: int | None = None
        self._crashed = False
        self.statuses_after_end: list[int] = []  # of the processes that were seen to exit after `end`
        self._stopping: list[int] = []  # the pidfds of the processes that `end` has asked to stop
        self._held: dict[int, None] = {}
        self._vfork_deadline = 0.0  # of the current pause
        self._critical: list[ProcessInfo] = []
        super().__init__(name, popen, log_starts, on_exit)
        self.pid = main
        process_tree.subreapers.add(self.child)

    @property
    def main_exited(self) -> bool:
        return self._main_status is not None

    def members(self) -> list[ProcessInfo]:
        """Return the processes that have not exited. A parent comes before its children."""
        return process_tree.living(self.child) if self.alive else []

    def state(self) -> str:
        """Return the combined state of the node's processes.

        It is "stopped" if all are stopped, and "gone" if none is left. Otherwise it is the state of the first process
        that is not stopped.
        """
        states = [member.state for member in self.members()]
        return next((state for state in states if state != "stopped"), "stopped") if states else "gone"

    def stop_next(self) -> bool:
        """Send SIGSTOP to the next level of the process tree, and return whether all processes have stopped.

        Call this repeatedly until it returns True. Parents are stopped before their children, because a parent in
        `vfork` cannot stop until its child has run. Such children get `STOP_S` in all.
        """
        if not self._held:
            self._vfork_deadline = time.monotonic() + process_tree.STOP_S
        is_patient = time.monotonic() < self._vfork_deadline
        members = self.members()
        done = {member.pid for member in members if member.state == "stopped" and member.pid in self._held}
        waiting = {member.pid for member in members} - done
        next_level = (member for member in members if member.pid in waiting and member.parent not in waiting)
        due = [member.pid for member in next_level if not (is_patient and self._may_block_parent(member))]
        self._held.update(dict.fromkeys(due))
        process_tree.hold(due)
        # A process may have forked between the listing and its stop.
        return bool(done) and not waiting and {member.pid for member in self.members()} <= done

    def _may_block_parent(self, child: ProcessInfo) -> bool:
        return child.parent in self._held and process_tree.may_be_in_vfork(child)

    def resume(self) -> None:
        """Continue every process, children first."""
        held, self._held = self._held, {}
        self.paused = False
        pids = [member.pid for member in reversed(self.members())]
        process_tree.release(held.keys() - pids, resume=False)
        process_tree.release(pids)

    def end(self, number: signal.Signals) -> None:
        """Send a terminating signal to every process of the node. The resulting exit is not reported as a crash."""
        if not self.alive:
            raise ClusterError(f"{self.name} (pid {self.pid}) is not running: {self.how_it_ended()}")
        # Process pending exits first, so that an earlier crash is not mistaken for the requested exit.
        self._read_reports(finish=False)
        self.end_requested = not self._crashed
        pids = [member.pid for member in self.members()]
        self.signalled = max(self.signalled, len(pids))
        if number == signal.SIGKILL:
            self._kill(pids)
        else:
            self._watch_stopping([pid for pid in pids if pid != self.pid])
            process_tree.send(pids, number)

    def _watch_stopping(self, pids: Sequence[int]) -> None:
        """Prepare to read the statuses of these processes, which a parent in the node may collect and not pass on."""
        for pid in pids:
            with contextlib.suppress(OSError):  # It has exited, or the host has no pidfds.
                self._stopping.append(process_lifetime.open_pidfd(pid))

    def _kill(self, pids: Sequence[int]) -> None:
        # A process that cannot be killed is reported later, by the wait for its exit.
        with contextlib.suppress(ClusterError):
            if len(pids) > 1:  # Stop all processes first, so that none can react to the death of another.
                process_tree.send(pids, signal.SIGSTOP)
        with contextlib.suppress(ClusterError):
            process_tree.send(pids, signal.SIGKILL)
        os.kill(self.child, signal.SIGTERM)  # The subreaper kills any processes that were forked in the meantime.

    def watch_critical(self, names: Sequence[str]) -> list[str]:
        """Watch the running processes that have these names, and treat the exit of any of them as a crash of the node.

        A worker that was forked from a process of the same name is not watched, because workers may come and go.

        Return the names that match no process. If that list is not empty, no process is watched.
        """
        members = self.members() if names else []
        found: list[ProcessInfo] = []
        missing = []
        for name in names:
            named = {member.pid: member for member in members if member.has_name(name)}
            found += [member for member in named.values() if not (member.forked and member.parent in named)]
            missing += [] if named else [name]
        if found and not missing:
            self._critical = found
            self._check_critical()
        return missing

    def _check_critical(self) -> None:
        self._read_reports(finish=False)
        for member in list(self._critical):
            now = process_tree.inspect(member.pid)
            if now is None or now.started != member.started:
                # The subreaper reports the exits of its own children, with their status.
                if member.parent != self.child:
                    self._critical_exited(member, None)
            elif now.state == "gone":
                self._critical_exited(member, now.exit_status)
        self._timer = self._loop.call_later(CRITICAL_POLL_S, self._check_critical)

    def _critical_exited(self, member: ProcessInfo, status: int | None) -> None:
        if self.end_requested or self._crashed:
            return
        detail = "" if status is None else f", which {NodeExited.describe_status(status)}"
        self._how = f"lost its process {member.name} (pid {member.pid}){detail}"
        self._crash(status or 0)

    def _crash(self, status: int) -> None:
        self._main_status, self._crashed = status, True
        self._kill([member.pid for member in self.members()])

    def _watch(self) -> None:
        os.set_blocking(self._reports, False)
        self._descriptor = self._reports
        self._loop.add_reader(self._reports, self._read_reports)

    def _read_reports(self, *, finish: bool = True) -> None:
        try:
            data = os.read(self._reports, 65536)
        except BlockingIOError:
            return
        *lines, self._unread = (self._unread + data).split(b"\n")
        for line in lines:
            self._child_exited(*map(int, line.split()))
        if finish and not data:
            self._subreaper_exited()

    def _child_exited(self, pid: int, status: int) -> None:
        if self._crashed:
            return
        if self.end_requested:
            self.statuses_after_end.append(status)
            if pid == self.pid:
                self._main_status = status
        elif pid == self.pid or self.main_exited:
            # The main process has exited. Or it daemonized earlier, and its successor exited before it could be listed.
            heirs = [member for member in self.members() if member.parent == self.child]
            if status != 0:
                self._crash(status)
            elif heirs:
                self.pid, self._main_status = min(heirs, key=lambda member: (member.started, member.pid)).pid, None
            else:
                self._main_status = 0
        if pid != self.pid and (critical := [member for member in self._critical if member.pid == pid]):
            self._critical_exited(critical[0], status)

    def _subreaper_exited(self) -> None:
        status = self._popen.wait()
        if status != 0:  # Something killed the subreaper, and the kernel then killed the process that it had started.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self.pid, signal.SIGKILL)
        for descriptor in self._stopping:
            if (collected := process_lifetime.status_of_reaped(descriptor)) is not None:
                self.statuses_after_end.append(collected)
            os.close(descriptor)
        process_tree.subreapers.discard(self.child)
        process_tree.release(self._held, resume=False)
        self._finish(status if self._main_status is None else self._main_status)
