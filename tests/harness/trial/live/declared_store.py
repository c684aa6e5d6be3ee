"""A generated store with the habits and the damage that only a declaration can tell apart.

The store knows in which fields it has served damage, so a test can tell whether its declared exceptions cover that.
"""

import random
import tomllib
from dataclasses import replace
from functools import cache, partial

from tests.harness.trial.live import generated_store as base
from tests.harness.trial.live.generated_store import TRUTH, Case, Store, method_of, now, record_of

from seatrial.api import Client, Failed
from seatrial.checkers.answers.experiments import SWEEP_S
from seatrial.checkers.answers.proposals import all_lines
from seatrial.checkers.operations import Operations
from seatrial.harness.operations.arguments import Arguments
from seatrial.harness.operations.declaration import Operation, operations_of
from seatrial.harness.trial.judge.checking import Checks, judge

HABITS = (
    *base.HABITS,
    "refresh",  # A new item shows after a second.
    "late-index",
    "late-list",
    "sheds",  # One request in five is refused.
    "float-total",
    "compacts",  # at each start, and every five seconds
    "hits",
    "writes-since-start",
    "hash-order",  # Each process has its own.
    "optional-ttl",
    "random-ids",
    "pages",
)
OF_ALL_NODES = (*base.OF_ALL_NODES, "empties", "reorders", "list-lost", "loses-colour", "expires-in-replay")
DAMAGES = (*OF_ALL_NODES, *base.OF_ONE_NODE, *base.WITHOUT_A_FAULT)
PAGE = 5
OBJECTS = 3  # A larger cohort also has a long sequence, which costs more than all others.
# These habits leave many objects in doubt, or end them early, so that damage to one of three objects proves nothing.
OBJECTS_WITH = dict.fromkeys(("sheds", "lost-responses", "declared-expiry", "undeclared-expiry"), 7)


