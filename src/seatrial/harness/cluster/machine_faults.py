"""What the machines of a cluster's nodes can be made to suffer beyond their links and processes: disks, clocks, power.

Rule: what an environment does not have is refused with the reason, and never replaced by something weaker.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Final, Literal, TypeAlias

from seatrial.env import Rng
from seatrial.harness.cluster.errors import Unavailable
from seatrial.harness.cluster.file_corruption import Damage

NEEDS: Final = {
    "disks": "a full, slow or failing disk",
    "calls": "a system call that waits or fails",
    "files": "a damaged file",
    "clocks": "a clock of a node's own",
    "limits": "a limit of memory or open files",
    "output": "output that nobody reads",
    "power": "a power failure, which loses what was not synced",
    "images": "an ext4 image of a node's own",
}

CallKind: TypeAlias = Literal["write", "sync", "fsync", "fdatasync", "ftruncate", "fallocate"]

# A kernel writes back what nobody syncs, within 30 s; how early is its own affair.
WRITTEN_BACK_S: Final = 1.0


def simulation_lacks(need: str) -> str | None:
    """Why simulated nodes cannot have this; None where they can."""
    if need not in ("limits", "calls", "files", "output", "images"):
        return None
    return f"{NEEDS[need]} takes real processes: use --env local, in pytest --cluster-env=local"


@dataclass(frozen=True, slots=True)
class PowerCut:
    """The observed effect of a power failure."""

    counted: Counter[str]
    observed: bool = True  # Whether the nodes' writes were visible, so that unsynced ones could be lost.
    notes: list[str] = field(default_factory=list)  # The limits of the observation, for the user.


class Machines(ABC):
    """Each node's disk, clock, power and limits, though its machine may be that of all.

    `counted`: where each context counts what it did, complete when it was left.
    """

    @abstractmethod
    def lacks(self, need: str) -> str | None:
        """Why this cannot be had (a word of `NEEDS`); None where it can."""

    def check(self, need: str) -> None:
        """Raises Unavailable where this cannot be had."""
        if reason := self.lacks(need):
            raise Unavailable(reason)

    @abstractmethod
    def full_disk(self, node: int, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        """No write to the node's disk succeeds."""

    @abstractmethod
    def slow_disk(self, node: int, delay_ms: float, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        """Each sync of the node's disk takes so much longer."""

    @abstractmethod
    def failing_disk(
        self, node: int, on: Literal["write", "sync"], counted: Counter[str]
    ) -> AbstractAsyncContextManager[None]:
        """The next write to the node's disk, or the next sync, fails with EIO."""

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
        """These calls of the node's, on files below its directory that match the pattern, wait so long, or fail with
        the error of this name ("EIO"): from the nth on, so many times (0: all)."""

    @abstractmethod
    def damage(self, node: int, files: str, rng: Rng, *, cut: bool) -> Damage:
        """Flip a bit in a file of the node, which is down, or cut off the file's end.  Raises ClusterError."""

    @abstractmethod
    def skewed_clock(
        self, node: int, counted: Counter[str], *, offset_ms: float, drift_ppm: int
    ) -> AbstractAsyncContextManager[None]:
        """The node's wall clock is off by so much, and its clocks run so much too fast (or slow)."""

    @abstractmethod
    def limited(
        self, node: int, what: Literal["memory", "files"], counted: Counter[str]
    ) -> AbstractAsyncContextManager[None]:
        """The node's process, as it runs now, gets no more memory, or no more open files."""

    @abstractmethod
    def stalled_output(self, node: int, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        """Nobody reads what the node writes to its output and its log: it waits once a pipe is full."""

    @abstractmethod
    async def power_off(self, nodes: Sequence[int], written_back_s: float = WRITTEN_BACK_S) -> int:
        """These nodes, which all run, lose their power at once; they stay down until they are started.

        What they wrote more than `written_back_s` seconds before is on their disks, synced or not; what is there in the
        simulator is up to its own chance.  How many writes are lost.
        """

    async def cut_power(self, nodes: Sequence[int], written_back_s: float) -> PowerCut:
        """Do the same as `power_off`, and return the evidence."""
        return PowerCut(Counter(writes_lost=await self.power_off(nodes, written_back_s)))

    async def power_off_images(self, nodes: Sequence[int]) -> int:
        """As `power_off`, where the kernel's own ext4 decides what is lost.  How many files are not as they were."""
        raise Unavailable(simulation_lacks("images"))
