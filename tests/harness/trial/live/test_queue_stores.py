"""A request that is answered with 202 hides no loss, and a change that it applies late is no damage.

Set SEATRIAL_TEST_STORES=5000 to try more generated stores than usual.
"""

import asyncio
import math
import os
from dataclasses import replace

import pytest
from tests.harness.trial.live import generated_store, queue_store
from tests.harness.trial.live.generated_store import EPISODES, now, record_of
from tests.harness.trial.live.http_store import Documents
from tests.harness.trial.live.queue_store import QueueCase, QueueStore, verdict_of
from tests.harness.trial.live.test_declared_stores import case_of

from seatrial.checkers.answers.log import Change, Faulted, Twinned
from seatrial.checkers.counts import CountKind, total
from seatrial.checkers.operations import QUEUED_CHANGES
from seatrial.checkers.problems import OmissionKind
from seatrial.harness.search.findings.examination import doubts_of
from seatrial.harness.trial.judge.checking import Checks, judge

pytestmark = pytest.mark.slow
STORES = int(os.environ.get("SEATRIAL_TEST_STORES", "40"))
SLICE = 20


class Serial(Documents):
    """Applies one change in 0.1 s. Each adds the same row, or with `stamps` changes only a time."""

    stamps = counts_reads = False
    reads = 0

    async def change(self, name, client, key, value):
        due = max([now(), *(entry[0] for entry in self.queue[-1:])]) + 0.1
        self.queue.append((due, key, None if self.stamps else "row"))
        return {"http_status": 202}

    async def describe(self, client, key):
        answer, self.reads = await super().describe(client, key), self.reads + 1
        if key in self.documents:
            answer["updated"] = f"second {self.documents[key]['version']}"
            answer |= {"request": f"number {self.reads}"} if self.counts_reads else {}
        return answer


def result_of(queue_s, damage="", **settings):
    return judge(record_of(Documents(case_of(damage, objects=6), queue_s, **settings)), Checks())


def omitted(result):
    return {one.subject for one in result.not_tested if one.kind is OmissionKind.READ or "202" in one.text}


def compared(result):
    return total(result.established, CountKind.READS_COMPARED, "describe")


@pytest.mark.sampled(4)
@pytest.mark.parametrize("queue_s", [0.26, 0.7, 1000])
@pytest.mark.parametrize("text", ["text 20..20", "1..2"])
@pytest.mark.full
def test_a_queue_that_a_restart_drains_is_no_damage_and_no_habit(queue_s, text):
    result = result_of(queue_s, text=text)
    assert (verdict_of(result), result.warnings) == ("VALID", [])
    assert ("queued changes" in omitted(result)) == (queue_s == 1000)


def test_a_run_says_that_it_compared_nothing_if_no_read_has_shown_a_change():
    case = case_of("loses-row", objects=6)

    class Stalled(Documents):
        def restart(self, episode):
            """Leave the queue as it is."""

    result = judge(record_of(Stalled(case, 1000)), Checks())
    assert (compared(result), omitted(result)) == (0, {"describe", "queued changes"})
    assert verdict_of(result) == "UNKNOWN"
    assert QUEUED_CHANGES not in {doubt.subject for doubt in doubts_of(result)}  # A search counts over all its runs.


@pytest.mark.sampled(6)
@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("loses-row", "INVALID")])
@pytest.mark.parametrize(
    "settings",
    [{"queue_s": 0.01}, {"queue_s": 4}, {"queue_s": 3, "text": "1..2", "settles_within": 4}],
    ids=["a read has shown it", "the run has waited for that", "its time has passed"],
)
@pytest.mark.full
def test_an_object_is_compared_once_its_change_is_done(settings, damage, verdict):
    result = result_of(damage=damage, **settings)
    assert verdict_of(result) == verdict
    assert compared(result) >= 3


@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("loses-row", "INVALID")])
@pytest.mark.full
def test_a_cohort_keeps_in_step_with_a_slow_queue_whose_changes_have_no_value_of_their_own(damage, verdict):
    result = judge(record_of(Serial(case_of(damage, objects=6))), Checks())
    assert (verdict_of(result), compared(result) >= 6) == (verdict, True)


