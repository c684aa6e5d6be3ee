"""Chooses the checks of a history that was cut short.

Invariant: an anomaly counts only if no continuation of the history could remove it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from seatrial.checkers.base import Checker, Evidence, Verdict
from seatrial.checkers.catch_up import CatchUp
from seatrial.checkers.custom import is_users
from seatrial.checkers.eventual import EventualCounter, SetFull
from seatrial.checkers.gossip import AfterQuiet, Broadcasts
from seatrial.checkers.queues import Queue
from seatrial.checkers.txn.checker import Transactional
from seatrial.checkers.weak_registers import Convergence, WeakRegisters
from seatrial.harness.workloads.key_scope import ScopedChecker

# These take the last reads or statuses for the final state, or an element that was never received for a lost one.
_NEED_THE_END: Final = (AfterQuiet, Broadcasts, CatchUp, Convergence, EventualCounter, Queue, SetFull, WeakRegisters)
UNFINISHED: Final = "it needs the whole history, and the run did not finish"


@dataclass(frozen=True, slots=True)
class _Omitted:
    name: str

    def check(self, evidence: Evidence) -> Verdict:
        return Verdict.skipped(self.name, UNFINISHED)


def for_cut_run(checker: Checker) -> Checker:
    """Return `for_prefix`, or else a checker that checks nothing. The run's stop already rules out VALID."""
    return for_prefix(checker) or _Omitted(checker.name)


def for_prefix(checker: Checker) -> Checker | None:
    """Return the part of a checker that is sound for a prefix, if any. A user's checker may expect the final reads."""
    if not isinstance(checker, ScopedChecker):
        return None if is_users(checker) or isinstance(checker, _NEED_THE_END) else checker
    if for_prefix(checker.checker) is None:
        return None
    # A weak isolation level allows stale reads, which would seem to have lost writes if they were taken for final.
    return replace(checker, has_final_reads=False) if isinstance(checker.checker, Transactional) else checker
