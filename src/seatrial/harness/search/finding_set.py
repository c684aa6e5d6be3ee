"""The findings of a search: the smallest run of each signature, and whether the user has accepted it.

Invariant: every signature that is added is either reported or accepted by name, whatever the order of the runs.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from msgspec import structs

from seatrial.checkers.problems import OF_STATUSES, Harm, Signature
from seatrial.harness.search.effects import effects_of
from seatrial.harness.search.findings import Failure
from seatrial.harness.search.stored_findings import Cause, Cover, StoredFinding
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt
from seatrial.harness.trial.shrinking.parts import FEW_FAULTS
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.sequences import Case, cases_of, is_explained

KINDS_IN_TITLE_MAX: Final = 3
VARIANTS_MAX: Final = 3  # of one signature

Tunable = tuple[str, str]  # a name and a value


@dataclass(slots=True, kw_only=True, eq=False)
class Finding:
    """The runs that had one signature, and the smallest of them.

    Attributes:
        entry: The accepted entry that covers these runs, or may cover them.
        first_cpu_s: The CPU time of the search until the end of the first.
        seeds: Those of the trials. The runs that only varied a failure do not count.
        reproduction: How often the example's script fails, once it has been shrunk and measured.
        companions: The signatures that the script gave while it was measured.
        tunables: The values that all of them had.
        cohorts: The runs in which it was a problem of some among many objects.
        unexplained: Their failed objects, except those that a shrunk sequence has been seen to explain.
    """

    failure: Failure
    example: Attempt
    entry: StoredFinding | None = None
    first_cpu_s: float = 0.0
    seeds: set[int] = field(default_factory=set)
    tunables: set[Tunable] = field(default_factory=set)
    reproduction: Reproduction | None = None
    is_minimal: bool = False
    companions: frozenset[Signature] = frozenset()
    cohorts: list[Attempt] = field(default_factory=list)
    unexplained: list[Case] = field(default_factory=list)

    @property
    def failed_objects(self) -> int:
        return sum(len(run.problem(self.signature).keys) for run in self.cohorts)

    @property
    def case(self) -> Case | None:
        """Its sequence of changes, if it has been shrunk to one."""
        cases = cases_of(self.failure.problem)
        return cases[0] if cases and self.example.trial.only_sequence else None

    @property
    def signature(self) -> Signature:
        return self.failure.problem.signature

    @property
    def effects(self) -> frozenset[str]:
        return effects_of(self.failure.kinds, self.example.trial.nodes)

    @property
    def is_matched_by_faults(self) -> bool:
        """Whether only its faults tell it from other bugs with its signature."""
        return self.signature.is_weak and not self.failure.problem.objects

    def produces(self, other: Finding) -> bool:
        """Return whether its script has shown another finding's problem."""
        return other.signature in self.example.signatures | self.companions

    def stands_for(self, other: Finding) -> bool:
        """Return whether one entry can describe both: a shrunk script shows both, and they need the same effects."""
        if not self.is_shrunk or not (self.produces(other) or other.produces(self)):
            return False
        return self.effects == other.effects or (self.produces(other) and self.effects < other.effects)

    @property
    def is_short(self) -> bool:
        return self.example.faults <= FEW_FAULTS

    @property
    def is_shrunk(self) -> bool:
        """Whether its script is short after shrinking. A trial of the checklist is short, but can show several bugs."""
        was_measured = self.reproduction is not None and self.reproduction.runs > 0
        return self.is_short and (self.is_minimal or was_measured or self.case is not None)

    @property
    def obscurity(self) -> tuple[bool, int]:
        """A key that sorts the findings of a group. A script that is half as long explains more than a worse harm."""
        doublings = math.ceil(math.log2(max(1, self.example.faults / FEW_FAULTS)))
        return self.signature.anomaly in OF_STATUSES, doublings

    @property
    def title(self) -> str:
        name, kinds = self.signature.describe(), self.failure.kinds
        if len(kinds) > KINDS_IN_TITLE_MAX:
            return f"{name} after {len(kinds)} kinds of fault"
        return f"{name} after {' and '.join(kinds)}" if kinds else name

    def add(self, failure: Failure, example: Attempt) -> None:
        """Keep another run if it is the smallest so far."""
        self.tunables &= tunables_of(example.trial)
        if _is_of_cohort(failure, example.trial):
            self.cohorts.append(example)
            self.unexplained += cases_of(failure.problem)
        if example.size < self.example.size:
            self.failure, self.example = failure, example
            self.reproduction, self.is_minimal, self.companions = None, False, frozenset()


