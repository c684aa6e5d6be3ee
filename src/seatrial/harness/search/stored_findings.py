"""The file of findings that a project keeps. Each is a regression test, and can be accepted.

Invariant: a search writes every entry that it has read, so its file can replace the one that it was given.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Hashable, Sequence
from enum import Enum, auto
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import structs

from seatrial.assumptions import Edition
from seatrial.checkers.answers.sequences import ChangeSequence, Severity, only_one_of
from seatrial.checkers.problems import (
    HARMS,
    LOSSES,
    NO_RECOVERY,
    OF_STATUSES,
    PROCESS_CRASHED,
    Harm,
    Problem,
    Signature,
)
from seatrial.harness.cluster.logs import COMPLAINT, pattern_of
from seatrial.harness.faults.process import Kill, KillAll
from seatrial.harness.faults.registry import by_name
from seatrial.harness.search.effects import effects_of, like, milder_faults, stand_ins
from seatrial.harness.search.findings import Failure
from seatrial.harness.search.log_lines import template_of
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.sequences import Case
from seatrial.inputs.files import toml_of
from seatrial.inputs.structs import parse_struct
from seatrial.text.surrogates import with_encodable_texts
from seatrial.text.terminal import printable
from seatrial.text.toml_layout import toml_text

FORMAT: Final = 1
LOG_LINES_MAX: Final = 4
ALWAYS_STORED: Final = ("nodes", "workloads", "seed", "operations_edition")
KILLS: Final = frozenset({Kill.name, KillAll.name})
HEADER: Final = "# For `seatrial search --findings`. To accept a finding, write the reason after `accepted`.\n\n"
# A value of `accepted` that denies the acceptance. "no fix is planned" is a reason.
_DENIAL: Final = re.compile(
    r"""
    \s+$
    | \W* (?: n | not | off | 0 | none | null | nil ) \W*$
    | \W* (?: no | nope | false | never | rejected | unaccepted | not (?:.yet|.accepted)+ )
      (?: \W*$ | \s*[,;:(!.] | \s+- )
    """,
    re.IGNORECASE | re.VERBOSE,
)
# A value that accepts a finding, although it only stands in for a reason.
_PLACEHOLDER: Final = re.compile(r"\W+|\W*(?:to.?do|tb[acd]|fixme|xxx|wip|pending|maybe|n/a)\W*", re.IGNORECASE)
_GENERATED_TITLE: Final = re.compile(r"(?:[a-z]|G[-\d])[\w-]*(?: after (?P<fault>[\w-]+)|$)")
_USUAL_ANOMALY: Final = {Harm.DATA: "nonlinearizable", Harm.CRASH: PROCESS_CRASHED, Harm.OUTAGE: NO_RECOVERY}
_KNOWN_ANOMALIES: Final = frozenset({*_USUAL_ANOMALY.values(), *HARMS, *LOSSES, *OF_STATUSES})


class Cover(Enum):
    """Whether an accepted entry covers a failure."""

    CERTAIN = auto()
    POSSIBLE = auto()  # The signature is weak, and the failure had other faults beside those of the entry.
    UNDECIDED = auto()  # The signature is weak, and the failure had harsher faults in place of those of the entry.
    NONE = auto()


class Cause(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The signature of a finding, and the circumstances of its smallest run.

    Attributes:
        anomaly: Release 0.5.0 stored neither this nor `place`, and only the first words of `error`.
        faults: The kinds of fault.
        held: The patterns of the calls at which threads were held.
        log: The templates of the first log lines that passing runs lack.
        is_minimal: Whether the failure was seen to need each fault.
        in_storm: Whether a storm showed it.
        has_deposed_leader: Whether a leader lost its office while it kept running.
        has_stopped_majority: Whether one fault stopped most of the nodes.
        is_root_cause: Whether `error` and `place` follow an error to its root cause, which release 0.6 did not.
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

    @classmethod
    def of(cls, failure: Failure, routine: Collection[str], *, is_minimal: bool) -> Cause:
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
        )


class StoredFinding(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One entry.

    Attributes:
        also: The other problems that its script produces. Accepting the entry accepts each of them.
        measured_in: The environment in which `reproduction` holds. Releases before 0.7.0 did not store it.
        trial: The settings of its smallest trial that the options of a search do not give.
    """

    title: str
    accepted: str = ""
    also: tuple[Signature, ...] = ()
    reproduction: Reproduction = Reproduction()
    measured_in: str = ""
    cause: Cause
    trial: dict[str, Any]

    @classmethod
    def of(cls, title: str, cause: Cause, trial: Trial, base: Trial, reproduction: Reproduction) -> StoredFinding:
        """Describe a finding for storage. Only the settings in which its trial differs from `base` are kept."""
        base_settings = msgspec.to_builtins(base)
        settings = {name: value for name, value in msgspec.to_builtins(trial).items() if value is not None}
        differing = {
            name: value for name, value in settings.items() if value != base_settings[name] or name in ALWAYS_STORED
        }
        return cls(title=title, cause=cause, trial=differing, reproduction=reproduction, measured_in=trial.environment)

    @property
    def signature(self) -> Signature:
        """The stored signature. If the anomaly is unknown, the usual one of its harm stands in for it."""
        return Signature(self._anomaly or _USUAL_ANOMALY[self.cause.harm], self.cause.error, self.cause.place)

    @property
    def cases(self) -> list[Case]:
        """Its sequence of changes with each of its signatures, if it has been shrunk to one."""
        sequence = only_one_of(msgspec.convert(self.trial.get("sequences", ()), list[ChangeSequence]))
        if sequence is None:
            return []
        severities = (Severity.of(by_name(fault["kind"]).traits) for fault in self.trial.get("plan", ()))
        severity = max(severities, default=Severity.MILD)
        return [Case(signature, sequence, None, severity) for signature in (self.signature, *self.also)]

    @property
    def has_base_operations(self) -> bool:
        """Whether its trial sends the declared operations of release 0.6, if its system is a named one."""
        edition = self.trial.get("operations_edition", Edition.BASE)
        return "operations" in self.trial.get("workloads", ()) and edition == Edition.BASE

    @property
    def identity(self) -> Hashable:
        """The fields that two files' entries for one finding share, however their users have edited them."""
        return self.signature, self.also, self.cause.faults

    @property
    def _anomaly(self) -> str:
        """In a file of release 0.5.0, only the title names the anomaly. It is "" if the user has replaced that."""
        if self.cause.anomaly:
            return self.cause.anomaly
        name = re.split(r" after |[:,(]", self.title)[0].strip()
        generated = _GENERATED_TITLE.match(self.title)
        is_generated = generated is not None and generated["fault"] in (self.cause.faults or [None])
        return name if is_generated or name in _KNOWN_ANOMALIES else ""

    def signature_for(self, problem: Problem) -> Signature:
        """Return the signature that this entry's release would have given a problem."""
        if self.cause.is_root_cause or self.has_signature(problem.signature):
            return problem.signature
        return problem.former or problem.signature

    def describes(self, problem: Problem) -> bool:
        return self.has_signature(self.signature_for(problem))

    def has_signature(self, signature: Signature) -> bool:
        """Return whether this entry describes a problem with the signature, as far as its release stored that."""
        if signature in self.also:
            return True
        stored = self.signature
        if self.cause.anomaly:
            return stored == signature
        if self._anomaly not in ("", signature.anomaly) or stored.harm is not signature.harm:
            return False
        if stored.error:
            return stored.error == template_of(signature.error)
        # An entry without an error is not about a crash that logs one.
        return signature.harm is not Harm.CRASH or not COMPLAINT.search(signature.error)

    def cover(self, signature: Signature, kinds: Collection[str], nodes: int = 3) -> Cover:
        """Return whether the user has accepted, by this entry, a problem that followed these kinds of fault."""
        if not (self.accepted and self.has_signature(signature)):
            return Cover.NONE
        nodes = self.fewest_nodes(nodes)
        seen, accepted = effects_of(kinds, nodes), effects_of(self.cause.faults, nodes)
        named = signature if signature in self.also else self.signature
        if not named.is_weak or seen == accepted:
            return Cover.CERTAIN
        if self.cause.is_minimal:  # The accepted bug needs each of its faults.
            return Cover.POSSIBLE if seen > accepted else Cover.NONE
        if accepted and seen.isdisjoint(accepted):
            return Cover.NONE
        return Cover.CERTAIN if seen < accepted else Cover.POSSIBLE

    def faults_among(self, kinds: Collection[str], failure: Failure, nodes: int) -> set[str]:
        """Return those kinds of fault in a failure's run that count as this entry's."""
        return {*like(self.cause.faults, kinds, self.fewest_nodes(nodes)), *self.stand_ins_for(failure, kinds)}

    def stand_ins_for(self, failure: Failure, among: Collection[str]) -> dict[str, str]:
        """Map the faults that count as one of this entry's, because both runs were seen to have the same effect."""
        replaced: dict[str, str] = {}
        if self.cause.has_deposed_leader and failure.has_deposed_leader:
            replaced |= stand_ins(self.cause.faults, among)
        if self.has_stopped_majority and set(failure.majority_stops) - set(self.cause.faults):
            for kill in KILLS.intersection(self.cause.faults):
                replaced |= dict.fromkeys(KILLS.difference(self.cause.faults), kill)
        return replaced

    @property
    def has_stopped_majority(self) -> bool:
        return self.cause.has_stopped_majority or KillAll.name in self.cause.faults

    def milder_faults_for(self, failure: Failure, nodes: int) -> dict[str, str]:
        """Map the faults that do more than one of this entry's, to those that do only as much."""
        effects = {*effects_of(self.cause.faults, self.fewest_nodes(nodes)), *self.stand_ins_for(failure, ())}
        return milder_faults(effects, failure.fatal_kinds)

    def fewest_nodes(self, nodes: int) -> int:
        """Return the size at which the effects of its faults are compared with those in a run with so many nodes."""
        return 1 if self.trial.get("nodes") == 1 else nodes

    def trial_for(self, base: Trial) -> Trial:
        """Return the finding's trial for a search with these settings. Raises ValueError."""
        parsed = Trial.of_table(self.trial, Path())
        if base.operations_edition and self.has_base_operations:
            base = structs.replace(base, operations_edition="0.6")
        return structs.replace(base, **{name: getattr(parsed, name) for name in self.trial})


class _File(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    format: int = FORMAT
    finding: list[StoredFinding] = []


def load_findings(path: Path, base: Trial) -> list[StoredFinding]:
    """Read a file of findings for a search with these settings, and warn of each acceptance without a reason.

    Raises BadTrial, which names the file.
    """
    try:
        file = parse_struct(toml_of(path.read_bytes()), _File)
    except OSError as error:
        raise BadTrial(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise BadTrial(f"{path}: {error}") from error
    if file.format > FORMAT:
        raise BadTrial(f"{path} has format {file.format}; upgrade Seatrial to read it")
    for finding in file.finding:
        if _DENIAL.match(finding.accepted):
            raise BadTrial(
                f"{path}: the finding '{finding.title}' has accepted = {finding.accepted!r}, but any text accepts it; "
                'write the reason to accept it, or "" to let it fail the search'
            )
        if _PLACEHOLDER.fullmatch(finding.accepted):
            warning = (
                f"warning: {path}: accepted = {finding.accepted!r} accepts the finding '{finding.title}'; "
                'write the reason, or "" to let it fail the search'
            )
            print(printable(warning), file=sys.stderr, flush=True)
        try:
            Prepared.of(finding.trial_for(base))
        except ValueError as error:
            raise BadTrial(f"{path}: the finding '{finding.title}' cannot be tried: {error}") from error
    return file.finding


def joined(*files: Sequence[StoredFinding]) -> list[StoredFinding]:
    """Return the entries of the first file, and those of each later one that the files before it lack."""
    entries: list[StoredFinding] = []
    for file in files:
        known = {entry.identity for entry in entries}
        entries += [entry for entry in file if entry.identity not in known]
    return entries


def encode_findings(findings: Sequence[StoredFinding]) -> str:
    data = with_encodable_texts(msgspec.to_builtins(_File(finding=list(findings))))
    return HEADER + toml_text(data)


def appended(text: str, findings: Sequence[StoredFinding]) -> str:
    """Return the text of a file with further entries. Its comments stay."""
    _, start, entries = encode_findings(findings).partition("\n[[finding]]")
    return text + start + entries
