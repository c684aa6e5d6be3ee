"""journal.jsonl: the results of one search, in order. Its summary, its page and its findings follow from them.

A directory also has copies of the journals of the searches that it continues, or that continue it, as
journals/ID.jsonl. The result of a merge has those of the searches that it combines, as parts/NUMBER.jsonl.

Invariant: a record is in the journal before anything depends on it. Only the last line can be incomplete.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, cast

import msgspec
from msgspec import structs

from seatrial.checkers.problems import Signature
from seatrial.checkers.recovery_audit import ACKNOWLEDGED_BY
from seatrial.engine.coverage import Coverage
from seatrial.findings_file import Unread
from seatrial.harness.output.report.summary import RunSummary, Story
from seatrial.harness.search.checklist.items import PlannedItem
from seatrial.harness.search.checklist.table import CHECKLIST
from seatrial.harness.search.findings.examination import Examination
from seatrial.harness.search.findings.stored_findings import StoredFinding
from seatrial.harness.search.record.result import Verified
from seatrial.harness.search.work.purposes import Cohort, Control, Drawn, Item, Purpose, Study
from seatrial.harness.trial.settings.facts import Fact
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.stored_trials import upgraded
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.inputs.shards import Shard
from seatrial.text.surrogates import decode_json, encode_json

JOURNAL: Final = "journal.jsonl"
OTHERS: Final = "journals"
PARTS: Final = "parts"
FORMAT: Final = 2
FIRST_COHORT_OF_0_7: Final = 200_000  # the distance of its seed from that of the first drawn trial
WITHHELD: Final = "the stored search did not have this item; search again"
STRICTER_OMISSIONS: Final = {"spare": "node", "member": "replica"}  # Format 1 excused some nodes that took no part.


class Began(msgspec.Struct, frozen=True, kw_only=True, tag="began"):
    """The first record. `earlier` has the ids of the searches that this one continues, and `stored` their findings."""

    format: int = FORMAT
    id: Annotated[str, msgspec.Meta(pattern=r"^\w+$")]
    driver: str
    description: str = ""  # a digest of the system's file, if it has one
    base: Trial
    kinds: Sequence[str]
    required: Sequence[str] = ()
    why_not_exact: str = ""
    omitted: Sequence[str] = ()  # what it left out before its first trial
    earlier: Sequence[str] = ()
    stored: Sequence[StoredFinding] = ()
    given: int = 0  # The first so many of them are those of `--findings`.
    of_stress: Sequence[Unread] = ()  # the entries of `--findings` that the search only passes on
    checklist: Sequence[PlannedItem] = ()
    majority_serves: bool | None = None
    facts: Sequence[Fact] = ()  # those that were known without a run
    shard: Shard | None = None
    chosen_items: Sequence[str] = ()  # those of `--item`
    settings: str = ""  # a digest, which must be the same for `--resume` to keep the passes of its items


class Ran(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag="ran"):
    """A run has ended.

    Attributes:
        purpose: Why the search started it.
        replaced_by: The control whose run takes its place, if any.
        facts: What it has shown about the system, apart from what follows from its summary.
        is_attempt: Whether it only varied a failure, or was replaced. Its problems count, but it is no trial.
        is_usual_size: False if the search chose another number of nodes for it.
    """

    trial: Trial
    summary: RunSummary
    examination: Examination
    cpu_s: float = 0.0
    is_attempt: bool = False
    is_usual_size: bool = True
    is_spoiled: bool = False
    purpose: Purpose | None = None
    replaced_by: Control | None = None
    facts: Sequence[Fact] = ()


class Studied(msgspec.Struct, frozen=True, kw_only=True, tag="studied"):
    """The kept run of a finding has been shrunk, measured or explained. The fields are those of `Finding`."""

    signature: Signature
    run_directory: str
    is_minimal: bool
    reproduction: Reproduction | None
    companions: frozenset[Signature]
    story: Story | None


class Decided(msgspec.Struct, frozen=True, kw_only=True, tag="decided"):
    """A failure had harsher faults than an accepted entry. It is new unless it `has_recurred` with the entry's."""

    signature: Signature
    run_directory: str
    has_recurred: bool


class EntryTried(msgspec.Struct, frozen=True, kw_only=True, tag="retried"):
    """The script of a stored finding has been run. `obstacle` says why those runs have not tested it, if so."""

    entry: StoredFinding
    verified: Verified
    obstacle: str = ""
    new_signatures: Sequence[Signature] = ()  # those under which the script has failed, and which the entry lacks


class Moved(msgspec.Struct, frozen=True, kw_only=True, tag="moved"):
    """The search has left the engine, and draws its further trials for this environment.

    Attributes:
        lost_items: The items whose faults that environment lacks, each with the reason.
    """

    environment: str
    reason: str
    lost_items: dict[str, str] = {}


