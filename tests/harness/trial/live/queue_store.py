"""A generated store of lists that answers some requests with 202, and whose maintenance is sound or destructive.

The store knows whether a read has served damage to something that an earlier read had shown.
"""

import asyncio
import math
import random
from copy import deepcopy
from dataclasses import dataclass
from functools import partial

from tests.harness.trial.live.generated_store import Case, Store, method_of, now, record_of

from seatrial.api import Client, Failed
from seatrial.checkers.operations import QUEUED_CHANGES
from seatrial.harness.operations.arguments import Arguments
from seatrial.harness.operations.declaration import Operation
from seatrial.harness.trial.judge.checking import Checks, judge

DAMAGES = ("forgets", "loses-row", "empties", "doubles-row", "garbles-name", "unlists", "revives")
OPTIONAL_CHANGES = ("pop", "clear", "drop", "rename")
ROWS_KEPT = 2  # by the maintenance "trims"


@dataclass(frozen=True, kw_only=True)
class QueueCase:
    """A store and its run. The request `maintain` is always answered with 202.

    Attributes:
        damage: What a restart does to each list that `maintain` has met since the previous restart. It "replays"
            that work, or does one of `DAMAGES`.
        delay_s: The time after which a change is applied. With 0, it is answered with 200.
        work: What `maintain` visibly does after `work_s`: nothing, "counts" itself, "trims" the rows, or "ages" them
            out, which removes those that are at least `row_age_s` old.
        pace: How `maintain` without a key spends `work_s`, if not as a fixed delay. It waits for the next of the
            "ticks" of that length, or needs that long for each of the "lists" or "rows".
        resets: Whether `maintain` has that mark.
        grace_s: If set, `drop` is answered with 202, and applied after this time.
        ttl_s: If set, a list expires this long after its creation. Only if it `declares_ttl` is `create` marked.
        has_engine: Whether the run knows that its time is virtual, and so waits longer.
        at_restart: Whether a restart "drains", "keeps" or "drops" the queue.
        validates: Whether a change of a list that does not exist yet is refused.
    """

    damage: str = ""
    delay_s: float = 0
    changes: tuple[str, ...] = ()
    has_key: bool = False
    work: str = ""
    work_s: float = 0.7
    pace: str = ""
    row_age_s: float = 0
    resets: bool = False
    grace_s: float = 0
    ttl_s: float = 0
    declares_ttl: bool = True
    settles_within: float = 0
    has_engine: bool = False
    at_restart: str = "drains"
    validates: bool = False
    values: str = "1..1000"
    has_listing: bool = False
    objects: int | None = 6
    seed: int = 1

    @classmethod
    def drawn(cls, seed):
        """Return a case. The odd seeds have damage, which only a request that no read shows can do."""
        rng = random.Random(seed)
        damage = rng.choice(DAMAGES) if seed % 2 else ""
        is_listed = damage == "unlists"  # Only a cohort compares a list of all objects.
        changes = rng.sample(OPTIONAL_CHANGES, rng.randint(0, len(OPTIONAL_CHANGES)))
        delay_s = rng.choice((0, 0, 0.01, 0.7, 4) if damage else (0, 0.01, 0.7, 4, 1000))
        return cls(
            damage=damage,
            delay_s=0 if damage == "doubles-row" else delay_s,  # A pending `add` would explain a further row.
            changes=("drop",) if damage == "revives" else tuple(changes),
            has_key=rng.random() < 0.5,
            work="" if damage else rng.choice(("", "counts", "trims")),
            work_s=rng.choice((0.01, 0.7, 4, 15)),
            at_restart=rng.choice(("drains", "keeps", "drops")),
            validates=rng.random() < 0.3,
            values=rng.choice(("1..2", "1..1000", "text 20..20")),
            has_listing=is_listed or rng.random() < 0.3,
            objects=3 if is_listed else rng.choice((None, 3)),
            seed=seed,
        )

    @classmethod
    def drawn_with_removals(cls, seed):
        """Return a case in which a queued request, or time, may rightly remove data. The odd seeds also have damage."""
        rng = random.Random(seed)
        damage = rng.choice(("forgets", "loses-row", "empties", "garbles-name")) if seed % 2 else ""
        grace_s = rng.choice((0, 30, 60, 300))
        return cls(
            damage=damage,
            changes=("drop",) if grace_s else (),
            grace_s=grace_s,
            has_engine=grace_s > 60,
            has_key=rng.random() < 0.5,
            work="" if damage else rng.choice(("", "ages", "ages")),
            work_s=rng.choice((0.01, 1, 4, 15)),
            row_age_s=rng.choice((0, 1.5, 4)),
            ttl_s=rng.choice((0, 0, 2 * grace_s + 20, grace_s + 100)),  # A twin must live to show its deletion.
            at_restart=rng.choice(("drains", "drains", "keeps")),
            has_listing=rng.random() < 0.3,
            objects=rng.choice((None, 4)),
            seed=seed,
        )

    @classmethod
    def drawn_with_purges(cls, seed):
        """Return a case whose request without a key changes all lists. In the odd seeds, a restart replays it."""
        rng = random.Random(seed)
        pace = rng.choice(("", "ticks", "lists", "rows"))
        is_per_item = pace in ("lists", "rows")
        return cls(
            damage="replays" if seed % 2 else "",
            work="ages" if seed % 2 else rng.choice(("ages", "trims", "counts")),
            pace=pace,
            work_s=round(rng.uniform(0.01, 0.3 if is_per_item else 6), 2),
            row_age_s=rng.choice((1.2, 4, 7)),
            changes=tuple(rng.sample(OPTIONAL_CHANGES, rng.randint(0, 2))),
            at_restart=rng.choice(("drains", "keeps")),
            objects=rng.choice((None, 4, 4)),
            seed=seed,
        )


