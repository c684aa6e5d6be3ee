"""The harness's side of the seccomp supervisor: disk faults, power failures and recordings of file operations.

Invariant: only processes that were started through `wrap` or attached by `watch` are affected.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import json
import marshal
import os
import resource
import select
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import asdict, dataclass
from functools import cache
from pathlib import Path
from typing import Any, Final

from seatrial.harness.cluster.errors import ClusterError, NodeExited
from seatrial.harness.cluster.machine_faults import HeldCall, PowerCut
from seatrial.harness.environments.containers.paths import mounts_of
from seatrial.harness.environments.local.interruptions import Interruption
from seatrial.harness.environments.local.linux import ptrace, seccomp_attach, seccomp_exec, seccomp_supervisor
from seatrial.harness.environments.local.linux.host import unsupported_host
from seatrial.harness.environments.local.linux.io_uring import only_polls, polling_ring
from seatrial.harness.environments.local.linux.seccomp_confinement import Observation, Seen
from seatrial.harness.environments.local.persistence import Operation
from seatrial.harness.environments.local.process import Processes
from seatrial.harness.environments.local.process_tree import all_stopped, family
from seatrial.lifetimes.cancellation import run_shielded

# Under `ulimit -f`, Python would cache truncated bytecode, which breaks every later import of that module.
_LIMITS_FILES: Final = resource.getrlimit(resource.RLIMIT_FSIZE)[0] != resource.RLIM_INFINITY
PYTHON = (sys.executable, "-I", "-S", *["-B"] * _LIMITS_FILES)
ANSWER_S = 30.0  # The supervisor normally responds within a millisecond, but the host may be overloaded.
NAME = "the seccomp supervisor"
ACTIONS: Final = ("short", "stop", "stop-after")
# A self-test program. Its second write must fail, and its first write must be lost in a power failure.
PROBE: Final = """
import os, sys
file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT, 0o600)
os.writev(file, [b"lo", b"st"])
try:
    os.write(file, b"rejected")
except OSError:
    sys.exit()
sys.exit("an injected write error had no effect")
"""


@cache
def unavailable() -> str | None:
    """Try a disk fault on a throw-away process. Return the reason if it does not work on this host, or None."""
    if reason := unsupported_host(arm64=True):
        return reason
    try:
        with tempfile.TemporaryDirectory(prefix="seatrial-probe-") as directory:
            return _probe(Path(directory))
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"{NAME} does not work: {error}"


def _probe(directory: Path) -> str | None:
    with ExitStack() as stack:
        control, theirs = map(stack.enter_context, socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET))
        unconnected = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
        descriptors = [theirs.fileno(), unconnected.fileno(), stack.enter_context(tempfile.TemporaryFile()).fileno()]
        supervisor = stack.enter_context(subprocess.Popen(_supervisor_command(descriptors), pass_fds=descriptors))
        stack.callback(supervisor.kill)
        theirs.close()

        def ask(**request: Any) -> Any:
            control.send(json.dumps({"node": 1, **request}).encode())
            control.settimeout(ANSWER_S)
            response = control.recv(seccomp_supervisor.MESSAGE_BYTES)
            control.settimeout(None)
            if not response:
                raise OSError("the seccomp supervisor has exited")
            return json.loads(response)

        ask(do="add", id=1, on="write", nth=2, error=errno.EIO)
        program = [*PYTHON, "-c", PROBE, str(directory / "file")]
        command = _filtered_command(control, 1, directory, program, lasting=True, scope="faults")
        tried = subprocess.run(command, pass_fds=[control.fileno()], capture_output=True, text=True, timeout=ANSWER_S)
        problems = ask(do="power_off", written_back_at=0).get("problems")
    if tried.returncode or problems:
        return "; ".join(problems or []) or tried.stderr.strip() or f"the probe exited with status {tried.returncode}"
    return "an unsynced write survived a power failure" if (directory / "file").read_bytes() else None


def cannot_attach() -> str | None:
    """Return why the filter cannot be attached to a running process, or None.

    If it cannot, nodes must start with it.
    """
    return ptrace.unavailable() or _probe_attach()


@cache
def _probe_attach() -> str | None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as tried:
        try:
            os.close(seccomp_attach.attach(tried.pid))
        except OSError as error:
            return f"a seccomp filter cannot be installed in a running process: {error.strerror}"
        finally:
            tried.kill()
    return None


@cache
def has_opaque_rings() -> bool:
    """Return whether this kernel has io_uring but hides a ring's requests, as most kernels before Linux 6.10 do.

    An event loop then looks like a program that writes through io_uring, so nodes that may lose power get no ring.
    """
    try:
        with polling_ring():
            return not only_polls(os.getpid())
    except OSError:
        return False


def without_rings(argv: Sequence[str]) -> list[str]:
    """Return a command that runs `argv` as if the kernel had no io_uring. This does not slow the program."""
    return [*PYTHON, seccomp_exec.__file__, seccomp_exec.WITHOUT_RINGS, *argv]


def is_launcher_failure(exited: NodeExited) -> bool:
    """Return whether the script that installs the filter has failed, so that the node's program never ran."""
    return exited.exit_status == seccomp_exec.FAILURE_STATUS and seccomp_exec.FAILURE_PREFIX in exited.log_tail


