"""Looking at many things a few at a time."""

from __future__ import annotations

from seatrial.server.sweep import Sweep


def test_everything_has_its_turn_and_what_is_new_comes_in_the_next_round() -> None:
    things = list("abcde")
    sweep = Sweep(lambda: things, at_once=2)
    assert sweep.some() == ["a", "b"]
    things.append("f")
    assert [sweep.some(), sweep.some()] == [["c", "d"], ["e"]]
    assert [sweep.some(), sweep.some(), sweep.some()] == [["a", "b"], ["c", "d"], ["e", "f"]]


def test_a_few_are_looked_at_each_time() -> None:
    sweep = Sweep(lambda: range(3))
    assert sweep.some() == sweep.some() == [0, 1, 2]