class ChecklistResumed(msgspec.Struct, frozen=True, tag="checklist resumed"):
    """A write has been acknowledged, although the first item got none. The other items run after all."""


class Used(msgspec.Struct, frozen=True, kw_only=True, tag="used"):
    """A run of an item has depended only on these files and on those of the earlier such records."""

    item: str
    files: Sequence[str]
    digest: str


class Kept(msgspec.Struct, frozen=True, kw_only=True, tag="kept"):
    """An item has passed in an earlier search of the same program, which has observed this failover time."""

    item: str
    detail: str
    failover_s: float = 0.0


class Spent(msgspec.Struct, frozen=True, tag="spent"):
    """The search has used CPU time that no run accounts for, as on reports, bundles and unfinished runs."""

    cpu_s: float


class Ended(msgspec.Struct, frozen=True, kw_only=True, tag="ended"):
    """No more runs follow. `problem` is the reason for an early end, and `cut` counts the runs that a limit ended.

    Attributes:
        excluded_items: The same as `Moved.lost_items`, which a stored journal may lack.
        put_off_items: The items whose full run has not ended.
        sufficient_limit_s: A `--time-limit` for the whole checklist, if some of its items have had no time.
        why_no_rounds: Why a system that may have rounds has had none, as a clause that can follow "because".
    """

    problem: str = ""
    cut: int = 0
    cut_repeats: int = 0
    has_failed_fast: bool = False
    excluded_items: dict[str, str] = {}
    put_off_items: Sequence[str] = ()
    sufficient_limit_s: int = 0
    why_no_rounds: str = ""


class Saved(msgspec.Struct, frozen=True, tag="saved"):
    """The last record. From now on, findings.toml is complete and belongs to the user."""


Record = Ran | Studied | Decided | EntryTried | Moved | ChecklistResumed | Used | Kept | Spent | Ended | Saved


class JournalWriter:
    """Appends the same records to several new files. Raises OSError."""

    def __init__(self, paths: Sequence[Path], began: Began) -> None:
        self._paths = paths
        self._size = 0
        self._situations: set[str] = set()
        self._routine: set[str] = set()
        self._blocks: dict[str, set[int]] = {}
        for path in paths:
            path.parent.mkdir(exist_ok=True)
        self.append(began)

    def append(self, record: Began | Record) -> None:
        is_routine = isinstance(record, Ran) and not record.summary.problems
        line = encode_json(self._shortened(record) if isinstance(record, Ran) else record) + b"\n"
        for path in self._paths:
            with path.open("ab") as file:
                file.truncate(self._size)  # A full disk or an interrupt may have left a part of a line.
                file.write(line)
                if not is_routine:
                    file.flush()
                    os.fdatasync(file.fileno())
        self._size += len(line)

    def _shortened(self, ran: Ran) -> Ran:
        """Omit what a search does not read, and what earlier records have. Most runs reach the same code."""
        seen = ran.examination
        situations, coverage = ([], Coverage()) if ran.is_attempt else (seen.situations, seen.coverage)
        examination = structs.replace(
            seen,
            situations=_new_among(situations, self._situations),
            routine=_new_among(seen.routine, self._routine),
            coverage=self._new_code(coverage),
            files=[],
        )
        reached = structs.replace(ran.summary.reached, reactions=())
        audit = tuple(one for one in ran.summary.checkers if ACKNOWLEDGED_BY in one.stats)  # It shows the leader.
        summary = structs.replace(
            ran.summary, checkers=audit, explanations=(), stories=(), client_errors=(), assumptions=(), reached=reached
        )
        trial = ran.trial if seen.failures else structs.replace(ran.trial, plan=())
        return structs.replace(ran, trial=trial, summary=summary, examination=examination)

    def _new_code(self, coverage: Coverage) -> Coverage:
        programs = []
        for program in coverage.programs:
            is_new = program.hash not in self._blocks
            known = self._blocks.setdefault(program.hash, set())
            reached = {offset: time_ns for offset, time_ns in program.reached.items() if offset not in known}
            known.update(reached)
            if reached or is_new:
                programs.append(structs.replace(program, reached=reached))
        return Coverage(programs=programs, interpreters=coverage.interpreters)


def _new_among(texts: Sequence[str], known: set[str]) -> list[str]:
    new = [text for text in texts if text not in known]
    known.update(new)
    return new


class _Version(msgspec.Struct):
    format: int