class QueueStore(Store):
    def __init__(self, settings):
        super().__init__(Case(nodes=1, objects=settings.objects, seed=settings.seed))
        self.has_engine = settings.has_engine
        self.settings, self.lists, self.queue = settings, {}, []
        self.maintained, self._dropped = set(), {}
        self._added_at, self._deadlines = {}, {}  # by list: the times of its rows, and of its expiry
        self._shown = {}  # the last answer about each list since its last change
        self._damaged = set()  # the lists whose last answer was true until a restart damaged them

    def restart(self, episode):
        self._apply_queue(until=now())
        unaltered = deepcopy(self.lists)
        # To run a purge that is still in the queue is no damage.
        is_early_work = self.settings.damage == "replays" and any(name == "maintain" for _, name, *_ in self.queue)
        if self.settings.at_restart == "drains":
            self._apply_queue(until=float("inf"))
        elif self.settings.at_restart == "drops":
            self.queue.clear()
        for key in sorted(self.maintained & self.lists.keys()):
            sound = deepcopy(self.lists[key])
            self._damage_list(key)
            was_shown = self._shown.get(key) == sound == unaltered.get(key)
            if self.lists.get(key) != sound and was_shown and not is_early_work:
                self._damaged.add(key)
        for key in sorted(self.maintained & self._dropped.keys() - self.lists.keys()):
            if self.settings.damage == "revives":
                self.lists[key] = self._dropped[key]
                self._damaged.update([key] if self._shown.get(key, "unread") is None else [])
        self.maintained.clear()

    def _damage_list(self, key):
        damage, one = self.settings.damage, self.lists[key]
        if damage == "forgets":
            del self.lists[key]
        elif damage == "replays":
            self._time = now()
            self._maintain(key)
        elif damage == "loses-row":
            del one["rows"][:1]
        elif damage == "empties":
            one["rows"].clear()
        elif damage == "doubles-row":
            one["rows"] += one["rows"][:1]
        elif damage == "garbles-name":
            one["name"] = "?"
        elif damage == "unlists":
            one["is_listed"] = False

    def _apply_queue(self, until):
        self.queue.sort(key=lambda entry: entry[0])
        while self.queue and self.queue[0][0] <= until:
            due, *change = self.queue.pop(0)
            self._time = min(due, now())
            self._expire(self._time)
            self._apply_change(*change)
        self._expire(now())

    def _expire(self, time):
        for key in [key for key in self.lists if self._deadlines.get(key, math.inf) <= time]:
            del self.lists[key]
            self._damaged.discard(key)

    def _age_out(self, key, rows_max):
        rows, times = self.lists[key]["rows"], self._added_at.get(key, [])
        young = sum(self._time - time < self.settings.row_age_s for time in times)
        del rows[: min(max(0, len(rows) - young), rows_max or len(rows))]

    def _maintain(self, key, rows_max=None):
        one, work = self.lists[key], self.settings.work
        one["runs"] += work == "counts"
        if work == "trims":
            del one["rows"][ROWS_KEPT:]
        elif work == "ages":
            self._age_out(key, rows_max)

    def _paced_steps(self):
        """Return the steps of a `maintain` that is sent now: the time, the list if only one, and the most rows."""
        work_s = self.settings.work_s
        match self.settings.pace:
            case "ticks":
                return [(math.ceil(now() / work_s) * work_s, None, None)]
            case "lists":
                filled = (key for key, one in self.lists.items() if one["rows"])
                return [(now() + count * work_s, key, None) for count, key in enumerate(filled, 1)]
        counts = ((key, count) for key, one in self.lists.items() for count, _ in enumerate(one["rows"], 1))
        return [(now() + count * work_s, key, 1) for key, count in counts]

    def _apply_change(self, name, key, value):
        if name == "maintain":
            for each in [key] if key in self.lists else [] if key else self.lists:
                self._maintain(each, rows_max=value)
            return
        if name == "create" and key not in self.lists:
            self.lists[key] = {"name": "new", "rows": [], "runs": 0, "is_listed": True}
            self._deadlines[key] = now() + (self.settings.ttl_s or math.inf)
        if (one := self.lists.get(key)) is None:
            return
        if name == "add":
            one["rows"].append(value)
            self._added_at.setdefault(key, []).append(now())
        elif name == "pop":
            del one["rows"][-1:]
        elif name == "clear":
            one["rows"].clear()
        elif name == "drop":
            self._dropped[key] = self.lists.pop(key)
        elif name == "rename":
            one["name"] = value

    async def change(self, name, client, key, arguments):
        await asyncio.sleep(0.001)
        self._apply_queue(until=now())
        settings = self.settings
        key = key if name != "maintain" or settings.has_key else None
        if settings.validates and key and name != "create" and key not in self.lists:
            raise Failed("no such list")
        affected = [key] if key else [*self.lists, *self._dropped]
        for one in affected:
            self._shown.pop(one, None)
            self._damaged.discard(one)
        if name == "maintain":
            self.maintained.update(affected)
        shares_queue = key and settings.delay_s  # One list's queued requests are applied in order.
        delay_s = settings.work_s if name == "maintain" and not shares_queue else settings.delay_s
        if name == "drop" and settings.grace_s:
            delay_s = settings.grace_s
        is_paced = name == "maintain" and settings.pace
        steps = self._paced_steps() if is_paced else [(now() + delay_s, key, arguments.get("value"))]
        self.queue += [(due, name, *step) for due, *step in steps]
        self._apply_queue(until=now())
        return {"http_status": 202 if delay_s else 200}

    async def describe(self, client, key):
        await asyncio.sleep(0.001)
        self._apply_queue(until=now())
        self.has_served_damage |= key in self._damaged and self.settings.damage != "unlists"
        self._shown[key] = one = deepcopy(self.lists.get(key))
        if one is None:
            return {"http_status": 404}
        return {"http_status": 200, "name": one["name"], "rows": one["rows"], "runs": one["runs"]}

    async def names(self, client, key):
        await asyncio.sleep(0.001)
        self._apply_queue(until=now())
        self.has_served_damage |= bool(self._damaged) and self.settings.damage == "unlists"
        return {"lists": sorted(key for key, one in self.lists.items() if one["is_listed"])}

    def client_class(self):
        settings, operations = self.settings, []
        for name in ("create", "add", *settings.changes, "maintain"):
            arguments = Arguments({"value": settings.values} if name in ("add", "rename") else {})
            has_key = name != "maintain" or settings.has_key
            send = method_of(partial(self.change, name))
            weight = 3 if name in ("add", "maintain") else 1  # Every run then uses them.
            expires = name == "create" and bool(settings.ttl_s) and settings.declares_ttl
            traits = {"has_key": has_key, "weight": weight, "expires": expires}
            traits["resets"] = name == "maintain" and settings.resets
            operations.append(Operation(name=name, send=send, arguments=arguments, **traits))
        describe = method_of(self.describe)
        operations.append(Operation(name="describe", send=describe, reads=True, settles_within=settings.settles_within))
        if settings.has_listing:
            operations.append(Operation(name="names", send=method_of(self.names), reads=True, has_key=False))
        return type("Lists", (Client,), {f"operation {one.name}": one for one in operations})


def verdict_of(result):
    assert not [verdict.reason for verdict in result.verdicts if verdict.crashed]
    has_doubt = any(doubt.subject in ("operations", QUEUED_CHANGES) for doubt in result.doubts)
    return "INVALID" if result.problems else "UNKNOWN" if has_doubt else "VALID"


def result_of(store):
    return judge(record_of(store), Checks())
