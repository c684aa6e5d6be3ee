"""Compares the outcomes of proposals with their definition: a proposal took effect if its entry is in the final log."""

import asyncio
import random

from seatrial.server.errors import OutcomeUnknown, ProposalLost
from seatrial.server.raft.messages import COMMAND, Entry
from seatrial.server.replication.proposals import OpenProposals

TERMS = 6


def competing_logs(rng):
    """Return the log of each term's leader. It extends a prefix of an earlier leader's log, first with a no-op."""
    logs = [[]]
    for term in range(1, TERMS + 1):
        earlier = rng.choice(logs)
        logs.append(earlier[: rng.randint(0, len(earlier))] + [term] * rng.randint(1, 4))
    return logs


def outcomes(rng):
    """Return the outcomes of a node that led some terms, each with whether its entry was committed."""
    logs = competing_logs(rng)
    proposals = OpenProposals("g", None)
    futures = {}
    for term in sorted(rng.sample(range(1, TERMS), 3)):
        for index in range(logs[term].index(term) + 2, len(logs[term]) + 1):
            futures[index, term] = asyncio.get_running_loop().create_future()
            proposals.appended(term, index, futures[index, term])
    committed = list(enumerate(logs[-1], start=1))
    skipped = rng.choice((0, rng.randint(1, len(committed))))
    applied_term = logs[-1][skipped - 1] if skipped else 0
    proposals.skipped_to(applied_term, skipped)
    for index, term in committed[skipped:]:
        if term != applied_term:
            applied_term = term
            proposals.fail_overwritten(term, index)
        proposals.applied(Entry(term, index, COMMAND, b""), None)
    return {(type(future.exception()), entry in committed, entry[0] <= skipped) for entry, future in futures.items()}


def test_a_proposal_succeeds_exactly_if_it_was_committed_unless_a_snapshot_hides_it():
    async def scenario():
        return set().union(*(outcomes(random.Random(seed)) for seed in range(3000)))

    assert asyncio.run(scenario()) == {
        (type(None), True, False),
        (ProposalLost, False, False),
        (OutcomeUnknown, True, True),
        (OutcomeUnknown, False, True),
    }
