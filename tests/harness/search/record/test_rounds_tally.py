from seatrial.checkers.counts import Count, CountKind
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.record.rounds_tally import RoundsTally
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt


def test_the_rounds_that_did_not_take_place_are_added_up_over_the_trials():
    tally = RoundsTally(why_none="another of the merged searches had no time")
    counts = (Count(CountKind.ROUNDS, "", 7), Count(CountKind.ROUNDS_MISSED, "no-leader", 1))
    for seed in (1, 2):
        tally.add(Attempt(Trial(seed=seed), RunSummary(established=counts)))
    assert list(tally.omitted()) == ["2 of 16 fault-and-write steps, which lacked a leader, a write or a fault"]
