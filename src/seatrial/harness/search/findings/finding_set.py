"""The findings of a search: the smallest run of each cause, and whether the user has accepted it.

Invariants:
1. Every failure that is added is reported, is explained by a reported finding, or is explained by an accepted entry.
2. Only `add`, `include`, `decide` and `study` change a finding.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from msgspec import structs

from seatrial.checkers.answers.rules import ANSWER_CHANGED
from seatrial.checkers.problems import LOSSES, OF_STATUSES, Harm, Signature
from seatrial.harness.output.log_lines import template_of
from seatrial.harness.output.report.summary import Story
from seatrial.harness.search.findings.examination import Failure
from seatrial.harness.search.findings.identity import (
    Cause,
    Fit,
    explains,
    faults_among,
    fit_of_faults,
    milder_faults_for,
)
from seatrial.harness.search.findings.stored_findings import StoredFinding
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt
from seatrial.harness.trial.shrinking.parts import FEW_FAULTS
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.sequences import Case, cases_of, is_explained

KINDS_IN_TITLE_MAX: Final = 3
CAUSES_MAX: Final = 3  # of one signature. The last finding takes the failures with any further cause.

Tunable = tuple[str, str]  # a name and a value


@dataclass(slots=True, kw_only=True, eq=False)
class Finding:
    """The runs that had one cause, and the smallest of them.

    Attributes:
        entry: The accepted entry that explains these runs, as well as `fit` says.
        first_cpu_s: The CPU time of the search until the end of the first.
        seeds: Those of the trials. The runs that only varied a failure do not count.
        reproduction: How often the example's script fails, once it has been shrunk and measured.
        companions: The signatures that the script gave while it was measured.
        tunables: The values that all of them had.
        cohorts: The runs in which it was a problem of some among many objects.
        unexplained: Their failed objects, except those that a shrunk sequence explains.
        has_stale_read: Whether one of them had a read that missed a value which was not lost.
        set_aside: A few runs that lacked some of the example's faults. If it needs those, they have other causes.
    """

    failure: Failure
    example: Attempt
    entry: StoredFinding | None = None
    fit: Fit = Fit.NO
    first_cpu_s: float = 0.0
    seeds: set[int] = field(default_factory=set)
    tunables: set[Tunable] = field(default_factory=set)
    reproduction: Reproduction | None = None
    is_minimal: bool = False
    companions: frozenset[Signature] = frozenset()
    cohorts: list[Attempt] = field(default_factory=list)
    unexplained: list[Case] = field(default_factory=list)
    set_aside: list[Finding] = field(default_factory=list)
    has_stale_read: bool = False

    @classmethod
    def of_run(cls, failure: Failure, run: Attempt, cpu_s: float) -> Finding:
        finding = cls(failure=failure, example=run, first_cpu_s=cpu_s, tunables=tunables_of(run.trial))
        finding.has_stale_read = failure.problem.is_stale_read
        if failure.problem.objects and run.trial.has_cohort and not run.trial.only_sequence:
            finding.cohorts, finding.unexplained = [run], cases_of(failure.problem)
        return finding

    @property
    def signature(self) -> Signature:
        return self.failure.problem.signature

    @property
    def cause(self) -> Cause:
        return replace(Cause.of(self.failure, self.example.trial.nodes), is_minimal=self.is_minimal)

    @property
    def case(self) -> Case | None:
        """Its sequence of changes, if it has been shrunk to one."""
        cases = cases_of(self.failure.problem)
        return cases[0] if cases and self.example.trial.only_sequence else None

    @property
    def has_lost(self) -> bool | None:
        """Whether its sequence loses data, or else does other damage. Only a changed answer tells."""
        if self.signature.anomaly != ANSWER_CHANGED or self.case is None:
            return None
        return self.failure.problem.objects[0].key in self.failure.problem.lost_keys

    @property
    def is_matched_by_faults(self) -> bool:
        """Whether only its faults tell it from other bugs with its signature."""
        return self.signature.is_weak and not self.failure.problem.objects

    @property
    def is_short(self) -> bool:
        return self.example.faults <= FEW_FAULTS

    @property
    def obscurity(self) -> int:
        """A key that sorts the findings of a group. A script that is half as long explains more than a worse harm."""
        return math.ceil(math.log2(max(1, self.example.faults / FEW_FAULTS)))

    @property
    def title(self) -> str:
        name, kinds = self.signature.describe(), self.failure.kinds
        if len(kinds) > KINDS_IN_TITLE_MAX:
            return f"{name} after {len(kinds)} kinds of fault"
        return f"{name} after {' and '.join(kinds)}" if kinds else name

    def differs_only_in_faults(self, other: Finding) -> bool:
        """Return whether both have one signature, damage and acceptance. Each undecided run stays apart."""
        if self.signature != other.signature or self.entry is not other.entry or self.fit is not other.fit:
            return False
        if self.entry is not None:
            return self.fit is not Fit.HARSHER_FAULTS
        # The runs of cohorts are apart from the others, because the sequences that they shrink to replace only them.
        return (self.has_lost, bool(self.cohorts)) == (other.has_lost, bool(other.cohorts))

    def fit_of(self, other: Finding, *, if_minimal: bool = False) -> Fit:
        """Return how well it explains runs that differ only in their faults. `if_minimal` assumes that it needs all."""
        if self.entry is not None or not self.is_matched_by_faults:
            return Fit.YES
        return explains(replace(self.cause, is_minimal=self.is_minimal or if_minimal), other.cause)

    def is_smaller_form_of(self, other: Finding) -> bool:
        """Return whether it shows that another finding needs less. A minimal one has passed with milder faults."""
        worst = Fit.FURTHER_FAULTS if other.is_minimal else Fit.HARSHER_FAULTS
        return self.example.size < other.example.size and self.fit_of(other, if_minimal=True) <= worst

    def is_simpler_than(self, other: Finding) -> bool:
        """Return whether its run is smaller. Among equals, a sequence with smaller arguments explains more objects."""
        if self.example.size == other.example.size and (case := self.case) and (others := other.case):
            return others.sequence.contains(case.sequence) and not case.sequence.contains(others.sequence)
        return self.example.size < other.example.size

    def take(self, other: Finding) -> None:
        """Add the runs of another finding, and keep the smaller example."""
        is_smaller = other.is_simpler_than(self)
        larger = self if is_smaller else other
        runs = [*self.set_aside, *other.set_aside, Finding.of_run(larger.failure, larger.example, larger.first_cpu_s)]
        if is_smaller:
            self.failure, self.example = other.failure, other.example
            self.reproduction, self.is_minimal, self.companions = other.reproduction, other.is_minimal, other.companions
        self.set_aside = []
        for run in sorted(runs, key=lambda run: run.example.size):
            is_apart = all(one.fit_of(run, if_minimal=True) is Fit.NO for one in (self, *self.set_aside))
            if is_apart and len(self.set_aside) < CAUSES_MAX - 1:
                self.set_aside.append(run)
        self.first_cpu_s = min(self.first_cpu_s, other.first_cpu_s)
        self.seeds |= other.seeds
        self.has_stale_read |= other.has_stale_read
        self.tunables &= other.tunables
        self.cohorts += other.cohorts
        self.unexplained += other.unexplained

    def shows(self, other: Finding) -> bool:
        """Return whether its script has shown another finding's problem."""
        return other.signature in self.example.signatures | self.companions


