"""The catalogue of episodes, which `run`, `search` and pytest share."""

import hashlib
import json
from dataclasses import replace

import pytest

from seatrial.env import Rng
from seatrial.harness.faults.catalogue import GENERATORS, episode_named
from seatrial.harness.faults.episodes import Scope, Setting, episodes_of, plan_of
from seatrial.harness.faults.generators.obligations import draw_obligation, obligations_of
from seatrial.harness.faults.plan import FaultPlan, Load, parse_kinds
from seatrial.harness.faults.planner import generate_episodes
from seatrial.harness.faults.registry import FAULTS
from seatrial.harness.search.draw.episodes import LARGE, Turn, draw_episodes
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.history import ENCLOSING

SETTING = Setting(nodes=3, duration_range_us=(200_000, 3_000_000))


def plan_of_run(kinds, seed):
    return generate_episodes(parse_kinds(kinds), SETTING, duration_us=90_000_000, seed=seed)


def plan_of_search(kinds, seed):
    return plan_of(draw_episodes(Scope(parse_kinds(kinds), SETTING), Turn(number=0, size=LARGE), Rng(seed)))


@pytest.mark.slow
@pytest.mark.parametrize("planned", [plan_of_run, plan_of_search])
def test_a_renamed_kill_gets_the_same_plan(planned, tmp_path):
    (tmp_path / "mine.py").write_text("from seatrial.harness.faults.process import Kill\nclass Unplug(Kill): pass\n")
    mine = f"{tmp_path}/mine.py:Unplug"
    renamed = json.dumps(planned(f"{mine},isolate,latency", 1).to_data())
    original = json.dumps(planned("kill,isolate,latency", 1).to_data())
    assert renamed.replace(mine, "kill").replace("unplug", "kill") == original


@pytest.mark.slow
def test_a_search_meets_every_obligation_of_a_run_with_its_load():
    kinds = "kill,power-failure,isolate,latency"
    due = {(one.episode.name, one.episode.load) for one in obligations_of(parse_kinds(kinds), SETTING, 0)}
    drawn = (draw_obligation(Scope(parse_kinds(kinds), SETTING), Rng(seed)) for seed in range(300))
    met = {(episode.name, episode.load) for episode in drawn}
    assert ("kill of all nodes at rest", Load.AT_REST) in due
    assert due <= met


def test_a_seed_of_run_has_the_plan_that_it_had_in_release_0_5():
    plan = plan_of_run("kill,partition,latency,disk-full", 1).to_data()
    for fault in plan:
        del fault["purpose"]
        fault["settings"].pop("restart_share", None)
        assert not fault["settings"].pop("script", None)
    assert {"storm", "disk-full"} <= {fault["kind"] for fault in plan}
    assert hashlib.sha256(json.dumps(plan).encode()).hexdigest()[:16] == "68d3cfadf20ffbc1"


@pytest.mark.parametrize("generator", GENERATORS, ids=lambda generator: generator.purpose)
def test_a_stored_plan_keeps_each_episode_and_its_purpose(generator):
    setting = replace(SETTING, has_operations=True, has_engine=True, maintenance=("compact",))
    scope = Scope(parse_kinds("kill,isolate,preempt,maintenance,replace-node"), setting)
    plan = plan_of([generator.draw(scope, Rng(seed)) for seed in range(10)])
    stored = FaultPlan.from_data(json.loads(json.dumps(plan.to_data())))
    assert stored == plan
    assert [episode.purpose for episode in episodes_of(stored)] == [generator.purpose] * 10


@pytest.mark.slow
@pytest.mark.parametrize("kind", [name for name in FAULTS if name not in ENCLOSING and FAULTS[name].nodes_min <= 3])
def test_a_search_can_be_drawn_from_any_single_fault(kind):
    plan = plan_of_search(kind, 1)
    assert {one for fault in plan.faults for one in fault.kinds} <= {kind}


def test_an_upgrade_of_release_0_5_is_recognized_without_a_purpose():
    fault = {"target": [1], "duration_us": 0, "ordered": True, "required": True}
    plan = FaultPlan.from_data(
        fault | {"kind": kind, "at_us": n, "episode": n} for n, kind in enumerate(["kill", "upgrade"])
    )
    assert [episode.is_upgrade for episode in episodes_of(plan)] == [False, True]


def test_an_unknown_episode_is_rejected_with_a_similar_name():
    with pytest.raises(ValueError, match="crash storm"):
        episode_named("crash strom", Scope(parse_kinds("kill"), SETTING), 0)


def test_a_search_of_one_node_has_no_follower():
    with pytest.raises(BadTrial, match="kill:follower needs at least 2 nodes"):
        Space.of({"nodes": 1, "faults": ("kill:follower",), "environment": "local"})


@pytest.mark.parametrize(
    ("more", "is_drawn"),
    [
        ("", True),
        ('majority_serves = false\nstatus = { url = "http://x", leader = "l", term = "t", commit_index = "c" }', False),
    ],
)
def test_a_search_waits_for_a_majority_only_if_it_may_have_to_serve(more, is_drawn, tmp_path):
    (file := tmp_path / "s.toml").write_text(f'name = "s"\ncommand = ["true"]\nports.peer = 7000\n{more}\n')
    space = Space.of({"system": str(file), "faults": ("kill",), "nodes": 3, "environment": "local", "seed": 1})
    faults = [fault for seed in range(1, 9) for fault in FaultPlan.from_data(space.trial(seed).plan).faults]
    waits = [fault for fault in faults if fault.load is Load.SERVED]
    assert any(fault.duration_us > 30_000_000 and fault.until.patient for fault in waits) is is_drawn
