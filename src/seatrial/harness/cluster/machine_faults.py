"""The interface for host-level faults: disks, clocks, resource limits and power.

Invariant: an unsupported fault is rejected with a reason and never replaced by a weaker one.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Final, Literal, TypeAlias

from seatrial.env import Rng
from seatrial.former_names import sync_renamed_methods
from seatrial.harness.cluster.errors import Unavailable
from seatrial.harness.cluster.file_corruption import Damage

NEEDS: Final = {
    "disks": "a full, slow or failing disk",
    "calls": "a delayed or failed system call",
    "files": "a damaged file",
    "clocks": "a skewed clock",
    "limits": "a limit on memory or open files",
    "output": "stalled output",
    "power": "a power failure that loses unsynced writes",
    "images": "an ext4 image for each node",
}

CallKind: TypeAlias = Literal["write", "sync", "fsync", "fdatasync", "ftruncate", "fallocate"]
FileCall: TypeAlias = Literal["write", "sync", "create", "rename", "unlink", "truncate", "mkdir", "link", "any"]
# A function that describes the syscall that is being held, or returns None if there is none yet.
HeldCall: TypeAlias = Callable[[], Awaitable[str | None]]

# The default age at which an unsynced write counts as durable. A kernel writes data back within 30 s, and may do so
# much earlier.
WRITTEN_BACK_S: Final = 1.0


def simulation_lacks(need: str) -> str | None:
    """Return why simulated nodes lack this capability, or None if they have it."""
    if need not in ("limits", "calls", "files", "output", "images"):
        return None
    return f"{NEEDS[need]} requires real processes: use --env local, or --cluster-env=local in pytest"


@dataclass(frozen=True, slots=True)
class PowerCut:
    """The observed effect of a power failure."""

    counted: Counter[str]
    # Whether the harness could track the nodes' writes. If not, it could not discard the unsynced ones.
    observed: bool = True
    notes: list[str] = field(default_factory=list)  # Notes for the user on writes that could not be tracked.


class Machines(ABC):
    """Faults of each node's disk, clock, power and limits, even if all nodes share a host.

    Each context adds its evidence to `counted`, which is complete after the context is left.
    """

    def __init_subclass__(cls, **settings: object) -> None:
        super().__init_subclass__(**settings)
        sync_renamed_methods(cls, {"lacks": "unsupported_reason"})

    @abstractmethod
    def unsupported_reason(self, need: str) -> str | None:
        """Return why a capability (a key of `NEEDS`) is missing, or None if it is available."""

    lacks = unsupported_reason  # its name in older releases

    def check(self, need: str) -> None:
        """Raise Unavailable if the capability is missing."""
        if reason := self.unsupported_reason(need):
            raise Unavailable(reason)

    @abstractmethod
    def full_disk(self, node: int, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        """Fail every write to the node's disk."""

    @abstractmethod
    def slow_disk(self, node: int, delay_ms: float, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        """Delay each sync of the node's disk."""

    @abstractmethod
    def failing_disk(
        self, node: int, on: Literal["write", "sync"], counted: Counter[str]
    ) -> AbstractAsyncContextManager[None]:
        """Fail the next write or sync of the node's disk with EIO."""

    @abstractmethod
    def hit_calls(
        self,
        node: int,
        on: CallKind,
        counted: Counter[str],
        *,
        files: str = "*",
        nth: int = 1,
        times: int = 0,
        delay_ms: float = 0,
        error: str = "",
    ) -> AbstractAsyncContextManager[None]:
        """Delay the node's calls on matching files below its directory, or fail them with an errno name such as "EIO".

        The fault applies from the `nth` call on, to `times` calls, or to all of them if `times` is 0.
        """

    def held_call(
        self, node: int, call: FileCall, *, files: str = "*", nth: int = 1
    ) -> AbstractAsyncContextManager[HeldCall]:
        """Hold the node's `nth` call on matching files, and all its later file operations, until the context is left.

        The node may be down. A rename matches by its old or its new name.
        """
        raise Unavailable(simulation_lacks("calls"))

    @abstractmethod
    def damage(self, node: int, files: str, rng: Rng, *, cut: bool) -> Damage:
        """Flip a bit in a file of a stopped node, or truncate the file. Raises ClusterError."""

    @abstractmethod
    def skewed_clock(
        self, node: int, counted: Counter[str], *, offset_ms: float, drift_ppm: int
    ) -> AbstractAsyncContextManager[None]:
        """Offset the node's wall clock and change the rate of its clocks."""

    @abstractmethod
    def limited(
        self, node: int, what: Literal["memory", "files"], counted: Counter[str]
    ) -> AbstractAsyncContextManager[None]:
        """Limit the node's process to its current memory or number of open files."""

    @abstractmethod
    def stalled_output(self, node: int, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        """Stop reading the node's output and log, so that it blocks once a pipe is full."""

    @abstractmethod
    async def power_off(self, nodes: Sequence[int], written_back_s: float = WRITTEN_BACK_S) -> int:
        """Cut the power of these running nodes at once, and return the number of lost writes. They stay down.

        Writes older than `written_back_s` seconds are kept even if unsynced. The simulator decides that at random
        instead.
        """

    async def cut_power(self, nodes: Sequence[int], written_back_s: float) -> PowerCut:
        """Do the same as `power_off`, and return the evidence."""
        return PowerCut(Counter(writes_lost=await self.power_off(nodes, written_back_s)))

    async def power_off_images(self, nodes: Sequence[int]) -> int:
        """Cut the nodes' power, letting the kernel's ext4 decide what is lost. Return the number of changed files."""
        raise Unavailable(simulation_lacks("images"))
