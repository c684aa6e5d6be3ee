"""A store does not pass because each fault destroys its rows before a read has shown them."""

import asyncio
import math
from functools import partial

import pytest
from tests.harness.trial.live.generated_store import Store, method_of, now, record_of
from tests.harness.trial.live.test_declared_stores import case_of, doubts_in, verdict_of

from seatrial.api import Client, Failed
from seatrial.checkers.answers.experiments import LATE_DATA_S
from seatrial.checkers.answers.log import Retried
from seatrial.checkers.answers.proposals import all_lines
from seatrial.checkers.operations import Operations
from seatrial.harness.operations.declaration import Operation
from seatrial.harness.trial.judge.checking import Checks, judge


class Tables(Store):
    """A row shows after `late_s`, in the `form` of the rows. The count of changes shows at once."""

    def __init__(self, case, late_s, form=list, **read):
        super().__init__(case)
        self.tables, self.late_s, self.form, self.read, self.read_at = {}, late_s, form, read, 0

    def restart(self, episode):
        self.restarted_at = now()
        for table in self.tables.values() if self.case.damage else ():
            table["rows"].clear()

    async def change(self, name, client, key, value):
        await asyncio.sleep(0.001)
        if name == "create":
            self.tables.setdefault(key, {"rows": [], "changes": 1})
        elif key not in self.tables:
            raise Failed("no such table")
        else:
            self.tables[key]["rows"].append((value, now() + self.late_s))
            self.tables[key]["changes"] += 1

    async def describe(self, client, key):
        table, self.read_at = self.tables.get(key), now()
        return table and table | {"rows": self.form([value for value, since in table["rows"] if since <= now()])}

    def client_class(self):
        operations = [
            *(Operation(name=name, send=method_of(partial(self.change, name))) for name in ("create", "add")),
            Operation(name="describe", send=method_of(self.describe), reads=True, **self.read),
        ]
        return type("Tables", (Client,), {f"operation {one.name}": one for one in operations})


def result_of(store):
    return judge(record_of(store), Checks())


@pytest.mark.parametrize(("late_s", "form"), [(3, list), (7, list), (3, len)])
def test_rows_that_are_lost_before_they_show_are_not_valid(late_s, form):
    result = result_of(Tables(case_of("empties", objects=6), late_s, form))
    assert verdict_of(result) == "UNKNOWN"
    assert form is len or "settles_within" in doubts_in(result)[0]


def test_nor_are_they_if_the_answer_omits_an_empty_list():
    class Terse(Tables):
        async def describe(self, client, key):
            table = await super().describe(client, key)
            return table and {"name": key} | ({"rows": table["rows"]} if table["rows"] else {})

    assert "settles_within" in doubts_in(result_of(Terse(case_of("empties", objects=6), 3)))[0]


@pytest.mark.parametrize("late_s", [3, 30])
def test_the_line_of_doctor_decides_between_late_and_lost_rows(late_s):
    record = record_of(Tables(case_of(objects=12, watch_s=65), late_s))
    (line,) = all_lines(Operations(record.observed.claims.operations).comparison)
    stores = (Tables(case_of(damage), late_s, **{line.word: int(line.value)}) for damage in ("", "empties"))
    assert [verdict_of(result_of(store)) for store in stores] == ["VALID", "INVALID"]


def test_only_an_empty_field_of_a_read_without_a_declared_delay_is_worth_a_wait():
    def has_waited(late_s, *, is_later_cohort=False, **read):
        store = Tables(case_of(objects=6, skips_late_data=is_later_cohort), late_s, **read)
        assert verdict_of(result_of(store)) == "VALID"
        return store.read_at - store.restarted_at > LATE_DATA_S

    assert has_waited(math.inf)
    assert not has_waited(0)
    assert not has_waited(math.inf, settles_within=0.25)
    assert not has_waited(math.inf, ignore=["rows"])
    assert not has_waited(math.inf, is_later_cohort=True)


@pytest.mark.parametrize("late_s", [0.5, 1])
def test_a_later_cohort_takes_no_late_row_for_damage(late_s):
    result = result_of(Tables(case_of(objects=6, skips_late_data=True), late_s))
    assert verdict_of(result) == "UNKNOWN"
    assert "settles_within" in doubts_in(result)[0]


@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("empties", "INVALID")])
def test_a_store_that_refuses_everything_after_each_start_is_tested_once_it_serves(damage, verdict):
    class Warming(Tables):
        restarted_at = None

        def _require_warmth(self):
            self.restarted_at = self.restarted_at or now()
            if now() < self.restarted_at + 3:
                raise Failed("starting")

        async def change(self, *arguments):
            self._require_warmth()
            await super().change(*arguments)

        async def describe(self, client, key):
            self._require_warmth()
            return await super().describe(client, key)

    assert verdict_of(result_of(Warming(case_of(damage, objects=6), 0))) == verdict


@pytest.mark.slow
def test_no_cohort_waits_for_an_object_to_accept_the_removal_of_a_row_that_it_has_lost():
    class Removing(Tables):
        async def remove(self, client, key, value):
            if not self.tables.get(key, {}).get("rows"):
                raise Failed("no such row")
            self.tables[key]["rows"].pop()

        def client_class(self):
            remove = Operation(name="remove", send=method_of(self.remove), weight=0.5)
            return type("Removing", (super().client_class(),), {"operation remove": remove})

    record = record_of(Removing(case_of("empties", objects=15), 0))
    assert "describe: rows" in [signature.error for signature in judge(record, Checks()).problems]
    assert not any(isinstance(entry, Retried) for entry in record.observed.claims.operations.log)
