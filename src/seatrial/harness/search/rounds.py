"""Draws the rounds of one trial of a search from the catalogue. A round is an episode and the check that follows it.

Invariant: the same faults, setting and seed give the same plan, and the plan has only the requested faults.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import cycle, islice
from typing import Final

from seatrial.env import Rng
from seatrial.harness.faults.catalogue import Catalogue
from seatrial.harness.faults.chains import STEP_WEIGHTS, Chains, repeated_by_weight
from seatrial.harness.faults.episodes import Episode, Setting, in_sequence
from seatrial.harness.faults.machine import PowerFailure
from seatrial.harness.faults.operations import Maintenance
from seatrial.harness.faults.plan import Choice, FaultPlan, Load
from seatrial.harness.faults.registry import built_in_of
from seatrial.harness.faults.targets import Target

OTHER_KINDS: Final = 2  # A trial has this many of the faults that no chain uses.
# The share of the trials that have these faults. A frequent failure after one of them would hide all other bugs.
TRIAL_SHARES: Final = {PowerFailure: 0.4, Maintenance: 0.7}
SPECIAL_OBLIGATIONS: Final = 2  # in each trial, of those that no chain resembles
EARLY_SHARE: Final = 0.25
EPISODE_CHANCE: Final = 0.1
PAUSE_US: Final = 10_000  # between two rounds


def draw_rounds(choices: Sequence[Choice], setting: Setting, rng: Rng, *, count: int, turn: int = 0) -> list[Episode]:
    """Return `count` random rounds, which use a random subset of the requested faults.

    There are three sorts of round:
    - Most are chains, in which each fault hits the system while it reacts to an earlier one.
    - A few have one of the faults that no chain can use. `turn`, the trial's number, rotates through those faults.
    - A few are obligations: the basic tests of an ordinary run, such as a kill of the leader.
    """
    if not (choices and count):
        return []
    usable_in_chains = list(dict.fromkeys(choice for choice in choices if built_in_of(choice.kind) in STEP_WEIGHTS))
    others = _others_of_turn([choice for choice in choices if choice not in usable_in_chains], turn)
    for_chains = _omit_some_faults(usable_in_chains, rng)
    obligations = _obligations(Catalogue([*for_chains, *others], setting), rng.child("obligations"))
    rounds_of_others = [Catalogue([choice], setting).random_episode(choice, rng) for choice in others]
    late_rounds = [*obligations, *rounds_of_others][:count]  # These run late, because a failure can end the trial.
    catalogue = Catalogue(repeated_by_weight(for_chains) or others, setting)
    chains = Chains(for_chains, setting, rng)
    main_rounds = [_draw_main_round(chains, catalogue, rng) for _ in range(count - len(late_rounds))]
    return _in_random_order(main_rounds, late_rounds, rng)


def _omit_some_faults(choices: list[Choice], rng: Rng) -> list[Choice]:
    """Omit each fault of `TRIAL_SHARES` at random, because a frequent failure after it would hide other bugs.

    Nothing is omitted if no fault would remain.
    """
    omitted = [fault for fault, share in TRIAL_SHARES.items() if not rng.chance(share)]
    return [choice for choice in choices if built_in_of(choice.kind) not in omitted] or choices


def _draw_main_round(chains: Chains, catalogue: Catalogue, rng: Rng) -> Episode:
    """Return a chain, or occasionally a plain episode of the catalogue."""
    plain = catalogue.random_episode(rng.choice(catalogue.choices), rng)
    if not chains.are_possible:
        return plain
    # A series of faults that each await a syscall would spend most of its time waiting, because the clients are idle.
    if rng.chance(EPISODE_CHANCE) and not _has_several_syscall_triggers(plain):
        return plain
    return chains.draw()


def _has_several_syscall_triggers(episode: Episode) -> bool:
    triggered = [fault for fault in episode.faults if fault.when and fault.when.syscall]
    return len(triggered) > 1


def _in_random_order(rounds: Sequence[Episode], late: Sequence[Episode], rng: Rng) -> list[Episode]:
    """Shuffle the rounds, and insert the `late` ones into the last third, because their failure can end the trial."""

    def random_position(episode: Episode) -> float:
        # Maintenance comes early, because its cost grows with the data.
        latest = EARLY_SHARE if _has_maintenance(episode) else 1
        return rng.uniform(0, latest)

    ordered = sorted(rounds, key=random_position)
    for episode in late:
        start_of_last_third = len(ordered) * 2 // 3
        ordered.insert(rng.integer(start_of_last_third, len(ordered)), episode)
    return ordered


def _obligations(catalogue: Catalogue, rng: Rng) -> list[Episode]:
    """Return a few of the obligations that every run meets. A search meets them over all its trials."""
    episodes = [
        replace(obligation.episode, required=False) for obligation in catalogue.obligations(rng.integer(0, 1 << 32))
    ]
    rng.shuffle(episodes)
    special = [
        episode for episode in episodes if episode.load is not Load.STEADY or episode.faults[0].target is Target.ALL
    ]
    return [*special[:SPECIAL_OBLIGATIONS], *[episode for episode in episodes if episode not in special][:1]]


def _has_maintenance(episode: Episode) -> bool:
    return any(built_in_of(fault.kind) is Maintenance for fault in episode.faults)


def _others_of_turn(others: Sequence[Choice], turn: int) -> list[Choice]:
    """Return up to OTHER_KINDS consecutive faults. Each turn continues after the previous one, and wraps around."""
    first = turn * OTHER_KINDS
    return list(islice(cycle(others), first, first + min(len(others), OTHER_KINDS)))


def is_upgrade(episode: Episode) -> bool:
    """Return whether a round of a search upgrades a node. No other round is `required`."""
    return episode.required


def plan_of(rounds: Sequence[Episode]) -> FaultPlan:
    """Return the plan that runs the rounds one after the other, without idle time between them."""
    compact = []
    for episode in rounds:
        first_us = min(fault.at_us for fault in episode.faults)
        faults = [replace(fault, at_us=fault.at_us - first_us) for fault in episode.faults]
        compact.append(replace(episode, faults=faults, calm_us=PAUSE_US))
    return in_sequence(compact, PAUSE_US)


def rounds_of(plan: FaultPlan) -> list[Episode]:
    """Split a plan into its rounds."""
    rounds = []
    for fault_numbers in plan.episodes():
        faults = [plan.faults[number] for number in fault_numbers]
        rounds.append(Episode.of(faults))
    return rounds
