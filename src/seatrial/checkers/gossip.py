"""Checkers for Maelstrom's workloads that have no model of their own, and the figures of a broadcast."""

from __future__ import annotations

from bisect import bisect_left
from dataclasses import dataclass, replace
from statistics import median_high
from typing import Final

from seatrial.checkers.base import Checker, Evidence, Verdict
from seatrial.checkers.durability import QUIET_NS_MIN
from seatrial.checkers.eventual import BROADCAST, SetFull
from seatrial.checkers.findings import Findings, successes
from seatrial.checkers.kafka.partition_log import PartitionLog
from seatrial.checkers.txn.ops import Identity, identity, shown
from seatrial.history import History, OpType

COMMIT: Final = "offset-commit"


class Echoes:
    """Each reply holds the payload of its request."""

    name = "echo"

    def check(self, evidence: Evidence) -> Verdict:
        found = Findings(self.name)
        echoes = [*successes(evidence.history, "echo")]
        for begun, ended in echoes:
            if ended.value != begun.value:
                found.add("wrong-echo", f"{shown(begun.value)} was echoed as {shown(ended.value)}", begun, ended)
        if not echoes:
            found.undecided.append("nothing to check: no echo was answered")
        return found.verdict({"echoes": len(echoes)})


@dataclass(frozen=True, slots=True)
class AfterQuiet:
    """A checker of a set or a counter, for which only the reads after the quiet period are final."""

    checker: Checker

    @property
    def name(self) -> str:
        return self.checker.name

    def check(self, evidence: Evidence) -> Verdict:
        last_ns = max((op.time_ns for op in evidence.history if op.f != "read"), default=0)
        verdict = self.checker.check(replace(evidence, duration_ns=last_ns + QUIET_NS_MIN))
        if verdict.anomalies or any(op.time_ns >= last_ns + QUIET_NS_MIN for op in evidence.history if op.type == "ok"):
            return verdict
        found = Findings(self.name)
        found.undecided.append("nothing to check: no read succeeded after a quiet period")
        return found.verdict({})


class Broadcasts:
    """Every node finally has every acknowledged message. The statistics give the time until it has."""

    name = BROADCAST

    def check(self, evidence: Evidence) -> Verdict:
        verdict = AfterQuiet(SetFull(name=BROADCAST, add=BROADCAST)).check(evidence)
        if verdict.anomalies or not verdict.stats.get("stable") or not (times := _stable_ms(evidence.history)):
            return verdict
        stats = {"stable_ms_median": round(median_high(times)), "stable_ms_max": round(max(times))}
        note = f"stable after {median_high(times):,.0f} ms (median), {max(times):,.0f} ms at most"
        return replace(verdict, stats={**verdict.stats, **stats, "notes": [note]})


def _stable_ms(history: History) -> list[float]:
    """Return for each message the time from its first response to the start of the last read that misses it."""
    known: dict[Identity, int] = {}
    for op, request in history.answered():
        if op.type is OpType.OK and request:
            for message in (op.value or ()) if op.f == "read" else [request.value]:
                known.setdefault(identity(message), op.time_ns)
    sent = [(time_ns, message) for message, time_ns in known.items()]
    latencies = [0.0] * len(sent)
    for begun, ended in successes(history, "read"):
        messages = set(map(identity, ended.value or ()))
        for place in range(bisect_left(sent, begun.time_ns, key=lambda one: one[0])):
            if sent[place][1] not in messages:
                latencies[place] = (begun.time_ns - sent[place][0]) / 1e6
    return latencies


class LogWithCommits:
    """A partition log, in which no consumer is told to start beyond the offsets that were committed."""

    name = "kafka"

    def check(self, evidence: Evidence) -> Verdict:
        found, committed = Findings(self.name), dict[str | None, int]()
        for op, request in evidence.history.answered():
            if op.f == COMMIT and op.type is OpType.INVOKE:
                committed[op.key] = max(committed.get(op.key, 0), op.value)
            elif op.f == "assign" and op.type is OpType.OK and request and op.value > committed.get(op.key, 0) + 1:
                message = f"the committed offset of {op.key} is listed as {op.value}, which no client committed"
                found.add("uncommitted-offset", message, request, op)
        log = PartitionLog(real_time=False)  # Maelstrom allows G0.
        verdict = log.check(replace(evidence, history=evidence.history.select(lambda op: op.f != COMMIT)))
        commits = found.verdict({})
        return commits if commits.validity > verdict.validity else verdict


class TotalAvailability:
    """Every operation succeeded, whatever the faults. A compare-and-set may find another value."""

    name = "total-availability"

    def check(self, evidence: Evidence) -> Verdict:
        found, operations = Findings(self.name), 0
        for begun, ended in evidence.history.pairs():
            operations += 1
            if ended is None:
                found.undecided.append(f"{begun.place}: the {begun.f} has no response")
            elif ended.type is not OpType.OK and ended.error != "mismatch":
                found.add("unavailable", f"{begun.f} did not succeed: {ended.error}", begun, ended)
        if not operations:
            found.undecided.append("nothing to check: the history has no operation")
        return found.verdict({"operations": operations})
