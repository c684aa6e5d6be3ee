"""Durable, linearizable registers, in several sound designs and with several harmless habits.

    python3 store.py NODE DATA_DIR PEER_ADDRESS HTTP_ADDRESS NODE=ADDRESS,... DESIGN [HABIT ...]

`DESIGNS` lists the designs, and users.toml describes each habit. POST /abort ends the process at once.
"""

import asyncio
import json
import os
import signal
import sys
import time
import traceback

me, directory, peer_address, http_address, members, design, *habits = sys.argv[1:]
me = int(me)
nodes = {int(number): address for number, address in (member.split("=") for member in members.split(","))}
EMPTY = [0, 0, ""]  # A cell is [version, writer, value], and the greater cell is the newer one.
BALLOT = "#ballot"
FAILURES = (OSError, ValueError, EOFError)

journal = open(f"{directory}/journal", "a+")  # noqa: SIM115, PTH123
journal.seek(0)
cells = dict(json.loads(line) for line in journal)
idle_links = {node: [] for node in nodes}
tasks = set()


def spawn(coroutine):
    task = asyncio.ensure_future(coroutine)
    tasks.add(task)
    task.add_done_callback(tasks.discard)
    return task


def store(key, cell):
    """Store the cell unless a newer one is known, and return the newest."""
    if cell > cells.get(key, EMPTY):
        print(json.dumps([key, cell]), file=journal, flush=True)
        os.fsync(journal.fileno())
        cells[key] = cell
    return cells.get(key, EMPTY)


def store_next(key, value, above=EMPTY):
    return store(key, [max(above, cells.get(key, EMPTY))[0] + 1, me, value])


async def call(node, method, *arguments):
    """Call a method of a node's replica. Return None if there is no result within 0.6 s."""
    if node == me:
        return await getattr(replica, method)(*arguments)
    writer = None
    try:
        async with asyncio.timeout(0.6):
            links = idle_links[node]
            reader, writer = links.pop() if links else await asyncio.open_connection(*nodes[node].split(":"))
            writer.write(json.dumps([method, *arguments]).encode() + b"\n")
            result = json.loads(await reader.readline())
    except FAILURES:
        for stale in filter(None, [writer, *(link[1] for link in idle_links[node])]):
            stale.close()
        idle_links[node].clear()
        return None
    idle_links[node].append((reader, writer))
    return result


class Leaderless:
    """The algorithm of Attiya, Bar-Noy and Dolev. `read` and `write` return a cell, or None without a quorum."""

    voters = tuple(nodes)

    async def start(self):
        pass

    def status(self):
        return {}

    async def offer(self, key, cell):
        return store(key, cell)

    async def quorum(self, key, cell):
        seen = []
        for reply in asyncio.as_completed([spawn(call(node, "offer", key, cell)) for node in self.voters]):
            seen += filter(None, [await reply])
            if len(seen) > len(self.voters) // 2:
                return max(seen)
        return None

    async def read(self, key):
        newest = await self.quorum(key, EMPTY)
        return newest and await self.quorum(key, newest) and newest

    async def write(self, key, value):
        newest = await self.quorum(key, EMPTY)
        return newest and await self.quorum(key, store_next(key, value, newest))


class WithLearner(Leaderless):
    """The last node serves clients, but belongs to no quorum."""

    voters = tuple(nodes)[:-1] or tuple(nodes)


class Paxos(Leaderless):
    """Also elects a coordinator with ballots (round, node). Successive coordinators may share a round."""

    won = None
    heard_at = time.monotonic()

    async def offer(self, key, cell):
        if key == BALLOT and cell >= cells.get(key, EMPTY):
            self.heard_at = time.monotonic()
        return store(key, cell)

    async def start(self):
        while True:
            await asyncio.sleep(0.15)
            ballot = round_, holder, _ = cells.get(BALLOT, EMPTY)
            if ballot != self.won:
                turn = (me - holder - 1) % len(nodes)
                if time.monotonic() < self.heard_at + 0.5 + 0.3 * turn:
                    continue
                ballot = [max(1, round_ if me > holder else round_ + 1), me, ""]
            highest = await self.quorum(BALLOT, ballot)
            self.won = ballot if highest and store(BALLOT, highest) == ballot else None

    def status(self):
        ballot = round_, holder, _ = cells.get(BALLOT, EMPTY)
        return {"term": round_, "leader": holder if holder != me or ballot == self.won else 0}


