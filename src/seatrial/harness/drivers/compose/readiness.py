"""Decides when a service's container is ready: by its health check, or else by its ports."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path
from time import monotonic
from typing import Final

from seatrial.harness.cluster.driver import NoAnswer, NotReady, accepts
from seatrial.harness.cluster.node import Address
from seatrial.harness.drivers.compose.databases import database_of
from seatrial.harness.drivers.compose.service import Service
from seatrial.harness.drivers.packages.installer import announce
from seatrial.harness.drivers.toml_driver import output_of
from seatrial.harness.environments.containers.container import incarnation_of, join_command
from seatrial.harness.environments.containers.images import HealthCheck, Image
from seatrial.inputs.durations import seconds

CHECK_PAUSE_S: Final = 0.25
CHECK_TIMEOUT_S: Final = 30.0
HEALTHY_FOR_S: Final = 1.0  # Each check starts a process, so a good result is used for this long.
PATIENCE_S: Final = 30.0
EXPOSED_PATIENCE_S: Final = 5.0  # A worker often has the image of a server, but not its ports.


class Readiness:
    """The checks of one service. `has_served` is whether it ever passed its health check or accepted a connection.

    Compose itself waits only for dependencies. So a service that has never served is awaited for at most `patience_s`.
    """

    def __init__(
        self, name: str, service: Service, image: Image, directory: Path, ports: Sequence[Address], patience_s: float
    ) -> None:
        self.has_served = False
        self._name = name
        self._service = service
        self._directory = directory
        self._ports = ports
        default = image.configuration.healthcheck or HealthCheck()
        self._command = () if service.healthcheck.disable else _command(service.healthcheck.test or default.test)
        self._timeout_s = seconds(service.healthcheck.timeout or "0") or default.timeout / 1e9 or CHECK_TIMEOUT_S
        self._patience_s = patience_s
        may_be_worker = (service.command or service.entrypoint) and database_of(service) is None
        if may_be_worker and not (self._command or service.tcp_ports()) and patience_s <= PATIENCE_S:
            self._patience_s = min(patience_s, EXPOSED_PATIENCE_S)
        self._first_start: float | None = None
        self._has_given_up = False
        self._incarnation = ""
        self._healthy_until = 0.0
        self._hooking = asyncio.Lock()

    async def started(self) -> None:
        """Run the `post_start` commands once for each start. Raises NoAnswer until they have succeeded."""
        async with self._hooking:
            if (incarnation := incarnation_of(self._directory)) is None:
                raise NoAnswer("the container has not started")
            if incarnation == self._incarnation:
                return
            for hook in self._service.post_start:
                await output_of(join_command(self._directory, hook.command), {})
            self._incarnation = incarnation
            self._healthy_until = 0.0

    async def healthy(self) -> None:
        """Raise NoAnswer unless the container passes its health check, or without one, accepts a connection."""
        await self.started()
        if self._command:
            await self._run_check()
        elif self._ports:
            await self._connect()

    async def ready(self) -> None:
        """Raise NoAnswer while the service is worth waiting for."""
        await self.started()
        self._first_start = self._first_start or monotonic()
        try:
            await self.healthy()
        except NoAnswer as error:
            if self.has_served or monotonic() - self._first_start < self._patience_s:
                raise
            if not self._has_given_up:
                announce(f"warning: no longer waiting for {self._name}: {error}")
            self._has_given_up = True

    async def _run_check(self) -> None:
        if monotonic() < self._healthy_until:
            return
        try:
            await asyncio.wait_for(output_of(join_command(self._directory, self._command), {}), self._timeout_s)
        except (NoAnswer, TimeoutError) as error:
            await asyncio.sleep(CHECK_PAUSE_S)  # The caller retries at once.
            reason = str(error).partition(" ")[2] or f"no result within {self._timeout_s:g} s"
            raise NotReady(f"the health check of {self._name} failed: {reason}") from error
        self.has_served = True
        self._healthy_until = monotonic() + HEALTHY_FOR_S

    async def _connect(self) -> None:
        for address in self._ports:
            try:
                await accepts(address)
            except NoAnswer:
                continue
            self.has_served = True
            return
        raise NotReady(f"no port of {self._name} accepts connections")


def _command(test: Sequence[str] | None) -> tuple[str, ...]:
    kind, *words = test or ["NONE"]
    if kind == "NONE":
        return ()
    return ("/bin/sh", "-c", *words) if kind == "CMD-SHELL" else tuple(words)
