"""Small random histories of transactions on lists and registers, and the search that decides them by trying all orders.

The search knows no graphs: it runs the transactions in every order that a level allows, on real lists and registers,
until the answers come out as they were.
"""

from __future__ import annotations

import json
import random
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from seatrial.history import History, Op, OpType

SERIALIZABLE: Final = "serializable"
SESSION: Final = "strong-session-serializable"
STRICT: Final = "strict-serializable"
SNAPSHOT: Final = "snapshot-isolation"
SESSION_SNAPSHOT: Final = "strong-session-snapshot-isolation"
STRONG_SNAPSHOT: Final = "strong-snapshot-isolation"
Objects = dict[str, Any]


@dataclass(slots=True)
class Txn:
    """One transaction of a random history; `told` has the answers to its reads."""

    client: int
    begin: int
    end: int
    asked: list[list[Any]]
    told: list[list[Any]] = field(default_factory=list)
    outcome: OpType = OpType.OK
    past: set[int] = field(default_factory=set)  # for the reference search: the commits that it observed


def run(asked: Sequence[Sequence[Any]], objects: Objects) -> list[list[Any]]:
    """Carry out a transaction's operations, on objects that are changed; gives the answers."""
    told = []
    for f, key, value in asked:
        if f == "append":
            objects[key] = (*objects.get(key, ()), value)
        elif f == "w":
            objects[key] = value
        else:
            seen = objects.get(key)
            value = list(seen) if isinstance(seen, tuple) else seen
        told.append([f, key, value])
    return told


def random_history(
    rng: random.Random, write: str, *, transactions: int = 5, keys: int = 2, reused: float = 0.0
) -> list[Txn]:
    """A history of a store that isolates its transactions more or less well; `write` is "append" or "w".

    `reused`: the share of writes whose value was written before.
    """
    values = iter(range(1, 1000))
    free_at = [0] * 3
    made: list[Txn] = []
    now = 0
    for _ in range(transactions):
        client = rng.randrange(3)
        begin = max(now, free_at[client]) + rng.choice((1, 1, 3))
        end = begin + rng.choice((1, 4, 9))
        now, free_at[client] = begin, end
        asked = []
        for _ in range(rng.randint(1, 3)):
            key = f"x{rng.randrange(keys)}"
            value = rng.randint(1, 3) if reused and rng.random() < reused else next(values)
            asked.append([write, key, value] if rng.random() < 0.5 else ["r", key, None])
        outcome = rng.choices((OpType.OK, OpType.INFO, OpType.FAIL), (8, 1, 1))[0]
        made.append(Txn(client, begin, end, asked, outcome=outcome))
    _carry_out(rng, made)
    if rng.random() < 0.3:
        _spoil(rng, made)
    return made


def _carry_out(rng: random.Random, made: Sequence[Txn]) -> None:
    """Run them at random moments: most on one state, some on a snapshot that is older."""
    isolation = rng.choice(("serial", "serial", "snapshot", "none"))
    objects: Objects = {}
    states: list[tuple[float, Objects]] = [(0.0, {})]
    moments = [(rng.uniform(one.begin, one.end), place) for place, one in enumerate(made)]
    if rng.random() < 0.2:  # an order that time does not explain
        moments = [(rng.uniform(0, 30), place) for _, place in moments]
    if isolation == "none":
        steps = sorted(
            (moment + rng.uniform(0, 6), place) for moment, place in moments for _ in range(len(made[place].asked))
        )
        for _, place in steps:
            one = made[place]
            one.told += run([one.asked[len(one.told)]], objects)
        return
    for moment, place in sorted(moments):
        one = made[place]
        happens = one.outcome is OpType.OK or (one.outcome is OpType.INFO and rng.random() < 0.5)
        if isolation == "snapshot":
            since = rng.uniform(min(one.begin, moment), moment)
            seen = dict([state for at, state in states if at <= since][-1])
        else:
            seen = dict(objects)
        one.told = run(one.asked, seen)
        if happens or rng.random() < 0.1:  # of what is aborted, something stays behind
            run([part for part in one.asked if part[0] != "r"], objects)
        states.append((moment, dict(objects)))


def _spoil(rng: random.Random, made: Sequence[Txn]) -> None:
    """Change one answer."""
    reads = [part for one in made for part in one.told if part[0] == "r" and part[2]]
    if reads:
        part = rng.choice(reads)
        if isinstance(part[2], list):
            part[2] = rng.choice((part[2][:-1], part[2][1:], [*part[2], 999], part[2][::-1], [*part[2], part[2][0]]))
        else:
            part[2] = rng.choice((None, part[2] - 1 or None, 999))


def history_of(made: Sequence[Txn]) -> History:
    """The same as a tester records it."""
    events: list[tuple[int, int, int, Txn]] = []
    for place, one in enumerate(made):
        events += [(one.begin, 0, place, one), (one.end, 1, place, one)]
    ops: list[Op] = []
    clients: dict[int, int] = {}
    for _, answers, place, one in sorted(events, key=lambda event: event[:3]):
        kind = one.outcome if answers else OpType.INVOKE
        value = one.told if kind is OpType.OK else one.asked
        client = clients.setdefault(place, one.client if one.outcome is OpType.OK else 100 + place)
        ops.append(Op(index=len(ops), time_ns=len(ops), client=client, type=kind, f="txn", value=value))
    return History(ops)


