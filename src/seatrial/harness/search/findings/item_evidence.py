"""The evidence of one run for an item of the checklist. It is part of that run's examination, and decides nothing."""

from __future__ import annotations

from enum import StrEnum

import msgspec


class Needs(StrEnum):
    """Whether a run has all the evidence that its item needs. The values are those that journals store."""

    MET = "passed"
    UNMET = "not tested"


class Lack(StrEnum):
    """The reasons for which an item lacks evidence, as far as anything depends on them."""

    SNAPSHOT = "snapshot"  # No log line or file showed one.
    TRANSFER = "transfer"  # The follower that was away did not receive the snapshot.
    RESTART = "restart"  # The restart of all nodes was not injected.
    REPLICA = "replica"  # The follower that was away gets no writes.
    WRITES = "writes"  # They stalled while a node was away.
    ANY_WRITE = "any write"  # The cluster has not accepted a single one.
    SOUND_TRIAL = "sound trial"  # A problem, a doubt or a warning may have kept the trial from its evidence.
    TIME = "time"  # No trial of the item ended before the search did.
    WORKING_FAULT = "working fault"  # Its disk fault cannot work on this host, or does not reach the data.
    OWN_FAULT = "own fault"  # Its problems followed the outage of a further node, which may have been the leader.


class ItemEvidence(msgspec.Struct, frozen=True, omit_defaults=True):
    """The evidence in one run, whatever problems that run had.

    Attributes:
        detail: The counts in words, or the first need that is not met.
        failover_s: The longest time that the other nodes took to serve without their leader, or 0.
    """

    needs: Needs = msgspec.field(name="state")
    detail: str = ""
    failover_s: float = 0.0
    lack: Lack | None = None
