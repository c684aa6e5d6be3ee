"""Pairs each checker and level with its reference."""

from dataclasses import replace

from tests.checkers.references import clusters, containers, isolation, logs, registers

from seatrial.checkers.availability import Availability
from seatrial.checkers.catch_up import CatchUp
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.checkers.registry import by_model, names
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.checkers.txn import levels
from seatrial.checkers.weak_registers import REGISTER_LEVELS, register_checkers

NAMES = (*names(), *(f"kv:{level}" for level in REGISTER_LEVELS))
ISOLATION_LEVELS = (*levels.LEVELS, *levels.PARTLY_CHECKED)
_MODELS = clusters.MODELS | containers.MODELS | logs.MODELS | registers.MODELS
_OF_CLUSTERS = (RaftInvariants(), ReplicaEquality(), CatchUp(), Availability(gap_max_s=clusters.GAP_MAX_S))


def subjects(name):
    """Return (checkers, reference) for each level of one of NAMES. Raises KeyError if a reference is missing."""
    if name in ("list-append", "rw-register"):
        return [
            ([replace(by_model(name), consistency=one)], isolation.reference(name, one)) for one in ISOLATION_LEVELS
        ]
    if level := name.partition(":")[2]:
        return [(register_checkers(level), registers.LEVELS[level])]
    return [([one for one in _OF_CLUSTERS if one.name == name] or [by_model(name)], _MODELS[name])]