@pytest.mark.parametrize("counts_reads", [False, True])
def test_a_time_that_queued_changes_set_is_no_habit_unlike_a_field_that_varies(counts_reads):
    store = Serial(case_of("", objects=2))
    store.stamps, store.counts_reads = True, counts_reads
    result = judge(record_of(store), Checks())
    text = str([result.warnings, result.doubts])
    assert '"request"' in text if counts_reads else "updated" not in text
    assert verdict_of(result) == ("UNKNOWN" if counts_reads else "VALID")


def outcome_of(case):
    store = QueueStore(case)
    return judge(record_of(store), Checks()), store.has_served_damage


def complaint_about(case):
    """Return what is wrong with a verdict. A sound store may have compared nothing, or lack a declaration."""
    result, has_served_damage = outcome_of(case)
    verdict = verdict_of(result)
    if case.damage:
        return has_served_damage and verdict == "VALID" and f"served damage is VALID: {case}"
    is_unknown_without_cause = verdict == "UNKNOWN" and compared(result) and not (case.work or case.validates)
    return (verdict == "INVALID" or is_unknown_without_cause) and f"a sound store is {verdict}: {case}"


@pytest.mark.full
@pytest.mark.parametrize("first", range(0, STORES, SLICE))
def test_generated_stores_with_queued_requests_get_the_right_verdict(first):
    cases = map(QueueCase.drawn, range(first, first + SLICE))
    assert not list(filter(None, map(complaint_about, cases)))


