"""`seatrial up`: runs a cluster and its control API until interrupted or until a command finishes.

Invariant: Ctrl-C and SIGTERM stop it and leave nothing behind, except a directory that the user specified, and the
logs and the report of a failure.
"""

from __future__ import annotations

import asyncio
import json as json_library
import os
import secrets
import shlex
import signal
import socket
import stat
import sys
from asyncio.subprocess import Process
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, TypeAlias, cast

from seatrial import __version__
from seatrial.applications.process import FAULTS, default_name
from seatrial.checkers.base import Verdict, merge
from seatrial.exit_status import EXIT_STATUS, print_error
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded
from seatrial.harness.cluster.machine_faults import NEEDS
from seatrial.harness.cluster.node import KafkaLogin
from seatrial.harness.cluster.spec import ENVIRONMENTS
from seatrial.harness.drivers import registry as drivers
from seatrial.harness.drivers.etcd import EtcdDriver
from seatrial.harness.drivers.install_command import install_once, is_needless, without_installs
from seatrial.harness.drivers.notices import announce_notices, file_warnings_of
from seatrial.harness.drivers.packages import installer
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.exact.lean_transport import LeanClient, LeanTransport
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.machine_faults import machine_lacks, needed_at_start
from seatrial.harness.environments.local.nodes import http_client
from seatrial.harness.faults.registry import by_name
from seatrial.harness.output.view.http import for_own_user, listen, served, url_of
from seatrial.harness.recorder.session import ADDRESS_VARIABLE, RecordingSession
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.harness.trial.judge.checking import verdict_of_exits
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.harness.workloads.base import SetupFailed
from seatrial.harness.workloads.kafka.aiokafka_final_reads import create_topic
from seatrial.harness.workloads.kafka.security import for_librdkafka
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.history import Json
from seatrial.inputs import plugins
from seatrial.lifetimes import cancellation
from seatrial.scenario import ScenarioCluster, local
from seatrial.scenario.checking import unknown
from seatrial.scenario.control.api import API_VERSION, ControlApi, VerifyRequest, describe, ports_of
from seatrial.scenario.control.planned_faults import PlannedFaults
from seatrial.scenario.control.traits import traits_of
from seatrial.scenario.control.verification import new_run_path
from seatrial.scenario.final_check import recorded_verdicts
from seatrial.scenario.reports import describe_system
from seatrial.scenario.tracking import is_tracked
from seatrial.text.terminal import printable, printable_line

StartGuard: TypeAlias = Callable[[], AbstractAsyncContextManager[None]]

LEADER_TIMEOUT_S = 60.0
TOPIC_TIMEOUT_S = 30.0
WATCH_INTERVAL_S = 0.1
STOP_TIMEOUT_S = 6.0
OWNED_STOP_TIMEOUT_S = 40.0  # No person is waiting then, so there is time to keep the logs on a busy host.
UNFINISHED_CHECK_S = 20.0  # for the whole check of a cluster whose test has left without one
UNFINISHED_STEP_S = 5.0
STATUS_INTERVAL_S = 0.2
POLL_S = 0.05  # between the status queries of a test's wait
NOT_FINISHED = "the test did not finish, or left its cluster without the final check"
CHECK_CUT_SHORT = f"its cluster could not be checked within {UNFINISHED_CHECK_S:g} s, so only its records were"
SUITE_VARIABLE = "SEATRIAL_SUITE"  # The clusters with the same value run a system's `install` only once.


@dataclass(frozen=True, slots=True, kw_only=True)
class UpOptions:
    """The options of `seatrial up`.

    Attributes:
        tls: Serve Kafka clients over TLS, with certificates generated for this cluster.
        users: A file of the users who may log in.
        topics: The topics to create, each with its number of partitions.
        control: The address of the control API.
        faults: The kinds of faults to inject while the cluster runs, in plans that are generated from `seed`.
        command: A command to run against the cluster. The final check follows it.
        applications: The shell commands of the application's programs, which run as long as the cluster.
        record: The file in which to record the requests of clients.
        replaces_recording: Whether that file may exist.
        test: The name of the test that owns the cluster. A crash is then left to `POST /verify`, and an end without
            that request counts as a failure.
        installs: Whether to run the `install` command of the system's file first.
        tracks_writes: Whether a power failure can lose any write since a node's start. None means that it can in the
            cluster of a test.
        out: The directory for the runs that are kept.
        ends_with_stdin: Whether to stop at the end of the standard input.
    """

    system: str = "own"
    version: str | None = None
    environment: str = "local"
    nodes: int = 3
    directory: Path | None = None
    options: Mapping[str, str] = field(default_factory=dict)
    tls: bool = False
    users: Path | None = None
    topics: Mapping[str, int] = field(default_factory=dict)
    control: str = "127.0.0.1:8475"
    token: str = ""
    user_faults: Sequence[str] = ()
    faults: Sequence[str] = ()
    seed: int | None = None
    json: bool = False
    command: Sequence[str] = ()
    applications: Sequence[str] = ()
    record: Path | None = None
    replaces_recording: bool = False
    test: str = ""
    installs: bool = False
    tracks_writes: bool | None = None
    out: Path | None = None
    ends_with_stdin: bool = False