def _is_of_cohort(failure: Failure, trial: Trial) -> bool:
    return bool(failure.problem.objects) and trial.has_cohort and not trial.only_sequence


def tunables_of(trial: Trial) -> set[Tunable]:
    return set((trial.tunables or {}).items())


class _Key(NamedTuple):
    """The faults of a run split its signature by the entry that covers them, or that would if it were accepted.

    The runs of cohorts are apart from the others, because the sequences that they shrink to replace only them.
    """

    signature: Signature
    cover: Cover
    entry_index: int | None = None
    is_of_cohort: bool = False
    variant: int = 0
    run_directory: str = ""  # Each undecided run is apart from all others.

    @classmethod
    def of_new(cls, failure: Failure) -> _Key:
        return cls(failure.problem.signature, Cover.NONE, variant=failure.variant)


class FindingSet:
    """The findings of one search. `stored` holds the entries of earlier searches."""

    def __init__(self, stored: Sequence[StoredFinding] = ()) -> None:
        self.stored = stored
        self._findings: dict[_Key, Finding] = {}

    def __iter__(self) -> Iterator[Finding]:
        return iter(self._findings.values())

    def add(self, failure: Failure, example: Attempt, cpu_s: float) -> Finding:
        """Add one problem of a run, and return the finding to which it belongs."""
        key = self._key_of(failure, example.trial.nodes)
        key = key._replace(is_of_cohort=key.cover is Cover.NONE and _is_of_cohort(failure, example.trial))
        if key.cover is Cover.UNDECIDED:
            key = key._replace(run_directory=example.summary.run_directory)
        return self._add_to(key, failure, example, cpu_s)

    def undecided(self) -> list[Finding]:
        """Return the runs that had harsher faults than an accepted entry. They are reported until they are decided."""
        return [finding for key, finding in self._findings.items() if key.cover is Cover.UNDECIDED]

    def decide(self, signature: Signature, run_directory: str, *, has_recurred: bool) -> None:
        """Add an undecided run to those of its entry if it has recurred with the entry's faults, or else to the new."""
        for key in [key for key in self._findings if key.cover is Cover.UNDECIDED]:
            if (key.signature, key.run_directory) != (signature, run_directory):
                continue
            run = self._findings.pop(key)
            decided = _Key(signature, Cover.POSSIBLE, key.entry_index) if has_recurred else _Key.of_new(run.failure)
            finding = self._add_to(decided, run.failure, run.example, run.first_cpu_s)
            finding.seeds |= run.seeds

    def is_new(self, signature: Signature) -> bool:
        """Return whether the signature has occurred in a run that no entry covers."""
        return _Key(signature, Cover.NONE) in self._findings

    def _add_to(self, key: _Key, failure: Failure, example: Attempt, cpu_s: float) -> Finding:
        entry = None if key.entry_index is None else self.stored[key.entry_index]
        tunables = tunables_of(example.trial)
        first = Finding(failure=failure, example=example, entry=entry, first_cpu_s=cpu_s, tunables=tunables)
        finding = self._findings.setdefault(key, first)
        finding.add(failure, example)
        return finding

    def _key_of(self, failure: Failure, nodes: int) -> _Key:
        signature = failure.problem.signature
        covers = [_cover_of(entry, failure, nodes) for entry in self.stored]
        for cover in (Cover.CERTAIN, Cover.POSSIBLE, Cover.UNDECIDED):
            if cover in covers:
                return _Key(signature, cover, covers.index(cover))
        accepting = [self._entry_that_accepts(case) for case in cases_of(failure.problem)]
        if accepting and None not in accepting:
            return _Key(signature, Cover.CERTAIN, accepting[0])
        return _Key.of_new(failure)

    def variant_of(self, failure: Failure, run: Attempt) -> int:
        """Return the number of the finding whose entry would cover a failure, or else the next number.

        A user who accepts every entry of a search has then accepted all that it saw after their shrinking.
        """
        variants = self._variants_of(failure.problem.signature)
        if failure.problem.objects or not variants:
            return 0
        fitting = [number for number, finding in variants.items() if self._fits(finding, failure, run)]
        unshrunk = [number for number, finding in variants.items() if finding.reproduction is None]
        if candidates := fitting or unshrunk:
            return candidates[0]
        return min(len(variants), VARIANTS_MAX - 1)

    def variants_for(self, others: Iterable[Finding]) -> dict[tuple[Signature, int], int]:
        """Return the number that each variant of another search gets if its runs are added to these findings."""
        numbers = {}
        added: Counter[Signature] = Counter()
        for other in others:
            if other.entry or not other.is_matched_by_faults:
                continue
            number = self.variant_of(other.failure, other.example)
            if number not in self._variants_of(other.signature):
                number = min(number + added[other.signature], VARIANTS_MAX - 1)
                added[other.signature] += 1
            numbers[other.signature, other.failure.variant] = number
        return numbers

    def _variants_of(self, signature: Signature) -> dict[int, Finding]:
        keys = (_Key(signature, Cover.NONE, variant=number) for number in range(VARIANTS_MAX))
        return {key.variant: self._findings[key] for key in keys if key in self._findings}

    def _fits(self, finding: Finding, failure: Failure, run: Attempt) -> bool:
        """Return whether a run is a smaller form of a finding, or is one that its entry would not report."""
        nodes = run.trial.nodes
        if run.size < finding.example.size and effects_of(failure.kinds, nodes) <= finding.effects:
            return True
        return _cover_of(self._entry_if_accepted(finding), failure, nodes) is not Cover.NONE

    def _entry_if_accepted(self, finding: Finding) -> StoredFinding:
        first = next((other for other in self.reported() if other.stands_for(finding)), finding)
        return StoredFinding(
            title=first.title,
            accepted="yes",
            also=(finding.signature,),
            cause=Cause.of(first.failure, (), is_minimal=first.is_minimal),
            trial={"nodes": first.example.trial.nodes},
        )

    def _entry_that_accepts(self, case: Case) -> int | None:
        """Return the index of an accepted entry whose sequence explains a failed object."""
        accepting = (
            index for index, entry in enumerate(self.stored) if entry.accepted and is_explained(case, entry.cases)
        )
        return next(accepting, None)

    def known_sequences(self) -> list[Case]:
        accepted = [case for entry in self.stored if entry.accepted for case in entry.cases]
        return [*accepted, *filter(None, (finding.case for finding in self))]

    def of_cohorts(self) -> list[Finding]:
        """Return the findings that have failed objects to shrink, including those that a sequence has replaced."""
        return [finding for key, finding in self._findings.items() if finding.cohorts and not self._is_accepted(key)]

    def accepted_faults_of(self, failure: Failure, among: Collection[str], nodes: int) -> frozenset[str]:
        """Return the faults under which a failure's weak signature is accepted, if the failure had others too."""
        if self._key_of(failure, nodes).cover is not Cover.POSSIBLE:
            return frozenset()
        entries = [entry for entry in self.stored if _cover_of(entry, failure, nodes) is Cover.POSSIBLE]
        return frozenset(kind for entry in entries for kind in entry.faults_among(among, failure, nodes))

    def reported_faults_of(self, failure: Failure, among: Collection[str], nodes: int) -> frozenset[str]:
        """Return the faults that the shrunk findings with a failure's weak signature need, if it had others too."""
        variants = self._variants_of(failure.problem.signature).values()
        may_get_variant = len(variants) < VARIANTS_MAX and not failure.problem.objects
        if not may_get_variant or any(finding.reproduction is None for finding in variants):
            return frozenset()
        kinds: set[str] = set()
        for entry in map(self._entry_if_accepted, variants):
            if _cover_of(entry, failure, nodes) is Cover.CERTAIN:
                return frozenset()
            kinds.update(entry.faults_among(among, failure, nodes), entry.milder_faults_for(failure, nodes))
        return frozenset(kinds).intersection(among)

    def _is_accepted(self, key: _Key) -> bool:
        """A run that also had other faults counts as the accepted bug only if that bug is seen to still exist."""
        if key.cover is Cover.UNDECIDED:
            return False
        return key.entry_index in {other.entry_index for other in self._findings if other.cover is Cover.CERTAIN}

    def accepted(self) -> list[Finding]:
        return _worst_first([finding for key, finding in self._findings.items() if key.cover is Cover.CERTAIN])

    def reported(self) -> list[Finding]:
        """Return one finding for each variant of a signature that is not accepted, the most harmful first."""
        unaccepted = [key for key in self._findings if not self._is_accepted(key)]
        unaccepted.sort(key=lambda key: -1 if key.entry_index is None else key.entry_index)
        shrunk = [case for key in unaccepted if (case := self._findings[key].case)]
        if shrunk:
            shrunk += [case for entry in self.stored if entry.accepted for case in entry.cases]
        unaccepted = [key for key in unaccepted if not _is_replaced(self._findings[key], shrunk)]
        by_signature: dict[tuple[Signature, int], Finding] = {}
        for key in unaccepted:  # A run that no entry can cover shows a new bug best.
            by_signature.setdefault((key.signature, key.variant), self._findings[key])
        return _worst_first([*by_signature.values()])

    def grouped(self) -> list[list[Finding]]:
        """Arrange the reported findings in groups. Each begins with its most harmful one with a short script."""
        groups: list[list[Finding]] = []
        for finding in self.reported():
            group = next((group for group in groups if _occur_together(group[0], finding)), None)
            if group is None:
                groups.append([finding])
            else:
                group.append(finding)
        return [sorted(group, key=lambda finding: finding.obscurity) for group in groups]

    def new_entries(self) -> Iterator[tuple[Finding, list[Finding]]]:
        """Yield each finding that needs an entry, with the others that this entry also names."""
        for group in self.grouped():
            new = [finding for finding in group if self.entry_of(finding) is None]
            while new:
                first, *others = new
                yield first, [other for other in others if first.stands_for(other)]
                new = [other for other in others if not first.stands_for(other)]

    def entry_of(self, finding: Finding) -> StoredFinding | None:
        """Return the entry of an earlier search that describes a reported finding, if there is one."""
        failure, nodes = finding.failure, finding.example.trial.nodes
        needs_its_faults = failure.variant > 0 or finding.is_shrunk
        for entry in self.stored:
            if entry.accepted or not entry.describes(failure.problem):
                continue
            has_other_faults = _cover_of(structs.replace(entry, accepted="yes"), failure, nodes) is Cover.NONE
            if not (needs_its_faults and has_other_faults):
                return entry
        return None

    def has_seen(self, entry: StoredFinding) -> bool:
        if entry.accepted:
            return Cover.CERTAIN in (_cover_of(entry, one.failure, one.example.trial.nodes) for one in self.accepted())
        return any(entry.describes(finding.failure.problem) for finding in self)


