"""Lets a client class decide when reads may test for convergence, because reads change some systems."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TypeAlias

from seatrial.harness.workloads.base import Endpoint, Workload
from seatrial.harness.workloads.user_client import Client
from seatrial.harness.workloads.user_workload import UserWorkload

Probe: TypeAlias = Callable[[float], Awaitable[None]]  # reads until the replicas agree, for at most so many seconds


class RestingClient(Client):
    """A client class that spends the quiet period in its own way."""

    @classmethod
    async def rest(cls, nodes: Sequence[Endpoint], limit_s: float, probe: Probe) -> None:
        raise NotImplementedError


async def rest(workload: Workload, nodes: Sequence[Endpoint], limit_s: float, probe: Probe) -> None:
    """Wait until the final reads may begin."""
    if isinstance(workload, UserWorkload) and issubclass(workload.kind, RestingClient):
        await workload.kind.rest(nodes, limit_s, probe)
    else:
        await probe(limit_s)
