"""An object whose change was answered with 202 is compared across a fault only if that change was done before."""

import pytest
from tests.harness.trial.live.generated_store import now, record_of
from tests.harness.trial.live.http_store import Documents
from tests.harness.trial.live.test_declared_stores import case_of, verdict_of

from seatrial.assumptions import Edition
from seatrial.checkers.counts import CountKind, total
from seatrial.checkers.problems import OmissionKind
from seatrial.harness.trial.judge.checking import Checks, judge

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("edition", [Edition.V0_7, Edition.V0_9])]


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


def result_of(edition, queue_s, damage="", **settings):
    return judge(record_of(Documents(case_of(damage, edition=edition, objects=6), queue_s, **settings)), Checks())


def omitted(result):
    return {one.subject for one in result.not_tested if one.kind is OmissionKind.READ or "202" in one.text}


def compared(result):
    return total(result.established, CountKind.READS_COMPARED, "describe")


@pytest.mark.parametrize("queue_s", [0.26, 0.7, 1000])
@pytest.mark.parametrize("text", ["text 20..20", "1..2"])
def test_a_queue_that_a_restart_drains_is_no_damage_and_no_habit(edition, queue_s, text):
    result = result_of(edition, queue_s, text=text)
    assert (verdict_of(result), result.warnings) == ("VALID", [])
    assert "queued changes" in omitted(result)


def test_a_run_says_that_it_compared_nothing_if_no_read_has_shown_a_change(edition):
    case = case_of("loses-row", edition=edition, objects=6)

    class Stalled(Documents):
        def restart(self, episode):
            """Leave the queue as it is."""

    result = judge(record_of(Stalled(case, 1000)), Checks())
    assert (compared(result), omitted(result)) == (0, {"describe", "queued changes"})


@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("loses-row", "INVALID")])
@pytest.mark.parametrize(
    "settings",
    [{"queue_s": 0.01}, {"queue_s": 4}, {"queue_s": 3, "text": "1..2", "settles_within": 4}],
    ids=["a read has shown it", "the run has waited for that", "its time has passed"],
)
def test_an_object_is_compared_once_its_change_is_done(edition, settings, damage, verdict):
    result = result_of(edition, damage=damage, **settings)
    assert verdict_of(result) == verdict
    assert compared(result) >= 3


@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("loses-row", "INVALID")])
def test_a_cohort_keeps_in_step_with_a_slow_queue_whose_changes_have_no_value_of_their_own(edition, damage, verdict):
    result = judge(record_of(Serial(case_of(damage, edition=edition, objects=6))), Checks())
    assert (verdict_of(result), compared(result) >= 6) == (verdict, True)


@pytest.mark.parametrize("counts_reads", [False, True])
def test_a_time_that_queued_changes_set_is_no_habit_unlike_a_field_that_varies(edition, counts_reads):
    store = Serial(case_of("", edition=edition, objects=2))
    store.stamps, store.counts_reads = True, counts_reads
    result = judge(record_of(store), Checks())
    text = str([result.warnings, result.doubts])
    assert '"request"' in text if counts_reads else "updated" not in text
    assert verdict_of(result) == ("UNKNOWN" if counts_reads and edition is Edition.V0_9 else "VALID")
