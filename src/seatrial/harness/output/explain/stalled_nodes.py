"""Describes each node at the end of a stall: its last role and term, and its first panic or error."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from seatrial.checkers.base import Evidence
from seatrial.checkers.problems import MAJORITY_STALLS, NO_RECOVERY, Problem
from seatrial.harness.cluster.status import UP
from seatrial.harness.output.explain.complaint import LoggedErrors, TimedError
from seatrial.harness.output.explain.timing import FaultSpan
from seatrial.history import StatusSample
from seatrial.text.wording import plural

STALLS: Final = (MAJORITY_STALLS, NO_RECOVERY, "replica-stuck")


def stalled_nodes(
    problem: Problem, evidence: Evidence, spans: Sequence[FaultSpan], errors: LoggedErrors
) -> tuple[str, ...]:
    """Return a sentence for each node, or none if the problem is no stall or nothing is known of any node."""
    if problem.signature.anomaly not in STALLS:
        return ()
    # The stall of a majority ends with its fault. The others last until the end of the run.
    end_ns = problem.time_ns if problem.signature.anomaly == MAJORITY_STALLS and problem.time_ns else math.inf
    samples = [sample for sample in evidence.statuses if sample.time_ns < end_ns]
    sentences = []
    removed = evidence.members_at(end_ns).removed
    for node in evidence.nodes:
        if node in removed:
            sentences.append(f"node {node}: removed from the members")
            continue
        hits = [span for span in spans if node in span.injected.targets and span.begin_ns < end_ns]
        active = [f"under the fault '{span.injected.description}'" for span in hits if span.end_ns >= end_ns]
        state = _state([sample for sample in samples if sample.node == node], is_under_fault=bool(active))
        # What an earlier process has logged cannot stall this one.
        started_ns = max((span.begin_ns for span in hits if span.is_crash and span.end_ns < end_ns), default=0)
        trouble = _trouble(errors.unusual_between(node, started_ns, end_ns))
        if facts := "; ".join(filter(None, [", ".join(filter(None, [state, *active])), trouble])):
            sentences.append(f"node {node}: {facts}")
    return tuple(sentences)


def _state(samples: Sequence[StatusSample], *, is_under_fault: bool) -> str:
    """Describe the last statuses of one node."""
    answers = [sample for sample in samples if sample.role is not None]
    if not answers:
        return "it never gave a status" if samples else ""
    role = _role(answers)
    if samples[-1].role is not None:
        return role
    if is_under_fault:  # That explains its silence.
        return "" if answers[-1].role == UP else f"last seen as {role}"
    return f"{role} until {_seconds(answers[-1].time_ns)}, and no status since"


def _role(answers: Sequence[StatusSample]) -> str:
    by_group = {sample.group: sample for sample in answers}
    if len(by_group) > 1:
        led = sum(sample.role == "leader" for sample in by_group.values())
        return f"leader of {led} of {len(by_group)} groups"
    last = answers[-1]
    role = "running (it reports no role)" if last.role == UP else str(last.role)
    return role if last.term is None else f"{role} in term {last.term}"


def _trouble(errors: Sequence[TimedError]) -> str:
    """Quote the first panic, or else the first error."""
    panics = [one for one in errors if one.error.is_panic]
    alike = panics or [one for one in errors if not one.error.is_warning]
    if not alike:
        return ""
    count = plural(len(alike), "panic" if panics else "error")
    when = f"{'the first ' * (len(alike) > 1)}at {_seconds(alike[0].time_ns)}"
    return f"{count}, {when}: {alike[0].error.quoted()}"


def _seconds(time_ns: int) -> str:
    return f"{time_ns / 1e9:.1f} s"
