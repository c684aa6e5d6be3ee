"""The timer of a budget ends with it."""

import signal

from seatrial.checkers.budget import budget


def test_a_tick_that_is_handled_as_the_budget_ends_starts_no_further_timer(monkeypatch):
    set_timer = signal.setitimer

    def set_timer_and_tick(*arguments):
        monkeypatch.undo()
        previous = set_timer(*arguments)
        signal.raise_signal(signal.SIGALRM)
        return previous

    timeout_of_test = set_timer(signal.ITIMER_REAL, 0)
    with budget(seconds=1000):
        monkeypatch.setattr(signal, "setitimer", set_timer_and_tick)
    assert set_timer(signal.ITIMER_REAL, *timeout_of_test) == (0, 0)
