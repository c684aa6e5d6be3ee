"""Reads from the kernel's counters whether a node's network namespace has exchanged packets with another."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

SENT_PACKETS_COLUMN: Final = 9  # of /proc/net/dev


def has_exchanged_packets(pid: int) -> bool:
    """Return True also if the host hides the counters. Clients use the namespace's loopback, so they do not count.

    Received packets include the bridge's announcements. But TCP acknowledges what it receives, and UDP counts it.
    """
    net = Path(f"/proc/{pid}/net")
    try:
        announcements = _counter(net / "snmp6", r"Icmp6OutMsgs\s+(\d+)")
        datagrams = _counter(net / "snmp", r"Udp: (\d+)")
        rows = [line.partition(":") for line in (net / "dev").read_text().splitlines()[2:]]
    except OSError:
        return True
    sent = sum(int(counters.split()[SENT_PACKETS_COLUMN]) for name, _, counters in rows if name.strip() != "lo")
    return sent > announcements or datagrams > 0


def _counter(file: Path, pattern: str) -> int:
    match = re.search(pattern, file.read_text()) if file.exists() else None  # The kernel may have no IPv6.
    return int(match[1]) if match else 0
