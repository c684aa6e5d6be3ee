"""Nobody reads what a node writes: it waits with its next line, and nothing of its log is lost."""

from __future__ import annotations

import asyncio
from collections import Counter
from pathlib import Path

import httpx
import pytest

from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.linux.ptrace import unavailable
from seatrial.harness.environments.spawn import spawn_cluster

pytestmark = [pytest.mark.slow, pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))]
CHATTY = Path(__file__).parent / "testdata" / "chatty.py"
REQUESTS = 200  # more lines than a pipe holds


@pytest.mark.full
def test_a_node_that_logs_each_request_stands_still_until_somebody_reads(tmp_path: Path) -> None:
    done: list[int] = []

    async def ask(url: str) -> None:
        async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
            for number in range(REQUESTS):
                assert (await http.get(f"{url}/?{number}")).status_code == 200
                done.append(number)

    async def run() -> None:
        spec = ClusterSpec(system=f"{CHATTY}:Chatty", nodes=1, links=False, directory=tmp_path)
        async with spawn_cluster(spec) as cluster:
            at = cluster.addresses(1)
            assert at is not None
            counted: Counter[str] = Counter()
            async with cluster.machines.stalled_output(1, counted):
                asking = asyncio.ensure_future(ask(f"http://{at.address('peer')}"))
                before = -1
                while not done or before < len(done):  # until nothing comes for a while
                    before = len(done)
                    await asyncio.sleep(2)
                assert 0 < len(done) < REQUESTS
            await asking
            assert counted["outputs_unread"] == 2 and 3000 < counted["bytes_unread"] <= 4096, counted

    asyncio.run(run())
    log = (tmp_path / "nodes/1/stderr.log").read_text()
    assert [number for number in range(REQUESTS) if f"/?{number} " not in log] == []