def _supervisor_command(descriptors: Sequence[int]) -> list[str]:
    module = seccomp_supervisor.__name__
    root = Path(seccomp_supervisor.__file__).parents[module.count(".")]
    code = f"import sys; sys.path.append({str(root)!a}); from {module} import main; main()"
    return [*PYTHON, "-c", code, *map(str, descriptors)]


def _registration(node: int, directory: Path, *, lasting: bool, starts: bool) -> str:
    return json.dumps({"node": node, "directory": str(directory.resolve()), "lasting": lasting, "starts": starts})


def _filtered_command(
    control: socket.socket, node: int, directory: Path, argv: Sequence[str], *, lasting: bool, scope: str
) -> list[str]:
    registration = _registration(node, directory, lasting=lasting, starts=True)
    return [*PYTHON, seccomp_exec.__file__, str(control.fileno()), registration, scope, *argv]


def asynchronous_io(processes: Sequence[int]) -> str | None:
    """Return the I/O interface that bypasses the filter, if one of these processes has set one up."""
    for pid in processes:
        # A PermissionError is reported later, when the filter is attached.
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            mappings = Path(f"/proc/{pid}/maps").read_bytes()
            if b"anon_inode:[io_uring]" in mappings:
                if only_polls(pid):
                    continue
                return "io_uring"
            for descriptor in Path(f"/proc/{pid}/fd").iterdir():
                with suppress(FileNotFoundError):
                    if descriptor.readlink().name == "anon_inode:[io_uring]":
                        return "io_uring"
    return None


def mapped_files(processes: Sequence[int], directory: Path) -> list[str]:
    """Return the files below the directory that these processes can change through a shared mapping."""
    prefix, found = f"{directory.resolve()}/", set()
    mounts = mounts_of(prefix)
    for pid in processes:
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            for line in Path(f"/proc/{pid}/maps").read_text(errors="replace").splitlines():
                _, permissions, *_, name = line.split(maxsplit=5)
                name = mounts.on_host(name) if mounts else name
                if permissions[1::2] == "ws" and name.startswith(prefix):
                    found.add(name.removeprefix(prefix))
    return sorted(found)


def describe_asynchronous_io(node: int, interface: str) -> str:
    if interface == "io_uring" and has_opaque_rings():
        return (
            f'node {node} uses io_uring, whose requests this kernel hides; in pytest, add needs=["power"] to the mark'
        )
    return (
        f"node {node} uses {interface}, whose writes and syncs power-failure cannot observe; "
        "use ext4-power-failure (it requires root)"
    )


