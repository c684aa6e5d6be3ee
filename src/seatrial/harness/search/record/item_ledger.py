"""Enters the runs of items into the checklist, and keeps the runs that ended early at an outage or lack evidence."""

from __future__ import annotations

from typing import NamedTuple

from seatrial.checkers.problems import Signature
from seatrial.harness.search.checklist.item_runs import ItemRun
from seatrial.harness.search.checklist.items import Checklist
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.findings.finding_set import FindingSet
from seatrial.harness.search.findings.identity import Cause
from seatrial.harness.search.record.journal import Ran
from seatrial.harness.search.record.shown_findings import ItemFailure
from seatrial.harness.search.work.purposes import Item
from seatrial.harness.trial.shrinking.attempts import Attempt


class _Suspicion(NamedTuple):
    """The run of an item that has ended early at an outage which is not a finding."""

    ran: Ran
    attempt: Attempt

    def was_only_slow_in(self, repeated: Ran) -> bool:
        """Return whether a run with the full wait has recovered from an outage that was at least as long."""
        outage_s = repeated.summary.reached.longest_write_outage_s or 0
        has_recovered = not (repeated.examination.failures or repeated.examination.unproven_outages)
        return has_recovered and outage_s >= (self.ran.trial.outage_wait_s or 0)


class ItemLedger:
    """The runs behind one checklist. `failures` has each problem that they have shown."""

    def __init__(self, checklist: Checklist, facts: Facts) -> None:
        self.failures: list[ItemFailure] = []
        self._checklist = checklist
        self._facts = facts
        self._last_runs: dict[str, Attempt] = {}
        self._suspicions: dict[str, _Suspicion] = {}
        self._new_outages: dict[Signature, Attempt] = {}  # the first run of any kind that ended early at each

    def add(self, name: str, ran: Ran, attempt: Attempt, cpu_s: float) -> None:
        """Count a run for an item."""
        suspicion = self._suspicions.pop(name, None)
        if suspicion and suspicion.was_only_slow_in(ran):
            for outage in suspicion.ran.examination.unproven_outages:
                self._new_outages.pop(outage.problem.signature, None)
        self._last_runs[name] = attempt
        of_item = ItemRun.of(ran.summary, ran.examination, ran.trial.nodes)
        self._checklist.add(name, of_item, cpu_s)
        self._facts.add_failover(of_item.evidence.failover_s)
        failures = ran.examination.failures
        for failure in (*failures, *ran.examination.unproven_outages):
            self.failures.append(ItemFailure(name, ran.trial, Cause.of(failure, ran.trial.nodes), failure in failures))

    def note_new_outages(self, ran: Ran, attempt: Attempt, findings: FindingSet) -> None:
        """Keep a run that ended early at a new outage, because the run with the full wait may take another course."""
        outages = ran.examination.unproven_outages
        for outage in outages:
            if findings.known_outage_like(outage, ran.trial.nodes) is None:
                self._new_outages.setdefault(outage.problem.signature, attempt)
        if isinstance(ran.purpose, Item) and not ran.examination.failures:  # With failures, it is a run of the item.
            self._checklist.cpu_s[ran.purpose.name] += ran.cpu_s
            if outages:
                self._suspicions[ran.purpose.name] = _Suspicion(ran, attempt)

    def add_confirmed_suspicions(self, findings: FindingSet) -> None:
        """Count each run of an item whose outage another run has since made a finding."""
        for name, (ran, attempt) in list(self._suspicions.items()):
            if all(findings.known_outage_like(one, ran.trial.nodes) for one in ran.examination.unproven_outages):
                self.add(name, ran, attempt, 0)

    def unproven_outages(self, findings: FindingSet) -> dict[Signature, Attempt]:
        """Return the outages that no run with the full wait has shown, each with a run that ended early at it."""
        proven = {finding.signature for finding in findings}
        return {signature: run for signature, run in self._new_outages.items() if signature not in proven}

    def untested(self) -> dict[str, Attempt]:
        """Return the last run of each item that lacks evidence. Its logs may show why."""
        results = {name: self._checklist.result_of(name) for name in self._last_runs}
        untested = (name for name, result in results.items() if result.state is ItemState.NOT_TESTED)
        return {name: self._last_runs[name] for name in untested if not results[name].has_met_finding}
