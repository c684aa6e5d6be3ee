"""A replicated key-value store on Raft, with planted bugs that concern the shape of a system.

    python store.py ID PEER_ADDRESS CLIENT_ADDRESS DIRECTORY ID=ADDRESS,... [BUG]

Requests and responses are lines of JSON. Any node accepts a request and forwards it to the leader. driver.py describes
each bug.
"""

# ruff: noqa: E402

import sys

sys.modules["ssl"] = None  # asyncio would import it, which lengthens every start.

import asyncio
import contextlib
import functools
import itertools
import json
import os
import random
import time
import zlib
from pathlib import Path

ID, PEER_ADDRESS, CLIENT_ADDRESS, DIRECTORY, MEMBERS, BUG = [*sys.argv[1:], ""][:6]
ID, DIRECTORY = int(ID), Path(DIRECTORY)
PEERS = {int(id): address for id, address in (member.split("=") for member in MEMBERS.split(",")) if int(id) != ID}
SHARD_OWNER = max([ID, *PEERS])
HEARTBEAT_S, ELECTION_S, CALL_S = 0.1, 0.7, 1.0
BATCH = 200
SECOND_PORT = 7100
RESTARTED = (DIRECTORY / "started").exists()
BUGS_WITH_GREETINGS = ("second-data-port", "udp", "unix-socket", "never-reconnects")
NETWORK_ERRORS = (OSError, TimeoutError, ValueError)
if BUG == "never-joins":
    PEERS = {}


def split(address):
    host, _, port = address.rpartition(":")
    return host, int(port)


def encode(message):
    return json.dumps(message).encode() + b"\n"


async def serve_lines(handle, reader, writer):
    with contextlib.closing(writer), contextlib.suppress(*NETWORK_ERRORS):
        while line := await reader.readline():
            writer.write(encode(await handle(json.loads(line))))


class Journal:
    """The term, the vote and the log, in one file that is only appended to."""

    def __init__(self):
        self.term, self.vote, self.log = 0, None, [[0, None]]
        path = DIRECTORY / "journal"
        if BUG == "data-outside-directory":
            path = DIRECTORY.with_name("journal")
        if BUG == "forgetful-daemon":
            path.unlink(missing_ok=True)
        self.file = path.open("a+b")
        self.file.seek(0)
        end = 0
        with contextlib.suppress(ValueError):  # a torn record was never acknowledged
            for line in self.file:
                if line.endswith(b"\n"):
                    self.term, self.vote, first, entries = json.loads(line)
                    self.log[first:] = entries
                    end += len(line)
        self.file.truncate(end)
        os.fsync(self.file.fileno())
        os.fsync(os.open(DIRECTORY, os.O_RDONLY))

    def save(self, entries=(), first=None):
        """Store the term and the vote, and replace the log from index `first` on."""
        first = len(self.log) if first is None else first
        self.log[first:] = entries
        try:
            self.file.write(encode([self.term, self.vote, first, entries]))
            if BUG == "syncs-before-flush" and entries:
                os.fsync(self.file.fileno())
                self.file.flush()
                return
            self.file.flush()
            if BUG not in ("data-outside-directory", "never-syncs"):
                os.fsync(self.file.fileno())
        except OSError as error:
            print(f"cannot write the journal: {error}", flush=True)
            os._exit(1)

    async def rewrite_when_idle(self):
        """Replace the journal by a compact one, which only the next `save` syncs."""
        while True:
            size = self.file.tell()
            await asyncio.sleep(0.3)
            if self.file.tell() == size:
                (DIRECTORY / "compact").write_bytes(encode([self.term, self.vote, 0, self.log]))
                self.file = (DIRECTORY / "compact").rename(DIRECTORY / "journal").open("a+b")
                os.fsync(os.open(DIRECTORY, os.O_RDONLY))


