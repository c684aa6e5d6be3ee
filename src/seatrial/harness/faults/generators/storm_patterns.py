"""The distributions from which the rules of a storm are drawn.

A storm has a beat: the event at which faults hit the leader, its followers and its links, each independently. All times
are relative to the system's failover time, and span orders of magnitude.

Invariant: no pattern describes a particular bug or names a particular fault.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from seatrial.fault_traits import Trait
from seatrial.harness.cluster.cues import CueKind
from seatrial.harness.faults.base import Fault
from seatrial.harness.faults.storm import Aim
from seatrial.harness.faults.targets import Target

Range = tuple[float, float]
Suits = Callable[[type[Fault]], bool]

# Times are in failover times. Each fault of a rule draws its own from the rule's range.
AT_ONCE: Final = (0.0, 0.0)
SOON: Final = (0.001, 0.06)
AFTER_A_FEW_MESSAGES: Final = (0.01, 0.06)
ANY_TIME: Final = (0.002, 0.4)
BRIEF: Final = (0.0015, 0.06)
SHORT: Final = (0.03, 0.3)
LONG: Final = (0.3, 1.5)
VERY_LONG: Final = (1.2, 3.0)
UNTIL_NEEDED: Final = (3.0, 3.0)  # Such an outage usually ends because a later one has cost the majority.
LONGEST_PERIOD: Final = (1.5, 4.0)
PERIODS: Final = ((0.4, 1.0), (0.7, 1.8), LONGEST_PERIOD)


def _is_outage(fault: type[Fault]) -> bool:
    return fault.takes_out


def stops_the_process(fault: type[Fault]) -> bool:
    return Trait.STOPS_PROCESS in fault.traits


def _keeps_the_process(fault: type[Fault]) -> bool:
    return fault.takes_out and not stops_the_process(fault)


def _cuts_single_links(fault: type[Fault]) -> bool:
    return Trait.CUTS_LINKS in fault.traits and "peers" in fault.__struct_fields__


def _cuts_one_direction(fault: type[Fault]) -> bool:
    return Trait.CUTS_LINKS in fault.traits and Trait.OUTAGE not in fault.traits


def _breaks_connections(fault: type[Fault]) -> bool:
    return Trait.CUTS_LINKS in fault.traits and Trait.OUTAGE in fault.traits


def _only_burdens_a_node(fault: type[Fault]) -> bool:
    return not fault.takes_out and not only_slows_down(fault)


def splits_the_cluster(fault: type[Fault]) -> bool:
    """Return whether this is a network fault that can cut off a minority whose nodes still reach each other."""
    return fault.needs == "links" and Target.MINORITY in fault.targets


def only_slows_down(fault: type[Fault]) -> bool:
    return fault.needs in ("links", "disks") and not fault.takes_out


@dataclass(frozen=True, slots=True, kw_only=True)
class Pattern:
    """The distribution of one rule. A `share` of the storms has the rule, and draws one value from each sequence."""

    share: float
    cue: CueKind
    faults: Sequence[Suits]  # Those that no requested fault satisfies are ignored.
    aims: Sequence[Aim]
    chances: Sequence[float] = (1.0,)
    delays: Sequence[Range]
    durations: Sequence[Range]
    drops_traffic: bool = False  # whether a cut always loses its messages, and never delivers them afterwards


@dataclass(frozen=True, slots=True, kw_only=True)
class Beat:
    """The distribution of a storm. Its first pattern is on the clock, and disturbs a cluster that has settled."""

    weight: int
    duration: Range = (10, 22)
    load: Range
    slowdown: float  # the chance of each requested fault that only slows the links or the disks down
    patterns: Sequence[Pattern]
    random_rules: Sequence[int] = (0, 0, 1, 1, 2)  # the possible numbers of rules that follow no pattern


# A restart costs more than a cut, and can repair a node, so crashes rarely take out the leader.
LEADER_OUTAGES: Final = (_keeps_the_process, _keeps_the_process, _is_outage)
# A node that can still send, but gets its responses late, campaigns with outdated knowledge.
OFTEN_ONE_DIRECTION: Final = (_cuts_one_direction, _cuts_one_direction, *LEADER_OUTAGES)


def _on_the_clock(faults: Sequence[Suits], aims: Sequence[Aim], durations: Sequence[Range]) -> Pattern:
    return Pattern(share=1, cue=CueKind.CLOCK, faults=faults, aims=aims, delays=PERIODS, durations=durations)


def _leader_fails(cue: CueKind, share: float, chances: Sequence[float]) -> Pattern:
    """Return the pattern in which the leader becomes unavailable after a cue (an event in the cluster).

    After a commit, it may fail at once. After any other cue, it fails only after a delay.
    """
    is_commit = cue is CueKind.COMMIT
    return Pattern(
        share=share,
        cue=cue,
        faults=LEADER_OUTAGES,
        aims=[Aim.LEADER],
        chances=chances,
        delays=(AT_ONCE, SOON, ANY_TIME) if is_commit else (AFTER_A_FEW_MESSAGES, ANY_TIME),
        durations=(UNTIL_NEEDED, UNTIL_NEEDED, LONG) if is_commit else (UNTIL_NEEDED, LONG, LONG),
    )


def _around_the_leader(cue: CueKind) -> list[Pattern]:
    """Return the patterns that disturb the rest of the cluster after a cue, such as a commit or an election."""
    sometimes = (0.4, 0.8)
    return [
        Pattern(  # Nodes restart quickly.
            share=0.9,
            cue=cue,
            faults=[stops_the_process],
            aims=(Aim.OTHER, Aim.OTHER, Aim.OTHERS, Aim.OTHERS, Aim.ONE),
            chances=(0.5, 1.0, 1.0),
            delays=(AT_ONCE, SOON, SOON, SOON, ANY_TIME),
            durations=[BRIEF],
        ),
        Pattern(  # Another node is unavailable for longer.
            share=0.4,
            cue=cue,
            faults=(stops_the_process, _is_outage),
            aims=[Aim.OTHER],
            chances=sometimes,
            delays=(AT_ONCE, SOON),
            durations=(SHORT, LONG),
        ),
        Pattern(  # One link is cut.
            share=0.5,
            cue=cue,
            faults=[_cuts_single_links],
            aims=[Aim.LINK],
            chances=sometimes,
            delays=(AT_ONCE, SOON, ANY_TIME),
            durations=(SHORT, LONG, UNTIL_NEEDED),
        ),
        Pattern(  # Nodes get a fault that leaves them available.
            share=0.3,
            cue=cue,
            faults=[_only_burdens_a_node],
            aims=(Aim.ONE, Aim.OTHERS, Aim.ALL),
            chances=sometimes,
            delays=(AT_ONCE, SOON),
            durations=(BRIEF, SHORT),
        ),
    ]


_LEADER_LOSES_A_DIRECTION: Final = Pattern(
    share=0.4,
    cue=CueKind.LOG,
    faults=[_cuts_one_direction],
    aims=[Aim.LEADER],
    chances=(0.2, 0.6),
    delays=[SOON],
    durations=[LONG],
)
# A node that sends an unusual message gets the responses late, when they may be outdated.
_RESPONSES_ARE_LATE: Final = Pattern(
    share=1,
    cue=CueKind.MESSAGE,
    faults=(_cuts_one_direction, _cuts_one_direction, _breaks_connections),
    aims=[Aim.NODE],
    chances=(0.1, 0.2),
    delays=(AT_ONCE, AT_ONCE, AT_ONCE, SOON),
    durations=[VERY_LONG],
)
# A follower that has just returned fails again, while it catches up.
_RELAPSE: Final = Pattern(
    share=0.7,
    cue=CueKind.RECOVERY,
    faults=(stops_the_process, _breaks_connections),
    aims=[Aim.FOLLOWER],
    chances=(0.4, 0.7),
    delays=(AFTER_A_FEW_MESSAGES, ANY_TIME),
    durations=(BRIEF, SHORT),
    drops_traffic=True,
)


def _messages_are_lost(cue: CueKind, aims: Sequence[Aim], delays: Sequence[Range]) -> Pattern:
    """Return the pattern in which connections break too briefly to cause an election."""
    return Pattern(
        share=0.7,
        cue=cue,
        faults=[_breaks_connections],
        aims=aims,
        delays=delays,
        durations=[BRIEF],
        drops_traffic=True,
    )


# A node that does something unusual is disturbed, or the leader is.
_AT_RARE_LINES: Final = (
    Pattern(
        share=0.5,
        cue=CueKind.RARE_LOG,
        faults=LEADER_OUTAGES,
        aims=[Aim.LEADER],
        delays=(AT_ONCE, SOON),
        durations=[UNTIL_NEEDED],
    ),
    Pattern(
        share=0.5, cue=CueKind.RARE_LOG, faults=[stops_the_process], aims=[Aim.NODE], delays=[SOON], durations=[BRIEF]
    ),
)
_LEADERS_FAIL_EARLY: Final = (
    _on_the_clock(OFTEN_ONE_DIRECTION, (Aim.LEADER, Aim.LEADER, Aim.ONE), [UNTIL_NEEDED]),
    _leader_fails(CueKind.ELECTION, 1, (0.8, 1.0, 1.0)),
    _leader_fails(CueKind.COMMIT, 0.8, (0.3, 0.7)),
)
# This has no other rules, because they often cut a succession of failed leaders short, and so hide its bugs.
SUCCESSION: Final = Beat(weight=1, load=(0.15, 0.7), slowdown=0.2, patterns=_LEADERS_FAIL_EARLY, random_rules=[0])
BEATS: Final = (
    Beat(  # Each leader lasts until it has acknowledged a write.
        weight=4,
        load=(0.5, 1.2),
        slowdown=0.4,
        patterns=[
            _on_the_clock(LEADER_OUTAGES, (Aim.LEADER, Aim.LEADER, Aim.LINK), [UNTIL_NEEDED]),
            _leader_fails(CueKind.COMMIT, 1, (0.6, 1.0, 1.0)),
            _leader_fails(CueKind.ELECTION, 0.7, (0.3, 0.6)),
            *_around_the_leader(CueKind.COMMIT),
            _LEADER_LOSES_A_DIRECTION,
            *_AT_RARE_LINES,
        ],
    ),
    Beat(  # Most leaders fail before that.
        weight=4,
        load=(0.25, 0.7),
        slowdown=0.7,
        patterns=[
            *_LEADERS_FAIL_EARLY,
            *_around_the_leader(CueKind.ELECTION),
            _LEADER_LOSES_A_DIRECTION,
            *_AT_RARE_LINES,
        ],
    ),
    Beat(  # Leaders last, while followers fall behind and catch up.
        weight=2,
        load=(0.6, 1.6),
        slowdown=0.7,
        patterns=[
            _on_the_clock(LEADER_OUTAGES, (Aim.OTHER, Aim.ONE, Aim.LEADER), (LONG, UNTIL_NEEDED)),
            _leader_fails(CueKind.RECOVERY, 0.5, (0.3, 0.6)),
            *_around_the_leader(CueKind.COMMIT),
            _RELAPSE,
            *_AT_RARE_LINES,
        ],
    ),
    Beat(  # Outages are few, so that each runs its course, and what it holds back arrives several elections late.
        weight=3,
        load=(0.25, 0.7),
        slowdown=0.3,
        patterns=[
            Pattern(
                share=1,
                cue=CueKind.CLOCK,
                faults=LEADER_OUTAGES,
                aims=[Aim.LEADER],
                delays=[LONGEST_PERIOD],
                durations=[LONG],
            ),
            _RESPONSES_ARE_LATE,
            _LEADER_LOSES_A_DIRECTION,
        ],
    ),
    Beat(  # The leader is spared, because an election would discard any wrong idea that it has of a follower.
        weight=2,
        duration=(4, 9),
        load=(1.2, 3.0),
        slowdown=0.7,
        patterns=[
            _on_the_clock((stops_the_process, stops_the_process, _is_outage), [Aim.OTHER], (SHORT, LONG, LONG, LONG)),
            _RELAPSE,
            _messages_are_lost(CueKind.CLOCK, (Aim.LINK, Aim.ONE), PERIODS),
            _messages_are_lost(CueKind.LOG, [Aim.NODE], (AT_ONCE, SOON)),
        ],
    ),
)
