"""Lets the tests of this directory import what stands beside them; one cluster of three nodes for each client."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterator
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).parent))

from client_brokers import ELECTION_TIMEOUT_MS, Brokers, started_brokers

with warnings.catch_warnings():
    warnings.simplefilter("ignore", DeprecationWarning)  # of kafka-python, in how it reads its own files
    import kafka_python_client  # noqa: F401


@pytest.fixture(scope="module")
def broker_options() -> dict[str, int]:
    """Return the options of the nodes. A module that needs a fast failover overrides this fixture."""
    return {"election_timeout_ms": ELECTION_TIMEOUT_MS}


@pytest.fixture(scope="module")
def brokers(broker_options: dict[str, int]) -> Iterator[Brokers]:
    """Three nodes as processes, each in a rack of its own."""
    with started_brokers(**broker_options) as started:
        yield started
