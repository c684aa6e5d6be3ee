"""Triggers, which start or end a planned fault at an event: a log line, an election, a system call, a site or writes.

Invariant: only events after the trigger was armed count. A matching system call is held until the trigger is disarmed,
so a fault that begins meanwhile precedes the call. Log lines and leader changes are polled, so they are seen late.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, Literal, Self, TypeAlias

import msgspec

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.cluster.log_tail import LogTail
from seatrial.harness.cluster.machine_faults import SITE_KINDS, FileCall, HeldThread
from seatrial.harness.cluster.snapshots import SnapshotWatch
from seatrial.harness.cluster.status import of_group
from seatrial.harness.faults.base import CENTURY_MS
from seatrial.harness.faults.targets import Target
from seatrial.inputs.structs import parse_struct
from seatrial.text.wording import node_names, plural

LOG_POLL_S = 0.005
CALL_POLL_S = 0.02  # A matching syscall stays blocked, so the polling interval does not make the trigger less exact.
LEADER_POLL_S = 0.05
STALL_FAILOVERS = 3
STALL_S_MIN = 3.0  # longer than a client waits for the node that is away
SNAPSHOT_POLL_S = 0.5
SNAPSHOT_STALL_S = 15.0  # The node that is away may have been the leader.
SNAPSHOT_SEEN = "snapshot"  # the key in a fault's evidence
SHOWN_CHARACTERS = 200
SITE = re.compile(rf"({'|'.join(SITE_KINDS)})(:[0-9a-f]{{8}})?")

_Microseconds = Annotated[int, msgspec.Meta(ge=0, le=CENTURY_MS * 1000)]


class SnapshotWait(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The limits of a wait for a snapshot: a number of acknowledged writes, and a further time after them."""

    writes_max: Annotated[int, msgspec.Meta(ge=1)]
    wait_us: _Microseconds = 0


