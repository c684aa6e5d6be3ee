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
from seatrial.harness.cluster.driver import DRIVER_NEEDS
from seatrial.harness.cluster.errors import CannotRunHere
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
WITHOUT_SITES: Final = "a `site` trigger requires --env exact"
WITHOUT_PACKETS: Final = "packet faults require network namespaces: use --env netns, or --cluster-env=netns in pytest"
WITHOUT_ENGINE: Final = "only the engine can hold threads: use --env exact, or --cluster-env=exact in pytest"
NO_RINGS: Final = "no-rings"  # Not a capability: a cluster with this need starts its nodes without io_uring.
GUARDED: Final = "guarded"  # Nor is this: no signal may fail a call of a node whose writes are tracked from its start.

CallKind: TypeAlias = Literal["write", "sync", "fsync", "fdatasync", "ftruncate", "fallocate", "rename"]
FileCall: TypeAlias = Literal["write", "sync", "create", "rename", "unlink", "truncate", "mkdir", "link", "any"]
# A function that describes the syscall that is being held, or returns None if there is none yet.
HeldCall: TypeAlias = Callable[[], Awaitable[str | None]]
SITE_KINDS: Final = ("file", "send", "receive", "log", "clock", "code")
# A function that returns the node, the site ("KIND:ID") and the call of the held thread, or None if none is held yet.
HeldThread: TypeAlias = Callable[[], tuple[int, str, str] | None]

# The default age at which an unsynced write counts as durable. A kernel writes data back within 30 s, and may do so
# much earlier.
WRITTEN_BACK_S: Final = 1.0


def simulation_lacks(need: str) -> str | None:
    """Return why simulated nodes lack this capability, or None if they have it."""
    remedy = "use --env local, or --cluster-env=local in pytest"
    if need in ("limits", "calls", "files", "output", "images"):
        return f"{NEEDS[need]} requires real processes: {remedy}"
    if need == "logs":
        return f"a log trigger requires real processes: {remedy}"
    if need in DRIVER_NEEDS and need != "leaders":  # Simulated nodes do report their leader.
        return f"a driver's operations require real processes: {remedy}"
    return None


@dataclass(frozen=True, slots=True)
class PowerCut:
    """The observed effect of a power failure."""

    counted: Counter[str]
    # Whether the harness could track the nodes' writes. If not, it could not discard the unsynced ones.
    observed: bool = True
    notes: list[str] = field(default_factory=list)  # Notes for the user on writes that could not be tracked.
    saw_no_writes: bool = False  # Whether it saw neither a write nor a means to write unobserved.


