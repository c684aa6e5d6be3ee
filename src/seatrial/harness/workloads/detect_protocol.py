"""Detects which key-value protocol a cluster serves over HTTP, waiting until a node responds.

The protocol is determined by querying the nodes, never from ports or names.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from enum import StrEnum
from functools import partial

import httpx

from seatrial.harness.workloads.base import Endpoint, SetupFailed, Unsupported
from seatrial.harness.workloads.http_outcomes import open_client

RETRY_S = 0.1
A_KEY = "/api/v1/kv/is-anybody-there"  # a key that is never written
NO_SUCH_VERSION = 1 << 60


class Dialect(StrEnum):
    """The key-value protocols that the register clients speak."""

    SEATRIAL = "seatrial"  # GET|PUT /api/v1/kv/{key}
    ETCD = "etcd"  # the JSON gateway under /v3


def with_http(endpoints: Sequence[Endpoint], workload: str) -> list[Endpoint]:
    """Return the nodes that have an HTTP address. Raises Unsupported if there are none."""
    found = [endpoint for endpoint in endpoints if endpoint.http is not None]
    if not found:
        raise Unsupported(f"workload {workload} needs HTTP, and no node of this system has an HTTP address")
    return found


async def find_dialect(endpoints: Sequence[Endpoint], *, timeout: float) -> Dialect:
    """Query the nodes in turn until one reveals its protocol. Raises SetupFailed with their last responses."""
    deadline = asyncio.get_running_loop().time() + timeout
    last: dict[int, str] = {}
    async with open_client() as http:
        while True:
            for endpoint in endpoints:
                dialect, said = await _ask(http, endpoint)
                if dialect is not None:
                    return dialect
                last[endpoint.node] = said
            if asyncio.get_running_loop().time() >= deadline:
                seen = "; ".join(f"node {node}: {said}" for node, said in last.items())
                raise SetupFailed(f"no node responded to a known key-value protocol within {timeout:g} s ({seen})")
            await asyncio.sleep(RETRY_S)


async def compares_versions(endpoints: Sequence[Endpoint], key: str, *, timeout: float) -> bool:
    """Return whether a PUT with `If-Match` is rejected for a key that does not exist.

    Many frameworks add an ETag to every response but ignore If-Match, which would make a compare-and-set unconditional.
    """
    deadline = asyncio.get_running_loop().time() + timeout
    async with open_client() as http:
        while asyncio.get_running_loop().time() < deadline:
            rejections = 0  # A follower may reject any request, so one rejection decides nothing.
            for endpoint in endpoints:
                try:
                    url = f"{endpoint.http}/api/v1/kv/{key}"
                    headers = {**endpoint.http_headers, "If-Match": f'"{NO_SUCH_VERSION}"'}
                    answer = await http.put(url, content=b"0", headers=headers)
                except httpx.HTTPError:
                    continue
                if answer.is_success or answer.status_code == 412:
                    return not answer.is_success
                rejections += answer.is_client_error or answer.status_code == httpx.codes.NOT_IMPLEMENTED
            if rejections:
                return True
            await asyncio.sleep(RETRY_S)
    return False


async def _ask(http: httpx.AsyncClient, endpoint: Endpoint) -> tuple[Dialect | None, str]:
    """Probe which key-value protocol a node speaks.

    Returns (protocol, description of the response). The protocol is None if the node is not ready or not recognized.
    """
    get = partial(http.get, headers=endpoint.http_headers)
    try:
        version = await get(f"{endpoint.http}/version")
        if version.status_code == 200 and "etcdserver" in version.text:
            return Dialect.ETCD, ""
        ready = await get(endpoint.ready or f"{endpoint.http}/readyz")
        if ready.status_code == 404 and endpoint.ready is None:
            # There is no readiness route, so treat a response to a read as ready.
            ready = await get(f"{endpoint.http}{A_KEY}")
            if ready.status_code == 404:
                return Dialect.SEATRIAL, ""
    except httpx.HTTPError as error:
        return None, f"{type(error).__name__}: {error}"
    said = f"HTTP {ready.status_code} from {ready.request.url}: {ready.text[:120]}"
    return (Dialect.SEATRIAL if 200 <= ready.status_code < 300 else None), said
