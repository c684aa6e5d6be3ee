"""Only a thread that is seen to end whenever a client hangs up is excused."""

import asyncio
import subprocess
import sys

import pytest

from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.environments.local.subreaper import list_proc
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.dead_threads import dead_threads, excused_threads
from seatrial.harness.trial.live.hang_ups import try_hang_ups

SERVER = """
import socket, sys, threading
def serve(connection):
    method, path = connection.recv(99).split()
def apply():
    key, value = []
def run(function, *arguments):
    thread = threading.Thread(target=function, args=arguments); thread.start(); thread.join()
server = socket.create_server(("127.0.0.1", 0))
run(apply)
if sys.argv[1] in ("hung up before", "has a pool"):
    run(serve, socket.socketpair()[0])
pool = [threading.Thread(target=lambda: serve(server.accept()[0])) for _ in range(8 * (sys.argv[1] == "has a pool"))]
for worker in pool: worker.start()
print(server.getsockname()[1], flush=True)
while sys.argv[1] == "dies on a timer":
    run(apply); threading.Event().wait(0.02)
while sys.argv[1] == "dies at each connection":
    held = server.accept(); run(apply)
while not pool:
    run(serve, server.accept()[0])
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    "habit", ["hung up before", "never hung up", "dies on a timer", "dies at each connection", "has a pool"]
)
def test_only_the_thread_of_a_connection_is_excused(habit, tmp_path):
    run = RunDirectory(tmp_path)
    run.node(1).mkdir(parents=True)
    with (
        (run.node(1) / "stderr.log").open("wb") as log,
        subprocess.Popen([sys.executable, "-ISc", SERVER, habit], stdout=subprocess.PIPE, stderr=log) as server,
    ):
        try:
            node = Node(id=1, ports={"http": Address("127.0.0.1", int(server.stdout.readline()))})
            assert len(dead_threads(run, [1], [])) == (2 if habit in ("hung up before", "has a pool") else 1)
            asyncio.run(try_hang_ups([node], [], run, lambda _: len(list_proc(f"{server.pid}/task"))))
        finally:
            server.kill()
    expected = ["apply", "serve"] if habit == "has a pool" else ["apply"]
    assert [problem.signature.place for problem in dead_threads(run, [1], [])] == expected
    assert len(excused_threads(run, [1])) == (habit == "hung up before")