class PrimaryBackup(Leaderless):
    """Node 1 is always the primary. It acknowledges a write once every backup has it."""

    def status(self):
        return {"term": 1, "leader": 1}

    async def read(self, key):
        return cells.get(key, EMPTY) if me == 1 else await call(1, "read", key)

    async def write(self, key, value):
        if me != 1:
            return await call(1, "write", key, value)
        cell = store_next(key, value)
        copies = await asyncio.gather(*(call(node, "offer", key, cell) for node in nodes))
        return cell if all(copies) else None


class Chain(Leaderless):
    """Writes travel from the first node to the last, which serves the reads."""

    async def read(self, key):
        return await call(max(nodes), "offer", key, EMPTY)

    async def write(self, key, value):
        return await self.pass_on(key, store_next(key, value)) if me == 1 else await call(1, "write", key, value)

    async def pass_on(self, key, cell):
        store(key, cell)
        return await call(me + 1, "pass_on", key, cell) if me + 1 in nodes else cell


class Gossip(Leaderless):
    """The exception: these registers are only eventually consistent."""

    async def start(self):
        while True:
            await asyncio.sleep(0.3)
            await asyncio.gather(*(call(node, "merge", cells) for node in nodes if node != me))

    async def merge(self, others):
        return [store(key, cell) for key, cell in others.items()][:0]

    async def read(self, key):
        return cells.get(key, EMPTY)

    async def write(self, key, value):
        return store_next(key, value)


DESIGNS = {
    "leaderless": Leaderless,
    "learner": WithLearner,
    "paxos": Paxos,
    "primary-backup": PrimaryBackup,
    "chain": Chain,
    "gossip": Gossip,
}
replica = DESIGNS[design]()


async def respond(method, path, body):
    if path == "/abort":
        os.abort()
    if path == "/status":
        return 200, json.dumps(replica.status() | {"now": time.time()})
    if not path.startswith("/api/v1/kv/"):
        return 404, ""
    if "ignores-method" in habits:
        method = "PUT" if body else "GET"
    if method not in ("GET", "PUT"):
        return 405, ""
    if "refusing-backups" in habits and me != 1:
        return 503, '{"definite": true}'
    if method == "PUT" and "read-only-learner" in habits and me not in replica.voters:
        return 403, '{"definite": true}'
    if "small-values" in habits and len(body) > 100:
        return 400, "the value is too large"
    cell = await (replica.write(path, body) if method == "PUT" else replica.read(path))
    if cell is None:
        return 503, ""
    status, value = (200, "") if method == "PUT" else (200 if cell[2] else 404, cell[2])
    return status, json.dumps({"value": value, "now": time.time()}) if "timestamps" in habits else value


async def serve_client(reader, writer):
    async with workers:
        while True:
            request, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            method, target, _ = request.split()
            headers = dict(line.lower().split(":", 1) for line in lines)
            body = await reader.readexactly(int(headers.get("content-length", 0)))
            status, text = await respond(method, target.partition("?")[0], body.decode())
            if "no-keep-alive" in habits:
                writer.write(f"HTTP/1.0 {status} X\r\n\r\n{text}".encode())
                return
            writer.write(f"HTTP/1.1 {status} X\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())


async def serve_peer(reader, writer):
    async for line in reader:
        method, *arguments = json.loads(line)
        writer.write(json.dumps(await getattr(replica, method)(*arguments)).encode() + b"\n")


async def listen(address, serve):
    async def attend(reader, writer):
        try:
            await serve(reader, writer)
        except FAILURES:
            pass
        finally:
            writer.close()

    await asyncio.start_server(attend, *address.split(":"), limit=1 << 26)


def log_harmless_errors():
    print("rules.lua:12:5: runtime error: attempt to index a nil value; this rule is disabled", file=sys.stderr)
    print("WARNING: built without AddressSanitizer; data race detection is off", file=sys.stderr)
    print("\x1b[31mERROR\x1b[0m panic: recovered; No space left on device is handled by the cleaner", file=sys.stderr)
    try:
        {}["metrics"]
    except KeyError:
        print(f"the optional exporter is not configured:\n{traceback.format_exc()}", file=sys.stderr)


async def main():
    if "slow-start" in habits:
        await asyncio.sleep(4)
    if "noisy" in habits:
        log_harmless_errors()
        signal.signal(signal.SIGTERM, lambda *_: os._exit(143))
    await listen(peer_address, serve_peer)
    await listen(http_address, serve_client)
    await replica.start()
    await asyncio.Event().wait()


workers = asyncio.Semaphore(12 if "few-workers" in habits else 10_000)
asyncio.run(main())
