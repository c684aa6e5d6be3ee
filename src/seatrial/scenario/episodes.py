"""Plans one episode of the catalogue for a scenario test."""

from __future__ import annotations

from dataclasses import replace

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.faults.catalogue import episode_named
from seatrial.harness.faults.episodes import Scope, in_sequence
from seatrial.harness.faults.plan import FaultPlan, build_fault, parse_kinds
from seatrial.harness.scripted.errors import NotSupported
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.sizing import setting_of, with_fitted_durations


def plan_of_episode(name: str, faults: str, cluster: Cluster, seed: int) -> FaultPlan:
    """Return the plan of the episode, with the durations that a run would choose. Raises ValueError or NotSupported."""
    trial = with_fitted_durations(
        Trial(nodes=len(cluster.nodes), faults=tuple(faults.split(","))), cluster.driver, may_grow=True
    )
    setting = replace(setting_of(trial, cluster.driver), has_engine=cluster.has_engine)
    episode = episode_named(name, Scope(parse_kinds(faults), setting), seed)
    for kind in (kind for fault in episode.faults for kind in fault.kinds):
        if reason := build_fault(kind, {}).unavailable(cluster):
            raise NotSupported(reason)
    # The test has asked for this episode, so a fault is not skipped even if it leaves no majority.
    asked_for = [replace(fault, assumes_survival=False) for fault in episode.faults]
    return in_sequence([replace(episode, faults=asked_for)], 0)