@dataclass(frozen=True, slots=True)
class Journal:
    """A stored journal. Its methods raise BadTrial, which names the file."""

    path: Path
    began: Began

    @classmethod
    def open(cls, path: Path) -> Journal | None:
        """Return None if the file is missing, or if its search was killed before it began."""
        line = next(_complete_lines(path), None) if path.exists() else None
        if line is None:
            return None
        try:
            if (version := decode_json(line, _Version).format) <= FORMAT:
                return cls(path, decode_json(line if version == FORMAT else _upgraded(line, None), Began))
        except ValueError as error:
            raise BadTrial(f"{path}, line 1: {error}") from error
        raise BadTrial(f"{path} has format {version}; upgrade Seatrial to read it")

    @property
    def root(self) -> Path:
        """The directory that has the search's kept runs, unless this is only a copy."""
        return self.path.parent if self.path.name == JOURNAL else self.path.parent.parent

    def records(self) -> Iterator[Record]:
        for number, line in enumerate(_complete_lines(self.path), start=1):
            if number == 1 or line.isspace():
                continue
            try:
                current = line if self.began.format == FORMAT else _upgraded(line, self.began)
                record = decode_json(current, cast("type[Record]", Record))
            except ValueError as error:
                raise BadTrial(f"{self.path}, line {number}: {error}") from error
            yield record


def _upgraded(line: bytes, began: Began | None) -> bytes:
    """Convert a line of a journal of format 1. `began` is None for the first line. Raises ValueError."""
    record = decode_json(line, dict)
    try:
        for key in record.keys() & {"base", "trial"}:
            record[key] = upgraded(record[key]).fields
        for name in record.get("withheld_items", ()):  # Only a later edition had these.
            title = CHECKLIST[name].title
            record["checklist"].append(PlannedItem(name=name, title=title, seed=0, obstacle=WITHHELD))
        if hanging := record.get("hanging_rounds"):  # These were only warnings.
            record["problem"] = record.get("problem") or f"fault-and-write steps seemed to hang: {hanging[0]}"
        if "facts" in record:
            record["facts"] = [fact for fact in record["facts"] if fact["topic"] != "edition"]
        if began and record.get("type") == "ran":
            evidence = record["examination"].get("item") or {}
            if evidence.get("lack") == "power":  # Release 0.7.0 had this reason, on which nothing depends.
                del evidence["lack"]
            for omission in record["summary"].get("not_tested", ()):
                if isinstance(omission, dict) and omission.get("kind") in STRICTER_OMISSIONS:
                    omission["kind"] = STRICTER_OMISSIONS[omission["kind"]]
            if record.get("purpose") is None:
                record["purpose"] = _purpose_by_seed(decode_json(encode_json(record), Ran), began)
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"the record is malformed: {error}") from error
    return encode_json(record)


def _purpose_by_seed(ran: Ran, began: Began) -> Purpose:
    """Return the purpose of a run of release 0.7.0, which told its runs apart by their seeds."""
    item = next((item for item in began.checklist if item.seed == ran.trial.seed and not item.obstacle), None)
    number = ran.trial.seed - began.base.seed
    if item and (ran.examination.item or not ran.is_attempt):
        return Item(item.name)
    if ran.is_attempt:
        return Study()
    return Cohort(number - FIRST_COHORT_OF_0_7) if ran.trial.objects else Drawn(number)


def _complete_lines(path: Path) -> Iterator[bytes]:
    try:
        with path.open("rb") as file:
            yield from (line.removeprefix(b"\xef\xbb\xbf") for line in file if line.endswith(b"\n"))
    except OSError as error:
        raise BadTrial(f"cannot read {path}: {error.strerror}") from error


def place_of_copy(root: Path, began: Began) -> Path:
    return root / OTHERS / f"{began.id}.jsonl"


def place_of_part(root: Path, number: int) -> Path:
    """Return a path that sorts by `number`. A further merge needs this order to choose the runs that were kept."""
    return root / PARTS / f"{number:06}.jsonl"


def own_journals(root: Path) -> list[Journal]:
    """Return the journal of the search in a directory, or those of the searches that it combines. Raises BadTrial."""
    return [*filter(None, map(Journal.open, (root / JOURNAL, *sorted(root.glob(f"{PARTS}/*.jsonl")))))]


def journals_in(*roots: Path) -> list[Journal]:
    """Return each journal of these directories once, after those that it continues. Raises BadTrial."""
    others = [Journal.open(path) for root in roots for path in sorted(root.glob(f"{OTHERS}/*.jsonl"))]
    copies = [*(journal for root in roots for journal in own_journals(root)), *filter(None, others)]
    copies.sort(key=lambda journal: journal.path.stat().st_size)
    longest = {journal.began.id: journal for journal in copies}
    return sorted(longest.values(), key=lambda journal: (len(journal.began.earlier), journal.began.id))
