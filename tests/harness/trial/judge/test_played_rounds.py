from seatrial.checkers.counts import Count, CountKind
from seatrial.harness.trial.judge.played_rounds import counts_of_rounds, lack_of_rounds, omissions_of_rounds
from seatrial.history import FaultEvent

EVENT = {"time_ns": 0, "id": 0, "fault": "rounds", "description": "rounds"}


def faults_with(*outcomes):
    return [FaultEvent(type="heal", played=[{"outcome": outcome} for outcome in outcomes], **EVENT)]


def test_only_rounds_that_took_place_count_and_the_others_are_named():
    faults = faults_with("took-place", "no-leader", "took-place", "not-reached")
    assert counts_of_rounds(faults) == [
        Count(CountKind.ROUNDS, "", 2),
        Count(CountKind.ROUNDS_MISSED, "no-leader", 1),
        Count(CountKind.ROUNDS_MISSED, "not-reached", 1),
    ]
    assert not list(lack_of_rounds(faults))
    (omission,) = omissions_of_rounds(faults)
    assert omission.text == "not tested: of 4 fault-and-write steps, 1 had no leader in time, 1 never began"


def test_a_run_in_which_no_round_took_place_is_no_pass():
    (lack,) = lack_of_rounds(faults_with("no-leader", "writes-missing"))
    assert lack.startswith("no fault-and-write step took place (1 had no leader in time, 1 lacked some writes)")
    assert list(lack_of_rounds([FaultEvent(type="skip", reason="no time", **EVENT)])) == [
        "no fault-and-write step took place: no time"
    ]


def test_a_round_without_a_fault_does_not_make_up_for_those_with_one():
    played = [{"outcome": "took-place", "is_faultless": True}, {"outcome": "no-leader"}]
    faults = [FaultEvent(type="heal", played=played, **EVENT)]
    assert counts_of_rounds(faults) == [Count(CountKind.ROUNDS_MISSED, "no-leader", 1)]
    assert list(lack_of_rounds(faults))
    assert not list(lack_of_rounds([FaultEvent(type="heal", played=played[:1], **EVENT)]))


def test_a_run_without_rounds_or_with_all_of_them_lacks_nothing():
    for faults in ([], faults_with("took-place")):
        assert not [*lack_of_rounds(faults), *omissions_of_rounds(faults)]