class Trigger(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An event to wait for. Exactly one of `log`, `syscall`, `site`, `leader_change` and `writes` is set.

    Attributes:
        log: A regular expression that is searched for in each line of a node's output.
        syscall: The kind of file operation.
        site: The kind of call at which one thread is held while the others run on: file, send, receive, log or clock.
            With "code", it is held at a basic block instead.
            Rarely reached calls are preferred. "KIND:ID", as in a fault's evidence, selects one call.
        hold_us: The time for which that thread stays held after the fault has begun.
        leader_change: Whether the event is the election of a leader.
        writes: The number of acknowledged writes to wait for. The wait ends if none succeeds for three failover times.
        patient: Whether the wait for `writes` continues however long none succeeds.
        after_us: The time before `writes` are counted.
        elsewhere: Whether the `writes` that the fault's own targets acknowledge are ignored. In `when`, those of the
            previous fault are meant.
        snapshot: After `writes`, wait until a log line or a file shows a snapshot, within `writes_max` and `wait_us`.
        files: A glob pattern, relative to the data directory. It selects the files of the system call, or the log files
            to read instead of the node's output.
        nth: The number of the matching event, from 1. Log lines and system calls are counted for each node.
        on: The nodes to watch. The default is the nodes that the fault names, or else all nodes.
        delay_us: The time between the event and the start or end of the fault.
        within_us: The time to wait for the event that starts a fault.
        otherwise: Whether the fault is skipped or injected anyway when that time has passed.
    """

    log: str = ""
    syscall: FileCall | None = None
    leader_change: bool = False
    files: str = ""
    nth: Annotated[int, msgspec.Meta(ge=1)] = 1
    on: Target | tuple[int, ...] | None = None
    delay_us: _Microseconds = 0
    within_us: _Microseconds = 30_000_000
    otherwise: Literal["skip", "inject"] = "skip"
    site: str = ""
    hold_us: _Microseconds = 0
    writes: Annotated[int, msgspec.Meta(ge=0)] = 0
    patient: bool = False
    after_us: _Microseconds = 0
    elsewhere: bool = False
    snapshot: SnapshotWait | None = None

    def __post_init__(self) -> None:
        if sum(map(bool, (self.log, self.syscall, self.site, self.leader_change, self.writes))) != 1:
            keys = "'log', 'syscall', 'site', 'leader_change' and 'writes'"
            raise ValueError(f"a trigger needs exactly one of the keys {keys}")
        if self.writes and (self.files, self.on, self.nth) != ("", None, 1):
            raise ValueError("the keys 'files', 'on' and 'nth' do not apply to writes")
        for key in ("patient", "after_us", "elsewhere", "snapshot"):
            if getattr(self, key) and not self.writes:
                raise ValueError(f"the key '{key}' requires the key 'writes'")
        if self.site and not SITE.fullmatch(self.site):
            raise ValueError(f"site = {self.site!r}: give one of {', '.join(SITE_KINDS)}, or KIND:ID from a run")
        if self.site and (self.files or self.nth > 1):
            raise ValueError("the keys 'files' and 'nth' do not apply to site")
        if self.hold_us and not self.site:
            raise ValueError("the key 'hold_us' requires the key 'site'")
        if self.leader_change and (self.files or self.on is not None):
            raise ValueError("the keys 'files' and 'on' do not apply to leader_change")
        if self.on in ((), Target.TRIGGER):
            raise ValueError("the key 'on' requires a list of nodes, or a target such as leader, followers or all")
        if self.files.startswith("/") or ".." in self.files.split("/"):
            raise ValueError(f"files must be relative to the node's data directory, not {self.files!r}")
        components = set(self.files.split("/")) - {"**"}
        if self.log and any("**" in component for component in components):
            raise ValueError(f"files = {self.files!r}: ** must be a whole component of the path")
        try:
            re.compile(self.log)
        except re.error as error:
            raise ValueError(f"the value of 'log' is not a valid regular expression ({error}): {self.log!r}") from error

    @classmethod
    def from_data(cls, data: object) -> Self:
        """Create a trigger from its JSON or TOML data in a fault plan. Raises ValueError if the data is invalid."""
        return parse_struct(data, cls)

    def to_data(self) -> dict[str, Any]:
        """Return the trigger as plain data for JSON or TOML. Fields that have their default value are omitted."""
        # msgspec's `omit_defaults` compares by identity, which a value loses on its way from a worker process.
        data: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(self))
        return {name: value for name, value in data.items() if value != _DEFAULTS[name]}

    @property
    def needs(self) -> str:
        """The required capability, as named in `Cluster.unsupported_reason`, or "" if there is none."""
        if self.writes:
            return ""
        if self.syscall or self.site:
            return "calls"
        return "logs" if self.log else "leaders"

    def describe(self) -> str:
        """Return a noun phrase for the event, such as "rename of *.snap"."""
        number = f" number {self.nth}" if self.nth > 1 else ""
        if self.writes:
            return f"acknowledged write number {self.writes}"
        if self.site:
            return f"call of the kind '{self.site}' at which to pause a thread"
        if self.syscall:
            return f"{'file operation' if self.syscall == 'any' else self.syscall}{number} on {self.files or '*'}"
        return f"log line{number} that matches {self.log!r}" if self.log else f"leader change{number}"

    def untested_without(self) -> str:
        """Return what an episode has not tested if this event does not occur, or "" if the event is only a moment."""
        if self.writes and not (self.patient or self.snapshot):
            return "the whole backlog of some faults, because too few writes succeeded while a node was away"
        if self.leader_change:
            return "the failover during some faults, because no other leader was elected in time"
        return f"a fault at a log line that matches {self.log!r}, when no such line came in time" if self.log else ""


_DEFAULTS = {field.name: field.default for field in msgspec.structs.fields(Trigger)}


@dataclass(frozen=True, slots=True)
class Event:
    """An observed event: the node on which it occurred, and a description.

    If a thread is held, `call` describes its call. `site` identifies the call as "KIND:ID", if it is known.
    """

    node: int
    text: str
    call: str | None = None
    site: str | None = None
    snapshot: str = ""  # what has shown one

    @property
    def evidence(self) -> dict[str, str]:
        return {SNAPSHOT_SEEN: self.snapshot} if self.snapshot else {}


Wait: TypeAlias = Callable[[], Awaitable[Event | None]]  # It returns None if it no longer expects the event.
_Poll: TypeAlias = Callable[[], Awaitable[str | None]]


@asynccontextmanager
async def armed(trigger: Trigger, cluster: Cluster, nodes: Sequence[int]) -> AsyncIterator[Wait]:
    """Watch these nodes for the trigger's event during the block, and yield an async function that waits for it.

    Raises ClusterError if the nodes cannot be watched.
    """
    if trigger.snapshot:
        yield partial(_snapshot_taken, cluster, trigger.writes, trigger.snapshot)
        return
    if trigger.writes:
        yield partial(_written, cluster, trigger, ignored=cluster.others(*nodes) if trigger.elsewhere else ())
        return
    if reason := cluster.unsupported_reason(trigger.needs):
        raise CannotRunHere(reason)
    if trigger.leader_change:
        leaders = _Leaders(cluster, trigger.nth)
        await leaders.start()
        yield leaders.wait
        return
    if trigger.site:
        async with cluster.machines.held_thread(nodes, trigger.site, trigger.hold_us) as thread:
            yield partial(_held, thread)
        return
    async with AsyncExitStack() as stack:
        polls: dict[int, _Poll] = {}
        for node in nodes:
            if trigger.syscall:
                held = cluster.machines.held_call(node, trigger.syscall, files=trigger.files or "*", nth=trigger.nth)
                polls[node] = await stack.enter_async_context(held)
            else:
                polls[node] = _Lines(cluster, node, trigger).poll
        yield partial(_held_call if trigger.syscall else _logged, polls)


async def _written(cluster: Cluster, trigger: Trigger, ignored: Sequence[int]) -> Event | None:
    """Wait for the trigger's acknowledged writes. Return None if the writes stall before that."""
    acknowledgements: asyncio.Queue[Cue] = asyncio.Queue()
    stall_s = max(STALL_S_MIN, STALL_FAILOVERS * (cluster.driver.failover_time or 0))

    def on_cue(cue: Cue) -> None:
        if cue.kind is CueKind.COMMIT and cue.node not in ignored:
            acknowledgements.put_nowait(cue)

    if trigger.after_us:
        await asyncio.sleep(trigger.after_us / 1e6)
    with cluster.cues.listening(on_cue), suppress(TimeoutError):
        for _ in range(trigger.writes):
            async with asyncio.timeout(None if trigger.patient else stall_s):
                last = await acknowledgements.get()
        return Event(last.node or cluster.nodes[0], f"{plural(trigger.writes, 'more write')} had been acknowledged")
    return None


async def _snapshot_taken(cluster: Cluster, writes_min: int, limits: SnapshotWait) -> Event | None:
    """Wait for some writes and a snapshot, or until the limits. Return None if the writes stall without a snapshot."""
    now = asyncio.get_running_loop().time
    watches = {node: SnapshotWatch(partial(cluster.log_files, node)) for node in cluster.running()}
    stall_s = max(SNAPSHOT_STALL_S, STALL_FAILOVERS * (cluster.driver.failover_time or 0))
    writes, written_at, sign = 0, now(), ""

    def on_cue(cue: Cue) -> None:
        nonlocal writes, written_at
        if cue.kind is CueKind.COMMIT and writes < limits.writes_max:
            writes, written_at = writes + 1, now()

    with cluster.cues.listening(on_cue):
        while not (sign and writes >= writes_min):
            idle_s = now() - written_at
            if idle_s >= (stall_s if writes < limits.writes_max else limits.wait_us / 1e6):
                break
            await asyncio.sleep(max(SNAPSHOT_POLL_S, idle_s / 20))
            sign = sign or _first_sign(watches)
    if writes < writes_min and not sign:
        return None
    return Event(cluster.nodes[0], f"{plural(writes, 'write')} had been acknowledged", snapshot=sign)


def _first_sign(watches: Mapping[int, SnapshotWatch]) -> str:
    for node, watch in watches.items():
        if sign := watch.sign():
            return f"node {node} {sign}"
    return ""


async def _held(thread: HeldThread) -> Event:
    while (held := thread()) is None:
        await asyncio.sleep(CALL_POLL_S)
    node, site, call = held
    return Event(node, f"a thread of {node_names([node])} was held at: site {site}, {call}", call, site)


async def _held_call(polls: Mapping[int, _Poll]) -> Event:
    node, call = await _first(polls, CALL_POLL_S)
    return Event(node, f"{node_names([node])} was held at: {call}", call)


async def _logged(polls: Mapping[int, _Poll]) -> Event:
    node, line = await _first(polls, LOG_POLL_S)
    return Event(node, f"{node_names([node])} logged: {line}")


async def _first(polls: Mapping[int, _Poll], poll_s: float) -> tuple[int, str]:
    while True:
        for node, poll in polls.items():
            if (text := await poll()) is not None:
                return node, text[:SHOWN_CHARACTERS]
        await asyncio.sleep(poll_s)


class _Lines:
    """Searches the lines that a node appends to its logs."""

    def __init__(self, cluster: Cluster, node: int, trigger: Trigger) -> None:
        self._tail = LogTail(partial(cluster.log_files, node, trigger.files))
        self._pattern = re.compile(trigger.log)
        self._left = trigger.nth

    async def poll(self) -> str | None:
        for line in self._tail.read():
            self._left -= bool(self._pattern.search(line))
            if not self._left:
                return line.strip()
        return None


class _Leaders:
    """A watcher for leader elections.

    An election counts when a majority confirms a different leader, or the same leader in a later term.
    """

    def __init__(self, cluster: Cluster, nth: int) -> None:
        self._cluster = cluster
        self._left = nth
        self._known: dict[str, tuple[int | None, int | None]] = {}  # the leader and term of each group

    async def start(self) -> None:
        """Remember the leader and term that most nodes report now, even if that leader is already down."""
        reports = [one for answers in (await self._cluster.statuses()).values() for one in answers if one.leader]
        for (group, leader, term), _ in Counter((one.group, one.leader, one.term) for one in reports).most_common():
            self._known.setdefault(group, (leader, term))

    async def wait(self) -> Event:
        while True:
            statuses = await self._cluster.statuses()
            for group, leader in self._cluster.leaders_in(statuses).items():
                term = of_group(statuses, group)[leader].term
                last_leader, last_term = self._known.get(group, (None, None))
                has_newer_term = (term or 0) > (last_term or 0)
                if leader != last_leader or has_newer_term:
                    self._left -= 1
                self._known[group] = leader, term
                if not self._left:
                    return Event(leader, f"node {leader} became the leader" + (f" in term {term}" if term else ""))
            await asyncio.sleep(max(LEADER_POLL_S, self._cluster.poll_s))
