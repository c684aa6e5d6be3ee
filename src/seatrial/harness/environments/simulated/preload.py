"""Imports everything that the server and clients would import lazily, before any simulated code runs.

It also compiles the server's codecs for the Kafka message versions that those clients use. An import during a
simulation would open files, and its allocations would depend on whether the bytecode was cached.

The work happens when this module is imported. It is therefore done once, in the parent process from which all test
cases are forked, instead of costing a tenth of a second per case.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator
from typing import Final

from aiokafka.protocol.api import RequestStruct

from seatrial.server.kafka.dispatch import admin_handlers, group_handlers
from seatrial.server.kafka.protocol.apis import APIS
from seatrial.server.kafka.protocol.codec import message

LATE_IMPORTS: Final = (
    "aiokafka.admin",
    "anyio._backends._asyncio",
    "seatrial.api",  # Users' workloads and faults import it.
    "seatrial.server.http.api",
    "seatrial.server.groups.coordinator",
    "seatrial.server.groups.expiry",
    "seatrial.server.http.test_hooks",
    "seatrial.server.http.members_api",
    "seatrial.server.metrics",
    "seatrial.server.transactions.appends",
    "seatrial.server.transactions.service",
    "seatrial.server.transport.filters",
    "uvicorn.lifespan.off",
    "uvicorn.protocols.http.auto",
    "uvicorn.protocols.http.httptools_impl",
    "uvicorn.protocols.utils",
)
CONSUMERS_SAY: Final = (0, 1)  # versions of the consumer protocol metadata that aiokafka uses


def _spoken() -> Iterator[tuple[str, int, int]]:
    """Yield (Python module, Kafka API key, API version) for every request that the imported clients may send."""
    for request in RequestStruct.__subclasses__():
        yield request.__module__, int(request.API_KEY), int(request.API_VERSION)


def _prepare_codecs() -> None:
    """Precompile the server's codec for each Kafka request that the clients send, and for its response.

    Only the newest version that both client and server support is compiled, because they negotiate that version.
    """
    newest: dict[tuple[str, int], int] = {}
    for module, key, version in _spoken():
        if key in APIS and APIS[key].serves(version):
            newest[module, key] = max(version, newest.get((module, key), 0))
    for (_, key), version in sorted(newest.items()):
        for suffix in ("Request", "Response"):
            message(f"{APIS[key].message}{suffix}").prepare(version)
    for version in CONSUMERS_SAY:
        message("ConsumerProtocolSubscription").prepare(version)
        message("ConsumerProtocolAssignment").prepare(version)


for _name in LATE_IMPORTS:
    importlib.import_module(_name)
group_handlers(), admin_handlers()  # These calls import the handlers' modules.
_prepare_codecs()


def warm() -> None:
    """Stop Python from writing .pyc files, in case a module is still imported during the simulation."""
    sys.dont_write_bytecode = True
