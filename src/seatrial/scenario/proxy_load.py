"""Tells a test that its failure may be the fault of an overloaded proxy."""

from __future__ import annotations

from typing import Final

from seatrial.harness.proxy.backlog import OVERDUE_SECONDS
from seatrial.harness.proxy.client import ProxyError
from seatrial.scenario.cluster import ScenarioCluster
from seatrial.scenario.tracking import native_processes

OVERDUE_MIN: Final = 20  # A busy host delays a few connections of any test.
USE_NAMESPACES: Final = (
    'select the environment "netns", which needs no proxy between the nodes, or run fewer tests at once'
)


async def with_proxy_overload(cluster: ScenarioCluster, failure: str) -> str:
    """Return the description of a failure, with a further line if the proxy has not kept up with the nodes."""
    inner = native_processes(cluster._inner)
    if inner is None or inner.proxies is None or inner.has_packets:
        return failure
    try:
        overdue = await inner.proxies.server.overdue_connections()
    except ProxyError as error:
        return f"{failure}\nthe proxy between the nodes does not respond ({error}); {USE_NAMESPACES}"
    if overdue < OVERDUE_MIN:
        return failure
    delay = f"{overdue:,} new connections waited for more than {OVERDUE_SECONDS:g} s"
    return f"{failure}\nthe proxy between the nodes could not keep up: {delay}; {USE_NAMESPACES}"