@pytest.mark.full
@pytest.mark.parametrize("first", range(0, STORES // 2, SLICE))
def test_generated_stores_that_rightly_remove_data_get_the_right_verdict(first):
    cases = map(QueueCase.drawn_with_removals, range(first, first + SLICE))
    assert not list(filter(None, map(complaint_about, cases)))


def complaint_about_purge(case):
    """Return what is wrong with a verdict. A replay can look like a purge that ends late, unless its time is known."""
    result, has_served_damage = outcome_of(case)
    if not case.damage:
        return result.problems and f"a sound store is INVALID: {case}"
    if has_served_damage and verdict_of(result) == "VALID" and "queued changes" not in omitted(result):
        return f"a replay is VALID, and its objects count as compared: {case}"
    if case.pace in ("lists", "rows"):  # These have no fixed time to declare.
        return None
    declared = replace(case, settles_within=case.work_s + 0.1)
    result, has_served_damage = outcome_of(declared)
    return has_served_damage and not result.problems and f"a replay is no finding: {declared}"


@pytest.mark.full
@pytest.mark.parametrize("episodes", [1, 2])
@pytest.mark.parametrize("first", range(0, STORES // 2, SLICE))
def test_generated_stores_with_a_purge_get_the_right_verdict(monkeypatch, first, episodes):
    monkeypatch.setattr(generated_store, "EPISODES", episodes)
    cases = map(QueueCase.drawn_with_purges, range(first, first + SLICE))
    assert not list(filter(None, map(complaint_about_purge, cases)))


@pytest.mark.parametrize(
    "case",
    [
        QueueCase(changes=("drop",), grace_s=30, objects=4),
        QueueCase(work="ages", work_s=1, row_age_s=1.5, objects=4),
    ],
    ids=["a deletion with a grace period", "a retention of recent rows"],
)
def test_a_removal_that_a_restart_completes_is_no_loss(case):
    result, _ = outcome_of(case)
    assert (verdict_of(result), "queued changes" in omitted(result)) == ("VALID", True)


@pytest.mark.parametrize("work_s", [0.01, 0.7, 1.1], ids=["done before the read", "done later", "done just in time"])
@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("replays", "UNKNOWN")])
@pytest.mark.full
def test_a_past_purge_does_not_explain_what_a_restart_takes_from_older_objects(work_s, damage, verdict):
    result, has_served_damage = outcome_of(
        QueueCase(damage=damage, work="ages", work_s=work_s, row_age_s=1.2, objects=4)
    )
    assert (verdict_of(result), has_served_damage) == (verdict, bool(damage))


@pytest.mark.parametrize(("damage", "work_s", "is_past"), [("", 3, False), ("replays", 0.01, True)])
@pytest.mark.full
def test_a_purge_that_is_marked_as_a_reset_is_timed_too(damage, work_s, is_past):
    result, _ = outcome_of(QueueCase(damage=damage, work="ages", work_s=work_s, row_age_s=1.2, resets=True, objects=4))
    assert not result.problems
    assert any("lost it differently" in one.text for one in result.doubts) == is_past


@pytest.mark.full
def test_mirrors_are_given_up_if_their_changes_fall_far_behind():
    def mirrors_in(record):
        return [one.key for one in record.observed.claims.operations.log if isinstance(one, Twinned) and one.is_mirror]

    case = QueueCase(damage="replays", work="ages", work_s=0.01, row_age_s=1.2, objects=4)
    mirrors = mirrors_in(record_of(QueueStore(case)))

    class Throttled(QueueStore):
        async def change(self, name, client, key, arguments):
            if key in mirrors:
                await asyncio.sleep(7)  # This is just within the time limit of a request.
            return await super().change(name, client, key, arguments)

    record = record_of(Throttled(case))
    assert 0 < len(mirrors_in(record)) < len(mirrors)
    assert verdict_of(judge(record, Checks())) == "UNKNOWN"


@pytest.mark.full
def test_a_replayed_purge_that_is_slower_on_twins_leaves_the_log_of_a_sound_store():
    """No rule can tell these apart, so the manual states this limit."""
    sound = QueueCase(work="ages", work_s=3.2, row_age_s=1.2, objects=4)
    log = record_of(QueueStore(sound)).observed.claims.operations.log
    fault_ns = max(entry.time_ns for entry in log if isinstance(entry, Faulted))
    purges = (entry for entry in log if isinstance(entry, Change) and entry.operation == "maintain")
    durations_s = iter([0.5 if 0 < fault_ns - one.time_ns < 1.5e9 else sound.work_s for one in purges])

    class QuickBeforeFault(QueueStore):
        """Ends the purges before the last fault after 0.5 s, when they spare the new rows, and replays them in it."""

        def restart(self, episode):
            self.settings = replace(sound, damage="replays" if episode == EPISODES - 1 else "")
            super().restart(episode)

        async def change(self, name, *arguments):
            if name == "maintain":
                self.settings = replace(self.settings, work_s=next(durations_s))
            return await super().change(name, *arguments)

    destructive = QuickBeforeFault(sound)
    assert record_of(destructive).observed.claims.operations.log == log
    assert destructive.has_served_damage


@pytest.mark.parametrize("seed", [11, 50, 52, 54])
@pytest.mark.sampled(1)
def test_a_purge_on_a_timer_is_tried_in_several_phases(seed):
    result, _ = outcome_of(QueueCase(work="ages", pace="ticks", work_s=5, row_age_s=1.2, objects=None, seed=seed))
    assert verdict_of(result) == "VALID"


def test_a_slow_purge_may_reach_an_object_that_was_created_after_its_request(monkeypatch):
    monkeypatch.setattr(generated_store, "EPISODES", 1)  # Only the calibration then sends a purge.
    result, _ = outcome_of(QueueCase(work="ages", work_s=2.87, row_age_s=1, at_restart="keeps", objects=4, seed=13))
    assert verdict_of(result) == "UNKNOWN"
    assert any("took effect late; declare settles_within" in one.text for one in result.doubts)


class LosingWrites(QueueStore):
    """Acknowledges the first `add` to a list after a restart, and drops it."""

    recovered = frozenset()

    def restart(self, episode):
        super().restart(episode)
        self.recovered = frozenset(self.lists)

    async def change(self, name, client, key, arguments):
        if name == "add" and key in self.recovered:
            self.recovered -= {key}
            return {"http_status": 200}
        return await super().change(name, client, key, arguments)


def test_a_run_is_no_pass_if_the_experiment_with_a_purge_has_left_no_object_for_twins(monkeypatch):
    """The purge landed across the fault, was sent again for its twins, and so hid every later loss."""
    monkeypatch.setattr(generated_store, "EPISODES", 1)
    case = QueueCase(work="trims", work_s=2.07, at_restart="keeps", objects=6, seed=21)
    result = queue_store.result_of(LosingWrites(case))
    assert verdict_of(result) == "UNKNOWN"
    assert any("no object could then be compared with a twin" in one.text for one in result.doubts)
    assert any("repeated a change without a key" in one.text for one in result.not_tested)


def test_a_purge_is_not_sent_again_for_an_object_that_already_differed_before_the_fault(monkeypatch):
    monkeypatch.setattr(generated_store, "EPISODES", 1)
    case = QueueCase(work="ages", work_s=1.3, at_restart="keeps", resets=True, changes=("rename",), objects=4, seed=238)
    result, _ = outcome_of(case)
    assert verdict_of(result) == "VALID"
    assert not any("repeated a change without a key" in one.text for one in result.not_tested)


def test_a_lost_write_does_not_wait_longer_than_a_queued_change_can_have_taken(monkeypatch):
    monkeypatch.setattr(generated_store, "EPISODES", 1)
    record = record_of(LosingWrites(QueueCase(has_engine=True, objects=4, seed=13)))
    assert verdict_of(judge(record, Checks())) == "INVALID"
    assert max(one.time_ns for one in record.observed.claims.operations.log if isinstance(one, Change)) < 30e9


class TickAfterRestart(QueueStore):
    """Purges every `work_s`. The first tick comes just after the first change that follows a restart."""

    has_restarted, first_tick = False, None

    def restart(self, episode):
        super().restart(episode)
        self.has_restarted = True

    def _paced_steps(self):
        if self.first_tick is None:
            return [(math.inf, None, None)]
        ticks = math.ceil((now() - self.first_tick) / self.settings.work_s)
        return [(self.first_tick + ticks * self.settings.work_s, None, None)]

    async def change(self, name, client, key, arguments):
        if self.has_restarted and self.first_tick is None:
            self.first_tick = now() + 0.1
            self.queue = [(self.first_tick, *change) for _, *change in self.queue]
        return await super().change(name, client, key, arguments)


@pytest.mark.parametrize("work", ["ages", "counts"])
def test_a_timer_that_reaches_an_object_before_its_twins_exist_is_no_finding(monkeypatch, work):
    monkeypatch.setattr(generated_store, "EPISODES", 1)
    case = QueueCase(work=work, pace="ticks", work_s=3, at_restart="keeps", objects=4, seed=13)
    result = queue_store.result_of(TickAfterRestart(case))
    assert verdict_of(result) == "UNKNOWN"
    assert any("differs from new objects" in one.text for one in result.doubts)


def test_a_difference_stays_explained_when_its_object_gets_further_changes(monkeypatch):
    monkeypatch.setattr(generated_store, "EPISODES", 1)
    case = QueueCase(work="counts", pace="ticks", work_s=2.8, at_restart="keeps", objects=4, seed=119)
    assert not outcome_of(case)[0].problems


@pytest.mark.parametrize("work_s", [0.01, 0.7])
def test_a_purge_that_had_ended_before_a_write_does_not_explain_its_loss(monkeypatch, work_s):
    monkeypatch.setattr(generated_store, "EPISODES", 1)
    store = LosingWrites(QueueCase(work="ages", work_s=work_s, objects=4, seed=13))
    assert verdict_of(queue_store.result_of(store)) == "INVALID"


def test_a_purge_on_a_timer_that_was_quick_by_chance_is_no_finding_if_a_mirror_loses_any_value(monkeypatch):
    monkeypatch.setattr(generated_store, "EPISODES", 1)
    case = QueueCase(work="ages", pace="ticks", work_s=5.9, at_restart="keeps", objects=4, seed=13)
    assert verdict_of(queue_store.result_of(QueueStore(case))) == "UNKNOWN"


@pytest.mark.parametrize(("loses_write", "verdict"), [(False, "VALID"), (True, "UNKNOWN")])
@pytest.mark.parametrize(("pace", "work_s"), [("", 8), ("ticks", 12), ("rows", 0.3)])
@pytest.mark.full
def test_a_slow_purge_does_not_pass_a_write_that_is_lost_after_a_restart(
    monkeypatch, pace, work_s, loses_write, verdict
):
    monkeypatch.setattr(generated_store, "EPISODES", 1)
    case = QueueCase(work="ages", pace=pace, work_s=work_s, at_restart="keeps", objects=4, seed=13)
    assert verdict_of(queue_store.result_of((LosingWrites if loses_write else QueueStore)(case))) == verdict


@pytest.mark.parametrize(
    "case",
    [
        QueueCase(ttl_s=4, declares_ttl=False, objects=4, seed=2),
        QueueCase(work="ages", pace="ticks", work_s=8.26, at_restart="keeps", objects=4, seed=194),
    ],
    ids=["it expires without a mark", "a slow purge empties it"],
)
def test_a_twin_that_changes_by_itself_after_a_queued_request_does_not_pass_a_lost_write(monkeypatch, case):
    monkeypatch.setattr(generated_store, "EPISODES", 1)
    result = queue_store.result_of(LosingWrites(case))
    assert verdict_of(result) == "UNKNOWN"
    assert any("some answers differ without a fault" in one.text for one in result.doubts)


def test_a_field_that_a_queued_request_changes_in_newer_objects_is_no_finding():
    result, _ = outcome_of(QueueCase(work="counts", work_s=0.89, at_restart="keeps", objects=4, seed=203))
    assert not result.problems


@pytest.mark.parametrize(
    ("work", "resets", "kept", "verdict"),
    [("", False, 0, "INVALID"), ("", True, 0, "INVALID"), ("ages", False, 0, "INVALID"), ("ages", False, 2, "INVALID")],
    ids=["it removes nothing", "it is only marked so", "it is too quick", "the damage is no loss"],
)
@pytest.mark.full
def test_a_purge_hides_no_difference_from_twins_that_it_does_not_explain(monkeypatch, work, resets, kept, verdict):
    class DamagedByAdd(QueueStore):
        """The first `add` to a list after a restart leaves `kept` copies of its earlier rows."""

        recovered = frozenset()

        def restart(self, episode):
            self.recovered = frozenset(self.lists)

        async def change(self, name, client, key, arguments):
            if name == "add" and key in self.recovered:
                self.recovered -= {key}
                self.lists[key]["rows"] *= kept
            return await super().change(name, client, key, arguments)

    monkeypatch.setattr(generated_store, "EPISODES", 1)
    case = QueueCase(work=work, work_s=0.01, resets=resets, objects=4, seed=13)
    assert verdict_of(judge(record_of(DamagedByAdd(case)), Checks())) == verdict


def test_a_replayed_purge_is_a_finding_if_the_read_declares_its_time():
    result, _ = outcome_of(QueueCase(damage="replays", work="ages", work_s=0.01, row_age_s=1.2, settles_within=0.2))
    assert verdict_of(result) == "INVALID"


@pytest.mark.parametrize(
    ("pace", "work_s", "row_age_s"),
    [("", 3.2, 0), ("ticks", 3, 0), ("lists", 0.3, 0), ("lists", 0.3, 1.2), ("rows", 0.08, 1.2)],
)
@pytest.mark.full
def test_a_slow_or_progressive_purge_is_not_taken_for_a_past_one(pace, work_s, row_age_s):
    case = QueueCase(work="ages", pace=pace, work_s=work_s, row_age_s=row_age_s, objects=4, seed=2 if pace else 1)
    result, _ = outcome_of(case)
    assert not result.problems
    assert all("no object could then be compared with a twin" in one.text for one in result.doubts)
    assert "queued changes" in omitted(result)


@pytest.mark.parametrize("declares_ttl", [False, True])
def test_a_twin_that_expires_during_the_wait_hides_no_loss(declares_ttl):
    result, _ = outcome_of(QueueCase(damage="forgets", ttl_s=50, declares_ttl=declares_ttl, objects=None))
    assert verdict_of(result) == "INVALID"


def test_a_twin_that_soon_expires_without_a_mark_leaves_a_loss_undecided():
    result, _ = outcome_of(QueueCase(damage="forgets", ttl_s=15, declares_ttl=False, objects=None))
    assert verdict_of(result) == "UNKNOWN"


@pytest.mark.parametrize("declares_ttl", [False, True])
def test_a_wait_that_has_outlasted_its_objects_is_not_repeated(declares_ttl):
    result, _ = outcome_of(QueueCase(has_key=True, ttl_s=20, declares_ttl=declares_ttl, objects=4))
    assert (verdict_of(result), compared(result) > 0) == ("VALID", True)


@pytest.mark.parametrize("has_key", [False, True])
@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("forgets", "INVALID"), ("loses-row", "INVALID")])
@pytest.mark.full
def test_maintenance_that_no_read_shows_hides_no_loss(has_key, damage, verdict):
    result, _ = outcome_of(QueueCase(damage=damage, has_key=has_key, objects=None))
    assert verdict_of(result) == verdict
    assert damage or compared(result) >= 5
    assert all("maintain had been answered with 202" in one.message for one in result.problems.values())


