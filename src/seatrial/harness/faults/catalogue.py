"""The one table of the kinds of episode, from which `run`, `search` and pytest draw.

A new kind needs a generator in `generators/`, and a row here.

Invariant: an episode has only the requested faults, and a fault that was requested with a target has that target.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.episodes import Composer, Episode, Scope, name_of
from seatrial.harness.faults.generators.absences import draw_absence, draw_lapse, draw_relapse
from seatrial.harness.faults.generators.background import draw_background
from seatrial.harness.faults.generators.chains import draw_chain
from seatrial.harness.faults.generators.contention import draw_contention
from seatrial.harness.faults.generators.interruptions import draw_interruptions
from seatrial.harness.faults.generators.members import draw_lost_member
from seatrial.harness.faults.generators.mixed import draw_mixed
from seatrial.harness.faults.generators.obligations import PURPOSE as OBLIGATION
from seatrial.harness.faults.generators.obligations import draw_obligation, obligations_of
from seatrial.harness.faults.generators.storms import draw_storm, draw_succession
from seatrial.harness.faults.generators.tails import draw_tail
from seatrial.inputs.suggestions import unknown_name_message


@dataclass(frozen=True, slots=True)
class Generator:
    """One kind of episode.

    Attributes:
        purpose: Its name, which a plan stores with each episode.
        generate: Returns a random episode, or None if the scope allows none. That must not depend on chance.
        run: Its weight in the time that a plan of `run` has left after the obligations.
        search: Its weight in the number of a search's episodes.
        cost: Its typical CPU time, relative to the other kinds.
    """

    purpose: str
    generate: Callable[[Scope, Rng], Episode | None]
    run: int
    search: int
    cost: int

    def draw(self, scope: Scope, rng: Rng) -> Episode | None:
        episode = self.generate(scope, rng)
        return episode and replace(episode, purpose=self.purpose)


MIXED: Final = Generator("mixed", draw_mixed, run=1, search=4, cost=1)
RELAPSE: Final = Generator("relapse", draw_relapse, run=0, search=18, cost=1)
# A plan has its episodes in this order. Those that leave much data come last, because it slows the others down.
# A new weight for `run` changes the plan of every seed.
GENERATORS: Final = (
    Generator("contention", draw_contention, run=0, search=2, cost=6),
    Generator("storm", draw_storm, run=3, search=12, cost=3),
    Generator("succession", draw_succession, run=0, search=8, cost=2),
    Generator("chain", draw_chain, run=0, search=10, cost=1),
    Generator("interruption", draw_interruptions, run=0, search=8, cost=3),
    Generator("background", draw_background, run=0, search=10, cost=3),
    MIXED,
    Generator(OBLIGATION, draw_obligation, run=0, search=2, cost=2),
    Generator("member", draw_lost_member, run=0, search=2, cost=3),
    Generator("lapse", draw_lapse, run=0, search=6, cost=1),
    RELAPSE,
    Generator("tail", draw_tail, run=0, search=3, cost=2),
    Generator("absence", draw_absence, run=0, search=3, cost=5),
)


def episode_named(name: str, scope: Scope, seed: int) -> Episode:
    """Return the obligation, compound, chain or storm with this name. Raises ValueError with the possible names."""
    rng = Rng(seed).child("catalogue")
    episodes = {one.episode.name: one.episode for one in obligations_of(scope.choices, scope.setting, seed)}
    for compose in Composer(scope.choices, scope.setting, rng).compounds():
        episodes[name_of(compose)] = Episode(name=name_of(compose), faults=compose())
    for episode in filter(None, (draw_chain(scope, rng), draw_storm(scope, rng.child("storm")))):
        episodes[episode.name] = episode
    if name not in episodes:
        raise ValueError(unknown_name_message("episode", name, episodes))
    return episodes[name]
