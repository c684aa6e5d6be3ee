"""Chains are valid episodes of the requested faults."""

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Setting, plan_of
from seatrial.harness.faults.generators.chains import STEP_WEIGHTS, Chains
from seatrial.harness.faults.plan import Choice, FaultPlan


def test_every_chain_is_a_valid_episode_of_the_requested_faults():
    for seed in range(60):
        rng = Rng(seed)
        kinds = rng.sample([fault.name for fault in STEP_WEIGHTS], rng.integer(1, len(STEP_WEIGHTS)))
        durations_us = (1000, rng.choice((3000, 6_000_000)))
        setting = Setting(nodes=rng.integer(2, 5), duration_range_us=durations_us, has_engine=seed % 2 == 0)
        chains = Chains(list(map(Choice, kinds)), setting, rng)
        episodes = [chains.draw() for _ in range(10)]
        plan = FaultPlan.from_data(plan_of(episodes).to_data())
        plan.require_nodes(setting.nodes)
        assert len(plan.episodes()) == len(episodes)
        assert {fault.build().name for fault in plan.faults} <= set(kinds)


def test_chains_open_with_each_maintenance_operation_and_name_it():
    setting = Setting(nodes=3, duration_range_us=(1000, 6_000_000), has_engine=True, maintenance=("compact", "flush"))
    chains = Chains([Choice("kill"), Choice("maintenance")], setting, Rng(1))
    faults = [fault for _ in range(100) for fault in chains.draw().faults if fault.kind == "maintenance"]
    assert {fault.build().operation for fault in faults} == {"compact", "flush"}
    assert {fault.build().operation for fault in faults if fault.duration_us == 1} == {"compact", "flush"}
