"""An inquiry turns sequential steps into tasks that may end in any order."""

from msgspec import structs
from tests.harness.search.simulated import PAUSES

from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.work.purposes import Study
from seatrial.harness.search.work.tasks import Inquiry, Phase
from seatrial.harness.trial.shrinking.attempts import Attempt


def asking_for(batches, seen, known=None):
    def steps():
        for seeds in batches:
            attempts = yield [structs.replace(PAUSES, seed=seed) for seed in seeds]
            seen.append([attempt.trial.seed for attempt in attempts])

    return Inquiry(steps(), Study(), Phase.FOLLOWING_UP, known=known)


def run_backwards(inquiry):
    """Return the seeds that had to run."""
    seeds = []
    while tasks := list(iter(inquiry.next_task, None)):
        for task in reversed(tasks):
            seeds.append(task.trial.seed)
            task.answer(Attempt(task.trial, RunSummary()), 1)
    return seeds


def test_a_batch_gets_its_results_in_order_and_the_next_waits_for_all():
    inquiry = asking_for([[1, 2, 3], [4]], seen := [])
    assert run_backwards(inquiry) == [3, 2, 1, 4]
    assert (seen, inquiry.is_finished, inquiry.effort.runs) == ([[1, 2, 3], [4]], True, 4)


def test_inquiries_that_share_their_results_run_no_trial_twice():
    known, seen = {}, []
    run_backwards(asking_for([[1, 2]], [], known))
    assert run_backwards(asking_for([[2], [1, 5], [5]], seen, known)) == [5]
    assert seen == [[2], [1, 5], [5]]
