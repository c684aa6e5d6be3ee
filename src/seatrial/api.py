"""The public API for writing drivers, clients, workloads, faults and checkers.

from seatrial.api import Client, Driver
"""

from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.linear.user_model import linearizable
from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.driver import Companion, Container, Driver, Failpoints, NotReady, Service, Status
from seatrial.harness.cluster.driver_calls import request as http_request
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.faults.base import Effect, Fault
from seatrial.harness.faults.targets import Target
from seatrial.harness.operations.declaration import operation
from seatrial.harness.proxy.messages.format import MessageFormat
from seatrial.harness.workloads.base import Request
from seatrial.harness.workloads.user_client import Client, Failed
from seatrial.harness.workloads.user_workload import Workload
from seatrial.private_state import password, password_file
from seatrial.text.abridging import abridged

__all__ = [
    "Address",
    "Anomaly",
    "Client",
    "Companion",
    "Container",
    "Driver",
    "Effect",
    "Evidence",
    "Failed",
    "Failpoints",
    "Fault",
    "MessageFormat",
    "Node",
    "NotReady",
    "Request",
    "Rng",
    "Service",
    "Status",
    "Target",
    "Trait",
    "Validity",
    "Verdict",
    "Workload",
    "abridged",
    "http_request",
    "linearizable",
    "operation",
    "password",
    "password_file",
]
