"""Finds what would keep a valid trial from testing anything, as far as that is known before a node starts."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from typing import Final

from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.cluster.driver import Driver, driver_lacks
from seatrial.harness.cluster.link_filters import filters_lack
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.drivers.own_server import OwnDriver
from seatrial.harness.faults.messages import Messages
from seatrial.harness.faults.plan import FaultPlan, Load, PlannedFault
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.rounds import Rounds, Shape
from seatrial.harness.faults.storm import Storm
from seatrial.harness.faults.targets import NEED_LEADER, Target
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.sizing import setting_of
from seatrial.harness.workloads.program_client import ProgramClient
from seatrial.harness.workloads.registry import Settings, protocol_of
from seatrial.inputs import plugins

ENGINE_CUES: Final = (CueKind.MESSAGE, CueKind.SYNC)
CUE_NEEDS: Final = {CueKind.LOG: "logs", CueKind.RARE_LOG: "logs", CueKind.ELECTION: "leaders"}


def obstacles(prepared: Prepared) -> Iterator[str]:
    """Yield the reasons why a run of the trial could not be VALID."""
    yield from _obstacles_to_written_plan(prepared)
    for fault in prepared.plan.faults:
        yield from _impossible_fault(fault, prepared)
    yield from _missing_clients(prepared.trial, prepared.driver)
    if isinstance(prepared.driver, OwnDriver):
        yield from _invalid_server_options(prepared.trial)


def require_workable_plan(prepared: Prepared) -> None:
    """Raise BadTrial if a part of the handwritten plan could never happen on this system, in this environment."""
    if reason := next(_obstacles_to_written_plan(prepared), None):
        raise BadTrial(reason)


def _obstacles_to_written_plan(prepared: Prepared) -> Iterator[str]:
    """Generated episodes are exempt, because their random rules need not all fire. So is the replay of a recording."""
    if prepared.trial.recording is not None:
        return
    if prepared.driver.message_format and any(one.kind == Messages.name for one in prepared.generated.faults):
        yield "--faults messages requires the built-in server (--system builtin); write the filter into a --plan"
    for fault in FaultPlan.from_data(prepared.trial.plan).faults:
        if fault.episode_name or fault.purpose:
            continue
        yield from _impossible_fault(fault, prepared)
        yield from _unknown_leader(fault, prepared)
        yield from _missing_nodes(fault, prepared)
        if isinstance(storm := fault.build(), Storm):
            yield from _silent_cues(storm, prepared)
        if fault.kind == Rounds.name:
            yield from (f"rounds {need}" for need in _unmet_needs_of_rounds(fault, prepared))
            yield from (f"rounds: {reason}" for reason in _meaningless_settings_of_rounds(fault, _nodes_of(prepared)))


def _unmet_needs_of_rounds(fault: PlannedFault, prepared: Prepared) -> Iterator[str]:
    trial, driver, plan = prepared.trial, prepared.driver, prepared.plan.without_endings()
    if _nodes_of(prepared) < Rounds.nodes_min:
        yield f"need at least {Rounds.nodes_min} nodes; the cluster has {_nodes_of(prepared)}"
    if not setting_of(trial, driver).has_registers:
        yield "need a workload that writes keys: use --workload kv"
    if driver.sharded or driver.leaderless:
        yield f"need a single leader, which {driver.name} does not have"
    if trial.load_shape == "steady":
        yield "stop the load, which --load-shape steady never does: omit that option"
    if [fault] not in ([plan.faults[number] for number in numbers] for numbers in plan.episodes()):
        yield (
            "must not overlap with other faults: omit --faults, and give each other fault of the plan a time outside "
            "the rounds, an `episode` of its own and `ordered = true`"
        )


def _meaningless_settings_of_rounds(fault: PlannedFault, nodes: int) -> Iterator[str]:
    if fault.target not in (Target.ALL, tuple(range(1, nodes + 1))):
        yield 'the target must be "all"; each round chooses its node with `pivot`'
    if fault.until is not None:
        yield "`until` does not apply; they end after the last round, or after `duration_us`"
    if fault.flood:
        yield "`flood` does not apply; give a round its writes with `served` or `stranded`"
    if fault.load is not Load.ANY:
        yield "`load` does not apply; the clients send only the writes of each round"
    rounds = fault.build()
    assert isinstance(rounds, Rounds)
    for number, one in enumerate(rounds.rounds, start=1):
        if one.order and max(one.order) >= nodes:
            yield f"round {number} has the rank {max(one.order)} in `order`; the cluster has the ranks 0 to {nodes - 1}"
        if one.stranded and one.shape is Shape.HEALED:
            yield f'round {number} has `stranded` writes, but cuts off no leader; give it `shape = "split"`'


def _impossible_fault(fault: PlannedFault, prepared: Prepared) -> Iterator[str]:
    """Yield the reasons why a planned fault cannot be injected into this system."""
    driver, kind = prepared.driver, by_name(fault.kind)
    if fault.target in (Target.FOLLOWER, Target.FOLLOWERS) and _nodes_of(prepared) == 1:
        yield f"{fault.kind}:{fault.target}: a cluster of one node has no follower"
    if isinstance(built := fault.build(), Messages) and built.only_counts:
        yield "messages: the rule count affects nothing, so it cannot be part of a plan; use it in a test"
    if kind.needs != "messages" or driver.test_hooks or prepared.trial.runs_in.is_simulated:
        return
    if kind is Messages or (plugins.is_reference(fault.kind) and driver.message_format):
        yield from filter(None, [_obstacle_to_filter(fault, prepared)])
        return
    also_works_on_databases = getattr(kind, "on_sql", False)
    if not also_works_on_databases:
        yield f"{fault.kind} requires the built-in server (--system builtin)"
    elif not (driver.service and driver.service.protocol):
        yield f"{fault.kind} requires the built-in server (--system builtin) or a database"


def _obstacle_to_filter(fault: PlannedFault, prepared: Prepared) -> str | None:
    """Return why a message filter cannot act on the links of this system, or None."""
    driver, environment = prepared.driver, prepared.trial.runs_in
    has_namespaces = environment.has_namespaces or bool(driver.required_environment)
    if reason := filters_lack(driver, has_namespaces=has_namespaces, has_engine=environment.has_engine):
        return reason
    if not isinstance(built := fault.build(), Messages):
        return None
    return built.mismatch(driver, range(1, _nodes_of(prepared) + 1))


def _nodes_of(prepared: Prepared) -> int:
    return max(prepared.trial.nodes, len(prepared.driver.named_nodes))


def _unknown_leader(fault: PlannedFault, prepared: Prepared) -> Iterator[str]:
    """Yield a reason if the fault or one of its triggers selects nodes by a role that nothing can show."""
    if setting_of(prepared.trial, prepared.driver).can_probe_leader:
        return
    for target in (fault.target, *(trigger.on for trigger in fault.triggers)):
        if target in NEED_LEADER and (reason := driver_lacks(prepared.driver, "leaders")):
            yield f"{fault.kind}: the target {target} cannot be found: {reason}"


def _missing_nodes(fault: PlannedFault, prepared: Prepared) -> Iterator[str]:
    """Yield a reason if the fault, or one of a storm's, needs more nodes than the cluster has."""
    if any(plugins.is_reference(other.kind) for other in prepared.plan.faults):  # A user's fault may add nodes.
        return
    nodes = _nodes_of(prepared)
    for part in fault.parts():
        if nodes < part.nodes_min:
            yield f"{part.name} needs at least {part.nodes_min} nodes; the cluster has {nodes}"
        for peer in getattr(part, "peers", ()):
            if not 1 <= peer <= nodes:
                yield f"{part.name}: there is no node {peer}; the cluster has 1 to {nodes}"


def _silent_cues(storm: Storm, prepared: Prepared) -> Iterator[str]:
    """Yield a reason for each reaction of a storm whose cue can never occur."""
    environment = prepared.trial.runs_in
    for reaction in storm.reactions:
        where = f"storm: the event {reaction.on} can never start a {reaction.kind}"
        if reaction.on in ENGINE_CUES and not environment.has_engine:
            yield f"{where}: it requires --env exact"
        if reaction.on in CUE_NEEDS and (reason := environment.lacks(prepared.driver, CUE_NEEDS[reaction.on])):
            yield f"{where}: {reason}"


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
