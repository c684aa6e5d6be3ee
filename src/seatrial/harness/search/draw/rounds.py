"""Generates a search's trials of rounds.

Invariant: a trial depends only on the search's options, on its number, on the facts, and on the avoided faults.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from seatrial.env import Rng
from seatrial.harness.faults.catalogue import RELAPSE
from seatrial.harness.faults.episodes import Scope, episodes_of, plan_of
from seatrial.harness.faults.generators.member_changes import growth_in, without_changes
from seatrial.harness.faults.plan import FaultPlan, parse_kinds
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.faults.upgrade_plans import UPGRADE
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.planned import with_plan
from seatrial.harness.trial.settings.round_trials import RoundSpace
from seatrial.harness.trial.settings.sizing import setting_of

SEEDS: Final = 400_000  # the distance of their seeds from those of the search's other random trials
RELAPSE_SHARE: Final = 0.5


def may_have_rounds(space: Space) -> bool:
    """Return whether the system's usual cluster is large enough for rounds."""
    return space.base.nodes >= Rounds.nodes_min


def obstacle_to_rounds(space: Space, facts: Facts, avoided: Collection[str] = ()) -> str:
    """Return why no trial of rounds can be drawn, as a clause that can follow "because", or ""."""
    if UPGRADE in space.choices:
        return "they test one build, and the search has --upgrade-from"
    if obstacle := round_space_of(space, facts).obstacle():
        return obstacle
    return (
        "accepted findings have the faults that they need" if round_space_of(space, facts, avoided).obstacle() else ""
    )


def round_space_of(space: Space, facts: Facts, avoided: Collection[str] = ()) -> RoundSpace:
    base = space.paced(space.base, facts.slower_failover_s)
    if base.runs_in.has_engine and not space.reports_coverage:
        base = replace(base, coverage=False)
    if avoided:
        choices = parse_kinds(",".join(base.faults))
        base = replace(
            base, faults=tuple(one.kind for one in choices if one.target is None and one.kind not in avoided)
        )
    return RoundSpace(
        base=base,
        driver=space.driver,
        sizes=[nodes for nodes in space.sizes() if nodes not in facts.unusable_nodes],
        small_limits=space.smallest_limits(FaultPlan()),
        has_sole_writer=facts.has_known_leader,
    )


def trial_of_rounds(
    space: Space, facts: Facts, number: int, avoided: Collection[str] = (), avoided_afterwards: Collection[str] = ()
) -> Trial:
    """Return the trial with this number, counted from 0. It lacks the small limits that its writes might exhaust.

    It has no `avoided` fault, and only its rounds may have those that are `avoided_afterwards`.
    """
    is_brief = space.is_brief(number, facts) and not space.base.runs_in.has_engine
    trial = round_space_of(space, facts, avoided).trial(number, space.base.seed + SEEDS + number, is_brief=is_brief)
    if not is_brief:
        trial = _with_relapse(trial, space, {*avoided, *avoided_afterwards})
    if not trial.tunables:
        return trial
    return replace(trial, tunables=space.smallest_limits(FaultPlan.from_data(trial.plan)))


def _with_relapse(trial: Trial, space: Space, avoided: Collection[str]) -> Trial:
    """Let a share of the trials that still have all their members end with a fault of a node that is catching up.

    Most of a search's clusters are those of rounds, and their small limits make such a node need a snapshot.
    """
    rng = Rng(trial.seed).child("relapse")
    episodes = episodes_of(FaultPlan.from_data(trial.plan))
    if any(map(growth_in, episodes)) or not rng.chance(RELAPSE_SHARE):
        return trial
    choices = without_changes(space.choices_for(trial.nodes, avoided))
    relapse = RELAPSE.draw(Scope(choices, setting_of(trial, space.driver)), rng)
    return with_plan(trial, plan_of([*episodes, relapse])) if relapse else trial
