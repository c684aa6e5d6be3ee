"""`seatrial explore --request`: starts a database and an application, explores one request, and reports the result."""

from __future__ import annotations

import re
import shlex
import socket
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

from seatrial.applications.feed import EXPLORING_RETRIES, Feed, is_numbered
from seatrial.applications.process import default_name, require_free
from seatrial.applications.requests.feed import address_of
from seatrial.applications.requests.findings import Way, ways_named
from seatrial.applications.requests.shell import Shell, parse_headers
from seatrial.applications.shape import Shape
from seatrial.cli.request_summary import print_verdict, write_run
from seatrial.exit_status import INTERRUPTED, error_object
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.drivers import registry
from seatrial.harness.output.report.junit import junit
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.settings.output_directory import new_output, require_place_for_junit
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.inputs.system_names import shown_name
from seatrial.lifetimes import cancellation
from seatrial.output_files import write_output
from seatrial.scenario import ScenarioCluster, local
from seatrial.text.terminal import printable_line

LEADER_TIMEOUT_S: Final = 60.0
SERVICE: Final = "service:"
EXEC: Final = "exec:"
_REQUEST: Final = re.compile(r"\s*(?:(?P<method>[A-Za-z]+)\s+)?(?P<url>https?://\S+)\s*(?P<body>.+)?", re.S)


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestOptions:
    """The options of `seatrial explore` for an application. `version`, `options` and `nodes` are those of `system`."""

    system: str = ""
    further_systems: Sequence[str] = ()
    version: str | None = None
    options: Iterable[tuple[str, str]] = ()
    nodes: int = 1
    seed: int = 0
    app: Sequence[str] = ()
    mock: Sequence[str] = ()
    setup: str | None = None
    login: str | None = None
    request: str = ""
    header: Sequence[str] = ()
    acknowledged: Sequence[int] = ()
    retries: int = EXPLORING_RETRIES
    results: Sequence[str] = ()
    check: str | None = None
    pending: str | None = None
    ignore: Sequence[str] = ()
    settle_s: float = 10.0
    faults: Sequence[str] = ()
    budget_s: float = 600.0

    @property
    def commands(self) -> list[str]:
        return [text for text in self.app if not text.startswith(SERVICE)]

    @property
    def services(self) -> list[str]:
        """The services of a Compose project that make up the application."""
        return [text.removeprefix(SERVICE) for text in self.app if text.startswith(SERVICE)]


def explore_request_command(
    options: RequestOptions, *, out: Path | None, as_json: bool, junit_file: Path | None
) -> int:
    """Explore the request and return the exit status. Raises ValueError for invalid options."""
    for name in ("system", "request"):
        if not getattr(options, name):
            raise ValueError(f"exploring an application requires --{name}")
    if not options.results and not options.check:
        raise ValueError("exploring an application requires --results or --check")
    for text in (*options.results, options.pending, options.check, options.login):
        if text is not None and not text.removeprefix(EXEC).strip():
            raise ValueError("--results, --pending, --check and --login must not be empty")
    require_place_for_junit(junit_file)
    feed = _feed(options)
    ways = ways_named(options.faults)
    _check_systems(options)
    shell = Shell()
    shape = _shape(options, shell)
    with new_output(out, Path("runs") / f"{datetime.now():%Y%m%d-%H%M%S}-explore-request") as root:
        try:
            document = cancellation.run(_explore(options, feed, shape, shell, ways, RunDirectory(root)))
        except (ClusterError, ValueError) as error:
            document = error_object(f"could not explore: {error}")
        except KeyboardInterrupt:
            document = error_object(INTERRUPTED)
    if junit_file is not None:
        write_output(junit_file, junit(document))
    return print_verdict(document, as_json=as_json)


def _shape(options: RequestOptions, shell: Shell) -> Shape:
    """Describe the application as the options do. A value that begins with `exec:` is a command, not a query."""

    def source(option: str, text: str) -> str | Callable[[], Any]:
        return partial(shell.lines, option, text.removeprefix(EXEC)) if text.startswith(EXEC) else text

    return Shape.of_exploration(
        [source("results", text) for text in options.results],
        pending=options.pending and source("pending", options.pending),
        check=partial(shell.check, options.check.removeprefix(EXEC)) if options.check else None,
        ignore=options.ignore,
        settle_s=options.settle_s,
    )