def tunables_of(trial: Trial) -> set[Tunable]:
    return set((trial.tunables or {}).items())


class FindingSet:
    """The findings of one search. `stored` holds the entries of earlier searches."""

    def __init__(self, stored: Sequence[StoredFinding] = ()) -> None:
        self.stored = stored
        self._accepting = [entry for entry in stored if entry.accepted]
        self._findings: list[Finding] = []

    def __iter__(self) -> Iterator[Finding]:
        return iter(self._findings)

    def add(self, failure: Failure, example: Attempt, cpu_s: float) -> Finding:
        """Add one problem of a run, and return the finding to which it belongs."""
        run = Finding.of_run(failure, example, cpu_s)
        run.fit, run.entry = self._acceptance_of(run.cause)
        return self._place(run)

    def include(self, other: FindingSet, is_kept: Callable[[Attempt], bool]) -> None:
        """Add the findings of another search with the same entries.

        A failure whose run that search has deleted stays with the kept finding that has its signature.
        """
        for finding in sorted(other, key=lambda one: not is_kept(one.example)):
            finding.set_aside = []
            kept = [one for one in self if one.signature == finding.signature and one.entry is finding.entry]
            if kept and not is_kept(finding.example):
                kept[0].seeds |= finding.seeds
            else:
                self._place(finding)

    def decide(self, signature: Signature, run_directory: str, *, has_recurred: bool) -> None:
        """Add an undecided run to those of its entry if it has recurred with the entry's faults, or else to the new."""
        for run in self.undecided():
            if (run.signature, run.example.summary.run_directory) == (signature, run_directory):
                self._findings.remove(run)
                run.fit, run.entry = (Fit.FURTHER_FAULTS, run.entry) if has_recurred else (Fit.NO, None)
                self._place(run)

    def study(
        self,
        finding: Finding,
        *,
        is_minimal: bool,
        reproduction: Reproduction | None,
        companions: frozenset[Signature],
        story: Story | None,
    ) -> None:
        """Record what is known about a finding's example. Once it needs each fault, the runs without them leave it."""
        finding.is_minimal, finding.reproduction, finding.companions = is_minimal, reproduction, companions
        finding.failure = structs.replace(finding.failure, story=story)
        if is_minimal:
            runs, finding.set_aside = finding.set_aside, []
            for run in runs:
                self._place(run).seeds.add(run.example.trial.seed)

    def _acceptance_of(self, seen: Cause) -> tuple[Fit, StoredFinding | None]:
        """Return the accepted entry that explains a failure best. Each failed object may have an entry of its own."""

        def best_for(part: Cause) -> tuple[Fit, StoredFinding | None]:
            fits = [(explains(entry.known, part), entry) for entry in self._accepting]
            return min([(Fit.NO, None), *fits], key=lambda pair: pair[0])

        parts = [replace(seen, objects=[case]) for case in seen.objects] or [seen]
        return max(map(best_for, parts), key=lambda pair: pair[0])

    def _place(self, new: Finding) -> Finding:
        """Give some runs to the finding that explains them best, or else make them a finding."""
        alike = [one for one in self._findings if one.differs_only_in_faults(new)]
        fits = {one: one.fit_of(new) for one in alike}
        explaining = sorted((one for one in alike if fits[one] is not Fit.NO), key=fits.__getitem__)[:1]
        same = [one for one in alike if (one in explaining and fits[one] is Fit.YES) or new.is_smaller_form_of(one)]
        finding, *others = same or explaining or alike[CAUSES_MAX - 1 :] or [new]
        new.unexplained = _without(self._explaining_sequences(), new.unexplained) if new.unexplained else []
        if finding is new:
            self._findings.append(new)
        else:
            finding.take(new)
        for other in others:
            finding.take(other)
            self._findings.remove(other)
        if finding.example is new.example and finding.entry is None and (case := finding.case):
            for one in self._findings:
                one.unexplained = _without([case], one.unexplained)
        return finding

    def _explaining_sequences(self) -> list[Case]:
        """Return the sequences that are reported or accepted, so that the objects that contain them need not be."""
        accepted = [case for entry in self._accepting for case in entry.known.sequences]
        return [*accepted, *(case for one in self if one.entry is None and (case := one.case))]

    def known_sequences(self) -> list[Case]:
        return [*self._explaining_sequences(), *(case for one in self if one.entry and (case := one.case))]

    def undecided(self) -> list[Finding]:
        """Return the runs that had harsher faults than an accepted entry. They are reported until they are decided."""
        return [finding for finding in self if finding.fit is Fit.HARSHER_FAULTS]

    def is_new(self, signature: Signature) -> bool:
        """Return whether the signature has occurred in a run that no entry explains, apart from those of cohorts."""
        return any(one.signature == signature and one.entry is None and not one.cohorts for one in self)

    def of_cohorts(self) -> list[Finding]:
        """Return the findings that have failed objects to shrink, including those that a sequence has replaced."""
        return [finding for finding in self if finding.cohorts and not self._is_accepted(finding)]

    def accepted_faults_of(self, failure: Failure, among: Collection[str], nodes: int) -> frozenset[str]:
        """Return the faults under which a failure's weak signature is accepted, if the failure had others too."""
        seen = Cause.of(failure, nodes)
        if self._acceptance_of(seen)[0] is not Fit.FURTHER_FAULTS:
            return frozenset()
        causes = [entry.known for entry in self._accepting if explains(entry.known, seen) is Fit.FURTHER_FAULTS]
        return frozenset(kind for known in causes for kind in faults_among(among, known, seen))

    def reported_faults_of(self, failure: Failure, among: Collection[str], nodes: int) -> frozenset[str]:
        """Return the faults that the shrunk findings with a failure's weak signature need, if it had others too."""
        seen = Cause.of(failure, nodes)
        findings = [one for one in self if one.signature == seen.signature and one.entry is None]
        if seen.objects or len(findings) >= CAUSES_MAX or any(one.reproduction is None for one in findings):
            return frozenset()
        causes = [finding.cause for finding in findings]
        if any(explains(known, seen) is Fit.YES for known in causes):
            return frozenset()
        kinds = [
            kind for known in causes for kind in (*faults_among(among, known, seen), *milder_faults_for(known, seen))
        ]
        return frozenset(kinds).intersection(among)

    def _is_accepted(self, finding: Finding) -> bool:
        """A run that also had other faults counts as the accepted bug only if that bug is seen to still exist."""
        if finding.entry is not None and finding.fit is Fit.FURTHER_FAULTS:
            return self.has_seen(finding.entry)
        return finding.fit is Fit.YES

    def has_seen(self, entry: StoredFinding) -> bool:
        if not entry.accepted:
            return any(entry.describes(one.failure.problem) and _may_be_of(entry, one) for one in self)
        accepted = (one for one in self if one.fit is Fit.YES)
        return any(one.entry is entry or explains(entry.known, one.cause) is Fit.YES for one in accepted)

    def accepted(self) -> list[Finding]:
        return _worst_first([finding for finding in self if finding.fit is Fit.YES])

    def reported(self) -> list[Finding]:
        """Return each problem that is not accepted once, the most harmful first."""
        unaccepted = [finding for finding in self if not self._is_accepted(finding)]
        sequences = [case for entry in self._accepting for case in entry.known.sequences]
        reported: list[Finding] = []
        for finding in sorted((one for one in unaccepted if one.case), key=lambda one: one.example.size):
            if _without(sequences, cases_of(finding.failure.problem)):
                reported.append(finding)
                sequences += cases_of(finding.failure.problem)[:1]
        others = [one for one in unaccepted if not one.case and not _is_replaced(one, sequences)]
        signatures: set[Signature] = set()
        for finding in sorted(others, key=lambda one: one.entry is not None):  # These show a new bug best.
            if finding.signature not in signatures or (finding.entry is None and finding.is_matched_by_faults):
                reported.append(finding)
                signatures.add(finding.signature)
        return _worst_first(reported)

    def reported_for(self, seen: Cause) -> Finding | None:
        """Return the reported finding that stands for a failure which has been added, or None if it is accepted."""
        fit, entry = self._acceptance_of(seen)
        if entry is not None and (fit is Fit.YES or (fit is Fit.FURTHER_FAULTS and self.has_seen(entry))):
            return None
        fits = {
            one: explains(replace(one.cause, sequences=[one.case] if one.case else []), seen) for one in self.reported()
        }
        candidates = [one for one in fits if one.signature == seen.signature or fits[one] is Fit.YES]
        return min(candidates, key=fits.__getitem__, default=None)

    def known_outage_like(self, unproven: Failure, nodes: int) -> Finding | None:
        """Return the finding that an outage without the full wait has met. No accepted entry may fit that outage."""
        seen = Cause.of(unproven, nodes)
        if self._acceptance_of(seen)[1] is not None:
            return None
        for finding in self:
            if finding.signature != seen.signature or finding.entry is not None:
                continue
            has_same_stall = unproven.stall is not None and unproven.stall is finding.failure.stall
            if has_same_stall or explains(finding.cause, seen) is not Fit.NO:
                return finding
        return None

    def grouped(self, *, if_minimal: bool = False) -> list[list[Finding]]:
        """Return the reported problems of each bug. A group begins with its most harmful one with a short script.

        `if_minimal` assumes that a script which is not yet shrunk needs all its faults.
        """
        groups: list[list[Finding]] = []
        for of_script in self.grouped_by_script(if_minimal=if_minimal):
            group = next((group for group in groups if _look_alike(group[0], of_script[0])), None)
            if group is None:
                groups.append(of_script)
            else:
                group += of_script
        return groups

    def grouped_by_script(self, *, if_minimal: bool = False) -> list[list[Finding]]:
        """Return the problems that one script shows. Each such group needs an entry of its own."""
        groups: list[list[Finding]] = []
        for finding in self.reported():
            group = next((group for group in groups if _are_one(group[0], finding, if_minimal=if_minimal)), None)
            if group is None:
                groups.append([finding])
            else:
                group.append(finding)
        return [sorted(group, key=lambda finding: finding.obscurity) for group in groups]

    def new_entries(self) -> Iterator[tuple[Finding, list[Finding]]]:
        """Yield the first problem of each group that has no entry, with the others that its new entry also names."""
        for group in self.grouped_by_script():
            if new := [finding for finding in group if self.entry_of(finding) is None]:
                yield new[0], new[1:]

    def entry_of(self, finding: Finding) -> StoredFinding | None:
        """Return the entry of an earlier search that describes a reported finding, if there is one."""
        describing = (one for one in self.stored if not one.accepted and one.describes(finding.failure.problem))
        return next((entry for entry in describing if explains(entry.known, finding.cause) is not Fit.NO), None)