def jepsen_line(op: Op, form: str) -> str:
    """Return an event as Jepsen writes it. `form` is "json" or "edn"."""
    time = 1_000_000 + 50_000 * op.time_ns
    record = {
        "type": op.type.value,
        "f": op.f,
        "value": op.value,
        "time": time,
        "process": op.client,
        "index": op.index,
    }
    if form == "json":
        return json.dumps(record, separators=(",", ":")) + "\n"
    fields = (f":{name} {json.dumps(value, separators=(' ', ' '))}" for name, value in record.items())
    return "{" + re.sub(r'"(\w+)"', r":\1", ", ".join(fields)).replace("null", "nil") + "}\n"


def is_explained(made: Sequence[Txn], level: str) -> bool:
    """Whether some order that the level allows gives every answer."""
    possible = [one for one in made if one.outcome is not OpType.FAIL]
    if level in (SNAPSHOT, SESSION_SNAPSHOT, STRONG_SNAPSHOT):
        return _Snapshots(possible, level).search(0, (), {})
    return _serial(possible, level, 0, {}, set())


def _ready(possible: Sequence[Txn], place: int, done: int, level: str) -> bool:
    """Whether all that has to come before this one did."""
    one = possible[place]
    return all(
        done >> other & 1
        for other, before in enumerate(possible)
        if before.outcome is OpType.OK
        and before.end < one.begin
        and (level == STRICT or (level == SESSION and before.client == one.client and one.outcome is OpType.OK))
    )


def _serial(possible: Sequence[Txn], level: str, done: int, objects: Objects, seen: set[Any]) -> bool:
    if all(done >> place & 1 for place, one in enumerate(possible) if one.outcome is OpType.OK):
        return True
    state = (done, tuple(sorted(objects.items())))
    if state in seen:
        return False
    seen.add(state)
    for place, one in enumerate(possible):
        if done >> place & 1 or not _ready(possible, place, done, level):
            continue
        after = dict(objects)
        told = run(one.asked, after)
        if one.outcome is OpType.OK and not _is_same(told, one.told):
            continue
        if _serial(possible, level, done | 1 << place, after, seen):
            return True
    return False


def _is_same(one: Sequence[Sequence[Any]], other: Sequence[Sequence[Any]]) -> bool:
    """To have read nothing is to have read an empty list."""
    return all(a[2] == b[2] or (a[0] == "r" and not a[2] and not b[2]) for a, b in zip(one, other, strict=True))


class _Snapshots:
    """Orders of beginnings and commits: who commits has seen all that was committed at its beginning, and nobody else
    has written the same keys since."""

    def __init__(self, possible: Sequence[Txn], level: str) -> None:
        self.possible = possible
        self.level = {SNAPSHOT: SERIALIZABLE, SESSION_SNAPSHOT: SESSION, STRONG_SNAPSHOT: STRICT}[level]
        self.writes = [{part[1] for part in one.asked if part[0] != "r"} for one in possible]
        self.seen: set[Any] = set()

    def search(self, done: int, begun: tuple[tuple[int, frozenset[str]], ...], objects: Objects) -> bool:
        """`begun`: the ones under way, each with the keys that others have written since."""
        possible = self.possible
        if all(done >> place & 1 for place, one in enumerate(possible) if one.outcome is OpType.OK):
            return True
        state = (done, begun, tuple(sorted(objects.items())))
        if state in self.seen:
            return False
        self.seen.add(state)
        under_way = dict(begun)
        for place, one in enumerate(possible):
            if done >> place & 1:
                continue
            if place in under_way:
                if under_way[place] & self.writes[place]:
                    continue
                after = dict(objects)
                run([part for part in one.asked if part[0] != "r"], after)
                rest = tuple((p, keys | self.writes[place]) for p, keys in begun if p != place)
                if self.search(done | 1 << place, rest, after):
                    return True
            elif _ready(possible, place, done, self.level):
                told = run(one.asked, dict(objects))
                if one.outcome is OpType.OK and not _is_same(told, one.told):
                    continue
                if self.search(done, tuple(sorted((*begun, (place, frozenset())), key=lambda b: b[0])), objects):
                    return True
        return False


def long_history(count: int, write: str, *, seed: int = 0, clients: int = 10, stale: float = 0.0) -> History:
    """What a sound store answers to clients on ten keys at a time, each replaced after 128 writes.

    `stale`: the share of reads that lack the latest write.
    """
    rng = random.Random(seed)
    objects: dict[int, list[int]] = {key: [] for key in range(10)}
    keys, values, ops = list(objects), 0, list[Op]()
    under_way: dict[int, list[list[Any]]] = {}
    completed = 0
    while completed < count:
        client = rng.randrange(clients)
        told = under_way.pop(client, None)
        kind = OpType.INVOKE if told is None else OpType.OK
        completed += told is not None
        value = told
        if told is None:
            value, told = [], []
            for _ in range(rng.randint(1, 4)):
                place = rng.randrange(len(keys))
                key, written = keys[place], objects[keys[place]]
                if rng.random() < 0.5:
                    values += 1
                    written.append(values)
                    value.append([write, key, values])
                    told.append([write, key, values])
                    if len(written) == 128:
                        keys[place] = len(objects)
                        objects[keys[place]] = []
                else:
                    seen = written[: len(written) - (rng.random() < stale)]
                    value.append(["r", key, None])
                    told.append(["r", key, seen if write == "append" else seen[-1] if seen else None])
            under_way[client] = told
        ops.append(Op(index=len(ops), time_ns=len(ops), client=client, type=kind, f="txn", value=value))
    return History(ops)