@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("forgets", "INVALID")])
@pytest.mark.full
def test_maintenance_that_a_restart_completes_explains_only_what_it_does_to_a_twin(damage, verdict):
    result, _ = outcome_of(QueueCase(damage=damage, work="trims", work_s=15, objects=None))
    assert verdict_of(result) == verdict
    assert damage or "queued changes" in omitted(result)


@pytest.mark.parametrize(("forgets", "verdict"), [(False, "VALID"), (True, "INVALID")])
def test_older_objects_are_compared_if_the_newest_are_stuck_in_the_queue(monkeypatch, forgets, verdict):
    class Flooded(QueueStore):
        """Falls behind after its first lists. The load also sends changes without a key, which concern those."""

        load, has_restarted = 200, False

        async def change(self, name, client, key, arguments):
            is_flooded = len(self.lists) >= 3 and not self.has_restarted
            self.settings = replace(self.settings, delay_s=1000 if is_flooded else 1e-6)
            return await super().change(name, client, key, arguments)

        def restart(self, episode):
            self.has_restarted = True
            if forgets:
                self.lists.clear()

    monkeypatch.setattr(generated_store, "EPISODES", 1)
    assert verdict_of(queue_store.result_of(Flooded(QueueCase(objects=None)))) == verdict


@pytest.mark.parametrize(
    ("delay_s", "damage", "verdict"), [(4, "", "VALID"), (4, "forgets", "INVALID"), (1000, "", "UNKNOWN")]
)
def test_a_short_run_first_waits_until_its_queue_has_created_an_object(delay_s, damage, verdict):
    result, _ = outcome_of(QueueCase(damage=damage, delay_s=delay_s, has_key=True, at_restart="keeps", objects=None))
    assert verdict_of(result) == verdict


def test_a_cohort_does_not_wait_for_changes_that_show_at_once():
    class Rows(Documents):
        async def change(self, name, client, key, value):
            return await super().change(name, client, key, {"text": "row"})

    def log_of(queue_s):
        return record_of(Rows(case_of(objects=3, seed=1), queue_s)).observed.claims.operations.log

    plain, queued = log_of(0), log_of(1e-6)
    assert any(getattr(entry, "is_concurrent", False) for entry in queued)
    plain_ns, queued_ns = (max(getattr(entry, "time_ns", 0) for entry in log) for log in (plain, queued))
    assert queued_ns < plain_ns + 1e9
