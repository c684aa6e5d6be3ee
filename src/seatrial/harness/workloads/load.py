"""Controls the size of a workload's values, and how its request rate changes around faults.

A burst raises the rate for a short time, and a quiet period suspends requests.

Invariant: every choice comes from the run's seed. Requests are suspended during a fault only if it takes effect without
them, and only after a fault of the same kind has taken effect under load.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final, NamedTuple

from seatrial.env import Rng
from seatrial.fault_traits import Trait
from seatrial.harness.workloads.base import Client, Completion, Request
from seatrial.harness.workloads.handovers import Handovers
from seatrial.history import ROUNDS, FaultEvent, Json

BURST_CHANCE: Final = 1 / 3  # The probability of a burst after each injection and each heal.
BURST_FACTOR: Final = 5
BURST_S: Final = (0.3, 1.5)
QUIET_CHANCE: Final = 1 / 3  # The probability of a quiet period during each fault that works when idle.
# The range of delays from the injection to the quiet period, so that the affected node misses some writes first.
QUIET_AFTER_S: Final = (0.3, 2.0)
# The range of times for which the quiet period outlasts the fault, so that the node recovers without new writes.
QUIET_BEYOND_S: Final = (1.5, 4.0)
QUIET_S_MAX: Final = 20.0
REST_S_MAX: Final = 10.0
WAIT_S_MIN: Final = 0.01
BACK_OFF_S: Final = 1.3  # After a longer pause, the clients would count as idle.
TURNS_S: Final = 8.0  # While the load is eased, each client has one turn in this time.
STALL_FAILOVERS: Final = 0.3  # without an election or a commit
STALLED_SHARE: Final = 0.3
# From this load on, a storm's new leaders get a write at once. Some bugs need a leader that has written nothing.
BUSY_LOAD: Final = 0.6
_WRITES: Final = frozenset({"write", "append", "enqueue"})


class Flood(NamedTuple):
    """Writes that spare clients send to one node at once, without waiting long for responses."""

    node: int
    writes: int


class LoadShape:
    """Varies the clients' pace around faults. Without a random stream, the pace is constant.

    A burst provokes races while the system reacts to a fault. A quiet period lets a node recover while nothing is
    written, which exposes damage that the next write would repair or overwrite.

    `last` is the id and the duration in seconds of the plan's last fault. If it is given and that fault allows it, the
    clients fall quiet during that fault and stay so until `resume`. `loaded` holds the ids of the faults during which
    the clients must keep sending. The faults in `backlogged` get a burst throughout, to leave a node far behind.
    """

    warm_up_s = 0.3  # The load runs at least this long between a check and the next episode.

    def __init__(
        self,
        rng: Rng | None = None,
        last: tuple[int, float] | None = None,
        loaded: Collection[int] = (),
        backlogged: Collection[int] = (),
    ) -> None:
        self.is_held = False  # whether the clients are stopped for a check
        # Clients that have been held for this long close their connections, for which the check may be waiting.
        self.disconnect_after_s: float | None = None
        self.must_disconnect = False
        self.stops_at_once = False  # whether the end of the load cuts the clients' pauses short
        self._disconnection: asyncio.TimerHandle | None = None
        self.is_any_node_running: Callable[[], bool] = lambda: True
        self._healed = asyncio.Event()
        self._loaded = set(loaded)
        self._backlogged = backlogged
        self._woken = asyncio.Event()
        self._rng = rng
        self._last = last
        # Key prefixes, each with a node that must get some of their requests, because it has yet to show that it works.
        self.directed: list[tuple[str, int]] = []
        self.is_eased = False  # whether clients that got no response take turns
        self.is_majority_stalled = False  # whether a majority that must serve has accepted no write for a while
        self._burst_until = -math.inf
        self._quiet_from = self._quiet_until = -math.inf
        self._quiet_under: int | None = None  # the id of the fault that began the quiet period
        self._tested: set[str] = set()  # the kinds of fault that have taken effect under load
        self._need_load: set[int] = set()  # the ids of the active faults that rule out a quiet period
        self.storm_loads: Mapping[int, float] = {}  # by the id of each storm: the factor of the request rate in it
        self.handovers = Handovers()
        self._storm: int | None = None
        self.floods: Mapping[int, int] = {}  # by the id of a fault: the writes of the flood that it begins with
        self.on_flood: Callable[[Flood], None] | None = None
        self.failover_s = 1.0
        self._progressed_at = -math.inf  # the time of the last election or commit

    def on_progress(self) -> None:
        self._progressed_at = asyncio.get_running_loop().time()

    def on_commit(self) -> None:
        """React to an acknowledged write."""

    def spare_share(self, now: float) -> float:
        """Return the fraction of the requests that blocked clients fail to send, which spare clients send instead.

        It is 1, unless a storm of faults has stalled the cluster: there has been no election or commit for a while.
        """
        is_in_storm = self._storm is not None
        is_stalled = now - self._progressed_at > STALL_FAILOVERS * self.failover_s
        return STALLED_SHARE if is_in_storm and is_stalled else 1

    def on_fault(self, event: FaultEvent) -> None:
        """Adjust the clients' pace to the injection or healing of a fault.

        A storm (a rapid series of faults) has a steady load, so the events of other faults are ignored during it.
        Rounds have no load at all.
        """
        if event.fault == ROUNDS or event.round is not None:
            return
        if event.type == "heal":
            self._healed.set()
        if event.type == "inject" and event.id in self.floods:
            self._flood(event)
        is_storm_event = event.id in self.storm_loads
        if self._storm is not None and not is_storm_event:
            self.handovers.on_fault(event)
            if event.id not in self._loaded:  # An ending outlasts its storm.
                return
        if is_storm_event:
            self._storm = event.id if event.type == "inject" else None
            self.handovers.is_active = self._storm is not None
            self.handovers.writes_at_election = self.storm_loads[event.id] * max(1, self.failover_s) >= BUSY_LOAD
            self.wake()  # A storm may use fewer clients, so the waiting ones must check again whether they may send.
        self._follow(event)

    def _flood(self, event: FaultEvent) -> None:
        """Flood the fault's first target. A storm has none, and floods the leader."""
        node = event.targets[0] if event.targets else self.handovers.leader
        if self.on_flood and node is not None:
            self.on_flood(Flood(node, self.floods[event.id]))

    def _follow(self, event: FaultEvent) -> None:
        """Start a burst of requests, or start or end a period without requests, if the event calls for that."""
        if event.type == "skip":
            if event.id in self._loaded:  # The clients may be resting for it.
                self.resume()
            return
        now = asyncio.get_running_loop().time()
        if event.type == "heal":
            self._need_load.discard(event.id)
            self._tested.update([event.fault] if event.bit else [])
        elif event.id in self._loaded or not self._allows_silence(event):
            self._need_load.add(event.id)
            self.resume()
        elif self._last is not None and event.id == self._last[0] and not self._need_load:
            self._quiet_from = now + min(self._last[1] / 2, QUIET_AFTER_S[1])
            self._quiet_until, self._quiet_under = math.inf, None
        if self._rng is not None:
            self._vary(event, now, self._rng.child(f"{event.type} {event.id}"))

    def _allows_silence(self, event: FaultEvent) -> bool:
        return event.has(Trait.WORKS_WHEN_IDLE) and event.fault in self._tested

    def _vary(self, event: FaultEvent, now: float, rng: Rng) -> None:
        if event.type == "heal" and event.id == self._quiet_under:
            self._quiet_until = min(self._quiet_until, now + rng.uniform(*QUIET_BEYOND_S))
            self.wake()
        elif event.type == "inject" and not self._need_load and now > self._quiet_until and rng.chance(QUIET_CHANCE):
            self._quiet_from = now + rng.uniform(*QUIET_AFTER_S)
            self._quiet_until, self._quiet_under = self._quiet_from + QUIET_S_MAX, event.id
        if event.id in self._backlogged:
            self._burst_until = math.inf if event.type == "inject" else now
        elif rng.chance(BURST_CHANCE):
            self._burst_until = now + rng.uniform(*BURST_S)

    @property
    def ends_quietly(self) -> bool:
        """Whether the clients have been told to stay quiet until `resume`."""
        return self._quiet_until == math.inf

    def begin_episode(self, *, is_triggered: bool, is_loaded: bool = False) -> None:
        """React to an episode that is about to start, at once or at a trigger's event. It may require load."""

    def keep_sending_during(self, number: int) -> None:
        """Keep the clients sending during the fault with this id, which has not begun yet."""
        self._loaded.add(number)

    def end_faults(self) -> None:
        """React to the end of the plan."""

    def burst_for(self, seconds: float) -> None:
        self._burst_until = asyncio.get_running_loop().time() + seconds

    def send_burst(self) -> None:
        """Send a few requests in quick succession."""
        self.burst_for(BURST_S[0])

    def send_backlog(self, writes: int) -> None:
        """Send rapidly until this many writes are acknowledged, and then rest. Only bursts can do that."""

    def rest_until_fault(self) -> None:
        """Begin a short quiet period. The injection of a `loaded` fault ends it."""
        self._quiet_from = asyncio.get_running_loop().time()
        self._quiet_until = self._quiet_from + REST_S_MAX

    def hold(self) -> None:
        """Keep the clients from starting requests until `resume`."""
        self.is_held = True
        if self.disconnect_after_s is not None and self._disconnection is None:
            self._disconnection = asyncio.get_running_loop().call_later(self.disconnect_after_s, self._disconnect)

    def _disconnect(self) -> None:
        self.must_disconnect = True
        self.wake()

    def resume(self) -> None:
        """End the quiet period, if there is one."""
        self.is_held = self.must_disconnect = False
        if self._disconnection is not None:
            self._disconnection.cancel()
            self._disconnection = None
        self._quiet_until = -math.inf
        self.wake()

    def ease(self) -> None:
        """Let the clients that got no response take turns, because the harness is waiting for a recovery."""
        if not self.is_eased:
            self.is_eased = True
            self.wake()

    def wake(self) -> None:
        """Make the waiting clients check again whether they may send."""
        self._woken.set()
        self._woken = asyncio.Event()

    async def wait_while_quiet(self) -> None:
        """Wait until `wake` is called, or the quiet period reaches its planned end."""
        left_s = self._quiet_until - asyncio.get_running_loop().time()
        if self.is_held or self._storm is not None or math.isinf(left_s):
            left_s = QUIET_S_MAX
        with suppress(TimeoutError):
            async with asyncio.timeout(max(left_s, WAIT_S_MIN)):
                await self._woken.wait()

    async def back_off(self) -> None:
        """If no node runs, wait for a while or until a fault is healed."""
        if self.is_any_node_running():
            return
        self._healed.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(BACK_OFF_S):
                await self._healed.wait()

    def direct(self, request: Request, client: int) -> Request:
        """Return the request of the client with this index, addressed to one of the `directed` nodes if it is due."""
        nodes = [node for prefix, node in self.directed if (request.key or "").startswith(prefix)]
        return replace(request, node=nodes[client]) if client < len(nodes) and request.node is None else request

    def must_wait(self, client: int, clients: int, now: float) -> bool:
        """Return whether a client whose last request got no response must wait for its turn.

        A system keeps working on requests that have timed out. If all clients send again at once, its backlog can grow
        without end, and it never recovers.
        """
        return self.is_eased and client >= len(self.directed) and int(now * clients / TURNS_S) % clients != client

    def sits_out(self, client: int, clients: int) -> bool:
        """Return whether the client with this index must send nothing, because the active storm reduces the load."""
        if self._storm is None:
            return False
        load_factor = self.storm_loads[self._storm]  # For example, at 0.5 only the first half of the clients send.
        return client >= clients * load_factor

    def is_quiet(self, now: float) -> bool:
        return self.is_held or self._quiet_from <= now < self._quiet_until

    def interval(self, usual_s: float, now: float) -> float:
        """Return the seconds between two requests of one client at time `now`: `usual_s`, or less during a burst."""
        if self._storm is not None:
            return usual_s / max(1, self.storm_loads[self._storm])
        return usual_s / BURST_FACTOR if now < self._burst_until else usual_s


