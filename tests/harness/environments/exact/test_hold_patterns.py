"""A held thread explains violations only if chance does not."""

from seatrial.harness.environments.exact.coverage import Block, Hold
from seatrial.harness.environments.exact.trial.holds import Place, Window, find_pattern

MS = 10**6
PLACES = {Block("program", number): Place(f"function{number}", "") for number in range(20)}


def pattern_of(violations_ms, holds_ms):
    violations = [[Window(begin * MS, end * MS, op=0)] for begin, end in violations_ms]
    holds = [
        Hold(node=1, thread=2, block=Block("program", number), time_ns=at * MS, duration_ns=20 * MS)
        for at, number in holds_ms
    ]
    return find_pattern(violations, holds, PLACES)


def test_one_function_at_three_separate_violations_is_a_pattern_among_other_holds():
    holds = [(100, 0), (105, 1), (500, 0), (505, 2), (900, 0), (905, 3), (2000, 0)]
    pattern = pattern_of([(110, 115), (510, 515), (910, 915)], holds)
    assert pattern.is_repeated
    assert [hold.time_ns // MS for hold in pattern.holds if hold.block.offset == 0] == [100, 500, 900]


def test_violations_at_one_time_count_once():
    assert not pattern_of([(101, 102), (105, 106), (110, 111)], [(100, 0)]).is_repeated


def test_a_long_violation_with_many_holds_has_no_pattern():
    assert pattern_of([(0, 900), (10, 910), (20, 920)], [(at * 100, at) for at in range(9)]) is None


def test_a_different_function_at_each_violation_is_no_pattern():
    assert pattern_of([(at * 200, at * 200 + 5) for at in range(8)], [(at * 200, at) for at in range(8)]) is None


def test_violations_between_holds_have_no_pattern():
    assert pattern_of([(200, 210)], [(100, 0), (300, 0)]) is None


def test_a_function_that_is_held_all_the_time_is_not_the_first_suspect():
    constant = [(at, number) for at in range(0, 2000, 20) for number in (1, 2)]
    pattern = pattern_of([(110, 115), (510, 515), (910, 915)], [*constant, (100, 0), (500, 0), (900, 0)])
    assert pattern.places[0].function == "function0"