class Machines(ABC):
    """Injects faults into a single node's disk, clock, power and resource limits, even if all nodes share a host.

    Most methods return a context manager that keeps the fault active during its block. They count the fault's effects
    in their argument `counted`. The counts are complete once the block has ended.
    """

    @abstractmethod
    def unsupported_reason(self, need: str) -> str | None:
        """Return why a capability (a key of `NEEDS`) is missing, or None if it is available."""

    def check(self, need: str) -> None:
        """Raise CannotRunHere if the capability is missing."""
        if reason := self.unsupported_reason(need):
            raise CannotRunHere(reason)

    @abstractmethod
    def full_disk(self, node: int, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        """Fail every write to the node's disk with ENOSPC during the block.

        `counted` receives the number of failures.
        """

    @abstractmethod
    def slow_disk(self, node: int, delay_ms: float, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        """Delay each sync of the node's disk by `delay_ms` during the block.

        `counted` receives the number of delays.
        """

    @abstractmethod
    def failing_disk(
        self, node: int, on: Literal["write", "sync"], counted: Counter[str]
    ) -> AbstractAsyncContextManager[None]:
        """Fail the node's next disk write or sync, as chosen by `on`, with EIO.

        `counted` receives the number of failures.
        """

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
        """Delay or fail some of the node's file syscalls during the block.

        `on` is the kind of syscall, and `files` is a glob pattern for paths below the node's directory. A matching call
        is delayed by `delay_ms`, or fails with `error`, an errno name such as "EIO".

        The fault starts at the `nth` matching call. It affects `times` calls, or all further ones if `times` is 0.
        `counted` receives the number of affected calls.
        """
        raise CannotRunHere(self.unsupported_reason("calls"))

    def short_writes(
        self, node: int, counted: Counter[str], *, files: str, times: int
    ) -> AbstractAsyncContextManager[None]:
        """Write only the first part of a write, and fail the next write to the same file with ENOSPC.

        `files` and `times` are as in `hit_calls`. `counted` receives the number of writes that were cut short.
        """
        raise CannotRunHere(self.unsupported_reason("calls"))

    def held_call(
        self, node: int, call: FileCall, *, files: str = "*", nth: int = 1
    ) -> AbstractAsyncContextManager[HeldCall]:
        """Suspend the node at one of its file syscalls until the block ends.

        The syscall is the `nth` one of the kind `call` on a file that matches the glob pattern `files`. A rename
        matches by its old or its new name. All later file operations of the node are suspended too. The node may be
        down when the block is entered.
        """
        raise CannotRunHere(simulation_lacks("calls"))

    def held_thread(self, nodes: Sequence[int], site: str, linger_us: int) -> AbstractAsyncContextManager[HeldThread]:
        """Suspend one thread of one of these nodes at a site, until `linger_us` after the block. See `Trigger.site`."""
        raise CannotRunHere(WITHOUT_SITES)

    def allow_holds(self, seconds: float) -> None:
        """Let threads be suspended at random only for this much longer. This requires the engine."""
        raise CannotRunHere(WITHOUT_ENGINE)

    def preempting(
        self, node: int, rarity: int, longest_ms: float, counted: Counter[str]
    ) -> AbstractAsyncContextManager[None]:
        """Suspend one of the node's threads about once in `rarity` scheduling turns, while the context is open.

        `counted` receives the number of suspensions. This requires the engine, so the default raises CannotRunHere.
        """
        raise CannotRunHere(WITHOUT_ENGINE)

    def damage(self, node: int, files: str, rng: Rng, *, cut: bool) -> Damage:
        """Corrupt a file of a stopped node by flipping one bit or, with `cut`, by truncating it.

        The file is chosen at random among those that match the glob pattern `files`. Raises ClusterError.
        """
        raise CannotRunHere(self.unsupported_reason("files"))

    @abstractmethod
    def skewed_clock(
        self, node: int, counted: Counter[str], *, offset_ms: float, drift_ppm: int
    ) -> AbstractAsyncContextManager[None]:
        """Skew the node's clocks during the block.

        The wall clock is shifted by `offset_ms`, and the rate of the clocks changes by `drift_ppm` parts per million.
        `counted` receives the observed effects.
        """

    def limited(
        self, node: int, what: Literal["memory", "files"], counted: Counter[str]
    ) -> AbstractAsyncContextManager[None]:
        """Prevent the node from using more memory or more open files than it does now, during the block.

        `what` selects the resource. `counted` receives the number of times that a limit was set.
        """
        raise CannotRunHere(self.unsupported_reason("limits"))

    def stalled_output(self, node: int, counted: Counter[str]) -> AbstractAsyncContextManager[None]:
        """Stop draining the node's output and log during the block, as a hung log collector would.

        The node blocks on its next write once the pipe is full. `counted` receives the observed effects.
        """
        raise CannotRunHere(self.unsupported_reason("output"))

    @abstractmethod
    async def power_off(self, nodes: Sequence[int], written_back_s: float = WRITTEN_BACK_S) -> int:
        """Cut the power of these running nodes simultaneously, and return the number of unsynced writes that were lost.

        The nodes stay down. An unsynced write survives if it is older than `written_back_s` seconds. In the simulator,
        the surviving writes are chosen at random instead.
        """

    @property
    def tracks_writes_from_start(self) -> bool:
        """Whether a power failure can also lose the writes from long before it."""
        return False

    async def track_writes(self, nodes: Sequence[int], written_back_s: float) -> None:
        """Wait until the power of these nodes can be cut at once. Otherwise `cut_power` may wait first."""
        return

    async def cut_power(self, nodes: Sequence[int], written_back_s: float) -> PowerCut:
        """Cut the power of these nodes as `power_off` does, but return a full report of what was lost."""
        return PowerCut(Counter(writes_lost=await self.power_off(nodes, written_back_s)))

    async def power_off_images(self, nodes: Sequence[int]) -> int:
        """Cut the power of nodes whose data is on ext4 disk images, losing whatever the kernel had not yet written.

        Return the number of files that changed as a result.
        """
        raise CannotRunHere(simulation_lacks("images"))
