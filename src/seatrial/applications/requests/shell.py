"""Runs the shell commands that prepare an application, log in to it, and report its effects."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import signal
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.process import NodeProcess, Processes
from seatrial.lifetimes.cancellation import run_shielded

SETUP_TIMEOUT_S: Final = 600.0
TIMEOUT_S: Final = 60.0
ATTEMPTS: Final = 3
PAUSE_S: Final = 0.5
FAILED_CHECK: Final = range(1, 126)  # A higher status means that the shell could not run the command, or a signal.
_HEADER: Final = re.compile(r"(?P<name>[\w-]+):\s*(?P<value>[ -~]*)", re.A)


def parse_headers(lines: Iterable[str], origin: str) -> dict[str, str]:
    """Parse lines of the form `NAME: VALUE`. Raises ValueError, whose message begins with `origin`."""
    headers = {}
    for line in lines:
        if not (header := _HEADER.fullmatch(line.strip())):
            raise ValueError(f"{origin} {line!r}: write 'NAME: VALUE' on one line, in ASCII")
        headers[header["name"]] = header["value"]
    return headers


class Shell:
    """Runs the commands of an exploration's options. No process of theirs survives the block of `running`."""

    @asynccontextmanager
    async def running(self, directory: Path, variables: Mapping[str, str]) -> AsyncIterator[None]:
        """Allow commands, with further `variables`. `directory` keeps the output of each option's last command."""
        self._directory = directory
        self._variables = variables
        self._processes = Processes(lambda process: None)
        try:
            yield
        finally:
            await run_shielded(self._processes.close())

    async def set_up(self, command: str) -> None:
        """Run the command of --setup. Raises ClusterError if it fails."""
        process = await self._run("setup", command, SETUP_TIMEOUT_S)
        if process.exit_status:
            raise ClusterError(_describe(process))

    async def log_in(self, command: str) -> dict[str, str]:
        """Return the headers that a command prints. Raises ValueError, ClusterError."""
        return parse_headers(await self.lines("login", command), "--login printed")

    async def lines(self, option: str, command: str) -> list[str]:
        """Return the lines that a command prints, without the empty ones. Raises ValueError if it keeps failing."""
        for _ in range(ATTEMPTS):
            process = await self._run(option, command, TIMEOUT_S)
            if not process.exit_status:
                output = (self._directory / option / "stdout.log").read_text("utf-8-sig", "replace")
                return [line.strip() for line in output.splitlines() if line.strip()]
            await asyncio.sleep(PAUSE_S)
        raise ValueError(_describe(process))  # Every attempt failed. Report the last.

    async def check(self, command: str) -> None:
        """Run the command of --check.

        Raises AssertionError if it reports a violation, and ClusterError if it could not run.
        """
        process = await self._run("check", command, TIMEOUT_S)
        if process.exit_status in FAILED_CHECK:
            raise AssertionError(process.log_tail() or f"it {process.how_it_ended()}")
        if process.exit_status:
            raise ClusterError(_describe(process))

    async def _run(self, option: str, command: str, timeout_s: float) -> NodeProcess:
        logs = self._directory / option
        shutil.rmtree(logs, ignore_errors=True)
        environment = {**os.environ, **self._variables}
        argv = ["sh", "-c", command]
        process = self._processes.spawn(f"--{option}", argv, environment=environment, cwd=Path.cwd(), logs=logs)
        try:
            await asyncio.wait_for(process.wait(), timeout_s)
        except TimeoutError:
            raise ClusterError(f"--{option} did not finish within {timeout_s:g} s: {process.log_tail()}") from None
        finally:
            if process.alive:
                process.end(signal.SIGKILL)
        return process


def _describe(process: NodeProcess) -> str:
    return f"{process.name} {process.how_it_ended()}: {process.log_tail()}".removesuffix(": ")