def _check_systems(options: RequestOptions) -> None:
    """Raise ValueError unless the systems are databases that the application can use together."""
    driver = registry.by_name(options.system, options.version, dict(options.options))
    if not _is_database(driver) and not driver.named_nodes:  # A Compose project finds its databases when it starts.
        raise ValueError(f"--request requires PostgreSQL, MySQL or Redis as --system, not {shown_name(options.system)}")
    for name in options.services:
        if name not in driver.named_nodes:
            raise ValueError(f"--app: {unknown_name_message('Compose service', name, driver.named_nodes)}")
    variables_in_use = set(driver.service.variables if driver.service else ())
    for name in options.further_systems:
        further = registry.by_name(name, None, {})
        if further.named_nodes:
            raise ValueError(f"--system {name}: a Compose file must come first; for a second, use --option override=")
        if further.service is None or not _is_database(further):
            raise ValueError(f"--request requires PostgreSQL, MySQL or Redis as --system, not {name}")
        if shared := variables_in_use.intersection(further.service.variables):
            raise ValueError(f"--system {name}: an earlier system also sets {min(shared)}; use a Compose file for both")
        variables_in_use.update(further.service.variables)


def _is_database(driver: Driver) -> bool:
    return driver.service is not None and bool(driver.service.protocol)


def _feed(options: RequestOptions) -> Feed:
    if not (request := _REQUEST.fullmatch(options.request)):
        raise ValueError(f"--request {options.request!r}: write 'METHOD URL [BODY]', with an http:// or https:// URL")
    headers = parse_headers(options.header, "--header")
    if not any(map(is_numbered, (options.request, *headers.values()))):
        raise ValueError("--request or a --header must contain {n}, which stands for the request's number, or {uuid}")
    if "{port}" in request["url"] and not options.commands:
        raise ValueError("{port} in --request requires --app COMMAND")
    with socket.create_server(("127.0.0.1", 0)) as free:
        url = request["url"].replace("{port}", str(free.getsockname()[1]))
    feed = Feed(
        url,
        method=(request["method"] or "POST").upper(),
        value=request["body"],
        headers=headers,
        retries=options.retries,
        acknowledged=options.acknowledged,
    )
    feed.records()  # These two report invalid arguments before the database starts.
    address_of(url)
    return feed


async def _explore(
    options: RequestOptions, feed: Feed, shape: Shape, shell: Shell, ways: Sequence[Way], run: RunDirectory
) -> dict[str, Any]:
    host, port = address_of(str(feed.topic))
    if options.app:
        await require_free(host, port)
    async with AsyncExitStack() as stack:
        cluster = await _start_systems(options, run.root.absolute(), stack)
        await stack.enter_async_context(shell.running(run.root, {**cluster.variables, "PORT": str(port)}))
        if not options.app and cluster.variables:
            _print_progress(f"waiting for an application that uses {cluster.url}")
        mocks = [
            await stack.enter_async_context(cluster.application(command, name=f"mock{position}"))
            for position, command in enumerate(options.mock, 1)
        ]
        if options.setup:
            await shell.set_up(options.setup)
        for position, command in enumerate(options.commands, 1):
            program = cluster.application(command, name=default_name(position), env={"PORT": str(port)})
            await stack.enter_async_context(program)
        log_in = partial(shell.log_in, options.login) if options.login else None
        explored = await cluster.applications.explore(
            feed, shape, ways, options.budget_s, _print_progress, options.services, spared=mocks, log_in=log_in
        )
    return write_run(run, cluster, explored, shlex.join(["seatrial", *_without_out(sys.argv[1:])]))


async def _start_systems(options: RequestOptions, root: Path, stack: AsyncExitStack) -> ScenarioCluster:
    """Start all systems. Return the first, with the connection strings and the proxies of the others added."""

    async def start(system: str, directory: Path, **settings: Any) -> ScenarioCluster:
        # Without a command, the user starts the application, so it must find the system at its usual port.
        needs_usual_port = not options.commands
        starting = local(system=system, seed=options.seed, directory=directory, well_known=needs_usual_port, **settings)
        cluster = await stack.enter_async_context(starting)
        if cluster.driver.tells_leader:
            await cluster.wait_for_leader(LEADER_TIMEOUT_S)
        return cluster

    settings = {"version": options.version, "nodes": options.nodes, "options": dict(options.options)}
    first = await start(options.system, root, **settings)
    for position, system in enumerate(options.further_systems, 2):
        further = await start(system, root / f"system{position}", nodes=1)
        first.variables = {**first.variables, **further.variables}
        first.database_proxies.extend(further.applications.exported_proxies())
    return first


def _print_progress(line: str) -> None:
    print(printable_line(line), file=sys.stderr, flush=True)


def _without_out(arguments: Sequence[str]) -> Iterator[str]:
    for previous, word in zip(["", *arguments], arguments, strict=False):
        if "--out" not in (previous, word.partition("=")[0]):
            yield word