class Datagrams(asyncio.DatagramProtocol):
    """Calls over UDP."""

    def __init__(self, handle):
        self.handle, self.calls, self.numbers, self.tasks = handle, {}, itertools.count(time.time_ns()), set()

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, sender):
        is_request, number, message = json.loads(data)
        if is_request:
            self.tasks.add(task := asyncio.create_task(self.answer(number, message, sender)))
            task.add_done_callback(self.tasks.discard)
        elif (call := self.calls.get(number)) and not call.done():
            call.set_result(message)

    async def answer(self, number, message, sender):
        self.transport.sendto(encode([False, number, await self.handle(message)]), sender)

    async def call(self, host, message):
        self.calls[number := next(self.numbers)] = asyncio.Future()
        self.transport.sendto(encode([True, number, message]), (host, SECOND_PORT))
        try:
            return await self.calls[number]
        finally:
            del self.calls[number]


class Network:
    """Calls to the other nodes. With some bugs, a node greets its peers regularly, and learns where they listen."""

    def __init__(self):
        self.idle, self.hosts, self.reached, self.abandoned, self.datagrams = {}, {}, set(), set(), None

    async def listen(self, handle):
        host, serve = split(PEER_ADDRESS)[0], functools.partial(serve_lines, handle)
        await asyncio.start_server(serve, *split(PEER_ADDRESS))
        if BUG == "second-data-port":
            await asyncio.start_server(serve, host, SECOND_PORT)
        if BUG == "unix-socket":
            await asyncio.start_unix_server(serve, f"\0planted-{host}")
        if BUG == "udp":
            loop = asyncio.get_running_loop()
            _, self.datagrams = await loop.create_datagram_endpoint(lambda: Datagrams(handle), (host, SECOND_PORT))

    async def greet(self, peer):
        while True:
            if reply := await self.call(peer, {"f": "hello"}):
                self.hosts[peer] = reply["host"]
            await asyncio.sleep(3 * HEARTBEAT_S)

    async def call(self, peer, message):
        """Return the peer's reply, or None."""
        if peer in self.abandoned:
            return None
        host = None if message["f"] == "hello" else self.hosts.get(peer)
        connect = (asyncio.open_connection, *split(PEERS[peer]))
        if host and BUG == "second-data-port":
            connect = (asyncio.open_connection, host, SECOND_PORT)
        if host and BUG == "unix-socket":
            connect = (asyncio.open_unix_connection, f"\0planted-{host}")
        try:
            async with asyncio.timeout(CALL_S):
                reply = await (
                    self.datagrams.call(host, message) if host and BUG == "udp" else self.send(connect, message)
                )
        except NETWORK_ERRORS:
            if BUG == "never-reconnects" and peer in self.reached:
                self.abandoned.add(peer)
            return None
        self.reached.add(peer)
        return reply

    async def send(self, connect, message):
        idle = self.idle.setdefault(connect, [])
        while idle and (idle[-1][0].at_eof() or idle[-1][0].exception()):
            idle.pop()[1].close()
        reader, writer = idle.pop() if idle else await connect[0](*connect[1:])
        try:
            writer.write(encode(message))
            reply = json.loads(await reader.readline())
        except BaseException:
            for _, stale in [(reader, writer), *idle]:
                stale.close()
            idle.clear()
            raise
        idle.append((reader, writer))
        return reply


