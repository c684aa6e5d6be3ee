"""Selects and runs the checkers for the history that a scenario recorded.

If the test names checkers, exactly those run. Otherwise every checker that applies to the recorded data runs. A verdict
of UNKNOWN does not count as a pass.

Reads that the test requested with `consistency="stale"` are ignored by the linearizability checker. The checker of
session guarantees treats them as ordinary reads.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

from seatrial.checkers import registry
from seatrial.checkers.availability import Availability
from seatrial.checkers.base import Checker, Evidence, Validity, Verdict
from seatrial.checkers.custom import as_checker
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.linear.columns import REGISTER_OPERATIONS
from seatrial.checkers.raft_invariants import RaftInvariants
from seatrial.checkers.replica_equality import ReplicaEquality
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.scripted.errors import CheckFailed
from seatrial.harness.trial.judge.checking import Checks, raft_invariants, replica_equality
from seatrial.harness.trial.judge.run_record import RunRecord, StatusTraits
from seatrial.harness.trial.live.live_record import judge_live
from seatrial.history import History, OpType
from seatrial.inputs import plugins
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.scenario.key_value import STALE_READ

CONFIGURATIONS_MAX = 300_000  # The size limit of one linearizability search, which is about 100 MB.

CHECKERS: Mapping[str, Callable[[], Checker]] = {
    **{name: registry.MODELS[registry.canonical(name)].checker for name in (*registry.MODELS, *registry.ALIASES)},
    "raft-invariants": RaftInvariants,
    "replica-equality": ReplicaEquality,
    "availability": Availability,
}


def unknown(reason: str) -> Verdict:
    """Return the verdict on a test that could not be checked for this reason."""
    return Verdict(checker="test", validity=Validity.UNKNOWN, reason=reason)


def by_name(name: Any, driver: Driver) -> Checker:
    """Return the checker for `name`, which is a built-in checker's name, a `file.py:Name` reference or a function.

    Raises ValueError, listing the valid names, for an unknown name.
    """
    if not isinstance(name, str):
        return as_checker(name)
    if plugins.is_reference(name):
        return as_checker(plugins.find(name))
    if name not in CHECKERS:
        raise ValueError(unknown_name_message("checker", name, CHECKERS))
    if name == "replica-equality":
        return replica_equality(StatusTraits.of(driver))
    checker = raft_invariants(StatusTraits.of(driver)) if name == "raft-invariants" else CHECKERS[name]()
    if isinstance(checker, Linearizability):  # Disable NumPy, because a simulated process cannot import it.
        return replace(checker, configurations_max=CONFIGURATIONS_MAX, numpy_from=None)
    return checker


def fitting(evidence: Evidence) -> list[str]:
    """Return the names of the checkers that apply to the recorded operations and node statuses."""
    acknowledged = {op.f for op in evidence.history if op.type is OpType.OK}
    names = ["linearizability"] if acknowledged & REGISTER_OPERATIONS else []
    names += ["partition-log"] if "append" in acknowledged else []
    names += ["raft-invariants"] if any(sample.role is not None for sample in evidence.statuses) else []
    return names


def judge(
    evidence: Evidence, names: Sequence[Any], *, driver: Driver, hosts: Collection[tuple[int, str]]
) -> list[Verdict]:
    """Run the checkers in `names`, or all applicable checkers if it is empty, and return their verdicts.

    `hosts` holds a (node, Raft group) pair for each current replica, so that removed replicas are left out when
    replicas are compared.
    """
    verdicts: list[Verdict] = []
    for name in names or fitting(evidence):
        found = judge_live(RunRecord(_shown_to(name, evidence, hosts)), Checks([by_name(name, driver)])).verdicts
        verdicts += [found[0], *(one for one in found[1:] if one not in verdicts)]
    if not verdicts:
        reason = "nothing to check: no operation was acknowledged and no node status was sampled"
        verdicts.append(Verdict(checker="scenario", validity=Validity.UNKNOWN, reason=reason))
    return verdicts


def demand_valid(verdicts: Sequence[Verdict]) -> None:
    """Raise CheckFailed unless all verdicts are VALID."""
    __tracebackhide__ = True  # hides this frame in pytest's tracebacks
    bad = [verdict for verdict in verdicts if verdict.validity is not Validity.VALID]
    if bad:
        raise CheckFailed(bad)


def _shown_to(name: str, evidence: Evidence, hosts: Collection[tuple[int, str]]) -> Evidence:
    if name == "sessions":
        history = History(replace(op, f="read") if op.f == STALE_READ else op for op in evidence.history)
        return replace(evidence, history=history)
    if name == "replica-equality":
        statuses = [sample for sample in evidence.statuses if (sample.node, sample.group) in hosts]
        return replace(evidence, statuses=statuses, nodes=())
    return evidence
