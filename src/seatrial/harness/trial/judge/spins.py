"""Tells a thread that spins because it is stuck from one that polls for work while its node serves."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from seatrial.assumptions import Assumption, Check, how_to_set
from seatrial.checkers.access import access_of
from seatrial.checkers.base import Anomaly, Evidence, Validity, Verdict
from seatrial.checkers.problems import Harm
from seatrial.harness.trial.judge.loops import CHECKER, SPINNING
from seatrial.harness.trial.judge.result import defects_of, signature_of
from seatrial.harness.trial.judge.run_record import RunRecord
from seatrial.history import OpType

SPINS: Final = "spins"
HANG_NS: Final = 900_000_000  # A request that ends without success after this long has timed out.
ONSET_NS: Final = 100_000_000  # A request may have started a loop that began this soon after it.


@dataclass(slots=True)
class IdleSpins:
    """Reports the threads that were spinning at the end of a run, although no harm was seen."""

    spins: Sequence[Anomaly]
    busy_polling: bool
    name: str = SPINS

    def checks(self, evidence: Evidence) -> list[Check]:
        assumption = Assumption(
            statement="no thread spins while it waits for work",
            otherwise="busy_polling is set",
            declared=not self.busy_polling,
        )
        return [Check("threads that spin", assumption, switch=how_to_set("busy_polling", "true"))]

    def check(self, evidence: Evidence) -> Verdict:
        return Verdict(checker=SPINS, validity=Validity.INVALID, anomalies=tuple(self.spins))


def without_idle_spins(verdicts: Sequence[Verdict], record: RunRecord) -> tuple[list[Verdict], list[IdleSpins]]:
    """Return the verdicts without the spinning threads that did no harm, and the checker of those if there are any."""
    loops = next((verdict for verdict in record.observed.environment.verdicts if verdict.checker == CHECKER), None)
    claims = record.observed.claims
    if loops is None or (claims is not None and claims.outage):
        return list(verdicts), []
    kept = [verdict for verdict in verdicts if verdict is not loops]
    spins = [loop for loop in loops.anomalies if signature_of(loop).error == SPINNING]
    idle = [spin for spin in spins if not _has_done_harm(spin, record.evidence, kept)]
    if harmful := tuple(loop for loop in loops.anomalies if loop not in idle):
        kept.insert(verdicts.index(loops), replace(loops, anomalies=harmful))
    return kept, [IdleSpins(idle, record.observed.environment.busy_polling)] if idle else []


def _has_done_harm(spin: Anomaly, evidence: Evidence, verdicts: Sequence[Verdict]) -> bool:
    """Return whether a checker has found an outage that may be its node's, or requests to that node have hung."""
    outages = (anomaly for anomaly in defects_of(verdicts) if signature_of(anomaly).harm is Harm.OUTAGE)
    return any(outage.node in (None, spin.node) for outage in outages) or _has_hung_requests(spin, evidence)


def _has_hung_requests(spin: Anomaly, evidence: Evidence) -> bool:
    """Return whether the node's last read or write has hung, or a request with which the loop began."""
    began_ns = spin.time_ns or 0
    has_last_hung: dict[str | None, bool] = {}  # by kind of access
    for response, request in evidence.history.answered():
        if request is None or response.node != spin.node or response.time_ns < began_ns:
            continue
        if access_of(request) is None:  # A declared operation may be slow. If it hangs, its own check finds that.
            continue
        has_hung = response.type is not OpType.OK and response.time_ns - request.time_ns >= HANG_NS
        has_last_hung[access_of(request)] = has_hung
        may_have_started_it = has_hung and 0 <= began_ns - request.time_ns <= ONSET_NS
        if may_have_started_it and not _had_fault(evidence, request.time_ns, response.time_ns):
            return True
    return any(has_last_hung.values())


def _had_fault(evidence: Evidence, begin_ns: int, end_ns: int) -> bool:
    over = {event.id for event in evidence.faults if event.type == "heal" and event.time_ns < begin_ns}
    begun = {event.id for event in evidence.faults if event.type == "inject" and event.time_ns <= end_ns}
    return bool(begun - over)
