"""Builds the verdict of a run: the content of verdict.json and the output of `--json`.

The overall verdict is the worst of the checkers' verdicts. It is at best UNKNOWN if the run proves nothing, because no
operation was acknowledged or its faults never took effect.

If a run has many kinds of faults, as with `--faults all`, a few kinds may have no effect. For example, a slow sync
cannot affect a system that never syncs. Those kinds are listed in the verdict, but do not make it UNKNOWN.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict

import msgspec

from seatrial.checkers.base import Evidence, Validity, Verdict, merge
from seatrial.harness.faults.plan import parse_kinds
from seatrial.harness.faults.registry import by_name
from seatrial.harness.report.client_errors import most_common_errors
from seatrial.harness.rundir import RunDirectory, write_whole
from seatrial.harness.trial.cross_check import assisted_recovery
from seatrial.harness.trial.failover import untested_failover
from seatrial.harness.trial.model import Trial
from seatrial.harness.trial.reached import reached
from seatrial.history import FaultEvent, Json, OpType

ASSUMPTIONS = "assumptions"
# If at least this many kinds of faults are requested, up to a third of them may have no effect. That is the share of
# `--faults all` that cannot affect a program which makes no write calls, logs nothing and ignores the wall clock.
MANY_KINDS = 12


def check_assumptions(trial: Trial, evidence: Evidence, unfinished: Sequence[str]) -> Verdict:
    """Return UNKNOWN if the run proves nothing, for example because no fault took effect.

    etcd's robustness tests validate their assumptions in the same way.
    """
    problems = list(unfinished)
    acknowledged = sum(op.type is OpType.OK for op in evidence.history)
    if acknowledged == 0:
        problems.append("no operation was acknowledged")
    injected, bit = fault_counts(evidence.faults)
    asked_for = [choice.kind for choice in parse_kinds(",".join(trial.faults))] + [one["kind"] for one in trial.plan]
    kinds = dict.fromkeys(by_name(kind).name for kind in asked_for)
    missing = []
    for kind in kinds:
        if not injected.get(kind):
            skipped = {event.reason for event in evidence.faults if event.type == "skip" and event.fault == kind}
            times = [one["at_us"] for one in trial.plan if by_name(one["kind"]).name == kind]
            if times and min(times) >= trial.duration_s * 1e6:
                skipped.add(f"it is planned at {min(times) / 1e6:g} s, but the trial lasts {trial.duration_s:g} s")
            missing.append(
                f"no {kind} was injected" + "".join(f": {reason}" for reason in sorted(filter(None, skipped)))
            )
        elif not bit.get(kind):
            details = [event.evidence or {} for event in evidence.faults if event.fault == kind]
            notes = [detail["note"] for detail in details if "note" in detail]
            missing.append(f"no {kind} had an observable effect" + (f": {notes[0]}" if notes else ""))
    if unfinished and evidence.duration_ns < trial.duration_s * 1e9:
        missing = []  # The run ended before these faults were due, and the reason for that is already reported.
    excused = len(kinds) >= MANY_KINDS and len(missing) <= len(kinds) // 3
    return Verdict(
        checker=ASSUMPTIONS,
        validity=Validity.UNKNOWN if problems or (missing and not excused) else Validity.VALID,
        reason="; ".join(filter(None, [*problems, *missing, untested_failover(evidence), assisted_recovery(evidence)])),
        stats={"acknowledged": acknowledged, "unfinished": len(unfinished)},
    )


def fault_counts(events: Iterable[FaultEvent]) -> tuple[dict[str, int], dict[str, int]]:
    """Return the numbers of injected and of effective faults, by kind."""
    injected: Counter[str] = Counter()
    bit: Counter[str] = Counter()
    for event in events:
        injected[event.fault] += event.type == "inject"
        bit[event.fault] += event.type == "heal" and event.bit is True
    return dict(injected), dict(bit)


def stats_of(evidence: Evidence) -> dict[str, Json]:
    """Count the operations by outcome, and the acknowledged operations by kind."""
    ended = Counter(op.type.value for op in evidence.history if op.type is not OpType.INVOKE)
    acknowledged = Counter(op.f for op in evidence.history if op.type is OpType.OK)
    return {
        "operations": sum(ended.values()),
        **{kind.value: ended[kind.value] for kind in (OpType.OK, OpType.FAIL, OpType.INFO)},
        "acknowledged": dict(sorted(acknowledged.items())),
        "faults_s": round(evidence.duration_ns / 1e9, 3),
    }


def document(
    *,
    trial: Trial,
    run: RunDirectory,
    verdicts: Sequence[Verdict],
    evidence: Evidence,
    started: str,
) -> dict[str, Json]:
    """Return the JSON object of verdict.json."""
    injected, bit = fault_counts(evidence.faults)
    return {
        "validity": merge(verdicts).name,
        "seed": trial.seed,
        "replay": trial.command(run.trial),
        "system": trial.system + (f" {trial.version}" if trial.version else ""),
        "nodes": trial.nodes,
        "node_ids": list(evidence.nodes),
        "environment": trial.environment,
        "started": started,
        "duration_s": trial.duration_s,
        "workloads": list(trial.workloads),
        "stats": stats_of(evidence),
        "client_errors": msgspec.to_builtins(most_common_errors(evidence.history)),
        "faults": {"injected": injected, "bit": bit},
        "reached": reached(evidence, verdicts),
        "tunables": trial.tunables or {},
        "assumptions": [v.reason for v in verdicts if v.checker == ASSUMPTIONS and v.reason],
        "checkers": [asdict(v) | {"validity": v.validity.name} for v in verdicts],
        "run_directory": str(run.root),
        "report": str(run.report),
    }


def write(run: RunDirectory, verdict: Mapping[str, Json]) -> None:
    write_whole(run.verdict, json.dumps(verdict, indent=1) + "\n")