def drawn(number):
    """Return a case. Consecutive numbers pair each habit with each damage, and later ones add further habits."""
    rounds, pair = divmod(number, len(HABITS) * len(DAMAGES))
    habit, damage = HABITS[pair // len(DAMAGES)], DAMAGES[pair % len(DAMAGES)]
    others = random.Random(f"{rounds} {habit}").sample(HABITS, min(rounds, 2))
    habits = tuple(sorted({habit, *others}))
    nodes = 1 if damage in OF_ALL_NODES and not {"leader-only", "lagging", "node-names"} & {*habits} else 2
    objects = max(OBJECTS_WITH.get(one, OBJECTS) for one in habits)
    return Case(damage, habits, nodes=nodes, episode=number % 2, seed=number, objects=objects)


class DeclaredStore(Store):
    """`lines` are those that `doctor` prints. `served` has the fields in which the store has served damage."""

    def __init__(self, case, lines=()):
        super().__init__(case)
        self.lines, self.served, self._writes = lines, set(), {}

    def _damage(self, shelves, damage):
        super()._damage(shelves, damage)
        for key, shelf in list(shelves.items()):
            if damage == "empties":
                shelf["items"].clear()
            elif damage == "reorders":
                shelf["items"].reverse()
            elif damage == "list-lost":
                shelf["is_unlisted"] = True
            elif damage == "loses-colour":
                shelf.pop("colour", None)
            elif damage == "expires-in-replay" and "was_lent" in shelf:
                del shelves[key]

    def restart(self, episode):
        super().restart(episode)
        self._writes.clear()

    async def change(self, name, client, key, value):
        self._shed()
        await super().change(name, client, key, value)
        self._writes[key] = self._writes.get(key, 0) + 1

    def _shed(self):
        if "sheds" in self.habits and self._rng.random() < 0.2:
            raise Failed("too many requests")

    def _apply(self, node, name, key, value, receiver):
        was_missing = self._shelf(node, key) is None
        for other in self.replicas[node].values() if name == "trim" else ():  # It keeps the oldest items in any order.
            other["items"] = [item for item in other["items"] if item["slot"] < 2]
        super()._apply(node, name, key, value, receiver)
        if (shelf := self._shelf(node, key)) is None:
            return
        shelf["changed_at"] = now()
        if name == "create" and was_missing:
            shelf["created_at"] = now()
            if isinstance(value, dict) and "ttl" in value:
                shelf["until"] = now() + value["ttl"]
        elif name == "add":
            shelf["items"][-1].setdefault("at", now())
        elif name == "paint":
            shelf["colour"] = value
        elif name == "lend-and-keep":  # The deadline is cancelled at once.
            shelf["was_lent"] = True

    def _shown(self, shelf):
        """Return the fields of a shelf that a read shows by now."""
        if shelf is None:
            return None
        is_late = "refresh" in self.habits
        items = [item for item in shelf["items"] if not (is_late and now() < item.get("at", -1) + 1)]
        shown = {name: shelf.get(name, 0) for name in ("id", "next", "colour")}
        items = [{"slot": item["slot"], "weight": item["weight"]} for item in items]
        return shown | {"items": items[: PAGE if "pages" in self.habits else None]}

    def _note_damage(self, node, key):
        shelf = self._shelf(node, key)
        actual, expected = self._shown(shelf), self._shown(self._shelf(TRUTH, key))
        if (actual is None) != (expected is None) or (shelf and shelf.get("is_corrupt")):
            self.served.add("existence")
        for name in actual if actual and expected else ():
            if actual[name] != expected[name]:
                is_order = name == "items" and sorted(map(str, actual[name])) == sorted(map(str, expected[name]))
                self.served.add("order" if is_order else name)

    async def describe(self, client, key):
        self._shed()
        return await super().describe(client, key)

    def _answer(self, node, key, shelf):
        answer, salt = {"http_status": 200, **self._shown(shelf)}, self._restarts
        items, age_s = answer["items"], now() - shelf["changed_at"]
        if "hash-order" in self.habits:
            items.sort(key=lambda item: random.Random(f"{salt} {item['slot']}").random())
        if "random-ids" in self.habits:
            answer["uuid"] = f"{random.Random(shelf['created_at']).getrandbits(64):x}"
        if "hits" in self.habits:
            shelf["hits"] = answer["hits"] = shelf.get("hits", 0) + 1
        compacted_at = max(self._restarted_at, now() - (now() - max(0, self._restarted_at)) % 5)
        extras = {
            "late-index": "ready" if age_s > 1 else "building",
            "float-total": 0.1 + 0.2 + 0.3 if salt else 0.3 + 0.2 + 0.1,
            "compacts": int(shelf["changed_at"] > compacted_at),
            "writes-since-start": self._writes.get(key, 0),
        }
        return answer | {name: value for name, value in extras.items() if name in self.habits}

    async def shelves(self, client, key):
        self._shed()
        self._require_service(client.node.id)
        if self._lags(client.node.id):
            return {"shelves": []}
        listed = self._listed(client.node.id)
        if listed != self._listed(TRUTH):
            self.served.add("shelves")
        return {"shelves": listed}

    def _listed(self, node):
        newest = now() - ("late-list" in self.habits)
        shelves = {key: self._shelf(node, key) for key in self.replicas[node]}
        return sorted(
            key for key, one in shelves.items() if one and one["created_at"] <= newest and "is_unlisted" not in one
        )

    def client_class(self):
        operations = {one.name: replace(one, ignore=()) for one in operations_of(super().client_class())}
        del operations["label"], operations["ping"]
        if "optional-ttl" in self.habits:
            operations["create"] = replace(
                operations["create"], arguments=Arguments({"ttl": "optional 1..60"}), expires=True
            )
        added = {"paint": {}}
        if self.case.damage == "expires-in-replay":
            added["lend-and-keep"] = {"expires": True}
        for name, how in added.items():
            operations[name] = Operation(name=name, send=method_of(partial(self.change, name)), **how)
        operations["shelves"] = Operation(name="shelves", send=method_of(self.shelves), reads=True, has_key=False)
        for line in self.lines:
            ((name, settings),) = tomllib.loads(line.replace("] ", "]\n", 1))["operations"].items()
            operations[name] = replace(operations[name], **settings)
        return type("Shelves", (Client,), {f"operation {name}": one for name, one in operations.items()})

    def damage_outside_lines(self):
        excused = {"order"} if any("describe] unordered" in line for line in self.lines) else set()
        ignored = " ".join(line for line in self.lines if " ignore = " in line)
        return {name for name in self.served - excused if f'"{name}"' not in ignored}


@cache
def lines_for(habits, nodes):
    """Return the lines that `doctor` prints for the sound store with these habits."""
    case = Case(habits=habits, nodes=nodes, objects=4 * OBJECTS, watch_s=SWEEP_S)
    record = record_of(DeclaredStore(case))
    return tuple(map(str, all_lines(Operations(record.observed.claims.operations).comparison)))


def result_of(case, lines=()):
    store = DeclaredStore(case, lines)
    return judge(record_of(store), Checks()), store
