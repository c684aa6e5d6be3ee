"""Starts, kills, pauses, resumes and wipes the processes of a cluster's nodes, and tracks their state.

Invariant: a call returns only when its effect has been observed (the process has exited, is stopped or responds), or
raises with its last observation. An exit that was not requested is recorded in `unexpected_exits`.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import signal
import ssl
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Literal, NamedTuple, TypeVar

import httpx
from msgspec import structs

from seatrial.harness.cluster.driver import FAILPOINT_VARIABLES, Container, Driver, NoAnswer, NotReady, accepts
from seatrial.harness.cluster.driver_calls import ask
from seatrial.harness.cluster.errors import (
    AlreadyStarted,
    CannotRunHere,
    ClusterError,
    DeadlineExceeded,
    NodeExited,
    StartTimedOut,
)
from seatrial.harness.cluster.file_corruption import ConfigurationFiles
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.node_group import TERMINATE_TIMEOUT_S, ExitReport, NodeGroup, NodeState
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.drivers.unprivileged import NOBODY, as_nobody
from seatrial.harness.environments.containers.container import create_command, stop_signal
from seatrial.harness.environments.local.free_space import lack_of_space
from seatrial.harness.environments.local.machine_faults import LocalMachines
from seatrial.harness.environments.local.node_tree import NodeTree, spawn_tree
from seatrial.harness.environments.local.process import NodeProcess, Processes
from seatrial.harness.environments.local.subreaper import list_proc
from seatrial.harness.output import assertion_files
from seatrial.harness.output.rundir import RunDirectory
from seatrial.inputs import plugins
from seatrial.lifetimes import cancellation

T = TypeVar("T")
EXIT_POLL_S = 0.05
AFTER_START_RETRY_S = 0.2
READY_POLL_S = 0.02  # for three nodes; polling takes CPU time from the starting nodes
READY_TIMEOUT_S = 1.0
PEER_PORT_S = 5.0  # the wait for the port `peer` of a ready node that listens on its other ports
ANSWER_S = 120.0  # A generous limit, because callers set their own timeouts.
READY_POLL_S_MAX = 0.25
SIGNAL_POLL_S = 0.001
SIGNAL_TIMEOUT_S = 5.0
ONE_TRY_TIMEOUTS = 5  # One call of a driver method may wait internally, for up to this many start timeouts.
# Variables with these prefixes are not passed on. All settings must come from the spec, so that a trial can be replayed
# elsewhere.
ENVIRONMENT_DROPPED = ("SEATRIAL_", "ETCD_")
SANITIZER_VARIABLES = (*(f"{tool}SAN_OPTIONS" for tool in ("A", "HWA", "L", "M", "T", "UB")), "GORACE")


@cache
def _certificates() -> ssl.SSLContext:
    """Return the TLS context that all clusters share, because loading certificates takes tens of milliseconds."""
    return httpx.create_ssl_context(trust_env=False)


def http_client(
    timeout: float,
    headers: Mapping[str, str] | None = None,
    plain: httpx.AsyncBaseTransport | None = None,
    kind: Callable[..., httpx.AsyncClient] = httpx.AsyncClient,
) -> httpx.AsyncClient:
    """Return an HTTP client for local nodes, which ignores the environment's proxies. `plain` serves http:// URLs."""
    mounts = {"http://": plain}
    return kind(verify=_certificates(), trust_env=False, timeout=timeout, headers=headers, mounts=mounts)


class Command(NamedTuple):
    """The command that starts a node, and the variables that it gets in addition to `clean_environment`."""

    argv: tuple[str, ...]
    environment: Mapping[str, str]


@dataclass
class _Node:
    """One node's directory, addresses and current process."""

    place: Node
    process: NodeTree | None = None
    configured: bool = False
    next_command: Command | None = None
    last_command: tuple[Command, Container | None] | None = None
    starting: bool = False
    overdue: str | None = None  # The error message, if this incarnation did not become ready in time.
    after_start: asyncio.Future[None] | None = None  # It repeats the driver's `after_start` for this incarnation.
    unprepared: str = ""  # Why `after_start` keeps this incarnation from being ready, if it does.
    incarnation: int = 0
    assertion_file: Path = Path()
    stop_signal: signal.Signals = signal.SIGTERM


