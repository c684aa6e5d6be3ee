"""What a user brings whose libraries do not end when they are asked to."""

import asyncio
import sys
import threading
from contextlib import suppress

from seatrial.api import Client, Driver, Fault

kept = {}


async def deaf():
    while True:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(1000)


class Idle(Driver):
    def start(self, node):
        return [sys.executable, "-c", "import time; time.sleep(1000)"]

    async def ready(self, node):
        pass


class NeverReady(Idle):
    async def ready(self, node):
        await deaf()


class NeverFormed(Idle):
    async def form(self, nodes):
        await deaf()


class InMemory(Client):
    async def read(self, key):
        return kept.get(key)

    async def write(self, key, value):
        kept[key] = value


class Littering(Idle):
    async def form(self, nodes):
        self.tasks = [asyncio.create_task(deaf()), asyncio.create_task(asyncio.to_thread(threading.Event().wait))]
        threading.Thread(target=threading.Event().wait, name="reconnecting").start()


class Deaf(Client):
    async def write(self, key, value):
        await deaf()

    async def close(self):
        await deaf()


class Blocked(Client):
    def write(self, key, value):
        self.closed.wait()

    async def open(self):
        self.closed = threading.Event()

    async def close(self):
        self.closed.set()


class NeverIdle(InMemory):
    """One write is under way for the first seconds: time in which nobody tries is no gap in availability."""

    timeout = 60

    async def write(self, key, value):
        is_first, kept[key] = not kept, value
        await asyncio.sleep(6 if is_first else 0)


class Blocking(InMemory):
    async def write(self, key, value):
        threading.Event().wait()


class BlockingLeader(Idle):
    def leader(self, node):
        if kept:
            threading.Event().wait()
        return 1


class BlockingFault(Fault):
    async def inject(self, cluster, nodes, rng):
        threading.Event().wait()
        yield


class NeverBegun(Fault):
    async def inject(self, cluster, nodes, rng):
        await deaf()
        yield


class NeverUndone(Fault):
    async def inject(self, cluster, nodes, rng):
        yield
        await deaf()
