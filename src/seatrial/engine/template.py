"""Runs a command as a copy of a template, which has already imported its modules (`native/sandbox/template.c`).

Invariant: a template does not depend on the seed or the trial. A run is the same whether its template is new or kept.
"""

from __future__ import annotations

import select
import socket
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from seatrial.engine.execution import (
    POLL_MS,
    Execution,
    Settings,
    execute,
    read_report,
    start_engine,
    stop_engine,
)
from seatrial.engine.output import OutputFile
from seatrial.errors import CannotRunHere


class Start(NamedTuple):
    """Everything that a template depends on."""

    command: Sequence[str]
    settings: Settings
    engine: Path | None


class Template:
    """A command that has run under the engine up to the request `PARK`, unless it has ended or `must_stop` first."""

    def __init__(self, start: Start, must_stop: Callable[[], bool] = bool) -> None:
        self.start = start
        ours, theirs = socket.socketpair()
        with ours, tempfile.NamedTemporaryFile(prefix="seatrial-exact-") as report, tempfile.TemporaryFile() as output:
            with theirs:
                settings = replace(start.settings, parking=theirs.fileno())
                self.process = start_engine(
                    start.command, settings, start.engine, report=report, output=output, errors=output
                )
            self.is_parked = False
            try:
                self.is_parked = _await_byte(ours, must_stop)
            finally:
                if not self.is_parked:
                    stop_engine(self.process)
            self.execution = read_report(self.process, report, output)
            self.output = OutputFile(output).read()


def _await_byte(channel: socket.socket, must_stop: Callable[[], bool]) -> bool:
    poller = select.poll()
    poller.register(channel, select.POLLIN)
    while not must_stop():
        if poller.poll(POLL_MS):
            return bool(channel.recv(1))
    return False


class Templates:
    """Starts templates. It stops each after its run, except within `kept`."""

    def __init__(self) -> None:
        self._latest: Template | None = None
        self._keepers = 0

    @contextmanager
    def kept(self) -> Iterator[None]:
        """Keep the latest template for the next run during the block."""
        self._keepers += 1
        try:
            yield
        finally:
            self._keepers -= 1
            if not self._keepers:
                self._stop()

    def execute(
        self,
        command: Sequence[str],
        settings: Settings,
        *,
        output: Callable[[bytes], object],
        engine: Path | None = None,
        before_start: Callable[[], object] = lambda: None,
    ) -> Execution:
        """Do what `execution.execute` does. `before_start` is called if a new template is needed."""
        same = Settings(seed=0, environment=settings.environment, shares=settings.shares, mounts=settings.mounts)
        with self.kept():
            try:
                template = self._running(Start(command, same, engine), before_start)
            except CannotRunHere as error:
                return Execution(failure=str(error))
            execution = execute(command, replace(settings, template=template.process.pid), output=output, engine=engine)
        execution.inputs = list(dict.fromkeys(template.execution.inputs + execution.inputs))
        execution.paths = template.execution.paths + execution.paths
        return execution

    def _running(self, start: Start, before_start: Callable[[], object]) -> Template:
        latest = self._latest
        if latest is not None and latest.start == start and latest.process.poll() is None:
            return latest
        self._stop()
        before_start()
        template = Template(start)
        if not template.is_parked:
            printed = template.output.decode(errors="replace").strip()[-2000:]
            raise CannotRunHere(template.execution.failure or f"the harness did not start: {printed}")
        self._latest = template
        return template

    def _stop(self) -> None:
        latest, self._latest = self._latest, None
        if latest is not None:
            stop_engine(latest.process)


templates = Templates()
