"""`expires` excuses only what a twin of the same age shows too."""

import asyncio
import math
from dataclasses import replace
from functools import partial

import pytest
from tests.harness.trial.live.generated_store import Store, method_of, now, record_of
from tests.harness.trial.live.test_declared_stores import case_of, doubts_in, verdict_of

from seatrial.api import Client, Failed
from seatrial.checkers.answers.proposals import all_lines
from seatrial.checkers.operations import Operations
from seatrial.harness.faults.registry import by_name
from seatrial.harness.operations import change_choice, cohort
from seatrial.harness.operations.arguments import Arguments
from seatrial.harness.operations.declaration import Operation
from seatrial.harness.trial.judge.checking import Checks, judge


class Tables(Store):
    """Every table may expire, and each of its rows does."""

    def __init__(self, case):
        super().__init__(case)
        self.tables = {}

    def restart(self, episode):
        for table in self.tables.values():
            if self.case.damage == "undoes-drop":
                table["until"] = math.inf
            elif self.case.damage == "doubles-rows":
                table["rows"] *= 2
            elif self.case.damage == "garbles-rows":
                table["rows"] = [(value + 500, until) for value, until in table["rows"]]
            elif self.case.damage == "forgets":
                table["until"] = 0

    def _table(self, key):
        table = self.tables.get(key)
        return table if table and now() < table["until"] else None

    async def change(self, name, client, key, value):
        await asyncio.sleep(0.001)
        table = self._table(key)
        if name == "create":
            self.tables[key] = table or {"rows": [], "until": now() + 10}
        elif table is None:
            raise Failed("no such table")
        elif name == "add":
            table["rows"].append((value, now() + 3))
        else:
            table["until"] = 0

    async def describe(self, client, key):
        table = self._table(key)
        return table and {"kind": "table", "rows": [value for value, until in table["rows"] if now() < until]}

    def client_class(self):
        changes = {"create": {"expires": True}, "add": {}, "drop": {}}
        operations = [
            *(Operation(name=name, send=method_of(partial(self.change, name)), **how) for name, how in changes.items()),
            Operation(name="describe", send=method_of(self.describe), reads=True),
        ]
        return type("Tables", (Client,), {f"operation {one.name}": one for one in operations})


def verdict(case):
    return verdict_of(judge(record_of(Tables(case)), Checks()))


@pytest.mark.parametrize("damage", ["undoes-drop", "doubles-rows", "garbles-rows"])
def test_an_object_that_may_expire_must_not_gain_data_in_a_fault(damage):
    case = case_of(damage, objects=6)
    assert verdict(case) == "INVALID"
    assert verdict(replace(case, damage="")) == "VALID"


@pytest.mark.parametrize("column", [lambda left_s: math.ceil(left_s), lambda left_s: left_s > 2], ids=["ttl", "flag"])
def test_a_row_may_get_new_values_with_age_if_that_of_a_twin_does(column):
    class Ageing(Tables):
        async def describe(self, client, key):
            table = self._table(key)
            return table and {"rows": [column(until - now()) for _, until in table["rows"] if now() < until]}

    assert verdict_of(judge(record_of(Ageing(case_of(objects=6))), Checks())) == "VALID"


@pytest.mark.parametrize(("ttl_s", "damage", "result"), [(1, "", "VALID"), (10, "forgets", "INVALID")])
def test_an_object_whose_reads_renew_its_deadline_may_expire_while_it_is_not_read(ttl_s, damage, result):
    class Renewing(Tables):
        async def describe(self, client, key):
            if table := self._table(key):
                table["until"] = now() + ttl_s
            return await super().describe(client, key)

    assert verdict_of(judge(record_of(Renewing(case_of(damage, objects=6))), Checks())) == result


@pytest.mark.parametrize(("kind", "result"), [("clock-skew", "VALID"), ("clock-jump", "VALID"), ("kill", "INVALID")])
def test_only_a_fault_of_the_clocks_may_end_an_object_before_its_deadline(kind, result):
    store = Tables(case_of("forgets"))
    store.fault, store.traits = kind, tuple(by_name(kind).traits)
    assert verdict_of(judge(record_of(store), Checks())) == result


@pytest.mark.parametrize(("damage", "result"), [("", "VALID"), ("undoes-drop", "INVALID")])
def test_an_object_that_has_expired_must_stay_gone(damage, result):
    class Brief(Tables):
        async def change(self, name, client, key, value):
            self.tables[key] = {"rows": [], "until": now() + 0.7}

    assert verdict_of(judge(record_of(Brief(case_of(damage, objects=None))), Checks())) == result