def _are_one(first: Finding, second: Finding, *, if_minimal: bool) -> bool:
    """Return whether two problems need the same faults or changes, and one explains the other."""
    if not (first.shows(second) or second.shows(first)) or not _may_explain(first.signature, second.signature):
        return False
    if first.signature.anomaly in LOSSES and second.has_stale_read:  # Its value was not lost.
        return False
    if first.failure.problem.objects and second.failure.problem.objects:
        return _fails_with(first, second) and _fails_with(second, first) and first.has_lost == second.has_lost
    if not (if_minimal or any(one.is_minimal or len(one.cause.effects) <= 1 for one in (first, second))):
        return False  # Each may need another of their faults.
    return _needs_the_same(first, second) or _needs_the_same(second, first)


def _look_alike(worse: Finding, other: Finding) -> bool:
    """Return whether an outage is another sign of a finding.

    Either the nodes behaved alike in two stalls, or one run has shown both with the same error of the harmed node.
    """
    errors = [error for error in map(_error_behind, (worse.failure, other.failure)) if error]
    if len(set(errors)) > 1:
        return False
    if worse.failure.stall is not None and worse.failure.stall is other.failure.stall:
        return worse.signature.place == other.signature.place
    return other.signature.harm is Harm.OUTAGE and worse.shows(other) and len(errors) == 2


