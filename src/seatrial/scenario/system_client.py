"""The key-value client that comes with a user's system, for `cluster.kv` and for finding the leader."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from seatrial.env import Rng
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.node import through_client_proxies
from seatrial.harness.cluster.sole_writer import Attempt
from seatrial.harness.scripted.errors import NotSupported, Refused, Unavailable
from seatrial.harness.scripted.waiting import TIMEOUT_S
from seatrial.harness.trial.live.leader_probe import probe_write
from seatrial.harness.trial.live.phases import endpoints_of
from seatrial.harness.workloads import registry
from seatrial.harness.workloads.base import Completion, Endpoint, Request, SetupFailed
from seatrial.harness.workloads.described_client import DescribedClient
from seatrial.harness.workloads.http_outcomes import REFUSALS
from seatrial.harness.workloads.kv_api import NO_VERSION
from seatrial.harness.workloads.kv_client import MISMATCH
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.history import OpType
from seatrial.scenario.recording_cluster import RecordedCluster
from seatrial.scenario.retries import AttemptFailed
from seatrial.scenario.stored_values import StoredValues

NOT_ALLOWED: Final = 405
METHODS: Final = {"delete": "delete", "cas": "compare-and-set"}  # the optional ones, with their names in messages


class Rejected(AttemptFailed):
    """A node has responded with an error that does not say whether the write had an effect, as some followers do."""


class SystemClient:
    """Performs single requests through the client of the workload `kv`. That is set up at the first request."""

    def __init__(self, cluster: RecordedCluster, open_http: Callable[[], Any]) -> None:
        self.values = StoredValues()
        self._cluster = cluster
        self._open_http = open_http
        self._workload: KvWorkload | None = None
        self._preparing = asyncio.Lock()

    async def prepare(self) -> KvWorkload:
        """Return the workload. Raises NotSupported if the system has no such client, and Unavailable."""
        async with self._preparing:
            if self._workload is None:
                self._workload = await self._set_up()
            return self._workload

    async def _set_up(self) -> KvWorkload:
        driver = self._cluster.driver
        settings = registry.Settings(use="test", clients=driver.clients, open_http=self._open_http, driver=driver)
        workload = registry.create("kv", settings, prefix="cluster.")
        assert isinstance(workload, KvWorkload)
        workload.open_fast_http = self._cluster.open_fast_http
        running = [one for one in self._endpoints() if one.id in self._cluster.running()] or self._endpoints()
        if workload.kind is None and not all(endpoint.http for endpoint in running):
            raise NotSupported(f"{driver.name} has no key-value client; give it one, or an HTTP endpoint")
        try:
            await workload.connect(running, timeout=TIMEOUT_S)
        except SetupFailed as error:
            raise Unavailable(str(error), definite=True) from error
        if (kind := workload.kind) is not None and issubclass(kind, DescribedClient):
            workload.kind = type(kind.__name__, (kind,), {"__module__": kind.__module__, "is_verbatim": True})
            self.values.is_exact, self.values.empty_may_be_missing = bool(kind.value or kind.encoding), True
        return workload.returning_text()

    def _endpoints(self) -> Sequence[Endpoint]:
        return endpoints_of(self._cluster)

    async def probe_write(self, node: int) -> Attempt:
        try:
            return await probe_write(await self.prepare(), self._endpoints(), node)
        except Unavailable as error:
            return Attempt(None, str(error))
        except NotSupported as error:
            raise ClusterError(f"the leader is unknown: the driver does not report it, and {error}") from error

    async def require(self, operation: str) -> None:
        """Raise NotSupported if the client lacks this operation."""
        kind = (await self.prepare()).kind
        if operation in METHODS and kind is not None and not hasattr(kind, operation):
            raise NotSupported(
                f"the client of {self._cluster.system} has no method {operation}; "
                "`seatrial docs connect-a-client` describes how to add one"
            )

    async def perform(self, request: Request, node: int, seconds: float) -> Completion:
        """Make one attempt, and return it if it succeeded or a comparison failed. Raises AttemptFailed or Refused."""
        workload = (await self.prepare()).with_timeout(seconds)
        endpoints = [*self._endpoints()]
        if node not in self._cluster.nodes:  # A test may address a node that it has removed.
            endpoints.append(through_client_proxies(self._cluster.addresses(node)))
        client = workload.client(endpoints, 2 * workload.clients + 1, Rng(node))  # An odd number does not retry.
        try:
            completion = await client.perform(replace(request, node=node))
        finally:
            await client.close()
        if completion.type is OpType.OK or (completion.error == MISMATCH and request.f == "cas"):
            return completion
        if completion.error == MISMATCH:
            raise Refused("it reported a failed comparison, although the request had no condition")
        error = completion.error or "it failed"
        if request.f in METHODS and (error == NO_VERSION or completion.http_status == NOT_ALLOWED):
            raise NotSupported(f"{self._cluster.system} does not support this {METHODS[request.f]} ({error})")
        if completion.type is OpType.FAIL and completion.http_status in REFUSALS and workload.kind is None:
            raise Refused(error)
        is_definite = completion.type is OpType.FAIL
        raise (Rejected if completion.is_refusal and not is_definite else AttemptFailed)(error, definite=is_definite)
