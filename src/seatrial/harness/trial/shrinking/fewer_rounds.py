"""Shrinks a failure of rounds: it drops whole rounds, and then the writes and the further faults of those that remain.

Who wins an election is left to chance, so a smaller plan is tried under several seeds.

Invariant: the result has the signature, and each step has made its plan smaller.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from msgspec import json, structs

from seatrial.checkers.problems import Signature
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.rounds import Change, Restarted, Round, RoundOutcome, Rounds, Shape, Writes, played_in
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Limits, Steps

SEEDS_FOR_ROUNDS: Final = 3
SEEDS_FOR_WRITES: Final = 2
SEED_STEP: Final = 1_000_003  # The trials of a search have consecutive seeds.

Edits = Callable[[Sequence[Round]], Iterator[Sequence[Round]]]


def has_rounds(trial: Trial) -> bool:
    return any(fault["kind"] == Rounds.name for fault in trial.plan)


def with_fewer_rounds(
    failure: Attempt, signature: Signature, limits: Limits, on_smaller: Callable[[Attempt], None]
) -> Steps[Attempt]:
    """Return the smallest run with the signature that is found while there is time."""
    best = failure
    tried: set[bytes] = set()

    def advance(trials: Iterator[Trial]) -> Steps[bool]:
        nonlocal best
        for batch in limits.batches(trial for trial in trials if json.encode(trial) not in tried):
            attempts = yield batch
            tried.update(map(json.encode, batch))
            if failed := next((one for one in attempts if signature in one.signatures), None):
                best = failed
                on_smaller(best)
                return True
        return False

    yield from advance(_until_problem(failure, signature))
    passes = (
        (_without_rounds, 1),
        (_with_all_plainer, 1),  # A few runs remove most of the noise, which matters if the time ends early.
        (_without_rounds, SEEDS_FOR_ROUNDS),
        (_with_one_plainer, SEEDS_FOR_WRITES),
        (_without_rounds, 1),  # A round may now do nothing.
    )
    for edits, seeds in passes:
        while (yield from advance(_edited(best.trial, edits, seeds))):
            pass
    return best


def _until_problem(failure: Attempt, signature: Signature) -> Iterator[Trial]:
    """Yield the trial without the rounds that began after its problem was seen, or never."""
    if len(FaultPlan.from_data(failure.trial.plan).without_endings().faults) > 1:
        return
    seen_ns = failure.problem(signature).seen_ns
    begun = [one for one in played_in(failure.events) if one.outcome is not RoundOutcome.NOT_REACHED]
    needed = sum(seen_ns is None or one.time_ns <= seen_ns for one in begun)

    def beginning(rounds: Sequence[Round]) -> Iterator[Sequence[Round]]:
        if 0 < needed < len(rounds):
            yield rounds[:needed]

    yield from _edited(failure.trial, beginning, seeds=1)


def _edited(trial: Trial, edits: Edits, seeds: int) -> Iterator[Trial]:
    """Yield each edit of the trial's rounds under its own seed, and then under others."""
    faults = FaultPlan.from_data(trial.plan).faults
    plans = []
    for number, planned in enumerate(faults):
        if not isinstance(fault := planned.build(), Rounds):
            continue
        for rounds in edits(fault.rounds):
            edited = replace(planned, settings=structs.replace(fault, rounds=tuple(rounds)).to_settings())
            plans.append(FaultPlan((*faults[:number], edited, *faults[number + 1 :])))
    for step in range(seeds):
        for plan in plans:
            yield structs.replace(trial, plan=tuple(plan.to_data()), seed=trial.seed + step * SEED_STEP)


def _without_rounds(rounds: Sequence[Round]) -> Iterator[Sequence[Round]]:
    """Yield the rounds without each half, then without each quarter and so on. The later ones go first."""
    size = len(rounds) // 2
    while size:
        for start in reversed(range(0, len(rounds), size)):
            yield [*rounds[:start], *rounds[start + size :]]
        size //= 2


def _with_all_plainer(rounds: Sequence[Round]) -> Iterator[Sequence[Round]]:
    """Yield the rounds with the same part removed from each, and then with a single write for each cut-off leader."""
    without_parts = zip(*map(_without_a_part, rounds), strict=True)
    with_single_writes = tuple(structs.replace(one, stranded=1) if one.stranded else one for one in rounds)
    return (plainer for plainer in (*without_parts, with_single_writes) if plainer != tuple(rounds))


def _with_one_plainer(rounds: Sequence[Round]) -> Iterator[Sequence[Round]]:
    """Yield the rounds with one of them changed. The changes that remove something come before those that reduce it."""
    for variants in (_without_a_part, _with_fewer_writes):
        for number, one in enumerate(rounds):
            for plainer in dict.fromkeys(variants(one)):
                if plainer != one:
                    yield [*rounds[:number], plainer, *rounds[number + 1 :]]


def _without_a_part(one: Round) -> Iterator[Round]:
    yield structs.replace(one, stranded=0)
    yield structs.replace(one, served=0)
    yield structs.replace(one, restart=Restarted.NONE)
    yield structs.replace(one, reorder_ms=0)
    yield structs.replace(one, kills_leader=False)
    yield structs.replace(one, change=Change.NONE)
    yield structs.replace(one, writers=1)
    yield structs.replace(one, shape=Shape.HEALED, companions=0, stranded=0)


def _with_fewer_writes(one: Round) -> Iterator[Round]:
    yield from (structs.replace(one, stranded=fewer) for fewer in _fewer_than(one.stranded))
    yield from (structs.replace(one, served=fewer) for fewer in _fewer_than(one.served))


def _fewer_than(writes: Writes) -> list[Writes]:
    if isinstance(writes, str):
        return [1, "to-snapshot"] if writes == "past-snapshot" else [1]
    return [fewer for fewer in (1, writes // 2, writes * 3 // 4) if 0 < fewer < writes]