class DiskCalls:
    """Starts and controls the seccomp supervisor, the process that intercepts the file system calls of the nodes."""

    def __init__(self, processes: Processes, logs: Path) -> None:
        self._socket, control = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._memory, memory = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._socket.setblocking(False)
        self._interruptions = tempfile.TemporaryFile()  # noqa: SIM115 (see `close`)
        with control, memory:
            descriptors = [control.fileno(), memory.fileno(), self._interruptions.fileno()]
            argv = _supervisor_command(descriptors)
            processes.spawn(NAME, argv, environment={}, cwd=logs.parent, logs=logs, inherited=descriptors)
        self.inherited = [self._socket.fileno()]  # A wrapped command must inherit these descriptors.
        self._logs = logs
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._memory, self._open_memory)
        self._numbers = itertools.count(1)
        self._hit: dict[int, int] = {}  # The node of each active rule.
        self._tracked: set[int] = set()
        self._scopes: dict[int, str] = {}  # The filter scope of each node that is being recorded or confined.
        self._asking = asyncio.Lock()

    def close(self) -> None:
        if self._memory.fileno() >= 0:
            self._loop.remove_reader(self._memory)
        self._socket.close()
        self._memory.close()
        self._interruptions.close()

    def _open_memory(self) -> None:
        """Open the memory of a node's thread for the supervisor.

        The harness must do this, because the Yama security module allows it only to an ancestor of the node.
        """
        try:
            thread = int(self._memory.recv(32))
        except (OSError, ValueError):  # The supervisor has exited, which is reported as a crash.
            self._loop.remove_reader(self._memory)
            return
        with suppress(ConnectionError):
            try:
                memory = Path(f"/proc/{thread}/mem").open("rb", buffering=0)  # noqa: SIM115
            except OSError:  # The supervisor counts the call as unexamined.
                self._memory.send(b"-")
                return
            with memory:
                socket.send_fds(self._memory, [b"+"], [memory.fileno()])

    def wrap(
        self, node: int, directory: Path, argv: Sequence[str], *, lasting: bool, guarded: bool = False
    ) -> list[str]:
        """Return a command that runs `argv` under the seccomp filter.

        If `lasting` is true, the node's unsynced writes are tracked from its start, so that a power failure can lose
        them. If `guarded` is true, no signal makes its file calls fail (see `signal_guard`).
        """
        scope = self._scopes.get(node, "guarded" if guarded else "faults")
        return _filtered_command(self._socket, node, directory, argv, lasting=lasting, scope=scope)

    async def watch(self, node: int, directory: Path, processes: Sequence[int]) -> None:
        """Install the seccomp filter in the running processes of a node. Raises ClusterError if that fails."""
        registration = _registration(node, directory, lasting=False, starts=False).encode()

        # Passing the listener to the supervisor must not be cancelled, or the node's syscalls would fail.
        def attach(process: int) -> None:
            listener = seccomp_attach.attach(process)
            try:
                socket.send_fds(self._socket, [registration], [listener])
            finally:
                os.close(listener)

        for process in processes:
            try:
                await run_shielded(asyncio.to_thread(attach, process))
            except OSError as error:
                # The process has exited, or it already has the filter.
                if error.errno not in (errno.ESRCH, errno.EBUSY):
                    raise ClusterError(f"cannot intercept the calls of node {node}: {error.strerror}") from error

    async def track(self, node: int, directory: Path) -> None:
        """Track a node's unsynced writes until `lose_writes` is called.

        The seccomp filter must be installed in all of the node's processes.
        """
        self._tracked.add(node)
        await self.ask(node, "track", directory=str(directory.resolve()))

    def is_active(self, node: int) -> bool:
        """Return whether the node must be started under the seccomp filter.

        That is the case while it has a disk fault or its file operations are being tracked.
        """
        return node in self._hit.values() or node in self._tracked or node in self._scopes

    def last_interruption(self, node: int) -> Interruption:
        """Return when a signal last interrupted a filtered call of the node's current incarnation."""
        layout = seccomp_supervisor.INTERRUPTION
        if self._interruptions.closed:
            return Interruption()
        published = os.pread(self._interruptions.fileno(), layout.size, node * layout.size)
        at, continued = layout.unpack(published.ljust(layout.size, b"\0"))
        return Interruption(at, continued) if at else Interruption()

    async def signals_seen(self, node: int) -> int:
        """Return how many signals the guards of a node have seen."""
        count: int = (await self.ask(node, "signals_seen"))["count"]
        return count

    @asynccontextmanager
    async def unguarded(self, node: int, pid: int) -> AsyncIterator[None]:
        """Let another tracer attach to the `family` of a node's process during the block, and stop the guarded ones.

        That stop fails none of their waits. The blocks of one node must not overlap.
        """

        async def guarded() -> list[int]:
            processes: list[int] = (await self.ask(node, "guarded", processes=family(pid)))["processes"]
            return processes

        async with all_stopped(guarded) as threads:
            try:
                await self.ask(node, "suspend_guards", processes=family(pid))
                await _repeat_interrupted_waits(node, threads)
                yield
            finally:
                await self.ask(node, "resume_guards")

    def has_failed(self) -> bool:
        """Return whether the supervisor has exited, after which every filtered call fails with ENOSYS."""
        if self._memory.fileno() < 0:
            return False
        poll = select.poll()
        poll.register(self._memory, select.POLLHUP)
        return bool(poll.poll(0))

    async def lose_writes(self, node: int, written_back_at: float | None) -> PowerCut:
        """Discard the unsynced writes that a node made after the monotonic time `written_back_at`.

        This also stops tracking the node. If `written_back_at` is None, no writes are discarded.
        """
        self._tracked.discard(node)
        response = await self.ask(node, "power_off", written_back_at=written_back_at)
        counted = Counter[str](response["counted"])
        notes = [f"node {node}: {problem}" for problem in response["problems"]]
        if response["asynchronous"]:
            counted["nodes_with_asynchronous_io"] = 1
            notes.append(describe_asynchronous_io(node, response["asynchronous"]))
        elif not counted["writes_seen"]:
            notes.append(
                f"no write of node {node} was observed (it was idle, keeps its data outside its directory, "
                "or writes through mmap or io_uring, which only ext4-power-failure reaches)"
            )
        is_idle = not (counted["writes_seen"] or counted["calls_unexamined"] or response["asynchronous"])
        return PowerCut(counted, bool(counted["writes_seen"]) and not response["asynchronous"], notes, is_idle)

    @asynccontextmanager
    async def hit(self, node: int, found: Counter[str], **fields: Any) -> AsyncIterator[HeldCall]:
        """Delay, fail or hold matching system calls of a node during the block. Raises ClusterError.

        `fields` are those of a `seccomp_supervisor.CallFault`, which selects the calls and the fault. Yields an async
        function that describes the held call, or returns None if there is none yet. After the block, `found` holds the
        number of calls that were affected ("hit") and the number that could not be inspected ("unexamined").
        """
        number = await self.add_rule(node, **fields)
        self._hit[number] = node

        async def held() -> str | None:
            return str((await self.ask(node, "hits", rule=number))["held"]) or None

        try:
            yield held
        finally:
            del self._hit[number]
            found.update(await self.ask(node, "remove", rule=number))

    async def confine(
        self,
        node: int,
        directory: Path,
        *,
        exploration_directory: Path,
        user_home: Path,
        only_home: bool,
        scratch: Sequence[str] = (),
    ) -> None:
        """Until `release`, keep a node from changing files outside `exploration_directory`.

        Call it while the node is stopped, and before `record`. `directory` holds the node's data. With `only_home`,
        only the configuration in `user_home` is protected. The node may create names in the `scratch` directories.
        """
        paths = {"directory": directory, "own": exploration_directory, "user_home": user_home}
        resolved = {key: str(path.resolve()) for key, path in paths.items()}
        await self.ask(node, "confine", only_home=only_home, scratch=scratch, **resolved)
        self._scopes[node] = "confinement"

    async def release(self, node: int) -> list[Observation]:
        """End the confinement of a stopped node, and return what was observed, such as changes to outside files."""
        self._scopes.pop(node, None)
        return [Observation(Seen(kind), name) for kind, name in (await self.ask(node, "release"))["observed"]]

    async def record(
        self,
        node: int,
        directory: Path,
        *,
        history: Sequence[Operation] = (),
        phase: str = "",
        hold_s: float = 0,
        reads: bool = True,
    ) -> OperationLog:
        """Record the file operations of a stopped node from its next start on. Syncs are logged but not executed.

        Args:
            history: The earlier operations that produced the directory's content. Pass them if a later crash should
                still be able to lose the unsynced ones.
            phase: The workload phase to store with each operation, until `OperationLog.set_phase` is called.
            hold_s: The seconds by which each change to a file is delayed. If the node acknowledges a request without
                waiting for the change, the acknowledgement is then observed first.
            reads: Whether the calls that only inspect a file, such as open, read and stat, are recorded too.
        """
        recording = OperationLog(self, node, self._logs / f"operations-{node}")
        recording.transfer.write_bytes(marshal.dumps([tuple(operation) for operation in history]))
        fields = {"directory": str(directory.resolve()), "history": str(recording.transfer.resolve())}
        await self.ask(node, "record", phase=phase, hold_s=hold_s, **fields)
        recording.transfer.unlink()
        self._scopes[node] = "reads" if reads else "changes"
        return recording

    async def stop_recording(self, node: int) -> None:
        self._scopes.pop(node, None)
        await self.ask(node, "finish")

    async def add_rule(self, node: int, **fields: Any) -> int:
        """Add a fault rule to the seccomp supervisor, and return the rule's id.

        `fields` are those of a `seccomp_supervisor.CallFault`. Unless it is removed, the rule lasts until the recording
        of the node's file operations ends.
        """
        number = next(self._numbers)
        await self.ask(node, "add", id=number, **fields)
        return number

    async def ask(self, node: int, do: str, **arguments: Any) -> dict[str, Any]:
        """Send a request to the supervisor and return its response. Raises ClusterError."""
        response = await run_shielded(self._exchange(json.dumps({"node": node, "do": do, **arguments}).encode()))
        if "failed" in response:
            raise ClusterError(f"{NAME} failed for node {node}: {response['failed']}")
        return response

    async def _exchange(self, request: bytes) -> dict[str, Any]:
        try:
            async with asyncio.timeout(ANSWER_S), self._asking:
                await self._loop.sock_sendall(self._socket, request)
                answer = await self._loop.sock_recv(self._socket, seccomp_supervisor.MESSAGE_BYTES)
        except OSError as error:  # This includes TimeoutError.
            raise ClusterError(f"{NAME} does not respond: {str(error) or 'timeout'}") from error
        if not answer:
            raise ClusterError(f"{NAME} has exited")
        return dict(json.loads(answer))


