"""Polls the status of every node and records the changes.

Invariant: a missing response is recorded too, and a request never delays anything else beyond its own timeout.
"""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import fields

from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.cluster.status import NodeStatus
from seatrial.harness.trial.judge.progress import ReplicaProgress
from seatrial.history import FaultEvent, StatusSample

INTERVAL_S = 0.1
# Under the engine, a poll costs as much as a client's request. Samples must stay close enough for `checkers.catch_up`.
EXACT_INTERVAL_S = 0.5
# A single node has no elections or replicas to follow, so a costly status is polled more rarely there.
SINGLE_NODE_INTERVAL_S = 2.0
# A term or an index may fall only briefly. So a restarted node is polled at the shorter interval for this long.
CLOSE_WATCH_NS = 500_000_000
# In a storm, a log line after a silence may show an election, so the node is polled at once, but at most this often.
CUED_INTERVAL_S = 0.005
# Under the engine, a stopped node is looked at after this share of its outage so far, and when its fault ends.
STOPPED_SHARE = 0.25
STOPPED_INTERVAL_S_MAX = 8.0
UNCHANGED_MAX_NS = 2_000_000_000
ANSWER_TIMEOUT_S = 0.5
LAST_ANSWER_S = 10.0  # longer, because there is no later poll
FIELDS = tuple(field.name for field in fields(NodeStatus))