class Ending:
    """The requests to stop: a signal, or the end of the standard input."""

    def __init__(self, *, with_stdin: bool) -> None:
        self.requested = asyncio.Event()
        self.by_stdin = False
        self.has_started = False  # whether the cluster is ready
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self.requested.set)
        if with_stdin:
            loop.add_reader(0, self._read_stdin)

    def _read_stdin(self) -> None:
        with suppress(OSError):  # A socket whose peer has died may be reset.
            if os.read(0, 1 << 16):
                return
        asyncio.get_running_loop().remove_reader(0)
        self.by_stdin = True
        self.requested.set()


def up_command(options: UpOptions) -> int:
    """Start the cluster, print its addresses and wait. Return the exit status. Raises ValueError for bad options."""
    for name in options.user_faults:
        by_name(name)  # report a wrong name before the cluster starts
    if options.environment not in ENVIRONMENTS:
        raise ValueError(f"--env {options.environment}: `up` supports only {' and '.join(ENVIRONMENTS)}")
    if options.ends_with_stdin:
        require_pipe_as_stdin("--exit-on-stdin-eof")
    try:
        return cancellation.run(_up(options))
    except (ClusterError, SetupFailed, OSError) as error:
        return print_error(str(error))


def require_pipe_as_stdin(option: str) -> None:
    """Raise ValueError if the standard input is a file or a device that would end at once."""
    with suppress(OSError):  # It is closed.
        mode = os.fstat(0).st_mode
        if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or os.isatty(0):
            return
    raise ValueError(f"{option} requires a pipe as standard input; keep its other end open while you need the cluster")


def host_needs() -> set[str]:
    """Return the capabilities for faults that this host has, and that must be enabled when a cluster starts."""
    # Disk images are excluded, because their files would be invisible in --directory and lost with this process.
    return needed_at_start([need for need in NEEDS if need != "images" and machine_lacks(need) is None])


async def _up(options: UpOptions) -> int:
    ending = Ending(with_stdin=options.ends_with_stdin)
    life = asyncio.ensure_future(_live(options, ending))
    interrupted = asyncio.ensure_future(ending.requested.wait())
    try:
        await asyncio.wait({life, interrupted}, return_when=asyncio.FIRST_COMPLETED)
        if not life.done():
            if not ending.by_stdin:
                print("stopping", file=sys.stderr if options.json else sys.stdout, flush=True)
            timeout_s = (OWNED_STOP_TIMEOUT_S if ending.has_started else 0) if ending.by_stdin else STOP_TIMEOUT_S
            done, _ = await asyncio.wait({life}, timeout=timeout_s)
            if not done:  # interrupted before there was a leader
                life.cancel()
        return await life
    except CheckFailed as error:  # An assertion in the system's own code has failed.
        print_error(str(error))
        return EXIT_STATUS[merge(error.verdicts).name]
    except asyncio.CancelledError:
        return 0
    finally:
        interrupted.cancel()