class Nodes(NodeGroup):
    """The processes of the nodes. `nodes` holds their sorted IDs. All are initially down."""

    needs_reaper = True
    has_engine = False

    def __init__(self, spec: ClusterSpec, driver: Driver, run: RunDirectory, places: Mapping[int, Node]) -> None:
        self.spec = spec
        self.driver = driver
        self.next_environment: dict[int, Mapping[str, str]] = {}
        self.run = run
        self.nodes = tuple(sorted(places))
        self.on_older_build = frozenset(self.nodes if driver.older_build else ())
        # The nodes and proxies that exited without being asked to, oldest first.
        self.unexpected_exits: list[NodeExited] = []
        # While it is set, it sees each such exit first, and returns whether its owner will start the node again.
        self.is_retried: Callable[[NodeExited], bool] | None = None
        self.start_notes: list[str] = []
        self.assertion_files: list[Path] = []  # One for each start of a process.
        self.is_formed = not driver.implements("form")
        self._awaits_ports = isinstance(driver, TomlDriver) and driver.may_listen_after_ready and "peer" in driver.ports
        self._after_starts: set[asyncio.Future[None]] = set()
        self.processes = Processes(self._process_ended, needs_reaper=self.needs_reaper)
        self.spawn_tree: Callable[..., NodeTree] = spawn_tree  # An exploration replaces it with a fork server.
        self.configuration = ConfigurationFiles()
        self.http_headers = driver.client_view(places[self.nodes[0]]).http_headers
        self._http = self._http_for_driver(ANSWER_S)
        self._ready_http = self._http_for_driver(READY_TIMEOUT_S)
        self._start_timeout = spec.start_timeout * max(1, len(places) / 9)  # The nodes share the host's processors.
        self._nodes = {node: _Node(place) for node, place in sorted(places.items())}
        self._local = LocalMachines(
            spec.needs,
            self.processes,
            run.root / "disks",
            data=self.data_directory,
            pid=self._pid,
            kill=self.kill,
            configuration=self.configuration.paths,
        )

    def _http_for_driver(self, timeout: float) -> httpx.AsyncClient:
        return http_client(timeout, self.http_headers)

    async def replace_http(self, open_http: Callable[[float], httpx.AsyncClient]) -> None:
        """Send the driver's further requests, such as status queries, with another client. It takes a timeout."""
        former, self._http = self._http, open_http(ANSWER_S)
        await former.aclose()

    async def close(self) -> None:
        """Kill every process."""
        try:
            await self.processes.close()
        finally:
            await cancellation.cancel_and_wait(list(self._after_starts))
            await self._http.aclose()
            await self._ready_http.aclose()
            if isinstance(self.driver, TomlDriver):
                self.driver.disconnect()

    def _process_ended(self, process: NodeProcess) -> None:
        this = next((this for this in self._nodes.values() if this.process is process), None)
        if this is not None:
            assertion_files.discard_if_empty(this.assertion_file)
            if this.after_start is not None:
                this.after_start.cancel()
            self._went_down(this.place.id)
        if process.end_requested:
            return
        exited = process.exit_error()
        if this is None:
            exited.cause = f"a part of the harness failed: {exited.summary}"
        else:
            exited.incarnation, exited.starting = this.incarnation, this.starting
            exited.cause = self._harness_cause(this.place.id, exited, process)
        if self.is_retried is not None and self.is_retried(exited):
            return
        self.unexpected_exits.append(exited)
        if this is not None:
            self._exited(this.place.id, exited)

    def note_start(self, text: str) -> None:
        """Record something unusual about the start of the cluster, which the command shows to the user."""
        self.start_notes.append(text)
        with suppress(OSError), self.run.start_log.open("a", errors="backslashreplace") as log:
            print(text, file=log)

    async def unless_exited(self, work: Awaitable[T]) -> T:
        """Return the result of `work`, or cancel it and raise NodeExited as soon as any process exits unexpectedly."""
        task = asyncio.ensure_future(work)
        try:
            while not task.done():
                if self.unexpected_exits:
                    raise self.unexpected_exits[0]
                await asyncio.wait([task], timeout=EXIT_POLL_S)
            return task.result()
        finally:
            await cancellation.cancel_or_abandon([task])

    def _node(self, node: int) -> _Node:
        if node not in self._nodes:
            raise ClusterError(f"there is no node {node}; the cluster has {list(self.nodes)}")
        return self._nodes[node]

    def _process(self, node: int) -> NodeTree:
        process = self._node(node).process
        if process is None or not process.alive:
            raise ClusterError(
                f"this operation needs a running node, but node {node} is {self.node_state(node).describe()}"
            )
        return process

    def _pid(self, node: int) -> int:
        """Return the node's pid, or 0 if the node is down. Its old pid may belong to another process by then."""
        state = self.node_state(node)
        return 0 if state.state == "down" else state.pid

    @abstractmethod
    def _namespace(self, node: int) -> Sequence[int]:
        """Return the descriptors of the network and user namespaces to start the node in, if it has any."""

    async def _spawned(self, node: int, pids: Sequence[int]) -> None:
        """Hook that runs after a node was spawned, before the wait for it to become ready.

        Every process of the node is one of `pids` or descends from one of them.
        """

    def _went_down(self, node: int) -> None:
        """Called when the last process of the node has exited."""

    def _exited(self, node: int, exited: NodeExited) -> None:
        """Called when an exit of the node has been added to `unexpected_exits`."""

    def _harness_cause(self, node: int, exited: NodeExited, process: NodeProcess) -> str | None:
        """Explain how the harness caused the exit of a node, or return None if it did not."""
        if lack := lack_of_space(self.run.root):
            return f"{exited.summary}, but {lack}"
        return self._local.explain_exit(node, exited, process.quiet_s())

    @abstractmethod
    def _can_serve(self, node: int) -> bool:
        """Return whether enough peers are up for the node to become ready. If not, `start` awaits any response."""

    # -- node state

    def node_state(self, node: int) -> NodeState:
        this = self._node(node)
        process = this.process
        if process is None:
            return NodeState(node=node, state="down", pid=0, incarnation=0)
        if not process.alive:
            how = process.how_it_ended() + ("" if process.end_requested else ", unexpectedly")
            return NodeState(node=node, state="down", pid=process.pid, incarnation=this.incarnation, exit=how)
        state: Literal["running", "paused"] = "paused" if process.paused else "running"
        return NodeState(node=node, state=state, pid=process.pid, incarnation=this.incarnation)

    def thread_count(self, node: int) -> int:
        """Return the number of threads in all processes of a node."""
        process = self._node(node).process
        return sum(len(list_proc(f"{member.pid}/task")) for member in process.members()) if process else 0

    def overdue_nodes(self) -> dict[int, str]:
        return {node: this.overdue for node, this in self._nodes.items() if this.overdue}

    def process_state(self, node: int) -> str:
        process = self._node(node).process
        return process.state() if process is not None else "gone"

    def addresses(self, node: int) -> Node:
        view = self.driver.client_view(self._node(node).place)
        return replace(view, serves=self.driver.serves, sessions_span_nodes=self.driver.sessions_span_nodes)

    def command(self, node: int) -> Command:
        """Return the node's command. Configure the node first if it is new or was wiped. Raises CannotRunHere."""
        this = self._node(node)
        with self.configuration.recording(this.place.directory):
            command = command_of(self._build_of(node), this.place, configure=not this.configured)
        this.configured = True
        return command

    def _build_of(self, node: int) -> Driver:
        older = self.driver.older_build
        return older if older and node in self.on_older_build else self.driver

    def last_command(self, node: int) -> object:
        return self._node(node).last_command

    def preview_command(self, node: int) -> Command:
        """Return the command that the node's next start will run. Asking twice could give different commands."""
        command = self._node(node).next_command = self.command(node)
        return command

    @property
    def places(self) -> list[Node]:
        return [node.place for node in self._nodes.values()]

    def _add_place(self, place: Node) -> None:
        self._nodes[place.id] = _Node(place)
        self.nodes = (*self.nodes, place.id)

    def data_directory(self, node: int) -> Path:
        return self._node(node).place.directory

    def log_tail(self, node: int) -> str:
        """Return the end of the log of the node's last incarnation, or an empty string."""
        process = self._node(node).process
        return "" if process is None else process.log_tail()

    # -- processes

    async def start(self, node: int, timeout: float | None = None) -> None:
        """Start a stopped node and wait until it is ready.

        If too few peers are up for it to become ready, wait only until it responds. Raises NodeExited, with the end of
        the node's log, if the node exits first. Raises DeadlineExceeded on timeout.
        """
        this = self._node(node)
        if this.process is not None and this.process.alive:
            raise AlreadyStarted(f"node {node} is already {self.node_state(node).describe()}")
        command, this.next_command = this.next_command or self.command(node), None
        container = self._build_of(node).container_of(this.place)
        this.last_command = command, container
        logs = self.run.node(node)
        if self._local.images is not None:
            await cancellation.run_shielded(self._local.images.mount(this.place.directory))
        with suppress(OSError):  # A failure is harmless, because only the report reads this file.
            self.run.command_line(node).write_text(shlex.join(map(str, command.argv)) + "\n", errors="replace")
        this.assertion_file = self.new_assertion_file(logs)
        added = {**self.next_environment.pop(node, {}), **assertion_files.variables(this.assertion_file)}
        command = command._replace(environment={**command.environment, **added})
        if has_container := container is not None:
            command = self._in_container(this, command)
        argv, inherited = self._local.wrap(node, command.argv)
        process = self.spawn_tree(
            self.processes,
            f"node {node}",
            argv,
            environment=clean_environment(command.environment),
            logs=logs,
            inherited=inherited,
            namespace=() if has_container else self._namespace(node),  # A container enters them itself.
        )
        this.process = process
        this.incarnation += 1
        this.starting, this.overdue = True, None
        timeout = timeout or self.driver.start_timeout or self._start_timeout
        self._begin_after_start(this, timeout)
        await self._spawned(node, [process.pid, process.child])
        await self._until_ready(this, process, timeout)
        this.starting = False

    def _begin_after_start(self, this: _Node, timeout: float) -> None:
        """Repeat the driver's `after_start` in the background, since it may have to wait for a fault to end."""
        build = self._build_of(this.place.id)
        this.unprepared = "the step after its start has not finished" if build.implements("after_start") else ""
        if not this.unprepared:
            return

        async def repeat() -> None:
            while this.unprepared:
                try:
                    await one_try(ask(self._http, build.after_start, this.place), "after_start", timeout)
                    this.unprepared = ""
                except NoAnswer as error:
                    this.unprepared = f"the step after its start fails: {error}"
                    await asyncio.sleep(AFTER_START_RETRY_S)

        this.after_start = asyncio.ensure_future(repeat())
        self._after_starts.add(this.after_start)
        this.after_start.add_done_callback(self._after_starts.discard)

    def unprepared_nodes(self) -> dict[int, str]:
        """Return the running nodes for which the driver's `after_start` has not succeeded, each with the reason."""
        return {node: self._nodes[node].unprepared for node in self.running() if self._nodes[node].unprepared}

    def host_names(self, viewer: int) -> list[tuple[str, str]]:
        """Return the names that the container of the node `viewer` can resolve, each with its address."""
        names: dict[str, str] = {}
        for place in self.places:
            container, host = self.driver.container_of(place), next(iter(place.ports.values())).host
            given = (container.hostname, *container.aliases) if container else ()
            names |= dict.fromkeys(filter(None, (*given, f"node{place.id}")), host)
        return list(names.items())

    def _container(self, place: Node) -> Container:
        container = self._build_of(place.id).container_of(place)
        assert container is not None
        return structs.replace(container, hostname=container.hostname or f"node{place.id}")

    def _in_container(self, this: _Node, command: Command) -> Command:
        """Return the command that runs the node's own command in its container. Raises CannotRunHere."""
        try:
            container = self._container(this.place)
            this.stop_signal = stop_signal(container)
            argv = create_command(
                container,
                *command,
                this.place.directory,
                hosts=self.host_names(this.place.id),
                network=self._namespace(this.place.id),
                shared=[this.assertion_file.parent],
            )
        except (OSError, ValueError) as error:
            raise CannotRunHere(f"node {this.place.id} cannot be started: {error}") from error
        return Command(tuple(argv), {})

    def new_assertion_file(self, logs: Path) -> Path:
        """Create the file for the assertions of a process that is about to start. Raises CannotRecord."""
        file = assertion_files.new_file(logs, self.driver.excused_assertions)
        if self.driver.unprivileged and not self.driver.container and os.geteuid() == 0:
            os.chown(file, NOBODY, NOBODY)
            os.chown(file.parent, NOBODY, NOBODY)
        if self.driver.container:
            assertion_files.open_to_all_users(file)
        # The name of a file that stayed empty is used again.
        self.assertion_files += sorted({file, file.with_name(assertion_files.SHARED)}.difference(self.assertion_files))
        return file

    async def _check_ready(self, this: _Node, process: NodeTree, timeout: float) -> None:
        """Ask the driver once whether the node is ready. Raises NoAnswer, or NodeExited as soon as the node exits."""
        asking = asyncio.ensure_future(one_try(ask(self._ready_http, self.driver.ready, this.place), "ready", timeout))
        exiting = asyncio.ensure_future(process.wait())
        try:
            await asyncio.wait([asking, exiting], return_when=asyncio.FIRST_COMPLETED)
            if not asking.done():
                raise process.exit_error()
            asking.result()
        finally:
            await cancellation.cancel_or_abandon([asking, exiting])
        process.check_alive()
        if missing := process.watch_critical(self.driver.critical_processes):
            names = ", ".join(sorted({member.name for member in process.members()}))
            raise NoAnswer(f"the critical process {missing[0]!r} is not running; the node's processes are: {names}")
        if this.unprepared and self.is_formed:
            raise NotReady(this.unprepared)

    async def _until_ready(self, this: _Node, process: NodeTree, timeout: float) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout
        while True:
            process.check_alive()
            try:
                await self._check_ready(this, process, timeout)
                return await self._until_listening(this.place, process, deadline)
            except NoAnswer as error:
                if isinstance(error, NotReady) and not self._can_serve(this.place.id):
                    process.watch_critical(self.driver.critical_processes)
                    return None
                if loop.time() >= deadline:
                    node = this.place.id
                    tail = "".join(f"\n  | {line}" for line in process.log_tail().splitlines())
                    reasons = "; ".join(dict.fromkeys(filter(None, (str(error), this.unprepared))))
                    late = StartTimedOut(f"response from node {node} after its start", timeout, {node: reasons + tail})
                    this.overdue = str(late)
                    raise late from error
            await asyncio.sleep(self._ready_pause_s(waited_s=loop.time() - (deadline - timeout)))

    def _ready_pause_s(self, waited_s: float) -> float:
        """A slow start is polled less often, because each poll may run a command."""
        backoff_s = 0 if self.has_engine else min(waited_s / 4, READY_POLL_S_MAX)
        return max(backoff_s, READY_POLL_S * max(1, len(self.nodes) // 3))

    async def _until_listening(self, node: Node, process: NodeTree, deadline: float) -> None:
        """Give a ready node time to open its port `peer`. If it never does, later starts do not wait for that."""
        now = asyncio.get_running_loop().time
        others = [port for port in self.driver.ports if port != "peer"]
        while self._awaits_ports and not await _listens(node, ["peer"]):
            process.check_alive()
            if others and await _listens(node, others):
                deadline = min(deadline, now() + PEER_PORT_S)
            if now() >= deadline:
                self._awaits_ports = False
            await asyncio.sleep(EXIT_POLL_S)

    async def kill(self, node: int) -> ExitReport:
        """Kill every process of the node and wait for the last exit. Raises ClusterError if the node is down."""
        return await self._end(node, signal.SIGKILL, SIGNAL_TIMEOUT_S)

    async def terminate(self, node: int, timeout: float = TERMINATE_TIMEOUT_S) -> ExitReport:
        """Send SIGTERM to every process of the node and wait for the last exit. A paused node is resumed first.

        Processes that outlive both the main process and the timeout are killed.
        """
        if self.node_state(node).state == "paused":
            await self.resume(node)
        await self._local.prepare_stop(node)
        return await self._end(node, self._node(node).stop_signal, timeout)

    async def _end(self, node: int, number: signal.Signals, timeout: float) -> ExitReport:
        process = self._process(node)
        incarnation, forced = self._node(node).incarnation, 0
        process.end(number)
        if not await _exits_within(process, timeout):
            if process.main_exited and number != signal.SIGKILL:
                forced = len(process.members())
                process.end(signal.SIGKILL)
            if not (process.main_exited and await _exits_within(process, SIGNAL_TIMEOUT_S)):
                seen = self._last_seen() | {node: _describe_members(process)}
                raise DeadlineExceeded(f"exit of node {node} after {number.name}", timeout, seen)
        return ExitReport(
            node=node,
            pid=process.pid,
            incarnation=incarnation,
            exit_status=await process.wait(),
            processes=process.signalled,
            forced=forced,
        )

    async def pause(self, node: int) -> None:
        """Send SIGSTOP to every process of the node, and wait until the kernel reports all of them as stopped."""
        process = self._process(node)
        process.paused = True
        try:  # A concurrent `resume` ends the wait.
            await self._until(node, "SIGSTOP", lambda: not process.paused or process.stop_next())
        except ClusterError:
            process.resume()
            raise
        process.check_alive()

    async def resume(self, node: int) -> None:
        """Send SIGCONT to every process of the node, and wait until the node is no longer stopped."""
        with self._local.exposures[node].stopping():
            process = self._process(node)
            process.resume()
            await self._until(node, "SIGCONT", lambda: process.paused or process.state() != "stopped")

    async def _until(self, node: int, sent: str, reached: Callable[[], bool]) -> None:
        process = self._process(node)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + SIGNAL_TIMEOUT_S
        while not reached():
            process.check_alive()
            if loop.time() >= deadline:
                raise DeadlineExceeded(
                    f"change of process state after {sent}", SIGNAL_TIMEOUT_S, {node: _describe_members(process)}
                )
            await asyncio.sleep(SIGNAL_POLL_S)

    async def wipe(self, node: int) -> None:
        if self.node_state(node).state != "down":
            raise ClusterError(f"node {node} is {self.node_state(node).describe()}; kill it before wiping its data")
        directory = self._node(node).place.directory
        if self._local.images is not None:
            await self._local.images.release(directory)
        await asyncio.to_thread(shutil.rmtree, directory)

    def _seen(self, node: int) -> str:
        """Describe the process, with the end of its log if it exited unexpectedly."""
        process = self._node(node).process
        seen = self.node_state(node).describe()
        if unprepared := self.unprepared_nodes().get(node):
            return f"{seen}; {unprepared}"
        if process is None or process.alive or process.end_requested:
            return seen
        return f"{seen}; the end of its log:\n{process.log_tail()}"


def command_of(driver: Driver, node: Node, *, configure: bool = True) -> Command:
    """Ask the driver for a node's command, after it has written the node's files if necessary. Raises CannotRunHere."""
    try:
        if configure or not node.directory.exists():
            node.directory.mkdir(parents=True, exist_ok=True)
            driver.configure(node)
        words = driver.start(node)
        if isinstance(words, str) or not (words or driver.container):
            raise TypeError("the driver's `start` must return a list: the program, followed by its arguments")
        if driver.unprivileged and not driver.container:
            words = as_nobody(words, node.directory)
        environment = {name: str(value) for name, value in driver.environment(node).items()}
        points = driver.failpoints
        if points and points.port:
            address_variable = FAILPOINT_VARIABLES[points.library][1]
            if address_variable:
                environment.setdefault(address_variable, str(node.address(points.port)))
    except Exception as error:
        raise CannotRunHere(f"node {node.id} cannot be started: {plugins.where(error)}") from error
    return Command(tuple(map(str, words)), {**({} if driver.container else driver.package_environment), **environment})


async def _exits_within(process: NodeTree, seconds: float) -> bool:
    with suppress(TimeoutError):
        await asyncio.wait_for(process.wait(), seconds)
    return not process.alive


async def _listens(node: Node, ports: list[str]) -> bool:
    try:
        async with asyncio.timeout(READY_TIMEOUT_S):
            for port in ports:
                await accepts(node.address(port))
    except (NoAnswer, TimeoutError):
        return False
    return True


def _describe_members(process: NodeTree) -> str:
    return ", ".join(f"{member.state} (pid {member.pid}, {member.name})" for member in process.members())


def clean_environment(added: Mapping[str, str]) -> dict[str, str]:
    """Return this process's environment plus `added`, without variables that could configure a system by accident.

    A sanitizer with `log_path` reports to standard error instead, where no fault can erase the report.
    """
    kept = {name: value for name, value in os.environ.items() if not name.startswith(ENVIRONMENT_DROPPED)}
    environment = {**kept, **added}
    for name in SANITIZER_VARIABLES:
        if "log_path" in environment.get(name, ""):
            environment[name] += " log_path=stderr"  # The last value counts.
    return environment


async def one_try(answer: Awaitable[None], method: str, start_timeout: float) -> None:
    """Await `answer`, which is one call of the driver's `method` during startup, with a timeout.

    The timeout is proportional to `start_timeout`. Raises NoAnswer when it expires, so that the caller can retry.
    """
    seconds = ONE_TRY_TIMEOUTS * start_timeout
    try:
        async with asyncio.timeout(seconds):
            await answer
    except TimeoutError:
        raise NoAnswer(f"the driver's `{method}` has not returned for {seconds:g} s") from None
