"""Seatrial is a fault-injection testing tool for distributed systems. ARCHITECTURE.md has a map of the source."""

from seatrial import former_names as former_names

__version__ = "0.10.0"
