"""The reasons why a run is incomplete."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

import msgspec


class StopKind(StrEnum):
    """The kinds of event that keep a run from doing all that was planned."""

    VIOLATION = "violation"  # A check during the run found one.
    CHECK_CUT_SHORT = "check-cut-short"  # A slow check was ended, because the run had already shown harm.
    NODE_LOST = "node-lost"  # A node crashed or never became ready.
    OUTAGE = "outage"  # The healed cluster refused a request, or never answered it.
    OUTAGE_CUT_SHORT = "outage-cut-short"  # An outage got only the trial's `outage_wait_s`, so it is not proven.
    NO_CONSENSUS = "no-consensus"  # After the load, the nodes did not agree on a leader and an index.
    NOT_CONVERGED = "not-converged"  # Idle replicas did not agree on those, and are then left as they are.
    DIVERGED = "diverged"  # Idle replicas have different states, and are then left as they are.
    READS_UNANSWERED = "reads-unanswered"  # Some of the final reads got no response.
    LARGE_VALUES_REFUSED = "large-values-refused"  # Before any fault, the system refused values of the trial's size.
    FAULT_FAILED = "fault-failed"  # A fault could not be injected or undone, or did not do what it should.
    MEMBER_NOT_ADDED = "member-not-added"  # A node was removed, and the cluster did not take it back.
    PLAN_UNFINISHED = "plan-unfinished"  # The run was too short for a part of its plan.
    BAD_EXTENSION = "bad-extension"  # The user's client or driver has an error, or blocks the harness.
    HARNESS_FAILED = "harness-failed"
    RECORDS_MISSING = "records-missing"
    UNSPECIFIED = "unspecified"  # The stored record has only the text.


KEEP_GOING: Final = "use --keep-going to continue"
# After these, the history may lack the final reads, or the wait that must precede them.
WITHOUT_END: Final = (StopKind.CHECK_CUT_SHORT, StopKind.OUTAGE_CUT_SHORT)


class Stop(msgspec.Struct, frozen=True):
    """One reason why a run is incomplete. `lost_nodes` are the nodes that had crashed and were down at that time."""

    kind: StopKind
    text: str
    lost_nodes: tuple[int, ...] = ()


def unspecified(texts: Iterable[str]) -> list[Stop]:
    """Return the stops of a stored record that has only their texts."""
    return [Stop(StopKind.UNSPECIFIED, text) for text in texts]
