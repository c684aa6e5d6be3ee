"""`seatrial up`: runs a cluster and its control API until interrupted or until a command finishes.

Invariant: Ctrl-C and SIGTERM stop it and leave nothing behind, except a directory that the user specified.
"""

from __future__ import annotations

import asyncio
import json as json_library
import os
import secrets
import shlex
import signal
import socket
import sys
from asyncio.subprocess import Process
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, cast

from seatrial.applications.process import FAULTS, default_name
from seatrial.checkers.base import merge
from seatrial.exit_status import EXIT_STATUS, print_error
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded
from seatrial.harness.cluster.machine_faults import NEEDS
from seatrial.harness.cluster.node import KafkaLogin
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.machine_faults import machine_lacks, needed_at_start
from seatrial.harness.faults.registry import by_name
from seatrial.harness.output.view.http import listen, served, url_of
from seatrial.harness.recorder.session import ADDRESS_VARIABLE, RecordingSession
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.harness.trial.judge.checking import verdict_of_exits
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve
from seatrial.harness.workloads.base import SetupFailed
from seatrial.harness.workloads.kafka.aiokafka_final_reads import create_topic
from seatrial.harness.workloads.kafka.security import for_librdkafka
from seatrial.lifetimes import cancellation
from seatrial.scenario import ScenarioCluster, local
from seatrial.scenario.control.api import ControlApi, describe
from seatrial.scenario.control.planned_faults import PlannedFaults
from seatrial.scenario.control.traffics import Traffics
from seatrial.scenario.reports import describe_system
from seatrial.text.terminal import printable

LEADER_TIMEOUT_S = 60.0
TOPIC_TIMEOUT_S = 30.0
WATCH_INTERVAL_S = 0.1
STOP_TIMEOUT_S = 6.0


