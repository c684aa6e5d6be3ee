"""`seatrial explore --request`: starts a database and an application, explores one request, and reports the result."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shlex
import socket
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any, Final

from seatrial.checkers.base import Evidence, Verdict
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, error_object, print_error
from seatrial.harness import registry
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.local.process import Processes
from seatrial.harness.report.html import render
from seatrial.harness.report.junit import junit
from seatrial.harness.rundir import RecordWriter, RunDirectory, write_whole
from seatrial.harness.trial.run_command import require_place_for_junit
from seatrial.harness.trial.verdict import results
from seatrial.history import AnyRecord, Op, OpType
from seatrial.inputs import cancellation
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.inputs.terminal import printable_line
from seatrial.scenario import ScenarioCluster, local
from seatrial.scenario.application_process import require_free
from seatrial.scenario.application_shape import Shape
from seatrial.scenario.feed import EXPLORING_RETRIES, Feed
from seatrial.scenario.request_feed import Sent, address_of
from seatrial.scenario.request_findings import Way, ways_named

LEADER_TIMEOUT_S: Final = 60.0
SETUP_TIMEOUT_S: Final = 600.0
SERVICE: Final = "service:"
NOTES_SHOWN_MAX: Final = 6
_REQUEST: Final = re.compile(r"\s*(?:(?P<method>[A-Za-z]+)\s+)?(?P<url>https?://\S+)\s*(?P<body>.+)?", re.S)
_HEADER: Final = re.compile(r"([\w-]+):\s*([ -~]*)", re.A)


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestOptions:
    """The options of `seatrial explore` for an application."""

    system: str = ""
    version: str | None = None
    options: Iterable[tuple[str, str]] = ()
    nodes: int = 1
    seed: int = 0
    app: Sequence[str] = ()
    setup: str | None = None
    request: str = ""
    header: Sequence[str] = ()
    acknowledged: Sequence[int] = ()
    retries: int = EXPLORING_RETRIES
    results: str = ""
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
    for name in ("system", "request", "results"):
        if not getattr(options, name):
            raise ValueError(f"exploring an application requires --{name}")
    require_place_for_junit(junit_file)
    feed = _feed(options)
    ways = ways_named(options.faults)
    checks = {name: getattr(options, name) for name in ("results", "pending", "ignore", "settle_s")}
    shape = Shape.of(None, None, None, **checks)
    _check_system(options)
    root = out or Path("runs") / f"{datetime.now():%Y%m%d-%H%M%S}-explore-request"
    if root.exists() and (not root.is_dir() or any(root.iterdir())):
        raise ValueError(f"{root} is not an empty directory; give another --out")
    try:
        document = cancellation.run(_explore(options, feed, shape, ways, RunDirectory(root)))
    except (ClusterError, ValueError) as error:
        document = error_object(f"could not explore: {error}")
    except KeyboardInterrupt:
        document = error_object(INTERRUPTED)
    if junit_file is not None:
        junit_file.write_bytes(junit(document))
    if as_json:
        print(json.dumps(document))
    elif "checkers" in document:
        print("\n".join(map(printable_line, _format(document))))
    return EXIT_STATUS[document["validity"]] if "checkers" in document else print_error(document["reason"])


def _check_system(options: RequestOptions) -> None:
    driver = registry.by_name(options.system, options.version, dict(options.options))
    has_protocol = driver.service is not None and driver.service.protocol
    if not has_protocol and not driver.named_nodes:  # The databases of a Compose project are found when it starts.
        raise ValueError(f"--request requires PostgreSQL, MySQL or Redis as --system, not {options.system}")
    for name in options.services:
        if name not in driver.named_nodes:
            raise ValueError(f"--app: {unknown_name_message('Compose service', name, driver.named_nodes)}")


def _feed(options: RequestOptions) -> Feed:
    if not (request := _REQUEST.fullmatch(options.request)):
        raise ValueError(f"--request {options.request!r}: write 'METHOD URL [BODY]', with an http:// or https:// URL")
    headers = {}
    for text in options.header:
        if not (header := _HEADER.fullmatch(text.strip())):
            raise ValueError(f"--header {text!r}: write 'NAME: VALUE' on one line, in ASCII")
        headers[header[1]] = header[2]
    if not any("{n}" in text for text in (options.request, *headers.values())):
        raise ValueError("--request or a --header must contain {n}, which stands for the request's number")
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
    options: RequestOptions, feed: Feed, shape: Shape, ways: Sequence[Way], run: RunDirectory
) -> dict[str, Any]:
    host, port = address_of(str(feed.topic))
    if options.app:
        await require_free(host, port)
    async with AsyncExitStack() as stack:
        database = local(
            system=options.system,
            version=options.version,
            nodes=options.nodes,
            options=dict(options.options),
            seed=options.seed,
            directory=run.root.absolute(),
            well_known=not options.commands,  # An application that runs elsewhere needs a known address.
        )
        cluster = await stack.enter_async_context(database)
        if cluster.driver.tells_leader:
            await cluster.wait_for_leader(LEADER_TIMEOUT_S)
        if not options.app and cluster.variables:
            _print_progress(f"waiting for an application that uses {cluster.url}")
        if options.setup:
            await _set_up(options.setup, cluster.variables, run.root / "setup")
        for command in options.commands:
            await stack.enter_async_context(cluster.application(command, env={"PORT": str(port)}))
        verdict = await cluster.applications.explore(
            feed, shape, ways, options.budget_s, _print_progress, options.services
        )
    return _write_run(run, cluster, verdict)


def _print_progress(line: str) -> None:
    print(printable_line(line), file=sys.stderr, flush=True)


async def _set_up(command: str, variables: Mapping[str, str], logs: Path) -> None:
    processes = Processes(lambda process: None)
    environment = {**os.environ, **variables}
    try:
        process = processes.spawn("--setup", ["sh", "-c", command], environment=environment, cwd=Path.cwd(), logs=logs)
        if await asyncio.wait_for(process.wait(), SETUP_TIMEOUT_S):
            raise ClusterError(f"--setup {process.how_it_ended()}: {process.log_tail()}")
    except TimeoutError:
        raise ClusterError(f"--setup did not finish within {SETUP_TIMEOUT_S:g} s: {process.log_tail()}") from None
    finally:
        await processes.close()


def _write_run(run: RunDirectory, cluster: ScenarioCluster, verdict: Verdict) -> dict[str, Any]:
    """Write the records, the verdict and the report. Return the content of verdict.json."""
    _write_records(run.history, _operations(cluster.applications.requests.sent))
    _write_records(run.faults, cluster.records.faults)
    evidence = Evidence(history=run.load_history(), faults=cluster.records.faults, nodes=cluster.nodes)
    document = results([verdict], evidence) | {
        "seed": cluster.seed,
        "replay": shlex.join(["seatrial", *_without_out(sys.argv[1:])]),
        "system": cluster.system,
        "nodes": len(cluster.nodes),
        "environment": cluster.env,
        "run_directory": str(run.root),
        "report": str(run.report),
    }
    write_whole(run.verdict, json.dumps(document, indent=1) + "\n")
    render(run)
    return document


def _without_out(arguments: Sequence[str]) -> Iterator[str]:
    for previous, word in zip(["", *arguments], arguments, strict=False):
        if "--out" not in (previous, word.partition("=")[0]):
            yield word


def _operations(sent: Mapping[int, Sent]) -> Iterator[Op]:
    for client, (number, one) in enumerate(sent.items()):
        common: dict[str, Any] = {"f": "request", "value": number, "client": client}
        yield Op(index=2 * client, type=OpType.INVOKE, time_ns=one.begin_ns, **common)
        error = None if one.outcome is OpType.OK else one.error
        yield Op(index=2 * client + 1, type=one.outcome, time_ns=one.end_ns, error=error, **common)


def _write_records(path: Path, records: Iterable[AnyRecord]) -> None:
    with closing(RecordWriter(path)) as writer:
        for record in records:
            writer.write(record)


def _format(document: Mapping[str, Any]) -> Iterator[str]:
    (verdict,) = document["checkers"]
    yield f"{verdict['validity']}  {verdict['reason']}"
    for number, anomaly in enumerate(verdict["anomalies"], 1):
        detail = anomaly["detail"]
        yield ""
        yield f"{number}. {anomaly['name']}: {detail['symptom']}"
        yield f"   when    {detail['cause'].removeprefix('after ')}"
        if detail["faults"]:
            yield f"   faults  {', '.join(detail['faults'])}"
        yield f"   fix     {detail['fix']}"
    yield ""
    notes = verdict["stats"]["notes"]
    yield from (f"note    {note}" for note in notes[:NOTES_SHOWN_MAX])
    if len(notes) > NOTES_SHOWN_MAX:
        yield f"note    {len(notes) - NOTES_SHOWN_MAX} more are in verdict.json"
    yield f"report  {document['report']}"
