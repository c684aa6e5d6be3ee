"""One simulated node, which drives a Raft core with its clock, disk and state machine.

Invariant: each Ready (a batch of the core's output, see `raft.ready`) is processed in a fixed order. The node sends
`messages`, queues the disk write, applies the committed entries and completes the reads. It sends `messages_after_save`
only once the write is durable. Several Readys may be in flight.

A node has at most one active timer. Only its disk survives a crash.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from seatrial.server.raft.config import RaftConfig
from seatrial.server.raft.describe import describe_ready
from seatrial.server.raft.errors import NotLeader, ProposalRefused
from seatrial.server.raft.ids import Index
from seatrial.server.raft.messages import Configuration
from seatrial.server.raft.node import RaftNode
from seatrial.server.raft.ready import Ready
from seatrial.server.raft.roles import LEADER
from seatrial.server.transport.filters import FilterSet
from seatrial.sim.clocks import HostClock
from seatrial.sim.world import World
from seatrial.simtest.core.adapter import MakeCore
from seatrial.simtest.core.apply import Request, Service
from seatrial.simtest.core.disk import ReadFailed, RecordDisk
from seatrial.simtest.core.invariants import InvariantChecker, Watch
from seatrial.simtest.core.machine import Command, RegisterMachine
from seatrial.simtest.core.outbox import Outbox
from seatrial.simtest.core.trace import TIME_BITS, Digest, describe


class Host:
    """A node that can crash, pause and restart."""

    # Slots are used because an instance dict with this many attributes would be slow.
    __slots__ = (
        "_armed_us",
        "_backlog",
        "_digest",
        "_make_core",
        "_now_us",
        "_out",
        "_raft",
        "_random",
        "_received_code",
        "_record",
        "_saved_code",
        "_saving",
        "_ticked_code",
        "_timer",
        "clock",
        "config",
        "configuration",
        "core",
        "crash_mode",
        "crash_point",
        "crashed_at",
        "decoded",
        "disk",
        "filters",
        "keep_entries",
        "kept_down",
        "ledger",
        "messages_while_out",
        "node",
        "node_id",
        "outbox",
        "paused",
        "service",
        "snapshot_entries",
        "trace",
        "up",
        "watch",
        "world",
    )

    def __init__(
        self,
        world: World,
        config: RaftConfig,
        configuration: Configuration,
        disk: RecordDisk,
        clock: HostClock,
        ledger: InvariantChecker,
        filters: FilterSet,
        decoded: dict[bytes, Command],
        digest: Digest,
        make_core: MakeCore,
    ) -> None:
        self.world = world
        self.node_id: int = config.node_id
        self.config = config
        self.configuration = configuration
        self.disk = disk
        self.clock = clock
        self.ledger = ledger
        self.decoded = decoded
        self.filters = filters
        self.kept_down = 0  # the number of faults that prevent a restart
        self.watch = ledger.watches[self.node_id] = Watch(self.node_id, disk)
        self.outbox = Outbox(self.watch, ledger, filters, {})
        self.trace: Callable[[str], None] | None = None
        self.snapshot_entries = 0
        self.keep_entries = 0
        self.crash_mode = "prefix"
        self.crash_point = ""
        self.crashed_at: Callable[[str], None] | None = None  # called when a crash point is hit
        self.node: Any = None
        self.core: Any = None
        # The same node if it is a RaftNode, typed so that mypyc compiles direct calls.
        self._raft: RaftNode | None = None
        self.service = Service(self.watch, ledger, decoded, 0)
        self.up = False
        self.paused = False
        self.messages_while_out = 0
        self._make_core = make_core
        self._digest = digest
        self._record = digest.numbers.append
        self._received_code = self.node_id << TIME_BITS
        self._ticked_code = self._received_code | 1 << TIME_BITS + 8
        self._saved_code = self._received_code | 2 << TIME_BITS + 8
        self._out = True  # whether the node is down or paused
        self._now_us = 0  # the node's clock at the last call
        self._random = world.stream(f"node {self.node_id}").random
        self._backlog: list[tuple[Callable[[Any], None], Any]] = []
        self._saving: deque[Ready] = deque()  # Readys being saved, and those queued behind them
        self._timer = 0  # the number of the active timer
        self._armed_us: int | None = None  # on the node's own clock

    @property
    def machine(self) -> RegisterMachine:
        return self.service.machine

    # -- lifecycle ---------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the node from the state on its disk."""
        assert not self.up, f"node {self.node_id} is already running"
        disk = self.disk
        disk.failed = self._disk_failed
        self.service = Service(self.watch, self.ledger, self.decoded, self.snapshot_entries)
        self.watch.forget_volatile()
        snapshot = disk.read_snapshot()
        if snapshot is not None:
            self.service.restore(snapshot)
        self._now_us = now = self.clock.now_us()
        self.node, self.core = self._make_core(
            self.config, disk, configuration=self.configuration, random=self._random, now_us=now
        )
        self._raft = self.node if isinstance(self.node, RaftNode) else None
        self.up = True
        self._out = self.paused = False
        self._armed_us = None
        self._log("starts")
        self._arm()
        self.drive()

    def crash(self, mode: str) -> None:
        """Crash the node. `mode` ("lost", "prefix", "some" or "kept") selects which unsynced writes survive."""
        if not self.up:
            return
        self._log(f"crashes, {self.disk.unsynced()} records unsynced ({mode})")
        self._out = True
        self.up = self.paused = False
        self.node = self.core = self._raft = None
        self._backlog = []
        self._saving.clear()
        self._timer += 1
        self.crash_point = ""
        self.disk.crash(mode)

    def pause(self) -> None:
        """Pause the node. Its input is queued while its clock keeps running."""
        if self.up and not self.paused:
            self._out = self.paused = True
            self._log("pauses")

    def resume(self) -> None:
        if not self.paused:
            return
        self._out = self.paused = False
        self._log(f"goes on, {len(self._backlog)} things waited")
        backlog, self._backlog = self._backlog, []
        for callback, argument in backlog:
            self.world.after(0, callback, argument)

    def wipe(self) -> None:
        """Crash the node and erase its disk and configuration."""
        self.crash("lost")
        self.disk.wipe()
        self.watch.wiped()
        self.configuration = Configuration(())

    def condemn(self) -> None:
        """Stop the node permanently at the end of a run, so that undoing a fault cannot restart it."""
        self.kept_down += 1 << 30
        self.crash("kept")

    def release(self) -> None:
        """Record the end of one fault that kept the node down, and restart the node if no such fault remains."""
        self.kept_down -= 1
        if not self.kept_down and not self.up:
            self.start()

    def _disk_failed(self, error: str) -> None:
        self._log(f"ends: its disk says {error}")
        self.crash("prefix")

    def _log(self, text: str) -> None:
        if self.trace is not None:
            self.trace(f"{self.world.now_us:>10} node {self.node_id} {text}")

    # -- events ------------------------------------------------------------------------------------------------------

    def receive(self, message: Any, filtered: bool = False) -> None:
        """Handle an incoming message. `filtered` means that it has already passed the receive filters."""
        if self._out:
            self.messages_while_out += 1
            if self.paused:
                self._backlog.append((self.receive, message))
            return
        if self.filters.receiving and not filtered:
            self.filters.receive(0, message, self._receive_filtered)
            return
        now = self.world.now_us
        self._record(now + self._received_code)
        if self.trace is not None:
            self._log(f"<- {describe(message)}")
        clock = self.clock
        now = self._now_us = clock.now_us() if clock.drifts else now + clock.ahead_us
        try:
            raft = self._raft
            if raft is not None:
                raft.step(message, now)
            else:
                self.node.step(message, now)
            self.drive()
        except ReadFailed:
            return

    def _receive_filtered(self, _: int, message: Any) -> None:
        self.receive(message, True)

    def _timer_fired(self, number: int) -> None:
        if number != self._timer:
            return
        if self.paused:
            self.messages_while_out += 1
            self._backlog.append((self._timer_fired, number))
            return
        self._armed_us = None
        self._now_us = now = self.clock.now_us()
        if now >= self.node.next_deadline():
            self._record(self.world.now_us + self._ticked_code)
            self._digest.flush_if_large()
            if self.trace is not None:
                self._log("ticks")
            try:
                self.node.tick(now)
                self.drive()
            except ReadFailed:
                return
            if not self.up:
                return
        self._arm()

    def _arm(self) -> None:
        """Ensure that a timer fires no later than the Raft core's next deadline. When it fires, it is set again."""
        deadline = self.node.next_deadline()
        if self._armed_us is None or deadline < self._armed_us:
            self._armed_us = deadline
            self._timer += 1
            self.world.at(self.clock.world_time(deadline), self._timer_fired, self._timer)

    # -- requests ----------------------------------------------------------------------------------------------------

    def submit(self, request: Request) -> None:
        """Propose or forward a command. Its outcome is known once it is applied on this node."""
        if not self._takes(self.submit, request):
            return
        self._now_us = now = self.clock.now_us()
        try:
            if request.once:
                self.node.propose(request.data, now)
            else:
                self.node.forward(request.data, now)
        except ProposalRefused:
            request.answer(request, self.node_id, None)
            return
        self.service.wait(request)
        self._drive_and_arm()

    def read(self, request: Request) -> None:
        """Start a linearizable read, whatever this node's role is."""
        if not self._takes(self.read, request):
            return
        context = self.service.wait_to_read(request)
        self._now_us = now = self.clock.now_us()
        try:
            self.node.read_index(context, now)
        except NotLeader:
            self.service.refuse_read(context)
            return
        self._drive_and_arm()

    def call(self, action: Callable[[Any, int], Any]) -> Any:
        """Call `action(node, now_us)` and process its effects. Return None if the node is down or paused.

        ProposalRefused and any other exceptions from the node propagate.
        """
        if not self.up or self.paused:
            return None
        self._now_us = now = self.clock.now_us()
        result = action(self.node, now)
        self._drive_and_arm()
        return result

    def _drive_and_arm(self) -> None:
        """Process Readys and rearm the timer, after a call that may have brought the deadline forward."""
        try:
            self.drive()
        except ReadFailed:
            return
        if self.up:
            self._arm()

    def _takes(self, again: Callable[[Any], None], request: Request) -> bool:
        if self.paused:
            self._backlog.append((again, request))
        return not self._out

    # -- Ready processing --------------------------------------------------------------------------------------------

    def drive(self) -> None:
        """Process all Readys, then check the invariants."""
        raft = self._raft
        if raft is None:
            self._drive_another()
            return
        own = raft._core
        watch, log = self.watch, own.log
        ready = raft.take_ready()
        # Record a new commit before any message can reveal it, because this node may crash partway through.
        commit = log.commit_index
        if commit != watch.commit:
            self.ledger.commit_seen(watch, own, commit, log.term(commit))
        while ready is not None:
            if not self._carry_out(ready, own.role):
                return
            if log.last_applied >= log.commit_index:
                break
            ready = raft.take_ready()
            commit = log.commit_index
            if commit != watch.commit:
                self.ledger.commit_seen(watch, own, commit, log.term(commit))
        if own.term != watch.term or own.role != watch.role or own.voted_for != watch.voted_for:
            self.ledger.role_moved(watch, own)
        last, applied, commit = log.last_index, log.last_applied, log.commit_index
        if last != watch.last or applied != watch.applied or commit != watch.settled:
            self.ledger.log_moved(watch, last, commit, applied)

    def _drive_another(self) -> None:
        """Process all Readys of a third-party consensus core, then check the invariants."""
        node, core, watch = self.node, self.core, self.watch
        while (ready := node.take_ready()) is not None:
            commit = core.log.commit_index
            if commit != watch.commit:
                self.ledger.commit_seen(watch, core, commit, core.log.term(commit))
            if not self._carry_out(ready, core.role):
                return
        self.ledger.stepped(watch, core)

    def _carry_out(self, ready: Ready, role: int) -> bool:
        """Process one Ready. Return False if the node crashed while doing so."""
        finishes = False
        if self.trace is not None and (text := describe_ready(ready)):
            self._log(text)
        if ready.messages:
            self.outbox.send(ready.messages, role == LEADER)
        if ready.entries or ready.hard_state is not None or ready.snapshot is not None:
            self._saving.append(ready)
            if self.crash_point and self._crash_here("before-save"):
                return False
            if ready.snapshot is not None:
                self.watch.saved_index = 0  # the next entries follow the snapshot
            if ready.entries:
                self.ledger.saved(self.watch, self.core, ready.entries)
            self.disk.save(ready.hard_state, ready.entries, ready.snapshot, self._saved)
            if not self.up or (self.crash_point and self._crash_here("after-save")):
                return False
        elif ready.messages_after_save or self._raft is None:
            if self._saving:
                self._saving.append(ready)
            else:
                finishes = True
        if ready.committed:
            wants_snapshot = self.service.apply(ready.committed)
            if self.crash_point and self._crash_here("after-apply"):
                return False
            if wants_snapshot:
                self.make_snapshot()
                if not self.up:
                    return False
        if ready.reads:
            self.service.answer_reads(ready.reads)
        if finishes:
            self._finish(ready)
            if not self.up:
                return False
        if ready.role_changed is not None:
            self._arm()
        return True

    def _saved(self, _: Any = None) -> None:
        """Handle the completion of the oldest disk write.

        Complete the Ready that requested the write, and any Readys directly after it that need no write of their own.
        """
        saving = self._saving
        if not saving:
            return  # the node crashed while the disk was reporting completions
        if self.paused:
            self._backlog.append((self._saved, None))
            return
        now = self.world.now_us
        self._record(now + self._saved_code)
        clock = self.clock
        self._now_us = clock.now_us() if clock.drifts else now + clock.ahead_us
        try:
            self._finish(saving.popleft())
            while saving and not saving[0].must_sync:
                self._finish(saving.popleft())
            if self.up:
                self.drive()
        except ReadFailed:
            return

    def _finish(self, ready: Ready) -> None:
        """Complete a Ready whose data, and that of all earlier Readys, is now durable.

        Send the messages that waited for the write, restore any snapshot, and call the core's `advance`.
        """
        if ready.messages_after_save:
            if self.crash_point and self._crash_here("before-send"):
                return
            self.outbox.send(ready.messages_after_save, self.core.role == LEADER)
        if ready.snapshot is not None:
            self.service.restore(ready.snapshot)
        raft = self._raft
        if raft is not None:
            raft.advance(ready, self._now_us)
        else:
            self.node.advance(ready, self._now_us)

    # -- snapshots ---------------------------------------------------------------------------------------------------

    def make_snapshot(self) -> bool:
        """Snapshot the state machine and then compact the log. Return False if no snapshot can be taken."""
        service = self.service
        if not self.up or not service.can_snapshot() or (self._raft is not None and self._raft.is_installing):
            return False
        index = service.machine.applied_index
        snapshot = service.make_snapshot(self.node.configuration_at(Index(index)))
        self._log(f"makes a snapshot at {index}")
        self.disk.save_snapshot(snapshot, lambda: self._snapshot_saved(service, index))
        if self.crash_point:
            self._crash_here("during-snapshot")
        return True

    def _snapshot_saved(self, service: Service, index: int) -> None:
        if service is not self.service or not self.up:
            return  # the node has crashed in the meantime
        service.snapshot_pending = False
        first_kept = index + 1 - self.keep_entries
        if first_kept > self.disk.first_index:
            self.disk.compact(first_kept)

    def _crash_here(self, point: str) -> bool:
        if self.crash_point != point:
            return False
        self._log(f"comes to the crash point {point}")
        told = self.crashed_at
        self.crash(self.crash_mode)
        if told is not None:
            told(point)
        return True