@dataclass(frozen=True, slots=True, kw_only=True)
class UpOptions:
    """The options of `seatrial up`.

    Attributes:
        tls: Serve Kafka clients over TLS, with certificates generated for this cluster.
        users: A file of the users who may log in.
        topics: The topics to create, each with its number of partitions.
        control: The address of the control API.
        faults: The kinds of faults to inject while the cluster runs, in plans that are generated from `seed`.
        command: A command to run against the cluster.
        applications: The shell commands of the application's programs, which run as long as the cluster.
        record: The file in which to record the requests of clients.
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


def up_command(options: UpOptions) -> int:
    """Start the cluster, print its addresses and wait. Return the exit status. Raises ValueError for bad options."""
    for name in options.user_faults:
        by_name(name)  # report a wrong name before the cluster starts
    try:
        return cancellation.run(_up(options))
    except (ClusterError, SetupFailed, OSError) as error:
        return print_error(str(error))


async def _up(options: UpOptions) -> int:
    stopped = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stopped.set)
    life = asyncio.ensure_future(_live(options, stopped))
    interrupted = asyncio.ensure_future(stopped.wait())
    try:
        await asyncio.wait({life, interrupted}, return_when=asyncio.FIRST_COMPLETED)
        if not life.done():
            print("stopping", file=sys.stderr if options.json else sys.stdout, flush=True)
            done, _ = await asyncio.wait({life}, timeout=STOP_TIMEOUT_S)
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


async def _live(options: UpOptions, stopped: asyncio.Event) -> int:
    """Run until `stopped` is set, the command ends or a node exits by itself. Return the exit status."""
    of_nodes, of_programs = _split_faults(options)
    seed = secrets.randbits(32) if options.seed is None else options.seed
    trial = _trial(replace(options, faults=of_nodes, seed=seed))
    session = options.record and RecordingSession.of(options.record, options.system)
    listening = listen(options.control, options.token, "--control")
    async with local(
        system=options.system,
        version=options.version,
        environment=options.environment,
        nodes=options.nodes,
        options=_options(options),
        directory=options.directory,
        # Disk images are excluded, because their files would be invisible in --directory and lost with this process.
        needs=needed_at_start([need for need in NEEDS if need != "images" and machine_lacks(need) is None]),
        well_known=True,
        seed=seed if options.faults else options.seed or 0,
    ) as cluster:
        if cluster.driver.tells_leader:
            await cluster.wait_for_leader(LEADER_TIMEOUT_S)
        for topic, partitions in options.topics.items():
            await create_topic(
                cluster.endpoints(),
                topic,
                partitions=partitions,
                replication=min(3, len(cluster.nodes)),
                timeout=TOPIC_TIMEOUT_S,
            )
        control = ControlApi(cluster, options.token, options.user_faults)
        control.traffics = _traffics(options, cluster)
        planned = control.planned = PlannedFaults(cluster, trial, of_programs) if trial or of_programs else None
        rates = asyncio.create_task(control.keep_rates())
        async with served(control.app, listening), AsyncExitStack() as stack:
            if session:
                address = await stack.enter_async_context(session.recording(cast(ProcessCluster, cluster._inner)))
                cluster.variables = {**cluster.variables, ADDRESS_VARIABLE: str(address)}
            for text in options.applications:
                await stack.enter_async_context(cluster.application(text))
            if options.json or not options.command:
                print(_format_addresses(options, cluster, listening), flush=True)
            command = await _start_command(options, cluster, listening)
            if planned:
                names = [*(trial.faults if trial else ()), *map(":".join, of_programs)]
                print(f"faults={','.join(names)}  --seed {seed}", file=sys.stderr, flush=True)
                planned.start()
            while not (
                stopped.is_set() or _ends_by_crash(cluster, control) or (command and command.returncode is not None)
            ):
                await asyncio.sleep(WATCH_INTERVAL_S)
            status = await _stop_command(command)
            rates.cancel()
            await control.stop()
            if planned:
                await planned.stop(for_good=True)
                print(printable("\n".join(planned.describe())), file=sys.stderr, flush=True)
            await control.faults.end_all()
            crashes = cluster.crashes()  # A fault decides at its end whether it explains an exit.
            _print_exits(cluster)
            for text in cluster.node_checks.take_unmatched_filters():
                print(printable(f"warning: {text}"), file=sys.stderr, flush=True)
        if not crashes:
            with suppress(DeadlineExceeded):  # Closing the cluster kills the slow nodes.
                await cluster.terminate_all()
    for crash in crashes:
        print_error(str(crash))
    return EXIT_STATUS[verdict_of_exits(crashes).validity.name] if crashes else status


def _ends_by_crash(cluster: ScenarioCluster, control: ControlApi) -> bool:
    """Return whether a node has exited without a fault that allows it, and no verdict of a test can report that."""
    if control.traffics.by_id:
        return False
    return any(not cluster.may_exit[crash.node or 0] for crash in cluster.crashes())


def _traffics(options: UpOptions, cluster: ScenarioCluster) -> Traffics:
    environment = cluster.driver.required_environment or options.environment
    words = ["seatrial", "up", "--system", options.system, "--nodes", str(len(cluster.nodes)), "--env", environment]
    words += ["--seed", str(cluster.seed), *(f"--option={name}={value}" for name, value in options.options.items())]
    words += ["--system-version", options.version] if options.version else []
    words += ["--faults", ",".join(options.faults)] if options.faults else []
    replay = shlex.join([*words, "--", *options.command] if options.command else words)
    about = describe_system(cluster, options.system, options.version)
    about |= {"seed": cluster.seed, "replay": replay, "nodes": len(cluster.nodes), "environment": environment}
    return Traffics(cluster, (options.directory or Path()) / "runs", about)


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
    # `go test` caches a result by the variables that the test has read, and by GODEBUG, whose unknown keys Go ignores.
    # The addresses may be the same as in an earlier run, although the system has changed.
    values["GODEBUG"] = ",".join(filter(None, [os.environ.get("GODEBUG"), f"seatrialrun={secrets.token_hex(8)}"]))
    servers = _servers([describe(cluster, node) for node in cluster.nodes])
    login = cluster.bootstrap_servers.login
    values |= {f"SEATRIAL_KAFKA_{name.upper()}": value for name, value in _login(login).items()}
    if login.password:
        values["SEATRIAL_KAFKA_PASSWORD"] = login.password
    return await asyncio.create_subprocess_exec(
        *options.command, env={**os.environ, **values, "BOOTSTRAP_SERVERS": servers}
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
        values: dict[str, Any] = {"control": control, "nodes": nodes}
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
