"""A replicated store of shelves in memory, with harmless habits and at most one kind of damage.

It keeps an undamaged copy of its data, and so knows whether it has ever served anything else.
"""

import asyncio
import json
import random
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import count

import msgspec

from seatrial.api import Client, Driver, Evidence, Failed, Node
from seatrial.checkers.problems import Signature
from seatrial.env import RealClock, Rng
from seatrial.harness.cluster.standings import Standings
from seatrial.harness.cluster.status import UP, NodeStatus
from seatrial.harness.operations.declaration import Operation
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.run_record import Observations, RunRecord
from seatrial.harness.trial.live.checks import LiveChecks, When
from seatrial.harness.trial.live.collected import Collected
from seatrial.harness.trial.live.context import RunContext
from seatrial.harness.trial.live.status_poller import StatusPoll
from seatrial.harness.workloads.lean_http import LeanHttp
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import FaultEvent
from seatrial.sim import simulate

HABITS = (
    "timestamps",
    "coarse-clock",
    "uptime",
    "node-names",
    "local-times",  # Each node notes when it applied a change. The store ignores that field.
    "leader-flags",
    "shuffled",
    "declared-expiry",
    "undeclared-expiry",
    "compaction",  # a change without a key, which alters nothing
    "trimming",  # one that alters every shelf
    "slow-answers",
    "slow-export",
    "lost-responses",
    "lagging",
    "loading",
    "leader-only",
    "counter",
    "resets",
    "null-if-missing",
)
OF_ALL_NODES = ("garbles", "forgets", "unreadable", "mixes-up", "loses-item", "resets-counter", "export-hangs")
OF_ONE_NODE = ("one-garbles", "one-forgets", "one-unreadable", "one-mixes-up", "one-loses-item")
WITHOUT_A_FAULT = ("keeps-dropped", "local-add", "random-id")
ACCEPTED = {
    "shouts": Signature("answer-changed", "label: label"),
    "one-shouts": Signature("different-answers", "label: label"),
    "renames": Signature("answer-changed", "describe: title"),
    "ping-hangs": Signature("request-hangs", "ping"),
}
TIMEOUT_S = 8
LEASE_S = 3
EPISODES = 2
TRUTH = 0  # the number of the undamaged replica


@dataclass(frozen=True)
class Case:
    """A store and its run.

    Attributes:
        episode: The episode whose restart does the damage. The accepted problem begins with the first.
        deadline: An episode, or EPISODES for the end, and the seconds after which its checks are cancelled.
        watch_s: For how long `doctor` watches the first objects, if this is its experiment.
    """

    damage: str = ""
    habits: tuple[str, ...] = ()
    accepted: str = ""
    nodes: int = 3
    episode: int = 0
    deadline: tuple[int, float] | None = None
    seed: int = 1
    objects: int | None = None
    watch_s: float = 0
    skips_late_data: bool = False

    @classmethod
    def drawn(cls, seed):
        rng = random.Random(seed)
        nodes = rng.choice((1, 2, 3, 3))
        habits = tuple(rng.sample(HABITS, rng.choice((0, 1, 2, 3, 6))))
        can_differ = nodes > 1 and "leader-only" not in habits
        damages = [*OF_ALL_NODES, *OF_ONE_NODE, *WITHOUT_A_FAULT] if can_differ else OF_ALL_NODES
        problems = [name for name in ACCEPTED if can_differ or name != "one-shouts"]
        case = cls(
            damage=rng.choice(damages) if rng.random() < 0.6 else "",
            habits=habits,
            accepted=rng.choice(problems) if rng.random() < 0.4 else "",
            nodes=nodes,
            objects=rng.choice([None, 8]),
            episode=rng.randrange(EPISODES),
            deadline=(rng.randrange(EPISODES + 1), 10 ** rng.uniform(-3, 1.6)) if rng.random() < 0.5 else None,
            seed=seed,
        )
        return case if rng.random() < 0.5 else replace(case, objects=None)


def now():
    return asyncio.get_running_loop().time()