@pytest.mark.parametrize(("damage", "result"), [("", "UNKNOWN"), ("forgets", "INVALID")])
def test_a_twin_gets_as_old_as_its_original_to_show_an_undeclared_expiry(damage, result):
    class Unmarked(Tables):
        """Each restart takes so long that the tables expire, or else loses them while they are young."""

        async def describe(self, client, key):
            await asyncio.sleep(max(0, self._restarted_at + 12 - now()) if not damage else 0)
            return self._table(key) and {"kind": "table"}

        def restart(self, episode):
            super().restart(episode)
            self._restarted_at = now()

        def client_class(self):
            kind = super().client_class()
            create = replace(getattr(kind, "operation create"), expires=False)
            return type("Unmarked", (kind,), {"operation create": create, "timeout": 20})

    judged = judge(record_of(Unmarked(case_of(damage))), Checks())
    assert verdict_of(judged) == result
    assert damage or "[operations.create] expires = true" in doubts_in(judged)[0]


class Leases(Store):
    """A sound store whose deadlines are whole seconds. It accepts changes that have no effect, and lists its leases."""

    def __init__(self, case, delay_s=0.003):
        super().__init__(case)
        self.until, self.delay_s = {}, delay_s

    def restart(self, episode):
        """Keep everything."""

    def _exists(self, key):
        return now() < self.until.get(key, 0)

    async def change(self, name, client, key, value):
        await asyncio.sleep(self.delay_s)
        if self._exists(key) != (name == "create"):
            self.until[key] = math.floor(now()) + value["ttl"] if name != "keep" and "ttl" in value else math.inf

    async def describe(self, client, key):
        await asyncio.sleep(self.delay_s)
        return {"kind": "lease"} if self._exists(key) else None

    async def leases(self, client, key):
        return sorted(filter(self._exists, self.until))

    def client_class(self):
        ttl = {"expires": True, "arguments": Arguments({"ttl": "optional 1|1..4"})}
        changes = {"create": ttl, "renew": ttl, "keep": {}}
        operations = [
            *(Operation(name=name, send=method_of(partial(self.change, name)), **how) for name, how in changes.items()),
            Operation(name="describe", send=method_of(self.describe), reads=True),
            Operation(name="leases", send=method_of(self.leases), reads=True, has_key=False),
        ]
        return type("Leases", (Client,), {f"operation {one.name}": one for one in operations})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "delay_s"),
    [
        pytest.param(110, 0.003, id="a twin's deadline is rounded in the other direction"),
        pytest.param(0, 0.1, id="an object expires between its own read and the list"),
    ],
)
def test_a_sound_store_with_short_leases_is_valid(seed, delay_s):
    assert verdict_of(judge(record_of(Leases(case_of(objects=15, seed=seed), delay_s)), Checks())) == "VALID"


@pytest.mark.slow
def test_a_twin_whose_changes_came_late_proves_no_loss():
    class Slowing(Leases):
        def restart(self, episode):
            self.delay_s = 0.7 if episode else self.delay_s

    assert verdict_of(judge(record_of(Slowing(case_of(objects=6, seed=6))), Checks())) == "UNKNOWN"


@pytest.mark.slow
def test_a_restart_may_list_an_expired_object_until_a_request_touches_it():
    class Lazy(Leases):
        touched = frozenset()

        def restart(self, episode):
            self.touched = frozenset()

        def _exists(self, key):
            if not (exists := super()._exists(key)):
                self.touched = {*self.touched, key}
            return exists

        async def leases(self, client, key):
            return sorted(key for key, until in self.until.items() if now() < until or key not in self.touched)

        async def drop(self, client, key, value):
            if not self._exists(key):
                raise Failed("no such lease")
            del self.until[key]

        def client_class(self):
            drop = Operation(name="drop", send=method_of(self.drop), resets=True, weight=0.1)
            return type("Lazy", (super().client_class(),), {"operation drop": drop})

    assert verdict_of(judge(record_of(Lazy(case_of(objects=12, seed=6))), Checks())) == "VALID"


def test_twins_whose_changes_are_in_doubt_are_replaced_by_more():
    class Failing(Tables):
        has_restarted = False

        def restart(self, episode):
            self.has_restarted = episode > 0

        async def change(self, name, client, key, value):
            if self.has_restarted and name == "create" and int(key[1:]) % 16:
                raise RuntimeError("internal error")
            await super().change(name, client, key, value)

    assert verdict_of(judge(record_of(Failing(case_of(objects=6, seed=1))), Checks())) == "VALID"


