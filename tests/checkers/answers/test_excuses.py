"""Each row of the table of excuses has a sound store that needs it, and a damaged one that it does not hide."""

import asyncio

import pytest
from tests.harness.trial.live.declared_store import DeclaredStore
from tests.harness.trial.live.generated_store import now, record_of
from tests.harness.trial.live.http_store import Documents
from tests.harness.trial.live.journals import Journals, JournalStore
from tests.harness.trial.live.test_declared_stores import case_of
from tests.harness.trial.live.test_expiring_objects import Tables
from tests.harness.trial.live.test_twins import CREATE, FLAG, SEQUENCES, append, trial

from seatrial.api import Failed, operation
from seatrial.checkers.answers import excuses
from seatrial.checkers.answers.sequences import ChangeSequence, Step, Timing
from seatrial.checkers.assumed import check_if_assumed
from seatrial.checkers.base import Validity
from seatrial.checkers.operations import Operations
from seatrial.checkers.problems import EXCUSED, Omission, OmissionKind
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.report.synopsis import synopsis
from seatrial.harness.trial.judge.checking import Checks, judge
from seatrial.harness.trial.judge.verdict import decided

START_S = 1000  # in virtual time


def shelves(*habits, kind=DeclaredStore, lines=(), **settings):
    def run(damage):
        case = case_of(damage, *habits, **settings)
        record = record_of(kind(case, lines) if lines else kind(case))
        return record.observed.claims.operations, record.evidence

    return run


def journals(*habits, kind=Journals, sequences=SEQUENCES, if_sound=""):
    def run(damage):
        store = JournalStore(damage or if_sound, *habits)
        store.client_class = lambda: kind
        store.run(trial("kill", sequences=sequences))
        return store.record, store.evidence

    return run


def documents(*habits, if_sound="", ignore=(), nodes=1):
    def run(damage):
        record = record_of(Documents(case_of(damage or if_sound, *habits, nodes=nodes), ignore=ignore))
        return record.observed.claims.operations, record.evidence

    return run


def with_field(value_of):
    """Return a store whose answers have a further field."""

    class Extended(DeclaredStore):
        def _answer(self, node, key, shelf):
            return super()._answer(node, key, shelf) | {"extra": value_of(self, node, shelf)}

    return Extended


class Standby(DeclaredStore):
    """After a restart, node 2 declines every request, unless it is damaged."""

    def _require_service(self, node):
        if node == 2 and self._restarts and not self.case.damage:
            raise Failed("this is a standby")


class ListingStandby(DeclaredStore):
    async def describe(self, client, key):
        if client.node.id == 2 and self._restarts:
            raise Failed("this is a standby")
        return await super().describe(client, key)


class Following(DeclaredStore):
    """Only node 1 must serve. After a restart, node 2 declines to show a shelf. The damage is that node 1 does."""

    def __init__(self, case):
        super().__init__(case)
        self.driver.serves = "leader"

    async def leader(self):
        return 1

    def _answer(self, node, key, shelf):
        if self._restarts and node == (1 if self.case.damage else 2):
            raise Failed("this is a standby")
        return super()._answer(node, key, shelf)


class LateShelves(DeclaredStore):
    """A new shelf shows late. For those of the first episode, it takes longer than the run has ever seen."""

    async def describe(self, client, key):
        shelf = self._shelf(client.node.id, key)
        is_slow = shelf and not self._restarts and shelf["created_at"] > START_S + 1
        is_hidden = is_slow or (shelf and now() < shelf["created_at"] + 0.4)
        return await super().describe(client, "none" if is_hidden else key)


class BriefLeases(DeclaredStore):
    def _apply(self, node, name, key, value, receiver):
        super()._apply(node, name, key, value, receiver)
        if name == "lease" and (shelf := self._shelf(node, key)):
            shelf["until"] = now() + 1


class BriefRows(Tables):
    async def change(self, name, client, key, value):
        await super().change(name, client, key, value)
        if name == "add" and value % 4:
            self.tables[key]["rows"][-1] = value, now() + 1


