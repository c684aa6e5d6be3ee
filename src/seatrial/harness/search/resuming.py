"""Reads what a search continues: the findings, the seeds and the totals of earlier ones."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
from msgspec import structs

from seatrial.findings_file import FINDINGS, Unread
from seatrial.harness.output.rundir import write_whole
from seatrial.harness.search.findings.examination import doubts_of
from seatrial.harness.search.findings.stored_findings import (
    StoredFinding,
    appended,
    encode_findings,
    entries_of_stress,
    joined,
    load_findings,
)
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.record.directory import Listing
from seatrial.harness.search.record.journal import OTHERS, Journal, Ran, Saved, Spent, journals_in, place_of_copy
from seatrial.harness.search.record.memory import MEMORY, Memory, load_memory
from seatrial.harness.search.record.totals import Totals
from seatrial.harness.trial.settings.model import Trial
from seatrial.inputs.files import text_of
from seatrial.text.surrogates import encode_json


@dataclass(frozen=True, slots=True, kw_only=True)
class Earlier:
    """The state from which a search begins. It also updates `directory` and `memory_file`, if there are any.

    Attributes:
        given: The number of the `stored` entries that are from `--findings`. They come first.
        of_stress: The entries that `--findings` has for `seatrial stress`.
        saved: The entries that the directory's findings.toml had at the start, when it contained `saved_text`.
    """

    memory: Memory
    stored: Sequence[StoredFinding] = ()
    given: int = 0
    of_stress: Sequence[Unread] = ()
    saved: Sequence[StoredFinding] = ()
    saved_text: str = ""
    journals: Sequence[Journal] = ()
    totals: Totals = field(default_factory=Totals)
    directory: Path | None = None
    memory_file: Path | None = None

    @classmethod
    def load(cls, system: str, base: Trial, findings: Path | None, resume: Path | None) -> Earlier:
        """Read `--findings`, and the directory or the file of `--resume`. Raises BadTrial."""
        given = [] if findings is None else load_findings(findings, base)
        of_stress = [] if findings is None else entries_of_stress(findings)
        if resume is None or not resume.is_dir():
            memory = Memory(system=system) if resume is None else load_memory(resume, system)
            return cls(memory=memory, stored=given, given=len(given), of_stress=of_stress, memory_file=resume)
        memory, journals = load_memory(resume / MEMORY, system), journals_in(resume)
        listing = Listing.of(resume) if memory.seed is msgspec.UNSET else None
        if listing is not None and listing.seed is not None:
            memory.seed = listing.seed
        saved = load_findings(resume / FINDINGS, base) if (resume / FINDINGS).exists() else []
        resumed = joined(saved, *map(_unsaved_findings, latest_of(journals)))
        return cls(
            memory=memory,
            stored=resumed if findings is None else joined(given, _without_copied_reasons(resumed, journals)),
            given=len(given),
            of_stress=of_stress,
            saved=saved,
            saved_text=_text_of(resume / FINDINGS),
            journals=journals,
            totals=totals_of(journals),
            directory=resume,
            memory_file=resume / MEMORY,
        )

    def store(self, entries: Sequence[StoredFinding]) -> None:
        """Update the directory's findings. If its file has been edited meanwhile, only add to it. Raises OSError."""
        if self.directory is None or not entries:
            return
        text = _text_of(self.directory / FINDINGS)
        new = joined(self.saved, entries)[len(self.saved) :]
        is_edited = text not in ("", self.saved_text)
        updated = appended(text, new) if is_edited else encode_findings(entries, self.of_stress)
        write_whole(self.directory / FINDINGS, updated)


def _text_of(path: Path) -> str:
    return text_of(path.read_bytes()) if path.exists() else ""


def _without_copied_reasons(entries: Sequence[StoredFinding], journals: Sequence[Journal]) -> list[StoredFinding]:
    """Withdraw the acceptances that an earlier `--findings` has left in a directory. Today's file decides on those."""
    copied = {entry.identity for journal in journals for entry in journal.began.stored[: journal.began.given]}
    return [structs.replace(entry, accepted="") if entry.identity in copied else entry for entry in entries]


def replayed(journal: Journal) -> Campaign:
    """Return the state of one search at the end of its journal."""
    campaign = Campaign.of(journal.began)
    for record in journal.records():
        campaign.apply(record)
    return campaign


def latest_of(journals: Sequence[Journal]) -> list[Journal]:
    """Return the journals that none of the others continues."""
    continued = {earlier for journal in journals for earlier in journal.began.earlier}
    return [journal for journal in journals if journal.began.id not in continued]


def counted_once(ran: Ran, counted: set[bytes]) -> Ran:
    """Searches with the same seeds run the same trials. Only the problems and doubts of such a copy are new."""
    if ran.is_attempt:
        return ran
    key = encode_json([ran.trial, ran.summary.faults])
    is_copy = key in counted and not doubts_of(ran.summary)
    counted.add(key)
    return structs.replace(ran, is_attempt=is_copy)


def totals_of(journals: Sequence[Journal]) -> Totals:
    totals = Totals()
    counted: set[bytes] = set()
    for journal in journals:
        for record in journal.records():
            if isinstance(record, Ran):
                totals.add(counted_once(record, counted))
            elif isinstance(record, Spent):
                totals.cpu_s += record.cpu_s
    return totals


def _unsaved_findings(journal: Journal) -> list[StoredFinding]:
    """Return the entries of a search that was killed. Those of any other are in a file that the user may edit."""
    if any(isinstance(record, Saved) for record in journal.records()):
        return []
    return replayed(journal).to_store(journal.began.base)


def copy_journals(journals: Sequence[Journal], root: Path) -> None:
    """Give a directory the journals of the searches that it continues. Raises OSError."""
    for journal in journals:
        (root / OTHERS).mkdir(exist_ok=True)
        shutil.copyfile(journal.path, place_of_copy(root, journal.began))
