"""Counts the sites and modes that an exploration has tested, and decides whether they are enough for VALID."""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Collection, Mapping
from typing import Any

from seatrial.harness.explore.findings import Finding
from seatrial.harness.explore.plan import Plan
from seatrial.harness.explore.records import ExperimentResult, Site
from seatrial.text.wording import plural

PASSED, NOT_REACHED, REMARK, UNKNOWN, FAILED = STATUSES = ("passed", "not reached", "remark", "unknown", "failed")


def _status(outcome: ExperimentResult | None) -> str:
    if outcome is None or not outcome.reached:
        return NOT_REACHED
    return UNKNOWN if outcome.error or outcome.symptoms or outcome.hung_s else PASSED


def coverage_of(plan: Plan, findings: Collection[Finding], remarks: Collection[Finding]) -> dict[str, Any]:
    """Return the sites and modes that received a fault, and those that did not."""
    entries = plan.entries
    verdicts = ((REMARK, remarks), (FAILED, findings))
    judged = {one.entry: status for status, groups in verdicts for group in groups for one in group.failures}
    rows: dict[Site, dict[str, str]] = {site: {} for site in plan.sites}
    for entry in entries:
        status = judged.get(entry) or _status(entry.outcome)
        for site, mode in entry.cells:
            row = rows[site.in_any_state()]
            row[mode] = max(status, row.get(mode, PASSED), key=STATUSES.index)
    outcomes = plan.outcomes()
    crashes = [one.seconds for entry, one in outcomes if not (entry.experiment.pending or one.symptoms or one.error)]
    phases = list(dict.fromkeys(site.phase for site in rows))
    injected = [entry for entry, one in outcomes if one.reached and not one.error]
    tried = {mode for entry in injected for _, mode in entry.cells}
    planned = {mode for entry in entries for _, mode in entry.cells}
    rows = {site: cells for site, cells in rows.items() if cells}
    reached = {site for entry in injected for site, _ in entry.cells}
    states = {site for entry in entries for site, _ in entry.cells if site.state}
    uncrashed = plan.uncrashed()
    return {
        "sites": len(rows),
        "sites_reached": len({site.in_any_state() for site in reached}),
        "states": len(states),
        "states_reached": len((states & reached) - uncrashed.keys()),
        "uncrashed": len(uncrashed),
        "unfailed": len(plan.unfailed()),
        "repetitions": plan.repetitions,
        "tried": [mode for mode in plan.modes if mode in tried],
        "untried": [mode for mode in plan.modes if mode in planned - tried],
        "inapplicable": [mode for mode in plan.modes if mode not in planned],
        "live_experiments": sum(bool(entry.experiment.pending) for entry, _ in outcomes),
        "experiments": len(outcomes),
        "not_triggered": sum(not outcome.reached for _, outcome in outcomes),
        "left": dict(Counter(one.experiment.mode for one in entries if one.outcome is None and not one.skipped)),
        "skipped": sum(entry.skipped for entry in entries),
        "experiment_s": round(statistics.median(crashes), 3) if crashes else None,
        "modes": plan.modes,
        "map": [_row(plan, site, rows[site]) for site in sorted(rows, key=lambda s: phases.index(s.phase))],
    }


def _row(plan: Plan, site: Site, cells: Mapping[str, str]) -> dict[str, Any]:
    label, previous = (plan.names.get(one) or one for one in (site.label, site.previous))
    place = {"phase": site.phase, "previous": site.previous, "label": site.label}
    return place | {"shown": label, "shown_previous": previous, "cells": cells}


def gaps_in(coverage: Mapping[str, Any]) -> list[str]:
    """Return the reasons why an exploration without findings has tested too little to be VALID."""
    if coverage["left"] and coverage["experiments"] == 1:
        return ["the budget ended during the recording"]
    gaps = [f"no fault of these modes was injected: {', '.join(coverage['untried'])}"] if coverage["untried"] else []
    if not coverage["untried"] and not coverage["tried"]:
        gaps.append("none of the fault modes applies to a file operation of this workload")
    if count := coverage["uncrashed"]:
        where = f"in {plural(count, 'state')}" if coverage["states"] else f"at {plural(count, 'site')}"
        gaps.append(f"the program was not yet crashed {where}")
    if coverage["unfailed"]:
        gaps.append(f"no error was injected yet at {plural(coverage['unfailed'], 'place')} where files are changed")
    if 2 * coverage["not_triggered"] > coverage["live_experiments"]:
        gaps.append("most faults were not injected, because the program did not repeat the operation")
    return gaps