class PaddedNumber(int):
    """An integer whose text is padded with spaces to `size` bytes.

    It still compares as a number and `int` ignores the padding, so a client that stores `str(value)` needs no change.
    """

    size: int
    is_right_aligned = False

    def __repr__(self) -> str:
        digits = int.__repr__(self)
        return digits.rjust(self.size) if self.is_right_aligned else digits.ljust(self.size)


class PaddingClient:
    """A client wrapper that pads each written number to `size` bytes, by passing it on as a `PaddedNumber`.

    The history still records plain numbers.
    """

    def __init__(self, client: Client, size: int, *, aligns_right: bool = False) -> None:
        self._client = client
        self._size = size
        self._aligns_right = aligns_right
        self.reconnect, self.close = client.reconnect, client.close

    async def perform(self, request: Request) -> Completion:
        if request.f == "cas":
            padded: Json = [self._pad(number) for number in request.value]
        elif request.f in _WRITES:
            padded = self._pad(request.value)
        else:
            return await self._client.perform(request)
        completion = await self._client.perform(replace(request, value=padded))
        return replace(completion, value=_plain(completion.value))

    def _pad(self, number: Json) -> Json:
        if not isinstance(number, int):
            return number
        padded = PaddedNumber(number)
        padded.size, padded.is_right_aligned = self._size, self._aligns_right
        return padded


def _plain(value: Json) -> Json:
    if isinstance(value, list):
        return [_plain(part) for part in value]
    return int(value) if isinstance(value, PaddedNumber) else value