@dataclass(frozen=True, slots=True)
class CallFault:
    """A fault to inject into certain file operations of a node that is being recorded.

    Attributes:
        action: The name of an errno to fail with, or one of three special actions. "short" writes half of the data
            and then fails with ENOSPC. "stop" blocks this and every later file operation until the node is killed.
            "stop-after" blocks only the later ones.
        label, kind, phase: The values that the `Operation` must have. An empty string matches any value.
        masks: The patterns of the random parts of names, which labels omit (see `persistence.label_of`).
        nth: The number of the matching operation to affect, counted from 1.
    """

    action: str
    label: str = ""
    masks: tuple[str, ...] = ()
    kind: str = ""
    phase: str = ""
    nth: int = 1

    def __post_init__(self) -> None:
        if self.action not in (*ACTIONS, *errno.errorcode.values()):
            raise ValueError(f"unknown action {self.action!r}; use an errno name such as EIO, or {', '.join(ACTIONS)}")


@dataclass(eq=False)
class OperationLog:
    """The growing log of one node's file operations. Every method can raise ClusterError."""

    disks: DiskCalls
    node: int
    transfer: Path  # The log is too large for a message, so it is passed through this file.

    async def position(self) -> int:
        """Return the number of file operations logged so far, which includes every system call that has completed."""
        return int((await self.disks.ask(self.node, "position"))["position"])

    async def set_phase(self, phase: str) -> int:
        """Label the following operations with this phase, and return the position at which it begins."""
        return int((await self.disks.ask(self.node, "position", phase=phase))["position"])

    async def inject(self, trigger: CallFault) -> int:
        """Schedule a fault for a future file operation.

        Return an id. Pass it to `fired` to test whether the fault has happened.
        """
        fields = asdict(trigger)
        if trigger.action not in ACTIONS:
            fields["error"] = getattr(errno, fields.pop("action"))
        return await self.disks.add_rule(self.node, times=1, **fields)

    async def fired(self, trigger: int) -> bool:
        return bool((await self.disks.ask(self.node, "hits", rule=trigger))["hit"])

    async def problems(self) -> list[str]:
        """Return the reasons why the log may be incomplete."""
        return list((await self.disks.ask(self.node, "status"))["problems"])

    async def finish(self) -> list[Operation]:
        """Return the log of a node that is down, stop recording and remove the triggers."""
        await self.disks.ask(self.node, "dump", path=str(self.transfer.resolve()))
        operations = [Operation(*fields) for fields in marshal.loads(self.transfer.read_bytes())]
        self.transfer.unlink()
        await self.disks.stop_recording(self.node)
        return operations


async def _repeat_interrupted_waits(node: int, threads: list[int]) -> None:
    try:
        await run_shielded(asyncio.to_thread(ptrace.repeat_interrupted_waits, threads))
    except OSError as error:
        raise ClusterError(f"cannot trace the threads of node {node}: {error.strerror}") from error