class StatusPoll:
    """Collects the statuses that the nodes report."""

    def __init__(
        self, cluster: Cluster, sink: Callable[[StatusSample], None], now_ns: Callable[[], int], *, keep: bool = True
    ) -> None:
        self.is_recording = True
        self.is_costly = False  # A status may list hundreds of objects, or cost more than the light load beside it.
        self.progress = ReplicaProgress()
        self._keep = keep
        self.samples: list[StatusSample] = []
        self._cluster = cluster
        self._sink = sink
        self._now_ns = now_ns
        # The responses to concurrent requests could be recorded in the wrong order, as if an index had decreased.
        self._asking: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._previous: dict[tuple[int, str], NodeStatus | None] = {}  # what was recorded before `_last`
        self._last: dict[tuple[int, str], tuple[NodeStatus, int]] = {}  # the last recorded status, and its time
        self._answered_ns: dict[int, int] = {}
        self._poll_often_until_ns: dict[int, float] = {}
        self._poll_now: defaultdict[int, asyncio.Event] = defaultdict(asyncio.Event)
        self._stopped_since_ns: dict[int, int] = {}
        self._logging_nodes: set[int] = set()
        self._message_cue_ns: dict[int, int] = {}  # for a node that logs nothing: the time of its last unusual message

    def on_fault(self, event: FaultEvent) -> None:
        """If a fault stops nodes, poll them more often from its injection until shortly after their restart."""
        if event.has(Trait.STOPS_PROCESS):
            until_ns = math.inf if event.type == "inject" else event.time_ns + CLOSE_WATCH_NS
            self._poll_often_until_ns |= dict.fromkeys(event.targets, until_ns)
        if event.type == "heal":
            for node in sorted(self._stopped_since_ns.keys() & event.targets):
                self._poll_now[node].set()

    def _on_cue(self, cue: Cue) -> None:
        """Poll a node at once if a cue (an event that was observed at it) suggests that an election is in progress.

        A LOG cue (a log line after a silence) always counts. A MESSAGE cue (a network message after a silence) counts
        only for a node that has never had a LOG cue.
        """
        if cue.node is None:
            return
        if cue.kind is CueKind.LOG:
            self._logging_nodes.add(cue.node)
            self._poll_now[cue.node].set()
        elif cue.kind is CueKind.MESSAGE and cue.node not in self._logging_nodes:
            self._message_cue_ns[cue.node] = self._now_ns()
            self._poll_now[cue.node].set()

    async def run(self) -> None:
        """Poll until cancelled.

        Each node is polled separately, so that an unresponsive one does not slow the others.
        """
        interval_s = EXACT_INTERVAL_S if self._cluster.has_engine or self.is_costly else INTERVAL_S
        if self.is_costly and len(self._cluster.nodes) == 1:
            interval_s = SINGLE_NODE_INTERVAL_S
        with self._cluster.cues.listening(self._on_cue):
            await asyncio.gather(*(self._follow(node, interval_s) for node in self._cluster.nodes))

    async def _follow(self, node: int, interval_s: float) -> None:
        while True:
            began_ns = self._now_ns()
            statuses = await self.ask(node)
            pause_s = INTERVAL_S if began_ns < self._poll_often_until_ns.get(node, 0) else interval_s
            if self._cluster.has_engine and self._cluster.node_state(node).state != "running":
                stopped_s = (began_ns - self._stopped_since_ns.setdefault(node, began_ns)) / 1e9
                await self._pause(node, min(max(INTERVAL_S, stopped_s * STOPPED_SHARE), STOPPED_INTERVAL_S_MAX))
                continue
            self._stopped_since_ns.pop(node, None)
            if node in self._message_cue_ns and any(status.leader is None for status in statuses):
                # The node may be about to win an election. The pauses begin short, and double.
                pause_s = min(pause_s, (self._now_ns() - self._message_cue_ns[node]) / 1e9)
            # On an overloaded host, slow responses make the polls rarer, which leaves more time for the clients.
            await self._pause(node, max(pause_s, min(2 * (self._now_ns() - began_ns) / 1e9, ANSWER_TIMEOUT_S)))

    async def _pause(self, node: int, seconds: float) -> None:
        """Wait for `seconds`, or until `_on_cue` asks for a poll of the node, but at least for CUED_INTERVAL_S."""
        loop = asyncio.get_running_loop()
        earliest = loop.time() + CUED_INTERVAL_S
        poll_now = self._poll_now[node]
        if not self._cluster.has_engine:  # The seeds of the simulator depend on this order of timers.
            await asyncio.sleep(CUED_INTERVAL_S)
            seconds = max(0, seconds - CUED_INTERVAL_S)
        timer = loop.call_later(seconds, poll_now.set)
        try:
            await poll_now.wait()
        finally:
            timer.cancel()
        if self._cluster.has_engine and loop.time() < earliest:
            await asyncio.sleep(earliest - loop.time())
        poll_now.clear()

    async def ask(self, node: int, *, last: bool = False) -> Sequence[NodeStatus]:
        """Poll one node once, and record and return its statuses.

        `last` marks the final poll of a run, which also requests a digest of the node's state.
        """
        answer_s = LAST_ANSWER_S if last else ANSWER_TIMEOUT_S
        async with self._asking[node]:
            statuses = await self._cluster.status(node, digest=last, timeout=answer_s)
            if any(status.error is None for status in statuses):
                self._answered_ns[node] = self._now_ns()
            if not self.is_recording:
                return statuses
            for status in statuses:
                self._note(status)
        return statuses

    def silent_since(self, time_ns: int) -> list[int]:
        """Return the running nodes that had given a status before this time, and none after it."""
        return [node for node in self._cluster.running_members() if self._answered_ns.get(node, time_ns) < time_ns]

    def leaders(self) -> dict[str, int]:
        """Return the leader of each group, according to the latest responses."""
        return {status.group: status.node for status, _ in self._last.values() if status.role == "leader"}

    def _note(self, status: NodeStatus) -> None:
        now_ns = self._now_ns()
        replica = status.node, status.group
        last, last_ns = self._last.get(replica, (None, 0))
        # The first repetition of a digest is kept, because it shows that the replica was at rest.
        is_news = status != last or (status.digest is not None and last != self._previous.get(replica))
        if not is_news and now_ns - last_ns < UNCHANGED_MAX_NS:
            return
        self._previous[replica] = last
        self._last[replica] = status, now_ns
        sample = StatusSample(time_ns=now_ns, **{name: getattr(status, name) for name in FIELDS})
        self.progress.add(sample)
        if self._keep:
            self.samples.append(sample)
        self._sink(sample)
