"""Proposes smaller plans for a failure of a search: fewer rounds, then fewer faults, then plainer ones.

Any change to a plan gives another execution. So a candidate names the nodes and the sites that its run had chosen.
A storm draws its faults again in each execution, so a candidate repeats it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Any, Final, NamedTuple

from msgspec import structs

from seatrial.checkers.problems import Harm
from seatrial.fault_traits import Trait
from seatrial.harness.faults.episodes import Episode, beyond_budget
from seatrial.harness.faults.plan import PlannedFault
from seatrial.harness.faults.process import Kill
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.targets import Target
from seatrial.harness.search.findings import Failure
from seatrial.harness.search.log_lines import LogLine
from seatrial.history import FaultEvent

REPEATS: Final = 4  # A race may need several attempts.
STORM_REPEATS: Final = 3
STORM_FAILOVERS_MIN: Final = 2  # A shorter storm has no time for its reactions.
FEW_ROUNDS: Final = 3
FEW_FAULTS: Final = 4
SUSPECTS: Final = 2
FEW_RULES: Final = 4
FAULTS_PER_RULE: Final = 10

Rounds = Sequence[Episode]


def reactions_of(fault: PlannedFault) -> Sequence[Mapping[str, Any]]:
    """Return the rules of a storm. Any other fault has none."""
    reactions: Sequence[Mapping[str, Any]] = fault.settings.get("reactions", ())
    return reactions


def at_any_site(fault: PlannedFault) -> PlannedFault:
    """Return the fault with a trigger that fires at any call site of the same kind.

    The id of a site changes when the program is rebuilt.
    """
    if fault.when is None:
        return fault
    kind_of_site, _, _site_id = fault.when.site.partition(":")
    return replace(fault, when=structs.replace(fault.when, site=kind_of_site))


def has_storm(rounds: Rounds) -> bool:
    return any(reactions_of(fault) for episode in rounds for fault in episode.faults)


class Size(NamedTuple):
    """A smaller size is a plainer plan. Each rule of a storm counts as several faults, and a repeated round once."""

    faults: int
    storms_us: int
    triggers: int
    power_failures: int
    rounds: int


def size_of(rounds: Rounds) -> Size:
    """Return the measure by which shrinking compares two plans."""
    faults = [fault for episode in distinct(rounds) for fault in episode.faults]
    return Size(
        faults=sum(_weight_of(fault) for fault in faults),
        storms_us=sum(fault.duration_us for fault in faults if reactions_of(fault)),
        triggers=sum(1 for fault in faults if fault.when is not None),
        power_failures=sum(1 for fault in faults if fault.has(Trait.LOSES_UNSYNCED_DATA)),
        rounds=len(rounds),
    )


def _weight_of(fault: PlannedFault) -> int:
    """Return the number of plain faults that this one counts as. A storm counts as several for each of its rules."""
    rules = reactions_of(fault)
    return FAULTS_PER_RULE * len(rules) if rules else 1


def distinct(rounds: Rounds) -> list[Episode]:
    """Return the rounds without those that only repeat the storm before them."""

    def storms_of(episode: Episode) -> list[tuple[int, Mapping[str, Any]]]:
        return [(fault.duration_us, fault.settings) for fault in episode.faults if reactions_of(fault)]

    kept = list(rounds[:1])
    for before, episode in pairwise(rounds):
        is_repeat = storms_of(episode) and storms_of(episode) == storms_of(before)
        if not is_repeat:
            kept.append(episode)
    return kept


def candidates(rounds: Rounds, *, may_kill: bool) -> list[Rounds]:
    """Return smaller plans that may fail in the same way, the most promising first.

    `may_kill` is whether a kill may replace a power failure.
    """
    if has_storm(rounds[-1:]):
        plans = list(_smaller_storms(rounds))
    else:
        plans = list(_fewer_rounds(rounds))
        if is_short(rounds):
            plans += _halved(rounds)
            plans += _plainer(rounds, may_kill)
    return [plan for plan in plans if plan and size_of(plan) < size_of(rounds)]


def without_storm(failure: Failure, line: LogLine | None) -> list[Rounds]:
    """Return plans that try to reproduce a failure with just one of the faults that its storm injected.

    `line` is an unusual log line of the failure, if it has one. Each plan keeps the upgrades of the failed run.
    """
    if not failure.rounds:
        return []
    last_round, events_of_last_round = failure.rounds[-1], failure.events[-1]
    rules = [rule for fault in last_round.faults for rule in reactions_of(fault)]
    rule_by_fault = {by_name(rule["kind"]).name: rule for rule in rules}
    injections = [event for event in events_of_last_round if event.fault in rule_by_fault]
    suspects = _suspects(injections, failure.problem.signature.harm, line)
    upgrades = [episode for episode in failure.rounds if episode.is_upgrade]
    return [[*upgrades, _single_fault(rule_by_fault[fault], targets)] for fault, targets in suspects]


def _suspects(injections: Sequence[FaultEvent], harm: Harm, line: LogLine | None) -> list[tuple[str, tuple[int, ...]]]:
    """Return the names and targets of the faults that most likely caused a failure.

    If a node logged an unusual `line`, that is the last fault on the node before it. Otherwise it is the latest faults.
    """
    if line is not None:
        injections = _last_injection_before(line, injections)
    elif harm is Harm.DATA and len(injections) > FEW_FAULTS:
        return []  # Damage to data may show long after its cause, so the latest of many faults are poor guesses.
    latest_first = [(event.fault, event.targets) for event in reversed(injections)]
    return list(dict.fromkeys(latest_first))[:SUSPECTS]


def _last_injection_before(line: LogLine, injections: Sequence[FaultEvent]) -> list[FaultEvent]:
    """Return a list of the last fault that hit a node before it logged this line, or [] if none did."""
    for event in reversed(injections):
        target_names = [str(node) for node in event.targets]
        if event.time_ns <= line.time_ns and line.node in target_names:
            return [event]
    return []


def _single_fault(rule: Mapping[str, Any], targets: tuple[int, ...]) -> Episode:
    """Return a round that injects a storm rule's fault once, with the rule's longest duration."""
    fault = PlannedFault(
        at_us=0,
        duration_us=round(max(rule["duration_ms"]) * 1000),
        kind=rule["kind"],
        target=targets,
        settings=rule.get("settings", {}),
    )
    return Episode(name="single fault", faults=[beyond_budget(fault)])


def without_kinds(rounds: Rounds, kinds: Collection[str]) -> list[Episode]:
    """Return the rounds without any fault of these kinds, also in their storms."""
    remaining = []
    for episode in rounds:
        faults = [rest for fault in episode.faults for rest in _without_kinds(fault, kinds)]
        remaining += [replace(episode, faults=faults)] if faults else []
    return remaining


def _without_kinds(fault: PlannedFault, kinds: Collection[str]) -> list[PlannedFault]:
    if not reactions_of(fault):
        return [] if by_name(fault.kind).name in kinds else [fault]
    rules = [rule for rule in reactions_of(fault) if by_name(rule["kind"]).name not in kinds]
    return [with_reactions(fault, rules)] if rules else []


def is_short(rounds: Rounds) -> bool:
    """Return whether the plan has few enough rounds to try it without each of its faults."""
    without_upgrades = [episode for episode in distinct(rounds) if not episode.is_upgrade]
    return len(without_upgrades) <= FEW_ROUNDS


def _upgrades_and_last(rounds: Rounds, count: int) -> list[Episode]:
    """Return the last `count` rounds, preceded by the earlier upgrades, because the effect of an upgrade lasts."""
    earlier_upgrades = [episode for episode in rounds[:-count] if episode.is_upgrade]
    return [*earlier_upgrades, *rounds[-count:]]


def _smaller_storms(rounds: Rounds) -> Iterator[Rounds]:
    """Yield plans with smaller versions of the last round's storm.

    A storm injects other faults each time, so most plans repeat it for more chances to fail. A run ends at its first
    failure, so the later repeats then cost nothing.
    """
    *upgrades, episode = _upgrades_and_last(rounds, 1)
    storm = next(fault for fault in episode.faults if reactions_of(fault))

    def repeated(fault: PlannedFault, times: int) -> Rounds:
        return upgrades + [replace(episode, faults=[fault])] * times

    failover_ms = storm.settings.get("failover_ms", 1000)  # The default is that of `Storm`.
    shortest_us = 1000 * STORM_FAILOVERS_MIN * failover_ms
    can_halve = storm.duration_us >= 2 * shortest_us
    halved = [replace(storm, duration_us=storm.duration_us // 2)] if can_halve else []
    with_fewer_rules = [with_reactions(storm, rules) for rules in _fewer(reactions_of(storm))]
    yield repeated(storm, STORM_REPEATS)
    # Fewer kinds of fault name the cause best, but a shorter storm makes all later attempts cheaper.
    for smaller in (*halved, *with_fewer_rules):
        yield repeated(smaller, STORM_REPEATS)
    yield repeated(storm, 1)
    yield from _fewer_rounds(rounds)  # The storm may need the state that the earlier rounds have left.


def with_reactions(storm: PlannedFault, rules: Sequence[Mapping[str, Any]]) -> PlannedFault:
    return replace(storm, settings={**storm.settings, "reactions": rules})


def _fewer_rounds(rounds: Rounds) -> Iterator[Rounds]:
    """Yield plans with some of the rounds. Most keep the last one, which is the likely cause."""
    yield _upgrades_and_last(rounds, 1)
    if not has_storm(rounds[-1:]):
        repeats_of_last = list(rounds[-1:]) * (REPEATS - 1)  # A race may need several attempts.
        yield [*_upgrades_and_last(rounds, 1), *repeats_of_last]
    for count in (2, 4, 8):
        yield _upgrades_and_last(rounds, count)
    if len(rounds) > 2:  # The last round may only have revealed the damage.
        yield rounds[:-1]
        yield [*rounds[: len(rounds) // 2], rounds[-1]]


def _halved(rounds: Rounds) -> Iterator[Rounds]:
    """Yield plans with only the second or the first half of the last round, if it is too long to shrink by steps."""
    if not rounds or len(rounds[-1].faults) <= FEW_FAULTS:
        return
    *earlier, last = rounds
    middle = len(last.faults) // 2
    for half in last.faults[middle:], last.faults[:middle]:
        yield [*earlier, replace(last, faults=half)]


def _plainer(rounds: Rounds, may_kill: bool) -> Iterator[Rounds]:
    """Yield plans without one fault, and then plans in which one fault is simpler.

    A simpler fault is a storm with fewer rules, a fault without its trigger, or a kill in place of a power failure.
    """
    numbered_faults = [(number, fault) for number, episode in enumerate(rounds) for fault in episode.faults]

    def changed(number: int, fault: PlannedFault, *instead: PlannedFault) -> Rounds:
        """Return the plan with `instead` in place of a fault of round `number`. An empty round is dropped."""
        before, episode, after = rounds[:number], rounds[number], rounds[number + 1 :]
        others = [other for other in episode.faults if other is not fault]
        faults = sorted([*others, *instead], key=lambda other: other.at_us)
        if not faults:
            return [*before, *after]
        return [*before, replace(episode, faults=faults), *after]

    for number, fault in numbered_faults:
        yield changed(number, fault)
    for number, fault in numbered_faults:
        for rules in _fewer(reactions_of(fault)):
            yield changed(number, fault, with_reactions(fault, rules))
        # A fault that targets the node on which its trigger fires would have no target without it.
        if fault.when is not None and fault.target is not Target.TRIGGER:
            yield changed(number, fault, replace(fault, when=None))
        if may_kill and fault.has(Trait.LOSES_UNSYNCED_DATA):
            yield changed(number, fault, replace(fault, kind=Kill.name, settings={}))


def _fewer(rules: Sequence[Mapping[str, Any]]) -> Iterator[list[Mapping[str, Any]]]:
    """Yield subsets of a storm's rules: the first half of many, all but one kind of fault, then all but one rule.

    The last rules are dropped first, because the first ones keep a storm going.
    """
    kinds = dict.fromkeys(rule["kind"] for rule in reversed(rules))
    if len(rules) > FEW_RULES:
        yield list(rules[: len(rules) // 2 + 1])
    if len(kinds) > 1:
        for kind in kinds:
            yield [rule for rule in rules if rule["kind"] != kind]
    if len(rules) > 1:
        for place in reversed(range(len(rules))):
            yield [*rules[:place], *rules[place + 1 :]]
