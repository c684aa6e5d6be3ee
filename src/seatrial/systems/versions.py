"""Rejects the releases of a named system that its driver cannot start, before any of them is fetched.

The drivers have started MongoDB 5.0.0 and 8.3.7, NATS 2.10.25 and 2.15.1, Patroni 2.1.2 and 4.1.6, PostgreSQL 12.2 and
18.6, PySyncObj 0.3.8 and 0.3.17, RabbitMQ 3.8.12 and 4.2.5, and Redis 6.2.5 and 8.8.0.
"""

import re

from seatrial.api import Driver


def numbers_of(version: str | None) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version or "")))


def is_before(version: str | None, first: str) -> bool:
    """Return whether a version is older than `first`. A prefix such as "4" stands for its newest release."""
    numbers = numbers_of(version)
    return numbers < numbers_of(first)[: len(numbers)]


def too_old(driver: Driver, system: str, version: str | None, oldest: str, reason: str) -> str | None:
    """Return the result of `Driver.unavailable` for a version. `reason` says what an older release lacks.

    A user's subclass is not rejected, because it may make up for that.
    """
    if not (is_before(version, oldest) and type(driver).__module__.startswith("seatrial.systems.")):
        return None
    return f"{system} {version} is too old, because {reason}; choose {oldest} or later"
