"""Drivers for `probe_node.py`. Run as a script, this starts a cluster, prints "ready" and waits."""

import asyncio
import sys
from pathlib import Path

from seatrial.api import Driver

NODE = Path(__file__).with_name("probe_node.py")


class Probe(Driver):
    start_timeout = 60

    def start(self, node):
        shape, place = self.options["shape"], [node.directory, *node.address()]
        if shape == "go":
            return [self.options["binary"], *place]
        command = [sys.executable, "-I", "-S", NODE, shape, *place]
        if shape == "sidecar":  # The first process neither notices nor reaps the server.
            return ["sh", "-c", '"$@" & exec sleep 600', "sh", *command]
        return ["sh", "-c", '"$@"; exit $?', "sh", *command] if shape == "shell" else command


class Watched(Probe):
    critical_processes = ("probe_node.py",)


class ClockSensitive(Probe):
    restart_after_clock_faults = True


class Misspelt(Probe):
    critical_processes = ("probe-node",)
    start_timeout = 0.3

    def start(self, node):
        return ["sleep", "600"]

    def ready(self, node):
        pass


class SelfDialling(Driver):
    """Like MongoDB, a node connects once to its advertised address as soon as it listens. It exits if that fails."""

    links = "per_destination"
    connects_to_itself = True
    start_timeout = 60
    PROGRAM = """
import socket, sys
server = socket.create_server((sys.argv[1], int(sys.argv[2])))
socket.create_connection((sys.argv[3], int(sys.argv[4]))).sendall(b"me")
while server.accept()[0].recv(2) != b"me":
    pass
open(sys.argv[5], "w").close()
while True:
    server.accept()
"""

    def start(self, node):
        (found := node.directory / "found").unlink(missing_ok=True)
        return [sys.executable, "-I", "-S", "-c", self.PROGRAM, *node.address(), *node.peers[node.id], found]

    def ready(self, node):
        (node.directory / "found").stat()


class UniqueName(Driver):
    """Like Patroni, a restarted node exits if its advertised address accepts a connection before it listens."""

    links = "per_destination"
    start_timeout = 60
    PROGRAM = """
import os, socket, sys
if os.path.exists(sys.argv[5]) and socket.socket().connect_ex((sys.argv[3], int(sys.argv[4]))) == 0:
    sys.exit("another node has my address")
open(sys.argv[5], "w").close()
server = socket.create_server((sys.argv[1], int(sys.argv[2])))
while True:
    server.accept()
"""

    def start(self, node):
        member = node.directory / "member"
        return [sys.executable, "-I", "-S", "-c", self.PROGRAM, *node.address(), *node.peers[node.id], member]


async def main(directory):
    from seatrial.harness.cluster.spec import ClusterSpec
    from seatrial.harness.environments.spawn import spawn_cluster

    spec = ClusterSpec(system=f"{__file__}:Probe", nodes=1, options={"shape": "workers"}, directory=directory)
    async with spawn_cluster(spec) as cluster:
        await cluster.pause(1)
        print("ready", flush=True)
        await asyncio.sleep(600)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
