"""The engine and the seccomp supervisor cut the same writes short, and leave the same bytes."""

import json
import re
import sys

import pytest
from tests import warm

from seatrial.harness.environments.local.machine_faults import machine_lacks

# On each connection, the node makes the requested write twice, and returns the results and the file's size.
NODE = """
import json, os, socket, sys
file = os.open(sys.argv[3] + "/log", os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 16384)

def write(size, offset):
    try:
        return os.pwrite(file, b"x" * size, offset)
    except OSError as error:
        return -error.errno

with socket.create_server((sys.argv[1], int(sys.argv[2]))) as listener:
    while True:
        with listener.accept()[0] as connection:
            if request := connection.recv(100):
                results = [write(*json.loads(request)) for _ in range(2)]
                connection.sendall(json.dumps([*results, os.fstat(file).st_size]).encode())
"""
TEST = """
import asyncio, json, pytest

@pytest.mark.cluster(system="system.toml", nodes=1, needs=["calls"])
async def test_writes(cluster):
    results = []
    for request in [100, 16384], [6000, 1000], [100, 1000]:
        async with cluster.inject("short-write", 1):
            reader, writer = await asyncio.open_connection(*cluster.addresses(1).address())
            writer.write(json.dumps(request).encode())
            results.append(json.loads(await reader.read()))
            writer.close()
    pytest.fail("RESULTS " + json.dumps(results), pytrace=False)
"""
ENOSPC = -28


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.usefixtures("engine")
@pytest.mark.skipif(machine_lacks("calls") is not None, reason="system calls cannot be intercepted")
@pytest.mark.parametrize("environment", ["local", "exact"])
def test_an_append_is_halved_and_an_overwrite_ends_with_its_first_block(tmp_path, environment):
    (tmp_path / "node.py").write_text(NODE)
    command = [sys.executable, "-IS", "{here}/node.py", "{peer_host}", "{peer_port}", "{data_dir}"]
    (tmp_path / "system.toml").write_text(f'name = "calls"\ncommand = {json.dumps(command)}\nports.peer = 7000\n')
    (tmp_path / "test_writes.py").write_text(TEST)
    output = warm.run([*warm.PYTEST, f"--cluster-env={environment}"], cwd=tmp_path, timeout=280).stdout
    found = re.search(r"RESULTS (\[.*\])", output)
    assert found, output
    assert json.loads(found[1]) == [[50, ENOSPC, 16434], [3096, ENOSPC, 16434], [ENOSPC, ENOSPC, 16434]]