class Removing(DeclaredStore):
    """Node 2 fails at a read while it removes the shelf. The damage is to fail since a restart instead."""

    def _answer(self, node, key, shelf):
        shelf["until"] = shelf["created_at"] + 7
        fails = shelf["created_at"] < self._restarted_at if self.case.damage else now() > shelf["created_at"] + 1.2
        if fails and node == 2:
            raise Failed("unavailable")
        return super()._answer(node, key, shelf)


class Sweeping(DeclaredStore):
    """A task marks all shelves once, during the first restart. The damage is to do so in every restart."""

    def restart(self, episode):
        for shelf in self.replicas[1].values() if self.case.damage or not self._restarts else ():
            shelf["is_swept"] = True
        super().restart(episode)

    def _answer(self, node, key, shelf):
        return super()._answer(node, key, shelf) | {"swept": "is_swept" in shelf}


class Caching(Journals):
    @operation(arguments={}, ignore=["cached"])
    async def audit(self, key):
        was_cached = "loaded_at" not in self.store.journals.get(key, {})
        return await super().audit(key) | {"cached": was_cached}


class Listing(Journals):
    @operation(arguments={})
    async def audit(self, key):
        was_loaded = "loaded_at" in self.store.journals.get(key, {})
        return await super().audit(key) | {"parts": sorted(("head", "tail"), reverse=was_loaded)}


class Batching(Journals):
    @operation(arguments={})
    async def fill(self, key):
        await asyncio.sleep(0.01)
        count = 1 if self.store.down else 3
        self.store.journals[key]["shown"]["entries"] += [{"text": "filler"}] * count
        return {"stored": count}


def line(setting):
    return {"lines": [f"[operations.describe] {setting}"]}


def total_of(store, node, shelf):
    error = 1e-9 if store.case.damage else 0
    return 0.1 + 0.2 + 0.3 + error if shelf["created_at"] < store._restarted_at else 0.3 + 0.2 + 0.1


def time_of_loading(store, node, shelf):
    """Each node applies the first changes at its own time, and shows that for a while. All load them again at once."""
    if shelf["created_at"] < store._restarted_at:
        return "loaded"
    return shelf["applied"] if shelf["applied"] < 6 and now() < START_S + 7 else "applied"


def second_row(store, node, shelf):
    """A row shows late. For the shelves of the first episode, it takes longer than the run has ever seen."""
    is_slow = not store._restarts and shelf["created_at"] > START_S + 1
    return ["first", "second"][: 1 + (not is_slow and now() > shelf["changed_at"] + 0.4)]


def sweep_of(store, node, shelf):
    """A task runs in each restart, and by chance only after the second also while twins are watched."""
    again_at = store._restarted_at + 6
    swept_at = again_at if store._restarts > 1 and now() > again_at else store._restarted_at
    return {"is_swept": shelf["created_at"] < swept_at, "tags": []}  # The run watches an empty field at its end.


