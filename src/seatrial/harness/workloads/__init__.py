"""Workloads: the operations that clients perform, how they are recorded, and how they are checked."""

from seatrial.harness.workloads.base import (
    Client,
    Completion,
    Endpoint,
    Generator,
    Request,
    SetupFailed,
    Unsupported,
    Workload,
)
from seatrial.harness.workloads.recorder import Recorder
from seatrial.harness.workloads.registry import UnknownWorkload, by_name, by_names, names
from seatrial.harness.workloads.runner import FinalOutcome, run_final, run_workload

__all__ = [
    "Client",
    "Completion",
    "Endpoint",
    "FinalOutcome",
    "Generator",
    "Recorder",
    "Request",
    "SetupFailed",
    "UnknownWorkload",
    "Unsupported",
    "Workload",
    "by_name",
    "by_names",
    "names",
    "run_final",
    "run_workload",
]
