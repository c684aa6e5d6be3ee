"""The interface to a cluster's nodes for faults and waits, whether they are processes or simulated hosts.

Invariant: a call returns only when its effect has been observed, or raises with its last observation.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.node import Node
from seatrial.harness.cluster.standings import Standings
from seatrial.lifetimes.cancellation import finish_all

TERMINATE_TIMEOUT_S = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeState:
    """A node's process state. `pid` and `incarnation` are those of its last start, or 0 if there was none."""

    node: int
    state: Literal["running", "paused", "down"]
    pid: int
    incarnation: int
    exit: str | None = None  # how the last incarnation ended, when the node is down

    def describe(self) -> str:
        if self.state == "down":
            return f"down ({self.exit or 'never started'}, incarnation {self.incarnation})"
        return f"{self.state} (pid {self.pid}, incarnation {self.incarnation})"


@dataclass(frozen=True, slots=True, kw_only=True)
class ExitReport:
    """The end of an incarnation. `exit_status` is the negated signal number if a signal ended it."""

    node: int
    pid: int
    incarnation: int
    exit_status: int
    processes: int = 1  # The number of processes that received the signal.
    forced: int = 0  # The number of processes that outlived the main process and were killed at the timeout.
    grace_s: float = 0.0  # The time that a fault gave the node to exit by itself.


class NodeGroup(Standings):
    """The lifecycle operations on a cluster's nodes. `unexpected_exits` lists unrequested exits, oldest first."""

    # The further fault targets of a Compose project. They are numbered after `nodes`, and have their own majorities.
    services: tuple[int, ...] = ()
    unexpected_exits: list[NodeExited]
    start_notes: Sequence[str] = ()  # anything unusual about the first start of the nodes

    @abstractmethod
    def node_state(self, node: int) -> NodeState: ...

    @abstractmethod
    def process_state(self, node: int) -> str:
        """Return the kernel's state of the node's process, such as "running", "sleeping", "stopped" or "gone"."""

    @abstractmethod
    def addresses(self, node: int) -> Node:
        """Return the node's client addresses."""

    @abstractmethod
    async def start(self, node: int, timeout: float | None = None) -> None:
        """Start a stopped node and wait until it accepts connections.

        Args:
            node: The node's id.
            timeout: The time limit for the start in seconds. None uses the system's default.

        Raises:
            NodeExited: The node exited during startup. The error includes the end of its log.
            DeadlineExceeded: The node was not ready in time.
        """

    @abstractmethod
    async def kill(self, node: int) -> ExitReport:
        """Kill the node and wait for its exit.

        Args:
            node: The node's id.

        Returns:
            A report of how the node exited.

        Raises:
            ClusterError: The node is already down.
        """

    @abstractmethod
    async def terminate(self, node: int, timeout: float = TERMINATE_TIMEOUT_S) -> ExitReport:
        """Stop the node gracefully and wait for its exit. A paused node is resumed first.

        Args:
            node: The node's id.
            timeout: The time limit in seconds.

        Returns:
            A report of how the node exited.
        """

    @abstractmethod
    async def pause(self, node: int) -> None:
        """Freeze the node."""

    @abstractmethod
    async def resume(self, node: int) -> None:
        """Resume a paused node."""

    @abstractmethod
    async def wipe(self, node: int) -> None:
        """Delete all of the node's data. The node must be down and stays down."""

    @abstractmethod
    def _seen(self, node: int) -> str:
        """Describe the node's process in one or more lines."""

    # -- node state

    @property
    def all_nodes(self) -> tuple[int, ...]:
        """The nodes, followed by the further services of a Compose project."""
        return (*self.nodes, *self.services)

    def others(self, *nodes: int) -> list[int]:
        """Return all nodes except these."""
        return [node for node in self.all_nodes if node not in nodes]

    def running(self) -> tuple[int, ...]:
        """Return the nodes that are up and not paused."""
        return tuple(node for node in self.nodes if self.node_state(node).state == "running")

    def overdue_nodes(self) -> dict[int, str]:
        """Return the nodes whose current incarnation did not become ready in time, each with the error message."""
        return {}

    # -- operations on all nodes

    async def restart(self, node: int, timeout: float | None = None) -> None:
        """Terminate the node if it is up, then start it.

        Args:
            node: The node's id.
            timeout: The time limit for the start in seconds. None uses the system's default.

        Raises:
            NodeExited: The node exited during startup. The error includes the end of its log.
            DeadlineExceeded: The node was not ready in time.
        """
        if self.node_state(node).state != "down":
            await self.terminate(node)
        await self.start(node, timeout)

    async def start_all(self, timeout: float | None = None) -> None:
        """Start all stopped nodes concurrently.

        Args:
            timeout: The time limit for the start in seconds. None uses the system's default.

        Raises:
            NodeExited: The node exited during startup. The error includes the end of its log.
            DeadlineExceeded: The node was not ready in time.
        """
        down = [node for node in self.all_nodes if self.node_state(node).state == "down"]
        await finish_all(self.start(node, timeout) for node in down if self.is_meant_to_run(node))

    async def kill_all(self) -> tuple[ExitReport, ...]:
        """Kill all nodes that are up, concurrently."""
        return tuple(await finish_all(self.kill(node) for node in self._up()))

    async def terminate_all(self, timeout: float = TERMINATE_TIMEOUT_S) -> tuple[ExitReport, ...]:
        return tuple(await finish_all(self.terminate(node, timeout) for node in self._up()))

    async def pause_all(self) -> None:
        await finish_all(self.pause(node) for node in self.running())

    async def resume_all(self) -> None:
        await finish_all(self.resume(node) for node in self.all_nodes if self.node_state(node).state == "paused")

    async def restart_all(self, timeout: float | None = None) -> None:
        """Terminate all nodes, then start all.

        Args:
            timeout: The time limit for the start in seconds. None uses the system's default.

        Raises:
            NodeExited: The node exited during startup. The error includes the end of its log.
            DeadlineExceeded: The node was not ready in time.
        """
        await self.terminate_all()
        await self.start_all(timeout)

    def _up(self) -> list[int]:
        return [node for node in self.nodes if self.node_state(node).state != "down"]

    def _last_seen(self) -> dict[int, str]:
        return {node: self._seen(node) for node in self.all_nodes}