async def _live(options: UpOptions, ending: Ending) -> int:
    """Run until the end is requested, the command ends or a node exits by itself. Return the exit status."""
    of_nodes, of_programs = _split_faults(options)
    seed = secrets.randbits(32) if options.seed is None else options.seed
    start_guard = await _install(options) if options.installs else nullcontext
    trial = _trial(replace(options, faults=of_nodes, seed=seed))
    session = options.record and RecordingSession.of(
        options.record, options.system, may_replace=options.replaces_recording
    )
    listening = listen(options.control, options.token, "--control")
    runs = options.out or (options.directory or Path()) / "runs"
    cluster_seed = seed if options.faults else options.seed or 0
    keep_logs_in = None if options.directory else new_run_path(runs, options.test)
    async with _started(options, cluster_seed, start_guard, keep_logs_in) as cluster:
        about = _about(options, cluster)
        control = ControlApi(cluster, options.token, options.user_faults, runs=runs, about=about, test=options.test)
        control.planned = PlannedFaults(cluster, trial, of_programs) if trial or of_programs else None
        names = [*(trial.faults if trial else ()), *map(":".join, of_programs)]
        planned_line = f"faults={','.join(names)}  --seed {seed}"
        try:
            await _prepare(options, cluster)
            if options.test or options.command or options.tracks_writes:  # An election is no write of the test.
                await cluster.data_reach.note_start()
            app = control.app if options.token else for_own_user(control.app)
            async with served(app, listening), AsyncExitStack() as stack:
                if session:
                    address = await stack.enter_async_context(session.recording(cast(ProcessCluster, cluster._inner)))
                    cluster.variables = {**cluster.variables, ADDRESS_VARIABLE: str(address)}
                for text in options.applications:
                    await stack.enter_async_context(cluster.application(text))
                status = await _serve(options, cluster, control, listening, ending, planned_line)
                await cluster.node_checks.try_hang_ups()
                cluster.node_checks.excuse_expected()
                crashes = cluster.crashes()  # A fault decides at its end whether it explains an exit.
            if not (crashes or options.test):
                with suppress(DeadlineExceeded):  # Closing the cluster kills the slow nodes.
                    await cluster.terminate_all()
            cluster.node_checks.demand_at_end()
        except (ClusterError, SetupFailed, CheckFailed) as error:
            _keep(control, [] if isinstance(error, CheckFailed) else [unknown(str(error))])
            raise
        for crash in () if control.is_verified else crashes:  # A verdict has already reported them.
            print_error(str(crash))
        if (crashes or options.test) and not control.is_verified:
            _keep(control, [unknown(NOT_FINISHED)] if options.test else [])
    return EXIT_STATUS[verdict_of_exits(crashes).validity.name] if crashes else status


@asynccontextmanager
async def _started(
    options: UpOptions, seed: int, start_guard: StartGuard, keep_logs_in: Path | None
) -> AsyncIterator[ScenarioCluster]:
    """Run a cluster during the block, and start each of its nodes within `start_guard`."""
    life = local(
        system=options.system,
        version=options.version,
        environment=options.environment,
        nodes=options.nodes,
        options=_options(options),
        directory=options.directory,
        keep_logs_in=keep_logs_in,
        needs=host_needs(),
        track_writes=bool(options.test) if options.tracks_writes is None else options.tracks_writes,
        well_known=not options.test,  # A late client of one test must not reach the cluster of the next.
        seed=seed,
    )
    async with AsyncExitStack() as stack:
        async with start_guard():
            cluster = await stack.enter_async_context(life)
        cast(ProcessCluster, cluster._inner).start_guard = start_guard
        if options.test:
            await _economize(cluster)
        yield cluster


async def _install(options: UpOptions) -> StartGuard:
    """Run the `install` command of the system's file, unless it is needless. Raises CannotRunHere.

    Return the guard that keeps the commands of other tests from rebuilding the system while a node starts.
    """
    if plugins.suffix_of(options.system) != ".toml":
        return nullcontext
    driver = drivers.by_name(options.system, options.version, _options(options))
    if not (isinstance(driver, TomlDriver) and (build := driver.build_command())):
        return nullcontext
    if is_needless(build[0], driver):
        note = f"note: `{build[0]}` was not run, because it cannot build anything here and {driver.program} is present"
        print(printable(note), file=sys.stderr, flush=True)
        return nullcontext
    suite = os.environ.get(SUITE_VARIABLE) or secrets.token_hex(8)
    await installer.interruptibly(partial(install_once, *build, suite))
    return partial(without_installs, build[1])


async def _prepare(options: UpOptions, cluster: ScenarioCluster) -> None:
    if not (options.test and options.json):  # A library shows those of the ready line, once for all its tests.
        announce_notices(cluster.driver)
    for note in cluster.start_notes:
        print(printable(f"note: {note}"), file=sys.stderr, flush=True)
    if cluster.driver.tells_leader:
        await cluster.wait_for_leader(LEADER_TIMEOUT_S)
    for topic, partitions in options.topics.items():
        replication = min(3, len(cluster.nodes))
        await create_topic(
            cluster.endpoints(), topic, partitions=partitions, replication=replication, timeout=TOPIC_TIMEOUT_S
        )