@pytest.mark.parametrize(
    ("entry", "lines"),
    [(str, []), (lambda key: int(key[1:]), ['[operations.leases] volatile = ["*"]'])],
    ids=["key", "id"],
)
def test_doctor_excuses_a_list_that_no_cohort_can_compare(entry, lines):
    class Listing(Leases):
        async def leases(self, client, key):
            return list(map(entry, await super().leases(client, key)))

    record = record_of(Listing(case_of(watch_s=1)))
    assert list(map(str, all_lines(Operations(record.observed.claims.operations).comparison))) == lines


class Overtaking(Leases):
    """If `keep` overlaps another change, it takes effect first, but its response arrives last."""

    async def change(self, name, client, key, value):
        await asyncio.sleep(0 if name == "keep" else 0.01)
        await super().change(name, client, key, {"ttl": 2} if name == "renew" else {})
        await asyncio.sleep(0.05 if name == "keep" else 0)

    def client_class(self):
        kind = super().client_class()
        create = replace(getattr(kind, "operation create"), expires=False)
        return type("Overtaking", (kind,), {"operation create": create})


def test_a_sound_store_is_valid_in_whichever_order_it_applies_overlapping_changes(monkeypatch):
    monkeypatch.setattr(cohort, "OVERLAPPING_SHARE", 1)
    monkeypatch.setattr(change_choice, "EXPIRING_CHANCE", 1)
    assert verdict_of(judge(record_of(Overtaking(case_of(objects=6, seed=4))), Checks())) == "VALID"


def test_an_object_may_expire_while_others_are_being_read():
    class Slow(Tables):
        slow_reads = 0

        def restart(self, episode):
            self.slow_reads = 0 if episode else 7

        async def describe(self, client, key):
            self.slow_reads -= 1
            await asyncio.sleep(1.8 if self.slow_reads >= 0 else 0)
            return await super().describe(client, key)

    assert verdict_of(judge(record_of(Slow(case_of(objects=7))), Checks())) == "VALID"


def test_a_row_that_expires_may_make_room_for_another_in_a_page():
    class Paged(Tables):
        async def change(self, name, client, key, value):
            await super().change(name, client, key, value)
            if name == "add":
                rows = self.tables[key]["rows"]
                rows[-1] = value, now() + len(rows)

        async def describe(self, client, key):
            table = await super().describe(client, key)
            return table and {"rows": table["rows"][:1]}

        def client_class(self):
            kind = super().client_class()
            add = replace(getattr(kind, "operation add"), expires=True, weight=9)
            return type("Paged", (kind,), {"operation add": add})

    assert verdict_of(judge(record_of(Paged(case_of(objects=6, watch_s=6, seed=0))), Checks())) == "VALID"


def test_doctor_notices_that_a_row_which_may_expire_shows_late():
    class Late(Tables):
        async def change(self, name, client, key, value):
            await super().change(name, client, key, value["text"] if name == "add" else value)

        async def describe(self, client, key):
            table = self._table(key)
            return table and {"rows": [value for value, until in table["rows"] if until - 2 < now() < until]}

        def client_class(self):
            kind = super().client_class()
            add = replace(getattr(kind, "operation add"), expires=True, arguments=Arguments({"text": "text 20..20"}))
            return type("Late", (kind,), {"operation add": add})

    record = record_of(Late(case_of(objects=6, watch_s=2)))
    lines = all_lines(Operations(record.observed.claims.operations).comparison)
    assert [line.word for line in lines] == ["settles_within"]


OUTAGES = ("stalls", "disconnects", "refuses")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("outage", "damage", "outage_s", "result"),
    [
        *((outage, "forgets", 3, "INVALID") for outage in OUTAGES),
        *((outage, "", 3, "VALID") for outage in OUTAGES),
        ("stalls", "forgets", 1000, "UNKNOWN"),
        ("disconnects", "forgets", 1000, "UNKNOWN"),
    ],
)
def test_an_outage_while_twins_grow_older_is_not_their_expiry(outage, damage, outage_s, result):
    class Interrupted(Tables):
        """The outage begins at the third read of a twin."""

        episode = reads = outage_ends = 0

        def restart(self, episode):
            super().restart(episode)
            self.older, self.episode = set(self.tables), episode

        async def describe(self, client, key):
            if self.episode and key in self.tables.keys() - self.older:
                self.reads += 1
                self.outage_ends = now() + outage_s if self.reads == 3 else self.outage_ends
            if now() < self.outage_ends:
                await asyncio.sleep(100 if outage == "stalls" else 0.01)
                raise Failed("too many requests") if outage == "refuses" else ConnectionResetError
            return await super().describe(client, key)

    assert verdict_of(judge(record_of(Interrupted(case_of(damage, objects=6))), Checks())) == result


