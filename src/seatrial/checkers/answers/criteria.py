"""The sets of criteria by which a run compares answers.

Suppose that a read has a field `hits`, which grows with each request. A system file from before edition 0.8 could not
be expected to declare that, so its run finds the habit by watching, leaves the field out, and warns. But a habit that
is guessed can hide damage, and the watching takes minutes. From edition 0.8, the file must therefore declare it, and
the run compares more and waits less. A named system lies in between: it declares its habits, but its user cannot add
one. Edition 0.9 also compares headers, and takes fewer errors for those of a standby or of an expired object.

A run stores only the name of its criteria, its `Policy`. All other code asks for the one criterion that it needs.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum, StrEnum, auto
from typing import Final

# The rows of `excuses.EXCUSES` that some criteria withhold. Every other row applies to all runs.
ANY_ORDER: Final = "any-order"
ANY_HEADER: Final = "any-header"
LATE_FIELD: Final = "late-field"
READ_TOO_SOON: Final = "read-too-soon"
ARRIVED_LATE: Final = "arrived-late"
NOT_RECURRING: Final = "not-recurring"


class Policy(StrEnum):
    """The names under which runs store their criteria."""

    LEARNED = "learned"
    NAMED = "named"
    DECLARED = "declared"
    DECLARED_WITH_HEADERS = "declared-with-headers"


class HabitCost(Enum):
    """The results of a habit that the system has not declared."""

    WARNING = auto()
    WARNING_WITHOUT_ADVICE = auto()  # The user cannot add the line that would declare it.
    UNKNOWN = auto()  # So is a read that was never compared, and a loss that may or may not be an expiry.


@dataclass(frozen=True, kw_only=True)
class Comparisons:
    """The comparisons that only some runs make.

    Attributes:
        keyless_reads: A read without a key must survive a fault. Otherwise, a difference only warns.
        list_entries: If such a read cannot be compared whole, each object's entry is compared, and not only its name.
        expiring_objects: An object that may expire must keep what its twins keep. Otherwise, a loss only warns.
        expiry_at_same_age: Those twins get each change at their original's age, so that every difference is decided.
        written_fields: No habit excuses a field that returns what the client wrote.
        written_values: Such a field must not change even without a fault, and a float in a fixed body must be exact.
        server_fields: A field that a missing object has too, such as the server's term, must survive a fault.
        slow_links: A change that is sent over slow links must take effect once.
        late_data: The run looks for data that a fault could have destroyed before any read had shown it.
        replaces_doubtful_objects: An object or a twin is replaced if the healthy cluster leaves its change in doubt.
        failing_nodes: A node that fails for every key is a standby only if it declines the read. Otherwise, that warns.
        failing_twins: A twin has expired only if it reads as a missing object, and that explains no other error.
    """

    keyless_reads: bool = False
    list_entries: bool = False
    expiring_objects: bool = False
    expiry_at_same_age: bool = False
    written_fields: bool = False
    written_values: bool = False
    server_fields: bool = False
    slow_links: bool = False
    late_data: bool = False
    replaces_doubtful_objects: bool = False
    failing_nodes: bool = False
    failing_twins: bool = False


@dataclass(frozen=True, kw_only=True)
class Waits:
    """The ways in which a run spends time before it decides.

    Attributes:
        twin_watch_s_max: For how long twins are watched at most, to see whether they change by themselves.
        for_slow_habits: Twins are watched for as long as the run has lasted, and for tasks that run once a minute.
        for_late_reads: After a change, each read gets the time that it has been seen to need.
        for_busy_nodes: A refused request is repeated at once, and a refusal that passes shows nothing.
        for_service: Nodes that refuse every read get time to start.
        for_altered_objects: The nodes get more time while most objects differ, and not only while most are missing.
        single_node_share: The share of the usual time that a single node gets to restore a counter.
        overlaps_experiments: While the twins of one experiment grow older, the next experiment runs.
    """

    twin_watch_s_max: float
    for_slow_habits: bool = False
    for_late_reads: bool = False
    for_busy_nodes: bool = False
    for_service: bool = False
    for_altered_objects: bool = False
    single_node_share: float = 0
    overlaps_experiments: bool = False


@dataclass(frozen=True, kw_only=True)
class Criteria:
    """All that depends on a system's edition, and on who can edit its declaration."""

    policy: Policy
    compares: Comparisons
    withheld_excuses: tuple[str, ...]
    waits: Waits
    habit_cost: HabitCost


LEARNS_HABITS: Final = Criteria(  # before edition 0.8
    policy=Policy.LEARNED,
    compares=Comparisons(),
    withheld_excuses=(READ_TOO_SOON, ARRIVED_LATE, NOT_RECURRING),
    waits=Waits(twin_watch_s_max=120, for_slow_habits=True, for_altered_objects=True, single_node_share=0.2),
    habit_cost=HabitCost.WARNING,
)
NAMED_SYSTEM: Final = Criteria(
    policy=Policy.NAMED,
    compares=Comparisons(
        keyless_reads=True,
        expiring_objects=True,
        written_fields=True,
        server_fields=True,
        slow_links=True,
        failing_nodes=True,
    ),
    withheld_excuses=(ANY_ORDER, LATE_FIELD, NOT_RECURRING),
    waits=Waits(
        twin_watch_s_max=2,
        for_late_reads=True,
        for_busy_nodes=True,
        for_altered_objects=True,
        overlaps_experiments=True,
    ),
    habit_cost=HabitCost.WARNING_WITHOUT_ADVICE,
)
DECLARES_HABITS: Final = Criteria(  # edition 0.8
    policy=Policy.DECLARED,
    compares=Comparisons(
        keyless_reads=True,
        list_entries=True,
        expiring_objects=True,
        expiry_at_same_age=True,
        written_fields=True,
        written_values=True,
        server_fields=True,
        slow_links=True,
        late_data=True,
        replaces_doubtful_objects=True,
    ),
    withheld_excuses=(ANY_ORDER, LATE_FIELD),
    waits=Waits(twin_watch_s_max=4, for_late_reads=True, for_busy_nodes=True, for_service=True),
    habit_cost=HabitCost.UNKNOWN,
)
COMPARES_HEADERS: Final = replace(  # from edition 0.9
    DECLARES_HABITS,
    policy=Policy.DECLARED_WITH_HEADERS,
    compares=replace(DECLARES_HABITS.compares, failing_nodes=True, failing_twins=True),
    withheld_excuses=(*DECLARES_HABITS.withheld_excuses, ANY_HEADER),
)
CRITERIA: Final = {one.policy: one for one in (LEARNS_HABITS, NAMED_SYSTEM, DECLARES_HABITS, COMPARES_HEADERS)}