async def _economize(cluster: ScenarioCluster) -> None:
    """Make requests and status queries cheap, because the clusters of parallel tests share the host's processors."""
    inner = cast(ProcessCluster, cluster._inner)
    cluster.poll_s = max(inner.poll_s, POLL_S)
    cluster.open_fast_http = partial(LeanHttp, reuse=False)
    if isinstance(inner.driver, TomlDriver | EtcdDriver):  # A driver in Python may rely on any feature of httpx.
        await inner.replace_http(lambda limit: http_client(limit, inner.http_headers, LeanTransport(limit), LeanClient))


async def _serve(
    options: UpOptions,
    cluster: ScenarioCluster,
    control: ControlApi,
    listening: socket.socket,
    ending: Ending,
    planned_line: str,
) -> int:
    """Announce the cluster, serve until the end, and heal the faults. Return the exit status."""
    rates = asyncio.create_task(control.keep_rates())
    try:
        # Between a test's own waits, the statuses could otherwise miss two leaders of one term.
        async with cluster.watch(STATUS_INTERVAL_S) if options.test else nullcontext():
            if options.json or not options.command:
                print(_format_addresses(options, cluster, listening), flush=True)
            ending.has_started = True
            command = await _start_command(options, cluster, listening)
            if control.planned:
                print(planned_line, file=sys.stderr, flush=True)
                control.planned.start()
            while not (_ends_by_crash(cluster, control) or (command and command.returncode is not None)):
                with suppress(TimeoutError):
                    await asyncio.wait_for(ending.requested.wait(), WATCH_INTERVAL_S)
                    break
            status = await _stop_command(command)
            is_interrupted = ending.requested.is_set() or _ends_by_crash(cluster, control)
            if options.test and ending.by_stdin and not control.is_verified:
                status = await _verify_unfinished(control)
            elif command and not is_interrupted:
                status = await _verify_command(options, control, status)
    finally:
        rates.cancel()
    await control.stop()
    if control.planned:
        await control.planned.stop(for_good=True)
        lines = [*control.planned.describe(), *([] if control.is_verified else control.planned.doubts())]
        print(printable("\n".join(lines)), file=sys.stderr, flush=True)
    with suppress(ClusterError) if options.test else nullcontext():  # The verdict of a test reports such a failure.
        await control.faults.end_all()
    _print_exits(cluster)
    unmatched = cluster.node_checks.take_unmatched_filters()
    for text in () if control.is_verified else unmatched:  # A verdict has already listed them.
        print(printable(f"warning: {text}"), file=sys.stderr, flush=True)
    return status


async def _verify_command(options: UpOptions, control: ControlApi, status: int) -> int:
    """Make the final check after the command has exited with `status`. Return that, or else the verdict's status."""
    await control.stop()
    if control.planned:
        await control.planned.stop(for_good=True)
    failure = f"`{shlex.join(options.command)}` exited with status {status}" if status else ""
    verdict = await control.verify_run(VerifyRequest(failure=failure))
    lines = [*(f"warning: {text}" for text in verdict["warnings"]), verdict["findings"]]
    for line in filter(None, lines):
        print(line, file=sys.stderr, flush=True)
    if verdict["run_directory"]:
        _print_paths(verdict)
    return status or EXIT_STATUS[verdict["validity"]]


async def _verify_unfinished(control: ControlApi) -> int:
    """Check the cluster of a test that has left without a final check, keep its files, and return the exit status."""
    try:
        async with asyncio.timeout(UNFINISHED_CHECK_S):
            verdict = await control.verify_run(VerifyRequest(timeout_s=UNFINISHED_STEP_S), doubts=[NOT_FINISHED])
    except TimeoutError:
        reason = f"{NOT_FINISHED}; {CHECK_CUT_SHORT}"
        print(reason, file=sys.stderr, flush=True)
        _keep(control, [unknown(reason)])
        control.is_verified = True
        return EXIT_STATUS["UNKNOWN"]
    _print_paths(verdict)
    return EXIT_STATUS[verdict["validity"]]


def _ends_by_crash(cluster: ScenarioCluster, control: ControlApi) -> bool:
    """Return whether a node has exited without a fault that allows it, and no verdict of a test can report that."""
    return not control.expects_verdict and bool(cluster.node_checks.crashes())