@pytest.mark.slow
@pytest.mark.parametrize(
    ("refused", "damage", "result"),
    [
        ("new", "forgets", "UNKNOWN"),
        ("new, after a second", "forgets", "UNKNOWN"),
        ("all", "", "UNKNOWN"),
        ("expired", "", "UNKNOWN"),
    ],
)
def test_the_error_of_a_twin_excuses_nothing(refused, damage, result):
    class Refusing(Tables):
        """It answers for a missing table, but refuses to read some others."""

        older = None

        def restart(self, episode):
            super().restart(episode)
            self.older = set(self.tables) if episode else None

        async def change(self, name, client, key, value):
            await super().change(name, client, key, value)
            if refused == "expired" and name == "create":
                self.tables[key]["until"] = min(self.tables[key]["until"], now() + 1)

        async def describe(self, client, key):
            if key in self.tables and self._is_refused(key, left_s=self.tables[key]["until"] - now()):
                raise Failed("gone")
            return await super().describe(client, key)

        def _is_refused(self, key, left_s):
            if refused == "expired":
                return left_s <= 0 < self.tables[key]["until"]
            if self.older is None:
                return False
            return refused == "all" or (key not in self.older and (refused == "new" or left_s < 9))

    judged = judge(record_of(Refusing(case_of(damage, objects=6))), Checks())
    assert verdict_of(judged) == result
    assert all("if the error 'gone' means that an object has expired" in doubt for doubt in doubts_in(judged))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("refused_from_s", "ttl_s", "damage", "result"),
    [
        (0, 10, "forgets", "UNKNOWN"),
        (1, 10, "forgets", "UNKNOWN"),
        (math.inf, 10, "forgets", "INVALID"),
        (math.inf, 1, "", "VALID"),
    ],
)
def test_if_a_read_fails_for_missing_objects_only_that_error_is_an_end(refused_from_s, ttl_s, damage, result):
    class Raising(Tables):
        """Node 1 is a follower. After the last fault, node 2 refuses to read new tables from some age."""

        older = None

        def restart(self, episode):
            super().restart(episode)
            self.older = set(self.tables) if episode else None

        async def change(self, name, client, key, value):
            await super().change(name, client, key, value)
            if name == "create":
                self.tables[key]["until"] = min(self.tables[key]["until"], now() + ttl_s)

        async def describe(self, client, key):
            if client.node.id == 1:
                raise Failed("not the leader")
            if not (table := self._table(key)):
                raise Failed(f"no table {key}")
            if self.older is not None and key not in self.older and table["until"] - now() <= ttl_s - refused_from_s:
                raise Failed("too many requests")
            return await super().describe(client, key)

    judged = judge(record_of(Raising(case_of(damage, objects=6, nodes=2))), Checks())
    assert verdict_of(judged) == result
    assert all("if the error 'too many requests' means" in doubt for doubt in doubts_in(judged))


@pytest.mark.slow
@pytest.mark.parametrize(("loading_s", "result"), [(3, "VALID"), (7, "VALID"), (1000, "INVALID")])
def test_the_expiry_of_a_twin_excuses_no_lasting_error(loading_s, result):
    class Loading(Tables):
        """Its tables expire soon after a check has given up on them."""

        loaded_at, older = 0, ()

        def restart(self, episode):
            self.loaded_at, self.older = now() + loading_s, set(self.tables)

        async def describe(self, client, key):
            if key in self.older and self._table(key) and now() < self.loaded_at:
                raise Failed("cannot read it")
            return await super().describe(client, key)

    assert verdict_of(judge(record_of(Loading(case_of(objects=6))), Checks())) == result


