"""The registry of faults: the built-in ones by name, and a user's as `file.py:Name`."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from dataclasses import dataclass

from seatrial.harness.faults import (
    clients,
    companions,
    failpoints,
    machine,
    membership,
    messages,
    network,
    operations,
    process,
    rounds,
    single_requests,
    storm,
    upgrades,
)
from seatrial.harness.faults.base import Fault
from seatrial.inputs import plugins
from seatrial.inputs.fault_names import fault_name
from seatrial.inputs.suggestions import unknown_name_message

FAULTS: Mapping[str, type[Fault]] = {
    fault.name: fault
    for fault in (
        network.Partition,
        network.Isolate,
        network.OneWayCut,
        network.Latency,
        network.Reorder,
        network.Bandwidth,
        network.BlackHole,
        network.ResetConnections,
        network.Flapping,
        network.Bridge,
        network.MajoritiesRing,
        network.PacketLoss,
        network.PacketDuplication,
        clients.CutClients,
        clients.SlowClients,
        process.Kill,
        process.KillAll,
        process.Terminate,
        process.Pause,
        process.Restart,
        process.Cpu,
        process.Preempt,
        messages.Messages,
        single_requests.RequestError,
        single_requests.DropResponse,
        single_requests.DropRequest,
        single_requests.DelayRequest,
        single_requests.DelayResponse,
        single_requests.Rebalance,
        single_requests.FenceProducer,
        machine.DiskFull,
        machine.SlowDisk,
        machine.DiskError,
        machine.DelayCall,
        machine.FailCall,
        machine.ShortWrite,
        machine.OpenFiles,
        machine.Memory,
        machine.StallOutput,
        machine.ClockSkew,
        machine.ClockJump,
        machine.PowerFailure,
        machine.Ext4PowerFailure,
        machine.BitFlip,
        machine.Truncate,
        companions.KillCompanion,
        companions.PauseCompanion,
        operations.Maintenance,
        operations.InvalidRequests,
        operations.TransferLeadership,
        operations.ReplaceNode,
        membership.RemoveMember,
        membership.AddMember,
        operations.Wipe,
        failpoints.Failpoint,
        upgrades.Upgrade,
    )
}


@dataclass(frozen=True, slots=True)
class FaultEntry:
    """One line of `seatrial list faults`."""

    name: str
    summary: str
    settings: tuple[str, ...]
    needs: str


def names() -> tuple[str, ...]:
    return tuple(FAULTS)


def by_name(name: str) -> type[Fault]:
    """Return a fault's class. Raises ValueError with the valid names."""
    if isinstance(name, str) and (built_in := FAULTS.get(name) or FAULTS.get(fault_name(name))):
        return built_in
    for episode in (storm.Storm, rounds.Rounds):  # Only plans have these.
        if name == episode.name:
            return episode
    if not isinstance(name, str) or not plugins.is_reference(name):
        raise ValueError(unknown_name_message("fault", name, FAULTS, more=", or FILE.py:NAME for your own"))
    found = plugins.find(name)
    if not (isinstance(found, type) and issubclass(found, Fault)):
        raise ValueError(f"{name} is not a fault: extend seatrial.api.Fault")
    return found


def built_in_of(name: str) -> type[Fault]:
    """Return the nearest built-in class among the named fault and its base classes, or `Fault` if there is none.

    Raises ValueError if no fault has this name.
    """
    built_in_bases = (base for base in by_name(name).__mro__ if base in FAULTS.values())
    return next(built_in_bases, Fault)


def entries() -> tuple[FaultEntry, ...]:
    """Return an entry for every built-in fault."""
    return tuple(
        FaultEntry(
            name=name,
            summary=(inspect.getdoc(fault) or "").splitlines()[0],
            settings=fault.__struct_fields__,
            needs=fault.needs,
        )
        for name, fault in FAULTS.items()
    )