class Store(Standings):
    fault, traits = "kill", None  # of each episode
    load = 0  # the requests that an ordinary client sends before each episode

    def __init__(self, case):
        self.case, self.habits = case, case.habits
        self.has_engine = True  # Its time is virtual, too.
        self.driver = type("Shelves", (Driver,), {"survives_on_all_nodes": ("kill",)})()
        self.nodes = tuple(range(1, case.nodes + 1))
        self.replicas = {node: {} for node in range(case.nodes + 1)}
        self.has_served_damage = False
        self._rng = random.Random(case.seed)
        self._numbers = count()
        self._restarts = 0
        self._restarted_at = -1e9
        self._slow_reads = 0
        self._shouted = set()

    # -- the cluster

    def running(self):
        return self.nodes

    def overdue_nodes(self):
        return {}

    async def status(self, node, *, digest, timeout):
        return (NodeStatus(node=node, group="shelves", role=UP),)

    async def wait_for_consensus(self, timeout):
        """Return at once, because the nodes report no leader."""

    # -- faults

    def restart(self, episode):
        self._restarted_at, self._slow_reads = now(), 4
        self._shouted |= set(self.replicas[TRUTH])
        if episode == self.case.episode:
            damage = self.case.damage
            for node in [self.case.nodes] if damage in OF_ONE_NODE else self.nodes:
                self._damage(self.replicas[node], damage.removeprefix("one-"))
        self._restarts += 1

    def _damage(self, shelves, damage):
        if damage == "forgets":
            shelves.clear()
        for shelf in shelves.values():
            items = shelf["items"]
            if damage == "unreadable":
                shelf["is_corrupt"] = True
            elif damage == "garbles":
                shelf["is_garbled"] = True
            elif damage == "mixes-up":
                items[0]["weight"], items[1]["weight"] = items[1]["weight"], items[0]["weight"]
            elif damage == "loses-item":
                del items[0]
            elif damage == "resets-counter":
                shelf["next"] = 0

    # -- requests

    async def change(self, name, client, key, value):
        await asyncio.sleep(0.001)
        self._require_service(client.node.id)
        if name in ("export", "ping"):
            return await self._wait_for(name)
        if name in ("add", "drop", "lease") and self._shelf(client.node.id, key) is None:
            raise Failed("no such shelf")
        for node in self.replicas:
            self._apply(node, name, key, value, client.node.id)
        is_lost = "lost-responses" in self.habits and self._rng.random() < 0.05
        await asyncio.sleep(0.001)
        if is_lost:
            raise ConnectionResetError
        return None

    async def _wait_for(self, name):
        if self.case.damage == f"{name}-hangs" and self._restarts > self.case.episode:
            self.has_served_damage = True
            await asyncio.Future()
        if self.case.accepted == f"{name}-hangs":
            await asyncio.Future()
        if f"slow-{name}" in self.habits:
            await asyncio.sleep(3)

    def _apply(self, node, name, key, value, receiver):
        damage = "" if node == TRUTH else self.case.damage
        shelves, shelf = self.replicas[node], self._shelf(node, key)
        if name == "trim":
            for other in shelves.values():
                del other["items"][2:]
        elif name == "create" and shelf is None:
            shelves[key] = {
                "id": self._rng.random() if damage == "random-id" else key,
                "items": [{"slot": 0, "weight": 10}, {"slot": 1, "weight": 20}],
                "next": 2,
                "applied": next(self._numbers),
            }
        elif shelf is None:
            return
        elif name == "add" and (damage != "local-add" or node == receiver):
            shelf["items"].append({"slot": shelf["next"], "weight": value})
            shelf["next"] += 1
        elif name == "drop" and (damage, node) != ("keeps-dropped", self.case.nodes):
            del shelves[key]
        elif name == "lease":
            shelf["until"] = now() + LEASE_S

    def _shelf(self, node, key):
        shelf = self.replicas[node].get(key)
        return shelf if shelf and now() < shelf.get("until", 1e18) else None

    def _require_service(self, node):
        if "leader-only" in self.habits and node != 1 + self._restarts % self.case.nodes:
            raise Failed("not the leader")
        if "loading" in self.habits and now() < self._restarted_at + node:
            raise Failed("still loading")

    async def label(self, client, key):
        self._require_service(client.node.id)
        accepted = self.case.accepted
        shouts = accepted == "shouts" or (accepted, client.node.id) == ("one-shouts", 1)
        return {"label": key.upper() if shouts and key in self._shouted else key}

    async def describe(self, client, key):
        node = client.node.id
        self._slow_reads -= 1
        await asyncio.sleep(3 if "slow-answers" in self.habits and self._slow_reads >= 0 else 0.001)
        self._require_service(node)
        shelf = self._shelf(node, key)
        if shelf and shelf.get("is_garbled"):
            shelf["items"][0]["weight"] = self._rng.random()
        if self._lags(node):
            shelf = None
        else:
            self._note_damage(node, key)
        if shelf is None:
            return None if "null-if-missing" in self.habits else {"http_status": 404, "error": f"no shelf {key}"}
        if shelf.get("is_corrupt"):
            raise RuntimeError("checksum mismatch")
        return self._with_habits(self._answer(node, key, shelf), node, shelf)

    def _lags(self, node):
        may_lag = "lagging" in self.habits and "leader-only" not in self.habits
        return may_lag and node == 2 and now() < self._restarted_at + 4

    def _note_damage(self, node, key):
        self.has_served_damage |= _content(self._shelf(node, key)) != _content(self._shelf(TRUTH, key))

    def _answer(self, node, key, shelf):
        title = "SHELF" if self.case.accepted == "renames" and key in self._shouted else "shelf"
        return {"http_status": 200, "title": title, **_content(shelf), "items": [dict(item) for item in shelf["items"]]}

    def _with_habits(self, answer, node, shelf):
        if "shuffled" in self.habits:
            self._rng.shuffle(answer["items"])
        for item in answer["items"] if "timestamps" in self.habits else ():
            item["read_at"] = next(self._numbers)
        extras = {
            "coarse-clock": int(now()),
            "uptime": int(now() - max(0, self._restarted_at + node)),
            "node-names": f"http://node-{node}/",
            "leader-flags": [{"id": one, "leads": one == 1 + self._restarts % len(self.nodes)} for one in self.nodes],
            "local-times": shelf["applied"],
        }
        return answer | {name: value for name, value in extras.items() if name in self.habits}

    def client_class(self):
        habits = self.habits
        ignore = ["local-times"] if "local-times" in habits else []
        changes = {"create": {}, "add": {}, "drop": {"resets": "resets" in habits or "counter" in habits}}
        changes |= {"export": {}, "ping": {}}
        if "declared-expiry" in habits or "undeclared-expiry" in habits:
            changes["lease"] = {"expires": "declared-expiry" in habits}
        changes |= {"compact": {"has_key": False}} if "compaction" in habits else {}
        changes |= {"trim": {"has_key": False}} if "trimming" in habits else {}
        grows = ["next"] if "counter" in habits else []
        operations = [
            *(Operation(name=name, send=method_of(partial(self.change, name)), **how) for name, how in changes.items()),
            Operation(name="label", send=method_of(self.label), reads=True),
            Operation(name="describe", send=method_of(self.describe), reads=True, ignore=ignore, grows=grows),
        ]
        return type("Shelves", (Client,), {f"operation {one.name}": one for one in operations})


