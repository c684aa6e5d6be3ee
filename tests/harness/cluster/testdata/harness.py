"""A harness that starts a cluster, prints its process ids and directory as JSON, and then ends in some way.

usage: harness.py SYSTEM how [ENVIRONMENT], with how: wait (for a signal), held (the same, with node 1 in a call to its
disk), cut (with node 1 cut off), down (before any node has started), mounted (on ext4 images), raise, or silent
(the same, while nobody reads the output of node 1)
"""

import asyncio
import json
import signal
import sys
from collections import Counter
from contextlib import AsyncExitStack

from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.spawn import spawn_cluster


async def main(system: str, how: str, environment: str = "local") -> None:
    needs = {"held": ["disks"], "mounted": ["images"]}.get(how, [])
    spec = ClusterSpec(system=system, needs=needs, environment=environment)
    async with spawn_cluster(spec, boot=how != "down") as cluster, AsyncExitStack() as stack:
        pids = [pid for node in cluster.nodes if (pid := cluster.node_state(node).pid)]
        if how != "down":
            await cluster.pause(2)
        if how == "cut":
            await stack.enter_async_context(cluster.isolate(1))
        if how == "held":
            await stack.enter_async_context(cluster.machines.slow_disk(1, 60_000, Counter()))
            url = f"http://{cluster.addresses(1).peer}/x"
            writing = asyncio.ensure_future(cluster.open_http().put(url, content="1"))
            await asyncio.sleep(0.3)
            assert not writing.done()
        addresses = [cluster.addresses(node).peer for node in cluster.nodes]
        print(json.dumps({"pids": pids, "root": str(cluster.run.root), "addresses": addresses}), flush=True)
        if how == "silent":
            await stack.enter_async_context(cluster.machines.stalled_output(1, Counter()))
        if how in ("raise", "silent"):
            raise RuntimeError("the test failed")
        await asyncio.Event().wait()


if __name__ == "__main__":
    # Shells and nohup start what they run with some signals ignored; here they have to work.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    asyncio.run(main(*sys.argv[1:]))
