"""Seatrial is a fault-injection testing tool for distributed systems. ARCHITECTURE.md has a map of the source."""

__version__ = "0.11.0"