def _content(shelf):
    return shelf and {name: value for name, value in shelf.items() if name not in ("applied", "until", "is_garbled")}


def method_of(function):
    async def send(client, *arguments):
        return await function(client, *arguments)

    return send


async def _send_load(client, requests, length):
    for _ in range(length):
        await client.perform(requests.next(0))
    await client.close()


async def _run(store):
    case = store.case
    nodes = [Node(id=node) for node in range(1, case.nodes + 1)]
    kind = store.client_class()
    workload = OperationsWorkload(kind=kind, open_http=LeanHttp)
    if case.objects:
        workload.use_cohort(case.objects, ())
    workload.requests.skips_late_data = case.skips_late_data
    workload.requests.watch_s = case.watch_s
    await workload.setup(nodes, timeout=5)
    requests = workload.generator(Rng(case.seed))
    collected = Collected(recorder=Recorder(RealClock()))
    poll = StatusPoll(store, lambda sample: None, collected.recorder.now_ns)
    parts = {"cluster": store, "workloads": [workload], "endpoints": nodes, "collected": collected, "poll": poll}
    checks = LiveChecks(RunContext(**parts, rng=Rng(case.seed), timeout=TIMEOUT_S))
    deadlines = dict([case.deadline] if case.deadline else [])
    faults = []

    async def has_run(episode):
        if store.load:
            await _send_load(workload.client(nodes, 0, Rng(case.seed)), requests, store.load)
        await checks.operations.prepare_episode()
        await asyncio.sleep(1)
        fields = {"type": "inject", "id": len(faults) // 2, "fault": store.fault, "description": ""}
        kill = FaultEvent(time_ns=collected.recorder.now_ns(), traits=store.traits, **fields)
        faults.extend([kill, replace(kill, type="heal", bit=True)])
        checks.operations.on_fault(kill)
        store.restart(episode)
        await asyncio.sleep(0.1)
        try:
            await asyncio.wait_for(checks.make(When.EPISODE), deadlines.get(episode))
        except TimeoutError:
            return False
        return True

    for episode in range(EPISODES):
        if not await has_run(episode):
            break
    else:
        for episode in await checks.operations.episodes_to_repeat():
            await has_run(episode)
    with suppress(TimeoutError):
        await asyncio.wait_for(checks.make(When.END), deadlines.get(EPISODES))
    return collected, faults


def record_of(store):
    """Run the live checks on a store in virtual time, and return the record as a run directory would hold it."""
    collected, faults = simulate(lambda _: _run(store), seed=store.case.seed, deadline_s=1e5).value
    observed = Observations(claims=collected.observed, stops=collected.stops, rounds=collected.rounds)
    stored = msgspec.convert(json.loads(json.dumps(msgspec.to_builtins(observed))), Observations)
    return RunRecord(Evidence(history=collected.recorder.history, faults=faults), observed=stored)


def result_of(case):
    """Return the judge's result, and whether the store served damaged data."""
    store = Store(case)
    return judge(record_of(store), Checks()), store.has_served_damage
