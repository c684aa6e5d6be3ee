"""The order in which a proxy serves the connections that it has accepted."""

import socket

import pytest

from seatrial.harness.proxy.backlog import Backlog
from seatrial.harness.proxy.counters import ProxyCounters


def served(arrivals, waited_s):
    """Return the ports of the served connections, and the counters. An arrival is "live", "left" or "left in hold"."""
    counters, now, clients = ProxyCounters(), 0.0, []
    backlog = Backlog(counters, lambda: now)
    for port, kind in enumerate(arrivals):
        accepted, client = socket.socketpair()
        clients.append(client)
        backlog.add(accepted, ("", port), during_hold=kind == "left in hold")
        if kind != "live":
            client.close()
    now = waited_s
    order = list(iter(backlog.take, None))
    for opened in (*clients, *(arrival.socket for arrival in order)):
        opened.close()
    return [arrival.peer[1] for arrival in order], counters


@pytest.mark.parametrize(
    ("waited_s", "order", "abandoned", "overdue"), [(0, [0, 1, 2, 3, 4, 5], 0, 0), (1, [4, 2, 1, 3, 5], 1, 5)]
)
def test_a_proxy_that_is_behind_serves_new_connections_before_abandoned_ones(waited_s, order, abandoned, overdue):
    ports, counters = served(["left in hold", "left", "live", "left", "live", "left"], waited_s)
    assert (ports, counters.connections_abandoned, counters.connections_overdue) == (order, abandoned, overdue)
