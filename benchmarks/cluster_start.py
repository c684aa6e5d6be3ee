"""The CPU time of a three-node cluster of examples/raft, from its start to its end, without any request.

It compares a `seatrial up` for each cluster with the forks of one `seatrial up --on-demand`, which the Go and Rust
libraries use. The times include the nodes and all helper processes.
"""

from __future__ import annotations

import json
import resource
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

UP = [sys.executable, "-m", "seatrial", "up"]
RAFT = Path(__file__).resolve().parents[1] / "examples/raft"
CLUSTERS = 5


def cpu_s(work: Callable[[], object]) -> float:
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    work()
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def on_demand(arguments: list[str], clusters: int) -> None:
    with subprocess.Popen([*UP, "--on-demand"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        name = json.loads(server.stdout.readline())["socket"]
        for _ in range(clusters):
            with socket.socket(socket.AF_UNIX) as connection, connection.makefile() as lines:
                connection.connect(f"\0{name}")
                connection.sendall(f"{json.dumps({'arguments': arguments})}\n".encode())
                ready = lines.readline()
                assert '"control"' in ready, ready
                connection.shutdown(socket.SHUT_WR)
                lines.read()


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(["cc", "-o", f"{directory}/raftkv", RAFT / "raftkv.c"], check=True)
        arguments = ["--system", str(shutil.copy(RAFT / "raftkv.toml", directory)), "--control", "127.0.0.1:0"]
        once = cpu_s(lambda: on_demand(arguments, 0))
        forked = (cpu_s(lambda: on_demand(arguments, CLUSTERS)) - once) / CLUSTERS
        plain = cpu_s(lambda: subprocess.run([*UP, *arguments, "--", "true"], check=True, capture_output=True))
    print(f"seatrial up:                   {plain:.2f} CPU s for each cluster")
    print(f"seatrial up --on-demand:       {forked:.2f} CPU s for each cluster, after {once:.2f} CPU s once")
    print(f"ratio for each further cluster: {forked / plain:.2f}")


if __name__ == "__main__":
    main()
