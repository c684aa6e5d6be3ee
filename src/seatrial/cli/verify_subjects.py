"""The findings that `seatrial verify` is asked about, and the rule that tells their problems from those of others."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from seatrial.checkers.problems import OF_STATUSES, Harm, Problem, Signature
from seatrial.findings_file import FINDINGS
from seatrial.harness.output.report.summary import MalformedVerdict, load_summary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.findings.stored_findings import read_findings
from seatrial.harness.search.record.directory import DEPTH_MAX, ListedFinding, Listing
from seatrial.harness.trial.runners.exact.stored import had_holds_at_all_times
from seatrial.harness.trial.runners.shrink_command import SMALLEST
from seatrial.harness.trial.settings.fallback import for_this_host
from seatrial.harness.trial.settings.model import RECORDING, BadTrial, Trial
from seatrial.harness.trial.settings.planned import with_stored_plan
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.shrinking.reproduction import Reproduction, load_reproductions, with_full_waits

_LINE_NUMBER: Final = re.compile(r":\d+$")


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """The problems that belong to one finding, and those that belong to the other findings of its search.

    Attributes:
        signature: The one that the finding's script has shown most often.
        anomalies: Its kind of anomaly, that of `signature`, and `titled`. Any such problem stands against a fix.
        titled: The kind of anomaly that is asked about. A further script of the finding has its own.
        related: The further signatures under which the search has seen it.
        others: The names of the other findings and of the accepted ones, by their signatures.
    """

    signature: Signature
    anomalies: Collection[str]
    titled: str
    related: Collection[Signature] = ()
    others: Mapping[Signature, str] = field(default_factory=dict)

    @classmethod
    def of(cls, signature: Signature, finding: ListedFinding | None, listing: Listing, titled: str = "") -> Scope:
        """Return the scope of a signature. `finding` is the entry of the listing that has it, if there is one."""
        titled = titled or signature.anomaly
        others: dict[Signature, str] = {}
        for other in (*listing.accepted, *listing.findings):
            if other is not finding:
                name = _name_of(other, is_accepted=other in listing.accepted)
                others |= {one.signature: name for one in (other, *other.related)}
        if finding is None:
            return cls(signature=signature, anomalies={signature.anomaly, titled}, titled=titled, others=others)
        related = {one.signature for one in (finding, *finding.related)}
        anomalies = {signature.anomaly, finding.anomaly, titled}
        return cls(signature=signature, anomalies=anomalies, titled=titled, related=related, others=others)

    def other_finding_with(self, signature: Signature) -> str:
        """Return the name of the other finding that has this signature, or ""."""
        if signature == self.signature:
            return ""
        if signature in self.others:
            return self.others[signature]
        if signature in self.related:
            return ""
        return next((name for known, name in self.others.items() if _is_same_on_new_build(known, signature)), "")

    def other_finding_of_kind(self, anomaly: str) -> str:
        """Return the name of another finding with this kind of anomaly, or ""."""
        return next((name for known, name in self.others.items() if known.anomaly == anomaly), "")

    def name_of(self, signature: Signature) -> str:
        return self.other_finding_with(signature) or signature.describe()

    def is_of_other_finding(self, signature: Signature) -> bool:
        return bool(self.other_finding_with(signature))

    def counts(self, problem: Problem) -> bool:
        """Return whether a problem stands against a fix."""
        return problem.signature.anomaly in self.anomalies or not self.is_of_other_finding(problem.signature)

    def is_ambiguous(self, problem: Problem) -> bool:
        """Return whether the search has listed a problem under the finding, but the title names another kind."""
        return problem.signature.anomaly != self.titled and problem.signature in self.related

    def is_related(self, problem: Problem) -> bool:
        """Return whether a problem may be the same bug: it does the same harm, to the statuses or else to clients."""
        if problem.signature.anomaly in self.anomalies or problem.signature in self.related:
            return True
        is_seen_alike = (self.signature.anomaly in OF_STATUSES) == (problem.signature.anomaly in OF_STATUSES)
        return is_seen_alike and self.signature.recurs_as(problem)

    def is_recurrence(self, problem: Problem) -> bool:
        """Return whether a problem of the old build counts towards the finding's rate of failure."""
        return self.signature.recurs_as(problem) and not self.is_of_other_finding(problem.signature)

    @property
    def resembles_other_finding(self) -> bool:
        return any(self.signature.resembles(other) for other in self.others if other != self.signature)