def _keep(control: ControlApi, verdicts: Sequence[Verdict]) -> None:
    """Keep the logs and a report after a failure, and print their paths."""
    try:
        kept = control.verification.keep([*verdicts, *recorded_verdicts(control._cluster)])
    except OSError as error:
        text = f"the logs and the report could not be kept: {error}; choose another directory with --out"
        print(printable(text), file=sys.stderr, flush=True)
    else:
        _print_paths(kept)


def _print_paths(kept: Mapping[str, Any]) -> None:
    lines = [f"logs: {kept['run_directory']}/nodes"] if kept["run_directory"] else []
    lines += [f"report: {kept['report']}"] if kept["report"] else []
    print(*map(printable, lines), sep="\n", file=sys.stderr, flush=True)


def _about(options: UpOptions, cluster: ScenarioCluster) -> dict[str, Json]:
    """Return the fields of verdict.json that describe the cluster."""
    environment = cluster.driver.required_environment or options.environment
    words = ["seatrial", "up", "--system", options.system, "--nodes", str(len(cluster.nodes)), "--env", environment]
    words += ["--seed", str(cluster.seed), *(f"--option={name}={value}" for name, value in options.options.items())]
    words += ["--system-version", options.version] if options.version else []
    words += ["--faults", ",".join(options.faults)] if options.faults else []
    words += ["--track-writes"] if is_tracked(cluster._inner) else []
    replay = shlex.join([*words, "--", *options.command] if options.command else words)
    about = describe_system(cluster, options.system, options.version) | ({"test": options.test} if options.test else {})
    return about | {"seed": cluster.seed, "replay": replay, "nodes": len(cluster.nodes), "environment": environment}


def _split_faults(options: UpOptions) -> tuple[list[str], list[tuple[str, str]]]:
    """Return the faults of the nodes, and those of applications with their targets. Raises ValueError."""
    names = [default_name(position + 1) for position in range(len(options.applications))]
    of_nodes = []
    of_programs = []
    for word in options.faults:
        fault, _, target = word.partition(":")
        if target not in names:
            of_nodes.append(word)
        elif fault in FAULTS:
            of_programs.append((fault, target))
        else:
            raise ValueError(f"--faults {word}: an application is a target only of {' and '.join(FAULTS)}")
    return of_nodes, of_programs


def _print_exits(cluster: ScenarioCluster) -> None:
    """Print the last crash of each application, because its log may be removed with the cluster."""
    for program in cluster.applications.programs.values():
        if program.exits:
            print(printable(f"exit {len(program.exits)} of {program.exits[-1]}"), file=sys.stderr, flush=True)


def _trial(options: UpOptions) -> Trial | None:
    """Return the trial from which the faults are generated, as in `seatrial run`, or None if there are none."""
    if not options.faults:
        return None
    request = {"system": options.system, "version": options.version, "options": dict(options.options)}
    # The defaults are left out, because the system's description may replace them.
    given = {"nodes": options.nodes, "environment": options.environment}.items() - {
        ("nodes", 3),
        ("environment", "local"),
    }
    fields = {**request, **dict(given), "faults": tuple(options.faults)}
    trial = resolve({**fields, "seed": options.seed})
    Prepared.of(trial, with_workloads=False)  # Report an invalid fault before the cluster starts.
    return trial if trial.faults else None


async def _start_command(options: UpOptions, cluster: ScenarioCluster, listening: socket.socket) -> Process | None:
    """Start the user's command with the cluster's addresses in its environment. Raises OSError."""
    if not options.command:
        return None
    control = url_of(listening)
    lines = [] if options.json else [f"{name}={value}" for name, value in cluster.variables.items()][:1]
    print(*lines, f"control={control}  (open it in a browser)", sep="\n", file=sys.stderr, flush=True)
    values = {**cluster.variables, "SEATRIAL_CONTROL": control, "SEATRIAL_CONTROL_TOKEN": options.token}
    if options.options:  # Tests that start clusters of their own can give those the same options.
        values["SEATRIAL_OPTIONS"] = " ".join(f"{name}={value}" for name, value in options.options.items())
    # `go test` caches a result by the variables that the test has read, and by GODEBUG, whose unknown keys Go ignores.
    # The addresses may be the same as in an earlier run, although the system has changed.
    values["GODEBUG"] = ",".join(filter(None, [os.environ.get("GODEBUG"), f"seatrialrun={secrets.token_hex(8)}"]))
    servers = _servers([describe(cluster, node) for node in cluster.nodes])
    login = cluster.bootstrap_servers.login
    values |= {f"SEATRIAL_KAFKA_{name.upper()}": value for name, value in _login(login).items()}
    if login.password:
        values["SEATRIAL_KAFKA_PASSWORD"] = login.password
    return await asyncio.create_subprocess_exec(
        *options.command,
        env={**os.environ, **values, "BOOTSTRAP_SERVERS": servers},
        stdin=asyncio.subprocess.DEVNULL if options.ends_with_stdin else None,
    )