def _error_behind(failure: Failure) -> str:
    complaint = failure.story.complaint if failure.story else None
    return template_of(complaint.text) if complaint else ""


def _may_explain(worse: Signature, other: Signature) -> bool:
    """A crash explains an outage. Otherwise, both must do the same harm, to the clients or else to the statuses."""
    if (worse.harm, other.harm) == (Harm.CRASH, Harm.OUTAGE):
        return True
    is_seen_alike = (worse.anomaly in OF_STATUSES) == (other.anomaly in OF_STATUSES)
    return worse != other and is_seen_alike and worse.resembles(other)


def _fails_with(finding: Finding, other: Finding) -> bool:
    """Return whether a finding's run has shown another's problem in exactly its own objects."""
    run = finding.example
    return other.signature in run.signatures and {*run.problem(other.signature).keys} == {*finding.failure.problem.keys}


def _needs_the_same(finding: Finding, other: Finding) -> bool:
    """Their faults have the same effects. Or the other is not yet shrunk, but the finding's few faults show it too."""
    fit = fit_of_faults(replace(finding.cause, is_minimal=True), other.cause)
    is_bounded = finding.is_minimal and finding.shows(other) and not other.is_minimal
    return fit is Fit.YES or (fit is not Fit.NO and is_bounded)


def _may_be_of(entry: StoredFinding, finding: Finding) -> bool:
    """Return false if an entry is about a loss and the finding about other damage, or the reverse."""
    directions = {case.has_lost for case in entry.known.sequences} | {finding.has_lost}
    return not {True, False} <= directions


def _without(sequences: Sequence[Case], cases: Sequence[Case]) -> list[Case]:
    return [case for case in cases if not is_explained(case, sequences)]


def _is_replaced(finding: Finding, sequences: Sequence[Case]) -> bool:
    """Return whether shrunk sequences explain all the failed objects of a finding that has none."""
    if finding.cohorts:
        return not finding.unexplained
    cases = cases_of(finding.failure.problem)
    return bool(cases) and not _without(sequences, cases)


def _worst_first(findings: list[Finding]) -> list[Finding]:
    """Among equally harmful findings, those with a short script come first, and then those that name a function."""

    def order(finding: Finding) -> tuple[object, ...]:
        signature = finding.signature
        return signature.rank, not finding.is_short, not signature.place, signature

    return sorted(findings, key=order)