def _name_of(finding: ListedFinding, *, is_accepted: bool) -> str:
    title = finding.title or finding.signature.describe()
    if is_accepted:
        return f"the accepted finding '{title}'"
    return f"finding {finding.number} ({title})" if finding.number else f"the finding '{title}'"


def _is_same_on_new_build(known: Signature, seen: Signature) -> bool:
    """An edit moves the lines of a file, and an outage has a place only in the runs that could blame a thread.

    A place that the search has never seen is new, because the fix may have added a deadlock.
    """
    if (known.anomaly, known.error) != (seen.anomaly, seen.error):
        return False
    if known.harm is Harm.OUTAGE and not seen.place:
        return True
    return _LINE_NUMBER.sub("", known.place) == _LINE_NUMBER.sub("", seen.place)


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """A stored failure, and its script with the user's changes.

    Attributes:
        kinds: The faults of the trials that are drawn beside the script.
        fallback: The reason why it runs without the engine, or "".
        differences: The ways in which its trial differs from the one that failed. With any, passes show no fix.
    """

    title: str
    scope: Scope
    run: RunDirectory
    trial: Trial
    kinds: Collection[str]
    fallback: str = ""
    differences: Sequence[str] = ()

    @property
    def measured(self) -> Reproduction:
        """The rate under the engine says nothing about that on real processes."""
        if self.fallback:
            return Reproduction()
        stored = load_reproductions(self.run).get(self.scope.signature, Reproduction())
        return stored.without(self.scope.is_of_other_finding)


def subjects_in(directory: Path, anomaly: str | None, changes: Mapping[str, Any], binary: Path | None) -> list[Subject]:
    """Return the failures in a directory, the most harmful first, or only those with an anomaly. Raises BadTrial."""

    def subject(
        run: RunDirectory, signatures: Sequence[Signature], title: str, finding: ListedFinding | None, listing: Listing
    ) -> Subject:
        trial, fallback = for_this_host(with_stored_plan(run.trial, changes, binary))
        trial = with_full_waits(trial)
        if had_holds_at_all_times(run.root / RECORDING):  # Its rate of failure says nothing about runs with fewer.
            trial = structs.replace(trial, holds=True)
        kinds = dict.fromkeys(kind for fault in Prepared.of(trial).plan.faults for kind in fault.kinds)
        return Subject(
            title=title or signatures[0].describe(),
            scope=Scope.of(_most_frequent(signatures, run), finding, listing, signatures[0].anomaly),
            run=run,
            trial=trial,
            kinds=listing.requested_faults or kinds,
            fallback=fallback,
            differences=Trial.differences_of(run.trial),
        )

    named = Listing.finding_called(directory)
    root = directory.parent if named else directory
    if listing := _listing_in(root):
        return [
            subject(parts[0].run_in(root), [one.signature for one in parts], parts[0].title, finding, listing)
            for finding, parts in _scripts_in(listing, root, named, anomaly)
        ]
    run = RunDirectory(directory.parent if directory.name == "trial.toml" else directory)
    listings_around = map(_listing_in, run.root.absolute().parents[:DEPTH_MAX])
    listing = next(filter(None, listings_around), Listing())
    if (run.root / SMALLEST).is_dir():
        run = RunDirectory(run.root / SMALLEST)
    measured = [] if anomaly else [*load_reproductions(run)]
    by_finding: dict[ListedFinding | None, list[Signature]] = {}
    for signature in measured or _with_anomaly(_signatures_of(run), anomaly)[:1]:
        finding = _finding_of(run, signature, listing)
        signatures = by_finding.setdefault(finding, [])
        is_title = finding is not None and finding.signature == signature
        signatures.insert(0 if is_title else len(signatures), signature)
    return [subject(run, signatures, "", finding, listing) for finding, signatures in by_finding.items()]


