"""One object for each environment. It starts a cluster, and says what it lacks.

Other code asks for an environment's traits, never for its name. Every command reads those, so the methods import what
they need.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from seatrial.exit_status import without_linux
from seatrial.harness.cluster.node import NODES_MAX
from seatrial.inputs.suggestions import unknown_name_message

if TYPE_CHECKING:
    from collections.abc import Mapping
    from contextlib import AbstractAsyncContextManager

    from seatrial.harness.cluster.driver import Driver
    from seatrial.harness.cluster.spec import ClusterSpec
    from seatrial.harness.environments.local.cluster import ProcessCluster
    from seatrial.harness.environments.simulated.cluster import SimulatedCluster

    Starting = AbstractAsyncContextManager[ProcessCluster]


class Environment:
    """A place in which a cluster runs."""

    name: str
    summary: str
    nodes_max = NODES_MAX
    is_simulated = False  # The nodes are not processes, so only the built-in server runs.
    is_deterministic = False  # A seed always gives the same run, and time is virtual.
    has_engine = False  # The engine schedules the threads, and records the execution.
    has_namespaces = False  # Each node has a network namespace, so faults can affect single packets.

    def unavailable(self) -> str | None:
        """Return why this environment does not work on this host, or None."""
        return without_linux("a cluster")

    def lacks(self, driver: Driver, need: str) -> str | None:
        """Return why a system lacks a capability here, or None if it has it.

        `need` names a capability that a fault requires, such as "packets" or "logs".
        """
        from seatrial.harness.cluster.driver import driver_lacks
        from seatrial.harness.cluster.machine_faults import NEEDS, WITHOUT_ENGINE, WITHOUT_PACKETS

        if need in NEEDS:
            return self._machines_lack(need)
        if need == "packets":
            return None if self.has_namespaces else WITHOUT_PACKETS
        if need == "engine":
            return None if self.has_engine else WITHOUT_ENGINE
        if need == "clients" and not driver.proxied_ports:
            return f"{driver.name} has no port that clients alone use"
        return driver_lacks(driver, need)

    def _machines_lack(self, need: str) -> str | None:
        """Return why the nodes' disks, clocks or resource limits lack a capability, or None."""
        raise NotImplementedError


class Local(Environment):
    """Real processes on loopback. The other environments of real processes extend it."""

    name = "local"
    summary = "processes on loopback, one proxy per directed link"

    def start(self, spec: ClusterSpec, *, boot: bool = True, driver: Driver | None = None) -> Starting:
        """Return a context manager that starts a cluster and stops it again. See `spawn_cluster`."""
        from dataclasses import replace

        from seatrial.harness.environments.spawn import spawn_cluster

        return spawn_cluster(replace(spec, environment=self.name), boot=boot, driver=driver)

    def _machines_lack(self, need: str) -> str | None:
        from seatrial.harness.environments.local.machine_faults import machine_lacks

        return machine_lacks(need)


class Namespaces(Local):
    name = "netns"
    summary = "processes in separate network namespaces, with packet-level faults (requires root or user namespaces)"
    has_namespaces = True

    def unavailable(self) -> str | None:
        from seatrial.harness.environments.local.netns.client import unavailable

        return super().unavailable() or unavailable()


class Exact(Local):
    name = "exact"
    summary = "unmodified programs under the engine, which replays a run exactly (requires user namespaces)"
    is_deterministic = True
    has_engine = True

    def unavailable(self) -> str | None:
        from seatrial.engine.availability import unavailable

        return super().unavailable() or unavailable()

    def start(self, spec: ClusterSpec, *, boot: bool = True, driver: Driver | None = None) -> Starting:
        """Start a cluster. The caller must itself run under the engine."""
        from seatrial.harness.environments.exact.cluster import spawn_exact

        return spawn_exact(spec, boot=boot, driver=driver)

    def _machines_lack(self, need: str) -> str | None:
        from seatrial.harness.environments.exact.machines import exact_lacks

        return exact_lacks(need)


class Simulated(Environment):
    name = "sim"
    summary = "one process, virtual time, exact replay: a minute takes seconds"
    nodes_max = 9
    is_simulated = True
    is_deterministic = True

    def start(self, *, seed: int, nodes: int, options: Mapping[str, str], duration_s: float) -> SimulatedCluster:
        """Create a simulated world with a cluster whose nodes are down. Time passes when the caller runs the world."""
        from seatrial.env import Rng
        from seatrial.harness.drivers import registry as systems
        from seatrial.harness.environments.simulated.cluster import SimulatedCluster
        from seatrial.harness.environments.simulated.hosts import TrialHosts

        hosts = TrialHosts(seed=seed, nodes=nodes, duration_s=duration_s, options=options)
        # Only the built-in server, whose system name is "own", can be simulated.
        driver = systems.by_name("own", None, {**options, "test_hooks": "true"})
        return SimulatedCluster(hosts, driver, Rng(seed).child("simulated"))

    def lacks(self, driver: Driver, need: str) -> str | None:
        if need == "clients":
            return "clients reach simulated nodes directly: run it on processes (--env local)"
        return self._machines_lack(need) or super().lacks(driver, need)

    def _machines_lack(self, need: str) -> str | None:
        from seatrial.harness.cluster.machine_faults import simulation_lacks

        return simulation_lacks(need)


LOCAL: Final = Local()
SIMULATED: Final = Simulated()
NETNS: Final = Namespaces()
EXACT: Final = Exact()
ENVIRONMENTS: Final = {environment.name: environment for environment in (LOCAL, SIMULATED, NETNS, EXACT)}


def of_processes(name: str) -> Local:
    """Return an environment of real processes by its name. Raises ValueError."""
    named = {name: environment for name, environment in ENVIRONMENTS.items() if isinstance(environment, Local)}
    if name not in named:
        raise ValueError(unknown_name_message("environment for processes", name, named))
    return named[name]


def real_environment_for(driver: Driver) -> str:
    """Return the name of the environment for a system's real processes, if the user has chosen none."""
    if driver.required_environment:
        return driver.required_environment
    if driver.preferred_environment == NETNS.name and NETNS.unavailable() is None:
        return NETNS.name
    return LOCAL.name
