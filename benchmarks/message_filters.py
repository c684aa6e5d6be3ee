"""The proxy's CPU time for one HTTP call between two nodes, with and without message filters.

    python benchmarks/message_filters.py

The cases take turns, and each figure is the median of its turns, relative to a proxy that knows nothing of nodes.
"""

import asyncio
import json
import os
import socket
import statistics
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from seatrial.harness.proxy.client import ProxyClient

REQUEST = b"POST /append HTTP/1.1\r\nHost: n\r\nContent-Length: 200\r\n\r\n" + bytes(200)
RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
CASES = ("plain proxy", "link", "link with messages", "link with a filter")
TURNS, CALLS = 7, 300


async def start_proxy(case: str, server: socket.socket, stack: ExitStack) -> tuple[int, int]:
    """Return the pid and the port of a proxy to the server."""
    command = [sys.executable, "-m", "seatrial.harness.proxy", "--listen", "127.0.0.1:0", "--exit-on-stdin-eof"]
    command += ["--split-messages", '{"protocol": "http"}'] if "with" in case else []
    process = spawn(command, stack)
    assert process.stdout is not None
    client = ProxyClient(json.loads(process.stdout.readline())["listen"])
    proxy: dict[str, object] = {
        "name": "1-2",
        "listen": "127.0.0.1:0",
        "upstream": f"127.0.0.1:{server.getsockname()[1]}",
    }
    if "link" in case:
        proxy["route"] = [1, 2, "peer"]
        await client.set_callers({"n1": [os.getpid()]})
    (created,) = await client.populate([proxy])
    await client.follow(["1-2"])
    if "filter" in case:
        await client.message_filter("PUT", 1, {"action": "drop", "links": [[1, 2]], "types": ["/vote"]})
    return process.pid, int(created["listen"].rpartition(":")[2])


def spawn(command: list[str], stack: ExitStack) -> subprocess.Popen[bytes]:
    return stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))


def cpu_ns(pid: int) -> int:
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0])


def cost_us(pid: int, port: int, server: socket.socket, calls_per_connection: int) -> float:
    before = cpu_ns(pid)
    for _ in range(CALLS // calls_per_connection):
        with socket.create_connection(("127.0.0.1", port)) as client, server.accept()[0] as accepted:
            for _ in range(calls_per_connection):
                client.sendall(REQUEST)
                accepted.recv(len(REQUEST), socket.MSG_WAITALL)
                accepted.sendall(RESPONSE)
                client.recv(len(RESPONSE), socket.MSG_WAITALL)
    return (cpu_ns(pid) - before) / CALLS / 1000


def main() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ExitStack() as stack:
        proxies = [asyncio.run(start_proxy(case, server, stack)) for case in CASES]
        for calls_per_connection in (CALLS, 1):
            turns = [[cost_us(*proxy, server, calls_per_connection) for proxy in proxies] for _ in range(TURNS)]
            medians = [statistics.median(costs) for costs in zip(*turns, strict=True)]
            print(f"calls per connection: {calls_per_connection}")
            for case, cost in zip(CASES, medians, strict=True):
                print(f"  {case:<20}{cost:>6.0f} µs{cost / medians[0]:>6.2f}")


if __name__ == "__main__":
    main()
