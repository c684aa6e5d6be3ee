"""Finds what would keep a valid trial from testing anything, as far as that is known before a node starts."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.drivers.own_server import OwnDriver
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.workloads.program_client import ProgramClient
from seatrial.harness.workloads.registry import Settings, protocol_of


def obstacles(prepared: Prepared) -> Iterator[str]:
    """Yield the reasons why a run of the trial could not be VALID."""
    yield from _impossible_faults(prepared)
    yield from _missing_clients(prepared.trial, prepared.driver)
    if isinstance(prepared.driver, OwnDriver):
        yield from _invalid_server_options(prepared.trial)


def _impossible_faults(prepared: Prepared) -> Iterator[str]:
    """Yield a reason for each planned fault that cannot be injected into this system."""
    trial, driver = prepared.trial, prepared.driver
    has_followers = max(trial.nodes, len(driver.named_nodes)) > 1
    is_database = bool(driver.service and driver.service.protocol)
    for fault in prepared.plan.faults:
        kind = by_name(fault.kind)
        if fault.target in (Target.FOLLOWER, Target.FOLLOWERS) and not has_followers:
            yield f"{fault.kind}:{fault.target}: a cluster of one node has no follower"
        # A fault that acts on single messages requires test hooks, which only the built-in server has.
        lacks_test_hooks = kind.needs == "messages" and not driver.test_hooks
        if not lacks_test_hooks:
            continue
        also_works_on_databases = getattr(kind, "on_sql", False)
        if not also_works_on_databases:
            yield f"{fault.kind} requires the built-in server (--system builtin)"
        elif not is_database:
            yield f"{fault.kind} requires the built-in server (--system builtin) or a database"


def _missing_clients(trial: Trial, driver: Driver) -> Iterator[str]:
    """Yield a reason for each workload that has no client for this system."""
    settings = Settings(client=trial.client, clients=driver.clients)
    users_client = settings.client_of("kv") if trial.client else None  # the class that --client names
    if users_client and issubclass(users_client, ProgramClient) and shutil.which(users_client.command[0]) is None:
        yield f"--client {trial.client}: there is no executable program {users_client.command[0]}"
    for workload in trial.workloads:
        protocol = protocol_of(workload, settings)
        if protocol == "kafka" and not _may_speak(driver, trial.nodes, protocol):
            yield f"the workload {workload} requires Kafka, but {driver.name} has no Kafka endpoint"
        if protocol == "http" and not _may_speak(driver, trial.nodes, protocol):
            yield f"the workload {workload} has no client for {driver.name}; add an HTTP endpoint, or give --client"


def _may_speak(driver: Driver, nodes: int, protocol: str) -> bool:
    """Return false if the driver gives its nodes no endpoint of this protocol."""
    # No node runs yet, so the driver is asked about a made-up one. Nothing connects to these addresses.
    ports = {name: Address("127.0.0.1", number) for name, number in driver.ports.items()}
    peers = dict.fromkeys(range(1, nodes + 1), ports["peer"])
    try:
        node = driver.client_view(Node(id=1, ports=ports, peers=peers))
    except Exception:  # Some drivers know their endpoints only once the nodes run.
        return True
    return getattr(node, protocol) is not None


def _invalid_server_options(trial: Trial) -> Iterator[str]:
    """Yield the reason if the built-in server would reject one of the trial's options."""
    # Imported here, because the simulator is large and other systems do not need it.
    from seatrial.harness.environments.simulated.hosts import OF_REAL_PROCESSES, read_options

    options = {name.replace(".", "_").replace("-", "_"): value for name, value in trial.options.items()}
    try:  # Parsing validates the options. The simulator's parser does not know those that only real processes have.
        read_options({name: value for name, value in options.items() if name not in OF_REAL_PROCESSES})
    except ValueError as error:
        yield str(error)
