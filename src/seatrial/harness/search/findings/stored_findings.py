"""The entries of a search in the file of findings. Each is a regression test, and can be accepted."""

from __future__ import annotations

from collections.abc import Collection, Hashable, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import structs

from seatrial.checkers.answers.sequences import ChangeSequence, Severity, only_one_of
from seatrial.checkers.problems import Harm, Problem, Signature
from seatrial.findings_file import FindingsFile, Unread, check_acceptance, encode_file, read_file
from seatrial.harness.cluster.logs import pattern_of
from seatrial.harness.faults.registry import by_name
from seatrial.harness.search.findings.examination import Failure
from seatrial.harness.search.findings.identity import Cause
from seatrial.harness.search.findings.old_entries import Upgraded, upgraded
from seatrial.harness.trial.settings import stored_trials
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.sequences import Case

LOG_LINES_MAX: Final = 4
ALWAYS_STORED: Final = ("nodes", "workloads", "seed")


class StoredCause(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The signature of a finding, and the circumstances of its smallest run.

    Attributes:
        anomaly: If it is empty, `error` has only its first words; see `OldCause`.
        faults: The kinds of fault.
        held: The patterns of the calls at which threads were held.
        log: The templates of the first log lines that passing runs lack.
        is_minimal: Whether the failure was seen to need each fault.
        in_storm: Whether a storm showed it.
        has_deposed_leader: Whether a leader lost its office while it kept running.
        has_stopped_majority: Whether one fault stopped most of the nodes.
        is_root_cause: Whether `error` and `place` follow an error to its root cause.
        has_lost: Whether the object of its sequence has lost data. Without it, an entry covers losses and other damage.
    """

    harm: Harm
    anomaly: str = ""
    error: str = ""
    place: str = ""
    faults: tuple[str, ...] = ()
    held: tuple[str, ...] = ()
    log: tuple[str, ...] = ()
    is_minimal: bool = False
    in_storm: bool = False
    has_deposed_leader: bool = False
    has_stopped_majority: bool = False
    is_root_cause: bool = False
    has_lost: bool | msgspec.UnsetType = msgspec.UNSET

    @classmethod
    def of(
        cls, failure: Failure, routine: Collection[str], *, is_minimal: bool, has_lost: bool | None = None
    ) -> StoredCause:
        """Describe a failure. `routine` holds the templates of the log lines of passing runs."""
        signature = failure.problem.signature
        return cls(
            harm=signature.harm,
            anomaly=signature.anomaly,
            error=signature.error,
            place=signature.place,
            faults=failure.kinds,
            held=tuple(sorted({pattern_of(event.held_call) for event in failure.faults if event.held_call})),
            log=tuple(template for template in failure.lines if template not in routine)[:LOG_LINES_MAX],
            is_minimal=is_minimal,
            in_storm=any(event.struck for event in failure.faults),
            has_deposed_leader=failure.has_deposed_leader,
            has_stopped_majority=bool(failure.majority_stops),
            is_root_cause=True,
            has_lost=msgspec.UNSET if has_lost is None else has_lost,
        )


class StoredFinding(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, dict=True):
    """One entry.

    Attributes:
        also: The other problems that its script produces. Accepting the entry accepts each of them.
        measured_in: The environment in which `reproduction` holds, if it was stored.
        trial: The settings of its smallest trial that the options of a search do not give.
    """

    title: str
    accepted: str = ""
    also: tuple[Signature, ...] = ()
    reproduction: Reproduction = Reproduction()
    measured_in: str = ""
    cause: StoredCause
    trial: dict[str, Any]

    @classmethod
    def of(cls, title: str, cause: StoredCause, trial: Trial, base: Trial, reproduction: Reproduction) -> StoredFinding:
        """Describe a finding for storage. Only the settings in which its trial differs from `base` are kept."""
        base_settings = msgspec.to_builtins(base)
        trial = msgspec.structs.replace(trial, outage_wait_s=None)  # A later search does not know that outage.
        settings = {name: value for name, value in msgspec.to_builtins(trial).items() if value is not None}
        differing = {
            name: value for name, value in settings.items() if value != base_settings[name] or name in ALWAYS_STORED
        }
        return cls(title=title, cause=cause, trial=differing, reproduction=reproduction, measured_in=trial.environment)

    @cached_property
    def _upgraded(self) -> Upgraded:
        return upgraded(self.title, structs.asdict(self.cause), self.reproduction)

    @cached_property
    def known(self) -> Cause:
        """Its cause, as `explains` compares it with a failure."""
        stored, cause = self.cause, self._upgraded.cause
        return replace(
            cause,
            also=self.also,
            faults=stored.faults,
            nodes=self.trial.get("nodes", 3),
            is_minimal=stored.is_minimal,
            has_deposed_leader=stored.has_deposed_leader,
            majority_stops=stored.faults if stored.has_stopped_majority else (),
            sequences=self._sequence_with((cause.signature, *self.also)),
        )

    def _sequence_with(self, signatures: Sequence[Signature]) -> list[Case]:
        """Return its sequence of changes with each signature, if it has been shrunk to one."""
        sequence = only_one_of(msgspec.convert(self.trial.get("sequences", ()), list[ChangeSequence]))
        if sequence is None:
            return []
        severities = (Severity.of(by_name(fault["kind"]).traits) for fault in self.trial.get("plan", ()))
        severity = max(severities, default=Severity.MILD)
        has_lost = None if self.cause.has_lost is msgspec.UNSET else self.cause.has_lost
        return [Case(signature, sequence, has_lost, severity) for signature in signatures]

    @property
    def signature(self) -> Signature:
        return self.known.signature

    def differences_in(self, system: str) -> Sequence[str]:
        """Return the ways in which a run of its trial on this system differs from the runs that it records."""
        fields = {"format": self._upgraded.trial_format, "system": system, **self.trial}
        return stored_trials.upgraded(fields).differences

    @property
    def identity(self) -> Hashable:
        """The fields that two files' entries for one finding share, however their users have edited them."""
        return self.signature, self.also, self.cause.faults, self.cause.has_lost

    def describes(self, problem: Problem) -> bool:
        """Return whether a problem has one of its signatures, whatever the faults."""
        return self.known.signature_for(problem.signature) is not None

    def new_among(self, signatures: Collection[Signature]) -> list[Signature]:
        """Return the signatures that are not its own, and that its script did not give while it was measured."""
        measured = {one for runs in self.reproduction.known_outcomes for one in (*runs.recurrences, *runs.others)}
        return sorted(one for one in signatures if one not in measured and self.known.signature_for(one) is None)

    def trial_for(self, base: Trial) -> Trial:
        """Return the finding's trial for a search with these settings. Raises ValueError."""
        trial = structs.replace(base, **Trial.fields_of(self.trial, Path()))
        if self._upgraded.needs_holds and trial.runs_in.has_engine and trial.holds is None:
            return structs.replace(trial, holds=True)
        return trial


def read_findings(path: Path) -> list[StoredFinding]:
    """Read a file of findings, and warn of each acceptance without a reason. Raises BadTrial, which names the file."""
    try:
        file = read_file(path, FindingsFile[StoredFinding, Unread])
        for finding in file.finding:
            check_acceptance(path, finding.title, finding.accepted, job="search")
    except ValueError as error:
        raise BadTrial(str(error)) from error
    return file.finding


def entries_of_stress(path: Path) -> list[Unread]:
    """Return the entries that a search only passes on. `read_findings` must have accepted the file."""
    return read_file(path, FindingsFile[Unread, Unread]).test


def load_findings(path: Path, base: Trial) -> list[StoredFinding]:
    """Read a file of findings for a search with these settings. Raises BadTrial, which names the file."""
    findings = read_findings(path)
    for finding in findings:
        try:
            Prepared.of(finding.trial_for(base))
        except ValueError as error:
            raise BadTrial(f"{path}: the finding '{finding.title}' cannot be tried: {error}") from error
    return findings


def joined(*files: Sequence[StoredFinding]) -> list[StoredFinding]:
    """Return the entries of the first file, and those of each later one that the files before it lack."""
    entries: list[StoredFinding] = []
    for file in files:
        known = {entry.identity for entry in entries}
        entries += [entry for entry in file if entry.identity not in known]
    return entries


def encode_findings(findings: Sequence[StoredFinding], of_stress: Sequence[Unread] = ()) -> str:
    return encode_file(findings, of_stress)


def appended(text: str, findings: Sequence[StoredFinding]) -> str:
    """Return the text of a file with further entries. Its comments stay."""
    _, start, entries = encode_findings(findings).partition("\n[[finding]]")
    return text + start + entries
