"""A generated store of lists that answers some requests with 202, and whose maintenance is sound or destructive.

The store knows whether a read has served damage to something that an earlier read had shown.
"""

import asyncio
import random
from copy import deepcopy
from dataclasses import dataclass
from functools import partial

from tests.harness.trial.live.generated_store import Case, Store, method_of, now

from seatrial.api import Client, Failed
from seatrial.checkers.operations import COMPARED_OBJECTS
from seatrial.harness.operations.arguments import Arguments
from seatrial.harness.operations.declaration import Operation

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
        settles_within: The time that each read declares, or 0.
        at_restart: Whether a restart "drains", "keeps" or "drops" the queue.
        validates: Whether a change of a list that does not exist yet is refused.
    """

    damage: str = ""
    delay_s: float = 0
    changes: tuple[str, ...] = ()
    has_key: bool = False
    work: str = ""
    work_s: float = 0.7
    row_age_s: float = 0
    settles_within: float = 0
    at_restart: str = "drains"
    validates: bool = False
    values: str = "1..1000"
    has_listing: bool = False
    objects: int | None = 6
    seed: int = 1

    @classmethod
    def drawn(cls, seed):
        """Return a case that declares its time. The odd seeds have damage."""
        rng = random.Random(seed)
        damage = rng.choice(DAMAGES) if seed % 2 else ""
        is_listed = damage == "unlists"  # Only a cohort compares a list of all objects.
        changes = rng.sample(OPTIONAL_CHANGES, rng.randint(0, len(OPTIONAL_CHANGES)))
        delay_s, work_s = rng.choice((0, 0, 0.01, 0.7, 4)), rng.choice((0.01, 0.7, 4, 15))
        return cls(
            damage=damage,
            delay_s=delay_s,
            changes=("drop",) if damage == "revives" else tuple(changes),
            has_key=rng.random() < 0.5,
            work=rng.choice(("", "counts", "trims", "ages")),
            work_s=work_s,
            row_age_s=rng.choice((0, 1.5)),
            settles_within=max(delay_s, work_s) + 0.1,
            at_restart=rng.choice(("drains", "keeps", "drops")),
            validates=rng.random() < 0.3,
            values=rng.choice(("1..2", "1..1000", "text 20..20")),
            has_listing=is_listed or rng.random() < 0.3,
            objects=3 if is_listed else rng.choice((None, 3)),
            seed=seed,
        )


class QueueStore(Store):
    def __init__(self, settings):
        super().__init__(Case(nodes=1, objects=settings.objects, seed=settings.seed))
        self.settings, self.lists, self.queue = settings, {}, []
        self.maintained, self._dropped = set(), {}
        self._added_at = {}  # by list: the times of its rows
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
            self._apply_change(*change)

    def _age_out(self, key):
        rows, times = self.lists[key]["rows"], self._added_at.get(key, [])
        young = sum(self._time - time < self.settings.row_age_s for time in times)
        del rows[: max(0, len(rows) - young)]

    def _maintain(self, key):
        one, work = self.lists[key], self.settings.work
        one["runs"] += work == "counts"
        if work == "trims":
            del one["rows"][ROWS_KEPT:]
        elif work == "ages":
            self._age_out(key)

    def _apply_change(self, name, key, value):
        if name == "maintain":
            for each in [key] if key in self.lists else [] if key else self.lists:
                self._maintain(each)
            return
        if name == "create" and key not in self.lists:
            self.lists[key] = {"name": "new", "rows": [], "runs": 0, "is_listed": True}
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
        self.queue.append((now() + delay_s, name, key, arguments.get("value")))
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
            operations.append(Operation(name=name, send=send, arguments=arguments, has_key=has_key, weight=weight))
        read = partial(Operation, reads=True, settles_within=settings.settles_within)
        operations.append(read(name="describe", send=method_of(self.describe)))
        if settings.has_listing:
            operations.append(read(name="names", send=method_of(self.names), has_key=False))
        return type("Lists", (Client,), {f"operation {one.name}": one for one in operations})


def verdict_of(result):
    assert not [verdict.reason for verdict in result.verdicts if verdict.crashed]
    has_doubt = any(doubt.subject in ("operations", COMPARED_OBJECTS) for doubt in result.doubts)
    return "INVALID" if result.problems else "UNKNOWN" if has_doubt else "VALID"