@pytest.mark.slow
@pytest.mark.parametrize(("damage", "result"), [("", "VALID"), ("corrupts", "INVALID")])
def test_a_follower_that_refuses_the_twin_excuses_no_other_error(damage, result):
    class WithFollower(Tables):
        """Node 1 is a follower, and the tables live for an hour."""

        corrupt = ()

        def restart(self, episode):
            self.corrupt = set(self.tables) if damage else ()

        async def change(self, name, client, key, value):
            await super().change(name, client, key, value)
            if name == "create":
                self.tables[key]["until"] = now() + 3600

        async def describe(self, client, key):
            if client.node.id == 1:
                raise Failed("not the leader")
            if key in self.corrupt and self._table(key):
                raise Failed("checksum mismatch")
            return await super().describe(client, key)

    case = case_of(damage, objects=6, nodes=2)
    assert verdict_of(judge(record_of(WithFollower(case)), Checks())) == result


@pytest.mark.slow
@pytest.mark.parametrize(
    ("damage", "expired", "result"),
    [
        ("", "is missing", "VALID"),
        ("on one node", "is missing", "UNKNOWN"),
        ("on all nodes", "is missing", "UNKNOWN"),
        ("on all nodes", "fails", "UNKNOWN"),
        ("for good", "fails", "UNKNOWN"),
    ],
)
@pytest.mark.full
def test_an_object_that_is_unreadable_until_it_expires_does_not_pass(damage, expired, result):
    class Corrupting(Tables):
        """A table lives for 8 s. The first restart may make it unreadable."""

        corrupt = ()

        def restart(self, episode):
            if damage and episode == 0:
                self.corrupt = set(self.tables)

        async def change(self, name, client, key, value):
            await super().change("add" if name == "drop" else name, client, key, value)  # Only age ends a table.
            if name == "create":
                self.tables[key]["until"] = min(self.tables[key]["until"], now() + 8)

        async def describe(self, client, key):
            is_affected = key in self.corrupt and (damage != "on one node" or client.node.id == 3)
            if is_affected and (self._table(key) or damage == "for good"):
                raise Failed("checksum mismatch")
            if expired == "fails" and key in self.tables and not self._table(key):
                raise Failed("gone")
            return await super().describe(client, key)

    case = case_of(damage, objects=6, nodes=3)
    assert verdict_of(judge(record_of(Corrupting(case)), Checks())) == result


class SomeExpire(Store):
    """Every third table lives for 0.5 s, which nothing declares."""

    def __init__(self, case):
        super().__init__(case)
        self.tables, self.stuck = {}, ()

    def restart(self, episode):
        self.stuck = set(self.tables) if self.case.damage else ()

    def lifetime_s(self):
        return math.inf if len(self.tables) % 3 else 0.5

    def _table(self, key):
        table = self.tables.get(key)
        return table if table and now() < table["until"] else None

    async def change(self, name, client, key, value):
        await asyncio.sleep(0.001)
        table = self._table(key)
        if name == "create":
            until = now() + self.lifetime_s()
            self.tables[key] = table or {"rows": [], "until": until}
        elif table is None:
            raise Failed("no such table")
        elif key in self.stuck:
            raise Failed("the table is locked")
        else:
            table["rows"].append(value)

    async def describe(self, client, key):
        table = self._table(key)
        return table and {"kind": "table", "rows": list(table["rows"])}

    def client_class(self):
        operations = [Operation(name=one, send=method_of(partial(self.change, one))) for one in ("create", "add")]
        operations.append(Operation(name="describe", send=method_of(self.describe), reads=True))
        return type("Tables", (Client,), {f"operation {one.name}": one for one in operations})


@pytest.mark.slow
@pytest.mark.parametrize(("damage", "result"), [("", "UNKNOWN"), ("refuses", "INVALID")])
def test_an_undeclared_expiry_excuses_no_refusal_by_an_object_that_still_exists(damage, result):
    case = case_of(damage, objects=12)
    assert verdict_of(judge(record_of(SomeExpire(case)), Checks())) == result


@pytest.mark.slow
def test_a_further_difference_does_not_postpone_one_that_has_had_its_twins():
    class Decaying(SomeExpire):
        """The first restart alters `kind` at once, and `size` a second later. Every table lives for 4 s."""

        altered, altered_at = (), 0

        def lifetime_s(self):
            return 4

        def restart(self, episode):
            if not episode:
                self.altered, self.altered_at = set(self.tables), now()

        async def describe(self, client, key):
            answer = await super().describe(client, key)
            if answer and key in self.altered:
                return answer | {"kind": "lost", "size": int(now() < self.altered_at + 1)}
            return answer and answer | {"size": 1}

    judged = judge(record_of(Decaying(case_of("alters"))), Checks())
    assert [signature.error for signature in judged.problems] == ["describe: kind"]