async def _stop_command(command: Process | None) -> int:
    """Stop the command if it is still running, and return its exit status as a shell would."""
    if command is None:
        return 0
    if command.returncode is None:
        command.terminate()
        try:
            await asyncio.wait_for(command.wait(), STOP_TIMEOUT_S / 2)
        except TimeoutError:
            command.kill()
    status = await command.wait()
    return status if status >= 0 else 128 - status


def _options(options: UpOptions) -> dict[str, str]:
    server = dict(options.options)
    if options.tls:
        server.setdefault("tls", "true")
    if options.users is not None:
        server["users_file"] = str(options.users)
    return server


def _login(login: KafkaLogin) -> dict[str, str]:
    """Return the login settings that an application needs, except the password."""
    values = {
        "ca": login.authority,
        "cert": login.certificate,
        "key": login.key,
        "sasl": login.mechanism,
        "user": login.user,
    }
    return {name: value for name, value in values.items() if value}


def _servers(nodes: Sequence[Mapping[str, Any]]) -> str:
    return ",".join(node["kafka"] for node in nodes if "kafka" in node)


def _format_addresses(options: UpOptions, cluster: ScenarioCluster, listening: socket.socket) -> str:
    """Format the cluster's addresses as text or JSON."""
    control = url_of(listening)
    nodes = [describe(cluster, node) for node in cluster.nodes]
    servers, login = _servers(nodes), cluster.bootstrap_servers.login
    if options.json:
        values: dict[str, Any] = {"control": control, "nodes": nodes, "version": __version__, "api": API_VERSION}
        values["notices"] = [*map(printable_line, file_warnings_of(cluster.driver))]
        values["traits"] = traits_of(cluster)
        values["ports"] = {node: ports_of(cluster, node) for node in cluster.nodes}
        values |= {"url": cluster.url, "variables": cluster.variables} if cluster.variables else {}
        values |= {f"kafka_{name}": value for name, value in _login(login).items()}
        return json_library.dumps({"bootstrap_servers": servers, **values} if servers else values)
    lines = ["  ".join(f"{name} {value}" for name, value in node.items()) for node in nodes]
    has_token = bool(cluster.addresses(cluster.nodes[0]).http_headers)
    return "\n".join(
        [
            *lines,
            "",
            *([] if servers else [f"{name}={value}" for name, value in cluster.variables.items()]),
            *_hints(options.system, servers, nodes, login, has_token=has_token),
            *_control_hints(control),
            "",
            "Press Ctrl-C to stop the cluster.",
        ]
    )


def _hints(
    system: str, servers: str, nodes: Sequence[Mapping[str, Any]], login: KafkaLogin, *, has_token: bool
) -> list[str]:
    hints = [f"bootstrap.servers={servers}", f"  kcat -b {servers} -L"] if servers else []
    if settings := for_librdkafka(replace(login, password="")):
        shown = [f"{name}={value}" for name, value in settings.items()]
        if login.password:
            shown.append(f"sasl.password=  (that of {login.user} in your file)")
        words = " ".join(f"-X {name}={value}" for name, value in settings.items())
        hints = [f"bootstrap.servers={servers}", *shown]
        hints.append(f"  kcat -b {servers} {words}{' -X sasl.password=…' if login.password else ''} -L")
        if login.authority:
            hints.append(f"for Java: ssl.truststore.type=PEM, ssl.truststore.location={login.authority}")
    if system == "own":
        token = " -H 'Authorization: Bearer TOKEN'" if has_token else ""
        hints += [f"  curl{token} -X PUT --data hello {nodes[0]['http']}/api/v1/kv/greeting"]
    return hints


def _control_hints(control: str) -> list[str]:
    return [
        f"control={control}  (open it in a browser)",
        f"""  curl {control}/faults -d '{{"fault": "kill", "target": "leader", "duration_s": 5}}'""",
    ]