class Replica:
    """Raft without snapshots or changes of membership."""

    def __init__(self):
        self.disk, self.network = Journal(), Network()
        self.log, self.data, self.shard, self.results = self.disk.log, {}, {}, {}
        self.leader, self.commit, self.applied = None, 0, 0
        self.matched, self.confirmed, self.round = {}, {}, 0
        self.heard, self.change, self.tasks = time.monotonic(), asyncio.Event(), set()
        self.stuck = RESTARTED and BUG in ("never-catches-up", "stuck-without-status")
        self.someone_restarted = RESTARTED
        self.was_deposed = False

    def spawn(self, coroutine):
        self.tasks.add(task := asyncio.create_task(coroutine))
        task.add_done_callback(self.tasks.discard)

    def notify(self):
        self.change.set()
        self.change = asyncio.Event()

    async def until(self, condition, timeout):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                while not condition():
                    await self.change.wait()
        return condition()

    def leads(self, term):
        return self.leader == ID and self.disk.term == term

    def observe(self, message):
        self.someone_restarted |= message["restarted"]
        if message["term"] > self.disk.term:
            self.was_deposed |= self.leader == ID
            self.disk.term, self.disk.vote, self.leader = message["term"], None, None
            self.disk.save()

    def stamped(self, **fields):
        return {"term": self.disk.term, "sender": ID, "restarted": self.someone_restarted, **fields}

    async def stand_for_election(self):
        while True:
            await asyncio.sleep(patience := ELECTION_S * random.uniform(1, 2))
            if self.leader == ID or self.stuck or time.monotonic() - self.heard < patience / 2:
                continue
            self.disk.term, self.disk.vote, self.leader = self.disk.term + 1, ID, None
            self.disk.save()
            request, votes = self.stamped(f="vote", last=[self.log[-1][0], len(self.log)]), {ID}
            self.count(votes, request["term"])
            for peer in PEERS:
                self.spawn(self.ask_for_vote(peer, request, votes))

    async def ask_for_vote(self, peer, request, votes):
        if reply := await self.network.call(peer, request):
            self.observe(reply)
            if reply["granted"]:
                votes.add(peer)
                self.count(votes, request["term"])

    def count(self, votes, term):
        if 2 * len(votes) > len(PEERS) + 1 and self.disk.term == term and self.leader is None:
            self.leader, self.matched, self.confirmed = ID, dict.fromkeys(PEERS, 0), dict.fromkeys(PEERS, 0)
            for peer in PEERS:
                self.spawn(self.replicate(peer, term, len(self.log)))
            self.propose(None)

    def propose(self, request):
        self.disk.save([[self.disk.term, request]])
        self.advance()

    async def replicate(self, peer, term, first):
        length_at_failure = 0
        while self.leads(term):
            waits = BUG == "catches-up-only-on-write" and len(self.log) == length_at_failure
            entries, round = [] if waits else self.log[first : first + BATCH], self.round
            request = self.stamped(
                f="append", first=first, after=self.log[first - 1][0], entries=entries, commit=self.commit
            )
            if reply := await self.network.call(peer, request):
                self.observe(reply)
            if not reply or not self.leads(term):
                length_at_failure = len(self.log)
                await asyncio.sleep(HEARTBEAT_S)
                continue
            first, self.confirmed[peer] = reply["next"], round
            if reply["matches"]:
                self.matched[peer] = first - 1
            self.advance()
            await self.until(lambda: (first < len(self.log) and not waits) or self.round > round, HEARTBEAT_S)  # noqa: B023

    def of_majority(self, own, others):
        return sorted([own, *others.values()])[len(PEERS) // 2]

    def advance(self):
        index = self.of_majority(len(self.log) - 1, self.matched)
        self.apply(index if self.log[index][0] == self.disk.term else 0)

    def apply(self, commit):
        self.commit = max(self.commit, commit)
        while self.applied < self.commit and not self.stuck:
            self.applied += 1
            if request := self.log[self.applied][1]:
                self.results[self.applied] = self.execute(self.data, request)
        self.notify()

    def execute(self, data, request):
        key = request["key"]
        if request["f"] == "read":
            return {"value": data.get(key)}
        if matches := request["f"] == "write" or data.get(key) == request["old"]:
            data[key] = request["value"]
        return {"value": matches}

    async def on_peer(self, message):
        if message["f"] == "hello":
            return {"host": split(PEER_ADDRESS)[0]}
        if BUG == "deaf-to-peers-after-restart" and RESTARTED:
            return None
        if message["f"] not in ("vote", "append"):
            return await self.perform(message)
        self.observe(message)
        is_current = message["term"] == self.disk.term
        if message["f"] == "append":
            return self.on_append(message) if is_current else self.stamped()
        granted = (
            is_current
            and self.disk.vote in (None, message["sender"])
            and message["last"] >= [self.log[-1][0], len(self.log)]
        )
        if granted:
            self.disk.vote, self.heard = message["sender"], time.monotonic()
            self.disk.save()
        return self.stamped(granted=granted)

    def on_append(self, message):
        self.leader, self.heard = message["sender"], time.monotonic()
        first, entries = message["first"], message["entries"]
        if first > len(self.log) or self.log[first - 1][0] != message["after"]:
            return self.stamped(matches=False, next=max(1, min(first - BATCH, len(self.log))))
        end = first + len(entries)
        if self.log[first:end] != entries:
            self.disk.save(entries, first)
        self.apply(min(message["commit"], end - 1))
        return self.stamped(matches=True, next=end)

    async def perform(self, request):
        """Perform a request as the leader. The reply has a value, an unknown outcome (`error`), or `refused`."""
        term, is_read = self.disk.term, request["f"] == "read"
        if is_in_shard(request):
            return self.execute(self.shard, request)
        if not self.leads(term):
            return {"refused": "not the leader"}
        if self.someone_restarted and ("write-only-after-restart" if is_read else "read-only-after-restart") == BUG:
            return {"refused": "recovering"}
        if is_read:
            self.round = round = self.round + 1
            self.notify()

            def is_confirmed():
                is_recent = self.leads(term) and self.log[self.applied][0] == term
                return is_recent and self.of_majority(round, self.confirmed) >= round

            return self.execute(self.data, request) if await self.until(is_confirmed, CALL_S) else {"error": "timeout"}
        index = len(self.log)
        self.propose(request)
        if await self.until(lambda: self.applied >= index, CALL_S) and self.log[index][0] == term:
            return self.results[index]
        return {"error": "timeout"}

    async def on_client(self, request):
        if request["f"] == "ping":
            return {"value": True}
        if request["f"] == "status":
            return {"error": "recovering"} if BUG == "stuck-without-status" and self.stuck else {"value": self.status()}
        if ("never-reads" if request["f"] == "read" else "never-writes") == BUG:
            return {"refused": "not configured"}
        if RESTARTED and BUG == "deaf-to-clients-after-restart":
            return {"error": "recovering"}
        if RESTARTED and BUG == "one-node-read-only-after-restart" and request["f"] != "read":
            return {"refused": "recovering"}
        if BUG == "read-only-after-partition" and self.was_deposed and request["f"] != "read":
            return {"refused": "deposed"}
        if BUG == "leader-only" and self.leader != ID and request["f"] != "read":
            return {"refused": "not the leader"}
        server = SHARD_OWNER if is_in_shard(request) else self.leader
        if server is None:
            return {"refused": "no leader"}
        if server == ID:
            return await self.perform(request)
        return await self.network.call(server, request) or {"error": "no reply from the leader"}

    def status(self):
        digest = zlib.crc32(json.dumps(self.data, sort_keys=True).encode())
        return {"leader": self.leader, "term": self.disk.term, "applied": self.applied, "digest": f"{digest:08x}"}


def is_in_shard(request):
    return BUG == "unreplicated-shard" and zlib.crc32(request["key"].encode()) % 2 == 0


async def main():
    replica = Replica()
    if BUG == "diverges-after-restart" and RESTARTED:
        replica.data["recovered-by"] = ID
    if BUG == "compacts-without-sync":
        replica.spawn(replica.disk.rewrite_when_idle())
    (DIRECTORY / "started").touch()
    await replica.network.listen(replica.on_peer)
    await asyncio.start_server(functools.partial(serve_lines, replica.on_client), *split(CLIENT_ADDRESS))
    replica.stuck |= BUG == "deaf-to-peers-after-restart" and RESTARTED
    greeted = PEERS if BUG in BUGS_WITH_GREETINGS else ()
    await asyncio.gather(replica.stand_for_election(), *map(replica.network.greet, greeted))


if __name__ == "__main__":
    if BUG == "forgetful-daemon" and os.fork():
        time.sleep(10**6)  # the process that was started only waits
    if BUG == "forgetful-daemon" and (os.setsid() or os.fork()):
        os._exit(0)
    asyncio.run(main())