def _is_replaced(finding: Finding, shrunk: Sequence[Case]) -> bool:
    """Return whether reported sequences stand for a finding that has none."""
    cases = cases_of(finding.failure.problem)
    if finding.case or not cases:
        return False
    if finding.cohorts:
        while finding.unexplained and is_explained(finding.unexplained[-1], shrunk):
            finding.unexplained.pop()
        return not finding.unexplained
    return all(is_explained(case, shrunk) for case in cases)


def _cover_of(entry: StoredFinding, failure: Failure, nodes: int) -> Cover:
    if entry.cases and not all(is_explained(case, entry.cases) for case in cases_of(failure.problem)):
        return Cover.NONE  # The same operations with other values or a milder fault have the same signature.

    def cover_with(kinds: Sequence[str]) -> Cover:
        replaced = entry.stand_ins_for(failure, kinds)
        return entry.cover(entry.signature_for(failure.problem), [replaced.get(kind, kind) for kind in kinds], nodes)

    cover = cover_with(failure.kinds)
    if cover is not Cover.NONE or failure.problem.objects:  # Sequences are compared by their severity.
        return cover
    milder = entry.milder_faults_for(failure, nodes)
    if_milder = cover_with([milder.get(kind, kind) for kind in failure.kinds])
    return Cover.NONE if if_milder is Cover.NONE else Cover.UNDECIDED


def _worst_first(findings: list[Finding]) -> list[Finding]:
    """Among equally harmful findings, those with a short script come first, and then those that name a function."""

    def order(finding: Finding) -> tuple[object, ...]:
        signature = finding.signature
        return signature.rank, not finding.is_short, not signature.place, signature

    return sorted(findings, key=order)


def _occur_together(first: Finding, second: Finding) -> bool:
    """Return whether one script shows both findings. Unless that script is shrunk, they must do the same harm."""
    if first.stands_for(second) or second.stands_for(first):
        return True
    if first.case and second.case and first.title == second.title:  # An argument may choose the field.
        return True
    harm = first.signature.harm
    if harm is not second.signature.harm or harm is Harm.CRASH:
        return False
    return first.produces(second) or second.produces(first)
