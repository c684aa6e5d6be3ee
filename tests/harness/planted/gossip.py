"""An eventually consistent store with the HTTP API of the workload `kv`. The last writer wins.

    python gossip.py ID PEER_ADDRESS HTTP_ADDRESS DIRECTORY ID=ADDRESS,... [BUG]

driver.py describes each bug.
"""

# ruff: noqa: E402

import sys

sys.modules["ssl"] = None  # asyncio would import it, which lengthens every start.

import asyncio
import contextlib
import json
import os
import time
import zlib
from pathlib import Path

ID, PEER_ADDRESS, HTTP_ADDRESS, DIRECTORY, MEMBERS, BUG = [*sys.argv[1:], ""][:6]
PEERS = [address for id, address in (member.split("=") for member in MEMBERS.split(",")) if id != ID]
JOURNAL = Path(DIRECTORY, "journal")
RESTARTED = JOURNAL.exists()
STARTED_AT = time.monotonic()
INTERVAL_S = 40 if BUG == "lazy" else 0.1
COLD_S = 15
NETWORK_ERRORS = (OSError, EOFError, TimeoutError, ValueError)


class Replica:
    """The records, each [time, key, value], and those that each peer has yet to receive."""

    def __init__(self):
        self.records = {}
        self.owed = {peer: [] for peer in PEERS}
        self.journal = JOURNAL.open("a")
        for line in JOURNAL.read_text().splitlines():
            with contextlib.suppress(ValueError):  # A torn record was never acknowledged.
                self.merge(json.loads(line))
        self.owe(self.records.values())

    def merge(self, records):
        for record in records:
            self.records[record[1]] = max(record, self.records.get(record[1], record))

    def store(self, records):
        print(f"\n{json.dumps(records)}", file=self.journal, flush=True)
        os.fsync(self.journal.fileno())
        self.merge(records)

    def owe(self, records):
        for owed in self.owed.values():
            owed.extend(records)

    async def gossip(self, peer):
        while True:
            await asyncio.sleep(INTERVAL_S)
            batch = self.owed[peer][:]
            if batch and (await deliver(peer, batch) or BUG == "never-resends"):
                del self.owed[peer][: len(batch)]

    async def on_peer(self, reader, writer):
        with contextlib.closing(writer), contextlib.suppress(*NETWORK_ERRORS):
            self.store(json.loads(await reader.readline()))
            writer.write(b"\n")

    async def on_client(self, reader, writer):
        with contextlib.closing(writer), contextlib.suppress(*NETWORK_ERRORS):
            words = (await reader.readuntil(b"\r\n\r\n")).decode().lower().split()
            length = int(words[words.index("content-length:") + 1]) if "content-length:" in words else 0
            value = (await reader.readexactly(length)).decode()
            status, body = self.perform(words[0], words[1].partition("?")[0], value)
            writer.write(f"HTTP/1.0 {status} -\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())

    def perform(self, method, key, value):
        is_in_shard = zlib.crc32(key.encode()) % 3 == 0
        if RESTARTED and BUG == "cold-start" and time.monotonic() < STARTED_AT + COLD_S:
            return 503, ""
        if method == "get":
            return self.read(key)
        if RESTARTED and BUG == "read-only-shard" and is_in_shard:
            return 503, ""
        if RESTARTED and BUG == "one-node-refuses" and ID == "1":
            return 503, ""
        if not (RESTARTED and BUG == "ignores-overwrites" and key in self.records):
            records = [[time.time_ns(), key, value]]
            self.store(records)
            self.owe(records)
        return 200, ""

    def read(self, key):
        if key not in self.records:
            return 404, ""
        written_ns, _, value = self.records[key]
        is_recent = time.time_ns() - written_ns < 500_000_000
        return 200, "" if BUG == "empty-reads" and is_recent else value


async def deliver(peer, records):
    with contextlib.suppress(*NETWORK_ERRORS):
        async with asyncio.timeout(0.5):
            reader, writer = await asyncio.open_connection(*peer.split(":"))
            with contextlib.closing(writer):
                writer.write(json.dumps(records).encode() + b"\n")
                return bool(await reader.readline())
    return False


async def main():
    replica = Replica()
    await asyncio.start_server(replica.on_peer, *PEER_ADDRESS.split(":"), limit=1 << 26)
    await asyncio.start_server(replica.on_client, *HTTP_ADDRESS.split(":"))
    await asyncio.gather(asyncio.Future(), *map(replica.gossip, PEERS))


if __name__ == "__main__":
    asyncio.run(main())
