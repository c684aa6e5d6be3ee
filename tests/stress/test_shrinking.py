import pytest

from seatrial.engine.schedules import Hold, Place, Schedule, Where
from seatrial.stress.shrinking import shrink

MILLISECOND = 1_000_000
PLACE = Place(Where.BEFORE_CALL, "futex")


def holds(count, *, is_slow=False):
    return tuple(Hold(PLACE, visit, 64 * MILLISECOND, is_slow) for visit in range(count))


def failing_if(condition):
    return lambda schedule: schedule if condition({hold.visit: hold for hold in schedule.holds}) else None


@pytest.mark.parametrize("needed", [set(), {0}, {39}, {3, 4}, {1, 17, 38}])
def test_only_the_necessary_holds_remain(needed):
    shrunk = shrink(Schedule(seed=1, holds=holds(40)), failing_if(lambda by_visit: needed <= by_visit.keys()))
    assert {hold.visit for hold in shrunk.holds} == needed


def test_of_several_holds_that_suffice_the_last_remains():
    shrunk = shrink(Schedule(seed=1, holds=holds(40)), failing_if(lambda by_visit: by_visit.keys() & {3, 17, 18}))
    assert [hold.visit for hold in shrunk.holds] == [18]


def test_one_hold_remains_even_if_no_single_one_of_the_others_can_be_omitted():
    attempt = failing_if(lambda by_visit: len(by_visit) == 4 or by_visit.keys() == {2})
    assert [hold.visit for hold in shrink(Schedule(seed=1, holds=holds(4)), attempt).holds] == [2]


def test_a_delay_is_reduced_to_what_the_failure_needs():
    def is_long_enough(by_visit):
        return 2 in by_visit and by_visit[2].is_slow and by_visit[2].duration_ns >= 10 * MILLISECOND

    (hold,) = shrink(Schedule(seed=1, holds=holds(5, is_slow=True)), failing_if(is_long_enough)).holds
    assert 10 * MILLISECOND <= hold.duration_ns <= 11.2 * MILLISECOND


def test_a_failure_that_needs_only_an_order_loses_its_delay():
    (hold,) = shrink(Schedule(seed=1, holds=holds(5, is_slow=True)), failing_if(lambda by_visit: 2 in by_visit)).holds
    assert not hold.is_slow


def test_a_long_hold_beside_busy_threads_remains_a_delay():
    def is_long_enough(by_visit):
        return 2 in by_visit and by_visit[2].duration_ns >= 10 * MILLISECOND

    (hold,) = shrink(Schedule(seed=1, holds=holds(5, is_slow=True)), failing_if(is_long_enough)).holds
    assert hold.is_slow


def test_a_race_of_order_loses_its_delay_even_if_that_needs_another_seed():
    def attempt(schedule):
        has_hold = any(hold.visit == 2 for hold in schedule.holds)
        return schedule if has_hold and (schedule.delay_ns or schedule.seed == 4) else None

    assert not shrink(Schedule(seed=1, holds=holds(5, is_slow=True)), attempt).delay_ns


@pytest.mark.parametrize(("starts_ns", "needs_delay"), [((0, 1), False), ((1, 0), True)])
def test_holds_without_their_delays_end_in_the_same_order(starts_ns, needs_delay):
    def first_ends_first(by_visit):
        return len(by_visit) == 2 and (by_visit[0].is_slow or by_visit[0].rank > by_visit[1].rank)

    shrunk = shrink(Schedule(seed=1, holds=holds(2, is_slow=True)), failing_if(first_ends_first), lambda: starts_ns)
    assert bool(shrunk.delay_ns) is needs_delay