def _listing_in(root: Path) -> Listing | None:
    """Return the findings of a search, with the accepted entries that it has not met too. Raises BadTrial."""
    listing = Listing.of(root)
    if listing is None or not (root / FINDINGS).is_file():
        return listing
    accepted = [
        ListedFinding(signature.anomaly, "", entry.title, signature.error, signature.place)
        for entry in read_findings(root / FINDINGS)
        if entry.accepted and entry.title not in {finding.title for finding in listing.reported}
        for signature in (entry.signature, *entry.also)
    ]
    return structs.replace(listing, accepted=(*accepted, *listing.accepted))


def _scripts_in(
    listing: Listing, root: Path, named: ListedFinding | None, anomaly: str | None
) -> list[tuple[ListedFinding, list[ListedFinding]]]:
    """Return each script to verify: its finding, and those parts of the finding that share its run. Raises BadTrial."""
    findings = [finding for finding in listing.findings if named in (None, finding)]
    if not findings:
        raise BadTrial(f"the search in {root} has no finding")
    wanted = _with_anomaly([one.signature for finding in findings for one in (finding, *finding.related)], anomaly)
    scripts = []
    for finding in findings:
        by_run: dict[str, list[ListedFinding]] = {}
        for part in (finding, *finding.related):
            is_asked_for = not named or anomaly or part.has_own_script or part.run_directory == finding.run_directory
            if is_asked_for and part.signature in wanted:
                by_run.setdefault(part.run_directory, []).append(part)
        scripts += [(finding, parts) for parts in by_run.values()]
    return scripts


def _finding_of(run: RunDirectory, signature: Signature, listing: Listing) -> ListedFinding | None:
    """Return the finding with a signature. Among several, it is the one whose run has the same name."""
    candidates = [
        (Path(part.run_directory).name != run.root.resolve().name, finding)
        for finding in (*listing.findings, *listing.accepted)
        for part in (finding, *finding.related)
        if part.signature == signature
    ]
    return min(candidates, key=lambda candidate: candidate[0])[1] if candidates else None


def _most_frequent(signatures: Sequence[Signature], run: RunDirectory) -> Signature:
    measured = load_reproductions(run)
    return min(signatures, key=lambda signature: measured.get(signature, Reproduction()).passes_needed or math.inf)


def _with_anomaly(signatures: list[Signature], anomaly: str | None) -> list[Signature]:
    """Return the signatures with this anomaly, or all if it is None. Raises BadTrial if only others exist."""
    matching = [signature for signature in signatures if anomaly in (None, signature.anomaly)]
    if signatures and not matching:
        others = ", ".join(dict.fromkeys(signature.anomaly for signature in signatures))
        raise BadTrial(f"--anomaly {anomaly}: the directory has only {others}")
    return matching


def _signatures_of(run: RunDirectory) -> list[Signature]:
    """Return the signatures of a run, the most harmful first. Raises BadTrial if it has none."""
    if not run.verdict.is_file():
        raise BadTrial(f"{run.root} is not the directory of a search or of a finished run")
    try:
        summary = load_summary(run.verdict)
    except MalformedVerdict as error:
        raise BadTrial(str(error)) from error
    signatures = [one.signature for one in summary.problems]
    if not signatures:  # A stored verdict may have only anomalies.
        signatures = [Signature(one.name) for _, one in summary.anomalies]
    if not signatures:
        raise BadTrial(f"the run in {run.root} had no anomaly, so there is no fix to verify")
    return sorted(signatures, key=lambda signature: signature.rank)
