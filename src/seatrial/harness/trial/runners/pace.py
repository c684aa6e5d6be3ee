"""Says whether a run shows that the engine does not suit its system, and measures the CPU time of runs.

The engine itself measures the pace of a run (`engine/native/threads/pace.c`).
"""

from __future__ import annotations

import resource
from contextlib import suppress

import psutil

from seatrial.checkers.problems import DoubtKind
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.judge.departures import ENGINE


def why_unsuited(summary: RunSummary) -> str:
    """Return, as one line, the reason that a run gives to leave the engine, or "" if it gives none.

    The engine has either ended the run, or has refused a system call in a run in which something else went wrong.
    """
    doubts = [doubt for doubt in summary.doubts if doubt.kind is not DoubtKind.FAULT_WITHOUT_EFFECT]
    refusal = next((doubt for doubt in doubts if doubt.identity == (DoubtKind.UNDECIDED, ENGINE)), None)
    if refusal is not None:
        return refusal.text if len(doubts) > 1 else ""
    return next((doubt.text.partition("\n")[0] for doubt in doubts if doubt.subject == ENGINE), "")


def cpu_of_descendants_s() -> float:
    seconds = 0.0
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):  # It has exited.
            times = process.cpu_times()
            seconds += times.user + times.system + times.children_user + times.children_system
    return seconds


def own_cpu_s() -> float:
    """Return the CPU time of this process and of its children that have ended."""
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def cpu_of_tree_s() -> float:
    return own_cpu_s() + cpu_of_descendants_s()
