"""A run's faults become a plan whose steps wait for their cues."""

from dataclasses import replace

import msgspec
import pytest
from tests.harness.trial.shrinking.pretend import injections_of, planned, storming

from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.storm import Aim, Step, Struck
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.script import Fidelity, Script, TermEnds, without_kinds
from seatrial.harness.trial.shrinking.variations import vary


def script_of(*strikes):
    """Each strike is its cue, the time of that cue and of the previous one of its sort, its aim and its node."""
    trial = storming(["kill"] * len(strikes))
    storm, *events = injections_of(trial)
    for number, (cue, cue_ms, previous_ms, aim, node) in enumerate(strikes):
        step = Step(on=cue, what="voted" * (cue is CueKind.LOG), kind="kill", aim=aim, delay_ms=5, duration_ms=700)
        struck = msgspec.to_builtins(Struck(step=step, cue_ms=cue_ms, previous_cue_ms=previous_ms))
        events[number] = replace(events[number], struck=struck, targets=(node,))
    return Script.of(trial, [storm, *events])


SCRIPT = script_of(
    (CueKind.ELECTION, 9000, 0, Aim.NODE, 1),
    (CueKind.LOG, 9400, 0, Aim.OTHER, 2),
    (CueKind.LOG, 9400, 0, Aim.OTHER, 2),
    (CueKind.COMMIT, 12400, 11000, Aim.LEADER, 3),
)


def steps_of(trial):
    (storm,) = trial.plan
    assert "reactions" not in storm["settings"]
    return [(step.get("on"), step.get("wait_ms"), step["aim"]) for step in storm["settings"]["script"]]


def test_each_step_waits_for_its_cue_for_about_as_long_as_the_run_did():
    assert steps_of(SCRIPT.part(SCRIPT.faults, Fidelity())) == [
        ("clock", [100, 100], "node"),  # A healthy cluster has no election to wait for.
        ("log", [0, 1900], "other"),
        (None, None, "previous"),
        ("commit", [2400, 4500], "leader"),  # It did not take the first commit in the run either.
    ]
    assert steps_of(SCRIPT.part(SCRIPT.faults[2:], Fidelity(gaps=False, warm_up=3))) == [
        ("log", [3000, 4500], "other"),
        ("commit", [0, 2500], "leader"),
    ]


def test_a_fault_that_ended_a_term_can_follow_the_election_instead_of_its_own_cue():
    script = script_of((CueKind.CLOCK, 1000, 0, Aim.ONE, 1), (CueKind.LOG, 1700, 0, Aim.NODE, 2))
    faults = [
        replace(fault, struck=msgspec.structs.replace(fault.struck, ended_term_ms=elected_ms))
        for fault, elected_ms in zip(script.faults, (0, 1500), strict=True)
    ]

    def second_step(term_ends):
        (storm,) = Script(script.trial, faults).part(faults, Fidelity(term_ends=term_ends)).plan
        step = storm["settings"]["script"][1]
        return step["on"], step["delay_ms"], step["aim"]

    assert list(map(second_step, TermEnds)) == [
        ("log", 5, "node"),
        ("election", 205, "leader"),
        ("election", 30, "leader"),
    ]


@pytest.mark.parametrize("fidelity", [Fidelity(), Fidelity(pauses=True, warm_up=9), Fidelity(timetable=True)])
def test_a_storm_that_its_script_lengthens_stays_an_episode_of_its_own(fidelity):
    (storm,) = storming(["kill"] * 4).plan
    first = storm | {"duration_us": 2_000_000}
    trial = Trial(plan=(first, first | {"at_us": 2_020_000, "episode": 1}))
    script = Script.of(trial, list(injections_of(trial)))
    part = script.part(script.faults, fidelity)
    assert part.plan[0]["duration_us"] > first["duration_us"]
    assert FaultPlan.from_data(part.plan).episodes() == [[0], [1]]
    variations = [vary(msgspec.structs.replace(part, seed=seed)) for seed in range(10)]
    assert {len(episode) for one in variations for episode in FaultPlan.from_data(one.plan).episodes()} == {1}


@pytest.mark.parametrize(("name", "faults"), [("promotion", 2), ("chain", 1)])
def test_a_part_has_all_of_a_promotion_or_none_of_it(name, faults):
    first, *others = planned(["pause", "kill", "kill"], ordered=True, episode=1, episode_name=name).plan
    trial = Trial(plan=(first | {"episode": 0, "episode_name": "snapshot"}, *others))
    script = Script.of(trial, list(injections_of(trial)))
    assert len(script.part(script.faults[:2], Fidelity()).plan) == 1 + faults
    assert len(script.part(script.faults[:1], Fidelity()).plan) == 1


def test_a_script_survives_its_file(tmp_path):
    trial = SCRIPT.part(SCRIPT.faults, Fidelity())
    trial.save(tmp_path / "trial.toml")
    assert Trial.load(tmp_path / "trial.toml") == trial


def test_only_a_random_target_becomes_the_node_that_was_hit():
    for target, nodes, expected in (("one", True, [2]), ("one", False, "one"), ("leader", True, "leader")):
        trial = planned(["kill"], target=target)
        script = Script.of(trial, list(injections_of(trial)))
        assert script.part(script.faults, Fidelity(nodes=nodes)).plan[0]["target"] == expected


def test_kinds_of_fault_can_be_removed_but_upgrades_stay():
    trial = planned(["upgrade", "kill", "pause"])
    script = Script.of(trial, list(injections_of(trial)))
    assert [fault["kind"] for fault in without_kinds(script, ["kill"]).plan] == ["upgrade", "pause"]
    assert without_kinds(script, ["kill", "pause"]) is None


def test_a_timetable_keeps_the_times_and_counts_the_seats_from_its_first_leader():
    facts = [((0,), 0), ((2,), 1), ((1,), 1), ((0, 1), 2)]
    faults = [
        replace(
            fault,
            struck=msgspec.structs.replace(fault.struck, seats=seats, leader_seat=leader_seat, circle=3),
            end_ns=fault.event.time_ns + 40_000_000,
        )
        for fault, (seats, leader_seat) in zip(SCRIPT.faults, facts, strict=True)
    ]
    (storm,) = Script(SCRIPT.trial, faults).part([faults[1], faults[3]], Fidelity(timetable=True)).plan
    assert [
        (step["on"], step["wait_ms"], step["seats"], step["duration_ms"]) for step in storm["settings"]["script"]
    ] == [
        ("clock", [100, 100], [1], 40),
        ("clock", [1000, 1000], [2, 0], 40),
    ]


def test_a_fault_that_the_nemesis_repeated_is_planned_last_and_under_load():
    trial = planned(["reset", "kill"], ordered=True, episode=0, when={"syscall": "sync"}, target="trigger")
    reset, kill = injections_of(trial)
    script = Script.of(trial, [reset, kill, replace(reset, id=2, time_ns=9 * 10**9)])
    assert [fault["kind"] for fault in script.part(script.faults, Fidelity()).plan] == ["reset", "kill", "reset"]
    (alone,) = script.part(script.faults[2:], Fidelity()).plan
    assert (alone["kind"], alone["load"], list(alone["target"]), alone.get("when")) == ("reset", "steady", [2], None)
