import math

from seatrial.harness.faults.rounds import PlayedRound, RoundOutcome, Sent, Shape
from seatrial.harness.output.explain.round_story import told_rounds


def played(number, **facts):
    return PlayedRound(**{"outcome": RoundOutcome.TOOK_PLACE, "time_ns": number, "leader_before": 1} | facts)


ROUNDS = [
    played(
        1,
        shape=Shape.SPLIT,
        pivot=1,
        sides=((1, 2), (3, 4, 5)),
        stranded=Sent(node=1, count=1, first_key="k1", last_key="k1"),
        served=Sent(node=3),
        term=2,
    ),
    played(
        2,
        shape=Shape.STAR,
        pivot=1,
        served=Sent(node=1, count=3, acknowledged=2, first_key="k2", last_key="k4"),
        was_reordered=True,
        killed=1,
    ),
    played(
        3, outcome=RoundOutcome.NO_LEADER, shape=Shape.BRIDGE, pivot=2, sides=((1,), (3,)), restarted=(3,), returned=1
    ),
    played(0, outcome=RoundOutcome.NOT_REACHED),
]


def test_each_round_that_began_is_a_numbered_line():
    assert told_rounds(ROUNDS, math.inf) == (
        "1. Cut off leader 1 with node 2, and send it the write k1. Node 3 takes over in term 2.",
        "2. Cut all links except those of leader 1. Node 1 still leads, and acknowledges 2 of 3 writes "
        "(k2 to k4) while its messages overtake each other. Kill node 1.",
        "3. Cut node 1 off from node 3; both sides still reach node 2. Restart node 3. No leader serves. "
        "Start node 1 again.",
    )


def test_the_rounds_after_the_problem_are_not_told():
    assert len(told_rounds(ROUNDS, until_ns=2)) == 2


def test_a_return_a_late_acknowledgement_and_the_last_heal_are_told():
    stranded = Sent(node=1, count=1, acknowledged=1, first_key="k1", last_key="k1")
    rounds = [
        played(1, served=Sent(node=1)),
        played(2, shape=Shape.SPLIT, pivot=1, sides=((1,), (2, 3)), stranded=stranded),
        played(3, shape=Shape.SPLIT, pivot=2, sides=((2,), (1, 3))),
    ]
    assert told_rounds(rounds, until_ns=9, healed_ns=4) == (
        "1. Node 1 still leads.",
        "2. Cut off leader 1, and send it the write k1. It acknowledges 1 write only after this step.",
        "3. Reconnect node 1. Cut off node 2.",
        "4. Connect all nodes.",
    )
    assert len(told_rounds(rounds, until_ns=3, healed_ns=4)) == 3
