"""`seatrial view DIR`: shows any moment of a finished run, or of a running one (`seatrial run --view`).

Invariant: the run directory is the only input, so the page cannot disturb a running trial.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import socket
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from seatrial.harness.output.report.spacetime import draw_messages
from seatrial.harness.output.report.summary import UNFINISHED, load_summary, one_sentence
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.output.view.frame import MESSAGES_NS, events_at, faults_at, nodes_at, rates, shades
from seatrial.harness.output.view.http import PAGE, JsonResponse, listen, refusal, refused, served, url_of
from seatrial.harness.output.view.tail import Growing

WINDOW_NS = 60_000_000_000  # the chart's window for a running trial
LAST_LOOK_S = 1.5  # how long the page is still served after the run ends


class RunView:
    """The HTTP routes of a run's page. `GET /state?at=NS` returns the state at a time, or the latest without `at`."""

    def __init__(self, run: RunDirectory, token: str = "") -> None:
        self._run = run
        self._token = token
        self._records = Growing(run)
        self._rates: tuple[tuple[int, ...], dict[str, Any]] = (), {}  # cached rates, after what they cover
        self.app = Starlette(routes=[*PAGE, Route("/state", self.state)])

    async def state(self, request: Request) -> Response:
        refuses = refusal(request, self._token)
        if refuses is not None:
            return refuses
        asked = request.query_params.get("at", "")
        if asked and not asked.isdecimal():
            return refused(400, f"at={asked}: expected nanoseconds since the run began")
        try:
            return JsonResponse(self._state_at(int(asked) if asked else None))
        except (OSError, ValueError) as error:
            return refused(500, str(error))

    def _state_at(self, at_ns: int | None) -> dict[str, Any]:
        records = self._records
        records.read_on()
        summary = load_summary(self._run.verdict)
        is_over = summary.validity != UNFINISHED
        end_ns = records.end_ns
        now_ns = end_ns if at_ns is None else min(at_ns, end_ns)
        begin_ns = 0 if is_over else max(0, end_ns - WINDOW_NS)
        return {
            "system": summary.system or self._system(),
            "verdict": summary.validity if is_over else None,
            "sentence": one_sentence(summary) if is_over else "",
            "directory": shlex.quote(str(self._run.root)),
            "now_ns": now_ns,
            "end_ns": end_ns,
            "nodes": nodes_at(records.statuses, now_ns, records.nodes),
            "faults": faults_at(records.events, now_ns, records.nodes),
            "events": events_at(records.events, now_ns),
            "messages": draw_messages(records.messages, records.nodes, now_ns - MESSAGES_NS, now_ns),
            "rates": self._rates_since(begin_ns) | {"faults": shades(records.events, begin_ns, end_ns)},
        }

    def _rates_since(self, begin_ns: int) -> dict[str, Any]:
        records = self._records
        covered = len(records.ended), begin_ns, records.end_ns
        if self._rates[0] != covered:
            self._rates = covered, rates(records.ended, begin_ns, records.end_ns + 1)
        return self._rates[1]

    def _system(self) -> str:
        try:
            return str(tomllib.loads(self._run.trial.read_text()).get("system", "own"))
        except (OSError, ValueError):
            return "a cluster"


def view_command(run: RunDirectory, address: str, token: str) -> int:
    """Serve the page until Ctrl-C. Raises FileNotFoundError, ValueError or OSError."""
    if not any(path.exists() for path in (run.history, run.faults, run.status)):
        raise FileNotFoundError(
            f"{run.root} is not a run directory: it has no history.jsonl, faults.jsonl or status.jsonl"
        )
    run.reject_outside_links()
    listening = listen(address, token, "--listen")
    print(f"{url_of(listening)}  (open it in a browser; press Ctrl-C to stop)", flush=True)
    asyncio.run(_until_ended(run, listening, token))
    return 0


async def _until_ended(run: RunDirectory, listening: socket.socket, token: str = "") -> None:
    ended = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, ended.set)
    async with served(RunView(run, token).app, listening):
        await ended.wait()


@contextmanager
def shown(run: RunDirectory) -> Iterator[str]:
    """Serve this run's page from a separate process during the block, and yield its URL. Raises OSError."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        url, number = url_of(listening), listening.fileno()
        program = [sys.executable, "-m", "seatrial.harness.output.view", str(run.root), str(number)]
        process = subprocess.Popen(program, stdin=subprocess.PIPE, pass_fds=[number], start_new_session=True)
    try:
        yield url
    finally:
        assert process.stdin is not None
        process.stdin.close()  # The server exits when its stdin closes, which also happens if this process is killed.
        process.wait()


async def until_stdin_ends(directory: str, number: int) -> None:
    """Serve a run's page until standard input is closed. This is the main function of the page's server process.

    `number` is the file descriptor of the listening socket.
    """
    listening = socket.socket(fileno=number)
    async with served(RunView(RunDirectory(Path(directory))).app, listening):
        await asyncio.to_thread(os.read, 0, 1)
        await asyncio.sleep(LAST_LOOK_S)
