"""A driver without an edition that overrides every method of `Driver`, even a future one, and records each call."""

import inspect
import os
import sys
from functools import wraps
from pathlib import Path

from seatrial.api import Client, Driver, operation

RECEIVED = Path(os.environ["WITNESS"], "received")
# A driver that overrides one of these promises an ability, which this store lacks.
ABILITIES = {
    "status",
    "leader",
    "digest",
    "send_invalid_requests",
    "transfer_leadership",
    "remove_member",
    "add_member",
}


def record(line):
    with RECEIVED.open("a") as file:
        print(line, file=file)


class Sizes(Client):
    @operation()
    async def resize(self, key, number):
        await self.http.request("PUT", f"{self.node.http}/sizes/{key}", content=str(number).encode())

    @operation(reads=True)
    async def size(self, key):
        return (await self.http.request("GET", f"{self.node.http}/sizes/{key}")).content.decode()


class Witness(Driver):
    ports = {"peer": 7000, "http": 8000}  # noqa: RUF012
    clients = {"operations": Sizes}  # noqa: RUF012
    node_count = 1

    def start(self, node):
        server = RECEIVED.with_name("server.py")
        return [sys.executable, "-IS", server, node.directory, node.address("peer"), node.address("http"), RECEIVED]

    def __getattr__(self, name):
        if not name.startswith("_"):
            record(f"looked for {name}")
        raise AttributeError(name)


def recording(method):
    @wraps(method)
    def call(*arguments, **keywords):
        record(f"called {method.__name__}")
        return method(*arguments, **keywords)

    return call


for name, method in inspect.getmembers(Witness, inspect.isfunction):
    if not name.startswith("_") and name not in ABILITIES:
        setattr(Witness, name, recording(method))


class WitnessOf07(Witness):
    edition = "0.7"
