"""The workload interface: clients that perform operations, and the checkers for their results.

Invariant: clients use third-party libraries. A trial never imports the built-in server's codec.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from seatrial.checkers.base import Checker
from seatrial.env import Rng
from seatrial.harness.cluster.node import Node
from seatrial.history import Json, OpType

Endpoint = Node  # a node as clients see it


@dataclass(frozen=True, slots=True)
class Request:
    """One operation for a client to attempt. If `node` is set, the operation must be sent to that node.

    If `keys` is set, the request reads all of those keys at once, and its result maps each key to its value. The
    history then records one operation per key. These operations have the same start and end, and different client
    numbers.
    """

    f: str
    key: str | None = None
    value: Json = None
    node: int | None = None
    keys: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Completion:
    """The outcome of a request. Use INFO if it is uncertain.

    Attributes:
        http_status: The status of an HTTP error response. It is not recorded in the history.
        disconnected: Whether the server closed the connection without a valid response. It is not recorded either.
        is_refusal: Whether the node responded with an error, as a follower may. It is not recorded either.
        is_declined: Whether that error says that the node does not serve the request. It is not recorded either.
        timed_out: Whether a client class sent the request, and got no response in time. It is not recorded either.
        failed_at: The node at which a request failed, if `node` does not name it. It is not recorded either.
    """

    type: OpType
    value: Json = None
    error: str | None = None
    node: int | None = None
    http_status: int | None = None
    disconnected: bool = False
    is_refusal: bool = False
    is_declined: bool = False
    timed_out: bool = False
    failed_at: int | None = None


class Client(Protocol):
    """One logical client. It performs one operation at a time and never raises because of the cluster's behavior."""

    async def perform(self, request: Request) -> Completion:
        """Attempt the request once, within the client's own time limit."""

    async def reconnect(self) -> None:
        """Discard any state that the last error may have corrupted."""

    async def close(self) -> None: ...


class Generator(Protocol):
    """The source of each client's next request. All its choices come from its random stream."""

    def next(self, client: int) -> Request | None:
        """Return the next request, or None if the client is idle. `client` is its 0-based index in the workload."""

    def completed(self, request: Request, completion: Completion) -> None:
        """Receive the outcome of a request. Later requests can depend on it, as a compare-and-set depends on a read."""
        return


class Workload(Protocol):
    """A set of clients with their operations, final reads and checkers."""

    clients: int  # the number of concurrent clients
    rate: float  # operations per second over all clients, or 0 for no limit

    @property
    def name(self) -> str: ...

    async def setup(self, endpoints: Sequence[Endpoint], *, timeout: float) -> None:
        """Create topics or fill keys, retrying until the timeout.

        Raises SetupFailed with the last observation, or Unsupported.
        """

    def generator(self, rng: Rng) -> Generator: ...

    def client(self, endpoints: Sequence[Endpoint], number: int, rng: Rng) -> Client:
        """Return the client with index `number`, counted from 0. This is called after `setup`."""

    def final(self, endpoints: Sequence[Endpoint]) -> Sequence[Request]:
        """Return the reads to make after all faults are healed. Each is retried until it is `ok` or time runs out."""

    def checkers(self) -> Sequence[Checker]:
        """Return the workload's checkers. Each selects its own operations from the run's history."""


# After this time in a quiet period, replicas that agree have converged, even on an unexpected value.
AGREEMENT_S = 10.0


@runtime_checkable
class Converging(Protocol):
    """A workload whose final reads may need a quiet period, in which the replicas converge."""

    @property
    def needs_quiet(self) -> bool: ...

    def has_converged(self, key: str | None, values: Sequence[Json], waited_s: float) -> bool:
        """Return whether the quiet period may end for a key, given the result of each of its final reads."""


class SetupFailed(TimeoutError):
    """A workload could not be set up before its deadline, so no operation was attempted."""


class SchemaFailed(SetupFailed):
    """The client's `create_schema` has never succeeded, so the store is not in the state that the client needs."""


class Unsupported(ValueError):
    """The system does not support the workload's protocol, so retrying cannot help."""
