"""A script's steps follow their cues in order, and go ahead without one at their latest time."""

import asyncio

from seatrial.harness.cluster.cues import Cue, CueKind
from seatrial.harness.faults.storm import Aim, Step
from seatrial.harness.faults.storm_script import ScriptFollower

NEVER = 10**6


def step(kind, on=None, wait_ms=(0, NEVER), what=""):
    return Step(on=on, what=what, wait_ms=wait_ms, kind=kind, aim=Aim.NODE, duration_ms=1)


def followed(steps, cues, expected):
    """Return each step's kind with the node of its cue, once `expected` steps have been taken."""

    async def main():
        taken = asyncio.Queue()
        follower = ScriptFollower(steps, lambda index, cue, _: taken.put_nowait((steps[index].kind, cue.node)))
        follower.begin()
        for cue in cues:
            follower.on_cue(cue)
        result = [await taken.get() for _ in range(expected)]
        follower.cancel()
        return sorted(result), follower.is_finished

    return asyncio.run(asyncio.wait_for(main(), 60))


def test_only_the_cue_of_the_next_step_counts():
    steps = [step("kill", CueKind.ELECTION), step("pause"), step("cut", CueKind.LOG, what="voted")]
    cues = [
        Cue(CueKind.LOG, 1, "voted"),
        Cue(CueKind.ELECTION, 2),
        Cue(CueKind.LOG, 1, "x"),
        Cue(CueKind.LOG, 3, "voted"),
    ]
    assert followed(steps, cues, 3) == ([("cut", 3), ("kill", 2), ("pause", 2)], True)


def test_a_cue_does_not_count_too_early_and_is_not_awaited_for_too_long():
    steps = [step("kill", CueKind.ELECTION, (0, 1)), step("cut", CueKind.COMMIT, (NEVER, NEVER))]
    assert followed(steps, [], 1) == ([("kill", None)], False)
    assert followed(steps, [Cue(CueKind.ELECTION, 1), Cue(CueKind.COMMIT, 2)], 1) == ([("kill", 1)], False)
