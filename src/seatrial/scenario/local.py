"""Runs a scenario on real local processes, with proxies between them.

All processes and temporary files are removed at the end. A fault that only the simulator supports is rejected with an
explanation.
"""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

import httpx

from seatrial.env import Clock, RealClock, Rng
from seatrial.harness.cluster.errors import ClusterError, DeadlineExceeded, NodeExited
from seatrial.harness.cluster.machine_faults import GUARDED
from seatrial.harness.cluster.spec import ClusterSpec
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.environments.local.machine_faults import machine_lacks
from seatrial.harness.environments.local.primary import connection_strings
from seatrial.harness.environments.registry import of_processes
from seatrial.harness.scripted.errors import NotSupported
from seatrial.harness.trial.live.log_sizes import sampling_logs
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.inputs.system_names import system_name
from seatrial.scenario.cluster import ScenarioCluster
from seatrial.scenario.corruption import end_of, flipped, is_log_file, newest, torn_write, truncated
from seatrial.scenario.environment import OWN_OPTIONS, EnvironmentName
from seatrial.scenario.tracking import HOW_NOT_TO_TRACK, is_tracked


@contextlib.asynccontextmanager
async def local(
    *,
    nodes: int = 3,
    system: str = "own",
    version: str | None = None,
    environment: str = "local",
    options: Mapping[str, Any] | None = None,
    seed: int = 0,
    boot: bool = True,
    needs: Collection[str] = (),
    track_writes: bool = False,
    well_known: bool = False,
    directory: Path | None = None,
    keep_logs_in: Path | None = None,
) -> AsyncIterator[ScenarioCluster]:
    """Start a cluster of real processes. The built-in server is started with message faults enabled.

    Args:
        environment: "netns" gives each node its own network namespace. "exact" is for pytest under the engine.
        boot: Whether to start all nodes. Otherwise none is started.
        needs: Extra capabilities, such as "images".
        track_writes: Whether to track the nodes' writes from their start if the host can, which a power failure needs.
        well_known: Whether the nodes serve clients on the system's standard ports (`ClusterSpec.well_known`).
        directory: The directory for the nodes' data and logs. By default it is temporary.
        keep_logs_in: A directory to create for the nodes' logs if they fail to start.

    Raises:
        ValueError: An argument is invalid.
        CannotRunHere: The system or environment is not available.
        CheckFailed: At the end of the block, a node has crashed unnoticed, or an assertion in the system has failed.
        NodeExited: A node exited during startup.
        DeadlineExceeded: A node did not become ready in time.
    """
    async with contextlib.AsyncExitStack() as stack:
        given, journal = dict(options or {}), None
        if system_name(system) == "own":
            journal = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="seatrial-journal-"))) / "journal"
            journal.touch()
            given = {"test_hooks": True, **OWN_OPTIONS, **given, "test_journal": str(journal)}
        track_writes = track_writes and not of_processes(environment).has_engine and machine_lacks("power") is None
        spec = ClusterSpec(
            system=system,
            nodes=nodes,
            version=version,
            options=given,
            seed=seed,
            directory=directory,
            keep_logs_in=keep_logs_in,
            needs={*needs, "power", GUARDED} if track_writes else needs,
            clients=True,
            well_known=well_known,
        )
        with _naming_the_way_out() if track_writes else contextlib.nullcontext():
            inner = await stack.enter_async_context(of_processes(environment).start(spec, boot=boot))
        inner.survival.begin()
        if inner.proxies is not None:  # A run looks for such connections itself, and reports them in its verdict.
            inner.proxies.find_direct_links = inner.direct_links
        cluster = ScenarioCluster(inner, LocalOps(inner), seed=seed, journal=journal)
        stack.push_async_callback(cluster.close)
        sample_logs = await stack.enter_async_context(sampling_logs(inner.run))
        sample_logs(cluster.records.now_ns)  # The judge must know whether a thread died during a fault.
        cluster.variables = await stack.enter_async_context(connection_strings(inner))
        if is_tracked(cluster._inner):
            await cluster.data_reach.note_start([journal] if journal else [])
        yield cluster
        await cluster.node_checks.try_hang_ups()
        cluster.node_checks.demand_at_end()


@contextlib.contextmanager
def _naming_the_way_out() -> Iterator[None]:
    """Add the option that turns the tracking off to the error of a start, which the filter may have caused."""
    try:
        yield
    except (NodeExited, DeadlineExceeded) as error:
        error.args = (f"{error}\n{HOW_NOT_TO_TRACK}",)
        raise


class LocalOps:
    """The clock, node logs, data corruption and node creation for a cluster of local processes."""

    env: EnvironmentName = "local"

    def __init__(self, cluster: ProcessCluster) -> None:
        self._cluster = cluster
        self.clock: Clock = RealClock()

    def open_load_http(self) -> httpx.AsyncClient:
        http = open_client()
        http.headers.update(self._cluster.http_headers)
        return http

    def log_tail(self, node: int, lines: int) -> str:
        return "\n".join(self._cluster.log_tail(node).splitlines()[-lines:])

    async def damage(self, node: int, kind: str, rng: Rng) -> str:
        directory = self._cluster.data_directory(node)
        if self._cluster.driver.name != "own":
            raise NotSupported(
                f"the file layout of {self._cluster.driver.name} is unknown; only the built-in server (system "
                "builtin) supports damaging files"
            )
        files = [str(path) for path in sorted(directory.rglob("*")) if is_log_file(str(path))]
        if not files:
            raise ClusterError(f"node {node} has no log to damage yet")
        path = Path(newest(files, rng))
        content = path.read_bytes()
        if kind == "torn-tail":
            at = end_of(content)
            torn = torn_write(rng)
            path.write_bytes(content[:at].ljust(at, b"\0") + torn + content[at + len(torn) :])
            return f"a write to {path.name} was torn"
        change = truncated if kind == "truncate" else flipped
        path.write_bytes(change(content, rng))
        return f"{kind} of {path.name}"

    async def add_node(self, node: int, members: Collection[int] = ()) -> dict[str, str]:
        if not self._cluster.driver.has_members_api:
            if self._cluster.make_places is None:
                raise NotSupported("a node cannot be added to a Compose or Maelstrom project, or beside companions")
            await self._cluster.add_peer(node, members)
            return {}
        raft_address = await self._cluster.add_node(node)
        await self._cluster.start(node)
        return {"raft_addr": raft_address}