FILLS = (ChangeSequence((CREATE, *[Step("fill", {}, timing=Timing.RACING)] * 2)), SEQUENCES[3])
FLAGS = (ChangeSequence((CREATE, append(1), FLAG, FLAG, FLAG)),)
AUDITS = (ChangeSequence((CREATE, Step("audit", {}, episode=1))), SEQUENCES[0])
COUNTS_WRITES = "writes-since-start"
STORES = {  # with the damage
    "ignored": (shelves(COUNTS_WRITES, **line(f'ignore = ["{COUNTS_WRITES}"]')), "resets-counter"),
    "unordered": (shelves("hash-order", **line('unordered = ["items"]')), "mixes-up"),
    "volatile": (shelves(COUNTS_WRITES, **line(f'volatile = ["{COUNTS_WRITES}"]')), "loses-colour"),
    "ignored-status": (shelves(kind=ListingStandby, nodes=2, **line('ignore = ["http_status"]')), "unreadable"),
    "unpredictable": (journals(kind=Caching, sequences=AUDITS), "reuses-ids"),
    "rounding": (shelves(kind=with_field(total_of)), "a wrong total"),
    "other-content": (documents("counts-restarts", ignore=["restarts"]), "resets-type"),
    "etag-of-node": (documents("own-etags", nodes=2), "resets-etag"),
    "serves-no-reads": (shelves(kind=Standby, nodes=2), "one-unreadable"),
    "follower": (shelves(kind=Following, nodes=2), "the leader declines"),
    "varies": (shelves("node-names", nodes=2), "one-loses-item"),
    "local": (shelves(kind=with_field(time_of_loading), nodes=2), "resets-counter"),
    "drifts": (shelves("coarse-clock"), "resets-counter"),
    "regrouped": (shelves("leader-flags", nodes=2), "mixes-up"),
    "undeclared-expiry": (shelves("undeclared-expiry", kind=BriefLeases, objects=7), "forgets"),
    "read-too-soon": (shelves("late-list", episode=1, skips_late_data=True), "list-lost"),
    "arrived-late": (shelves(kind=with_field(second_row)), "loses-item"),
    "appeared-late": (shelves(kind=LateShelves), "forgets"),
    "same-drift": (shelves(kind=with_field(sweep_of)), "resets-counter"),
    "expired": (shelves("declared-expiry", kind=BriefLeases, objects=7), "forgets"),
    "aged": (shelves(kind=BriefRows, objects=12), "garbles-rows"),
    "fails-while-expiring": (shelves("optional-ttl", kind=Removing, nodes=2), "fails until it expires"),
    "order-of-response": (journals(kind=Listing, sequences=AUDITS), "reuses-ids"),
    "varies-between-objects": (journals("random-ids"), "reuses-ids"),
    "skipped-ids": (journals(if_sound="skips-ids", sequences=SEQUENCES[:1]), "change-duplicates"),
    "partial-result": (journals(kind=Batching, sequences=FILLS), "race-wipes"),
    "refused-briefly": (journals("loads-slowly"), "refuses"),
    "possible-outcome": (journals(sequences=FLAGS), "deferred-wipes"),
    "not-recurring": (shelves(kind=Sweeping, objects=8), "sweeps at each restart"),
}


ROWS = list(STORES)
OF_HABITS = (*ROWS[ROWS.index("varies") : ROWS.index("expired")], "not-recurring")  # UNKNOWN until they are declared


def outcome_of(run, damage=""):
    """Return the verdict with the number of undecided differences, and the rows that were applied."""
    record, evidence = run(damage)
    checker = Operations(record)
    verdict = check_if_assumed(checker, evidence).verdict
    omissions = (one for one in checker.account(evidence, verdict) if isinstance(one, Omission))
    undecided = sum(one.kind is OmissionKind.CHECK for one in omissions)
    return (verdict.validity, undecided), {use.partition(":")[0] for use in verdict.stats.get(EXCUSED, ())}


def test_every_row_has_its_stores():
    assert list(STORES) == [row.name for row in excuses.EXCUSES]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("name", STORES)
def test_a_sound_store_needs_the_excuse(name, monkeypatch):
    run, _ = STORES[name]
    (validity, undecided), applied = outcome_of(run)
    assert validity is (Validity.UNKNOWN if name in OF_HABITS else Validity.VALID)
    assert name in applied
    monkeypatch.setattr(excuses, "EXCUSES", [row for row in excuses.EXCUSES if row.name != name])
    assert outcome_of(run)[0] > (validity, undecided)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("name", STORES)
def test_the_excuse_does_not_hide_damage(name):
    (validity, _), _ = outcome_of(*STORES[name])
    assert validity is (Validity.UNKNOWN if name == "fails-while-expiring" else Validity.INVALID)


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["", "the leader declines"])
def test_no_node_counts_as_a_follower_if_the_system_reports_no_leader(damage):
    class Unreported(Following):
        async def leader(self):
            return None

    (validity, _), applied = outcome_of(shelves(kind=Unreported, nodes=2), damage)
    assert validity is Validity.UNKNOWN
    assert "follower" not in applied


@pytest.mark.slow
@pytest.mark.parametrize("verbose", [False, True])
def test_the_verbose_summary_names_the_row_that_excused_a_difference(verbose):
    record = record_of(DeclaredStore(case_of("", "hits"), ['[operations.describe] ignore = ["hits"]']))
    summary = RunSummary.of(decided(judge(record, Checks()), record.evidence))
    text = "\n".join(part.text for part in synopsis(summary, verbose=verbose))
    assert ("Excused by the rule ignored: in describe, hits differs (" in text) == verbose
