"""Reads what a search continues: the findings, the seeds and the totals of earlier ones."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from seatrial.harness.search.campaign import Campaign
from seatrial.harness.search.directory import FINDINGS, Listing
from seatrial.harness.search.finding_set import FindingSet
from seatrial.harness.search.journal import OTHERS, Journal, Ran, Saved, journals_in, place_of_copy
from seatrial.harness.search.memory import MEMORY, Memory, load_memory
from seatrial.harness.search.stored_findings import StoredFinding, joined, load_findings
from seatrial.harness.search.totals import Totals
from seatrial.harness.trial.settings.model import Trial


@dataclass(frozen=True, slots=True, kw_only=True)
class Earlier:
    """The state from which a search begins. It also updates `directory` and `memory_file`, if there are any."""

    memory: Memory
    stored: Sequence[StoredFinding] = ()
    journals: Sequence[Journal] = ()
    totals: Totals = field(default_factory=Totals)
    directory: Path | None = None
    memory_file: Path | None = None

    @classmethod
    def load(cls, system: str, base: Trial, findings: Path | None, resume: Path | None) -> Earlier:
        """Read `--findings`, and the directory or the file of `--resume`. Raises BadTrial."""
        given = [] if findings is None else load_findings(findings, base)
        if resume is None:
            return cls(memory=Memory(system=system), stored=given)
        if not resume.is_dir():
            return cls(memory=load_memory(resume, system), stored=given, memory_file=resume)
        memory, journals = load_memory(resume / MEMORY, system), journals_in(resume)
        listing = Listing.of(resume) if memory.seed is msgspec.UNSET else None
        if listing is not None and listing.seed is not None:
            memory.seed = listing.seed
        saved = load_findings(resume / FINDINGS, base) if (resume / FINDINGS).exists() else []
        return cls(
            memory=memory,
            stored=joined(given, saved, *map(_unsaved_findings, latest_of(journals))),
            journals=journals,
            totals=totals_of(journals),
            directory=resume,
            memory_file=resume / MEMORY,
        )


def latest_of(journals: Sequence[Journal]) -> list[Journal]:
    """Return the journals that none of the others continues."""
    continued = {earlier for journal in journals for earlier in journal.began.earlier}
    return [journal for journal in journals if journal.began.id not in continued]


def totals_of(journals: Sequence[Journal]) -> Totals:
    totals = Totals()
    for journal in journals:
        for record in journal.records():
            if isinstance(record, Ran):
                totals.add(record)
    return totals


def _unsaved_findings(journal: Journal) -> list[StoredFinding]:
    """Return the entries of a search that was killed. Those of any other are in a file that the user may edit."""
    campaign = Campaign(kinds=journal.began.kinds, findings=FindingSet(journal.began.stored))
    for record in journal.records():
        if isinstance(record, Saved):
            return []
        campaign.apply(record)
    return campaign.to_store(journal.began.base)


def copy_journals(journals: Sequence[Journal], root: Path) -> None:
    """Give a directory the journals of the searches that it continues. Raises OSError."""
    for journal in journals:
        (root / OTHERS).mkdir(exist_ok=True)
        shutil.copyfile(journal.path, place_of_copy(root, journal.began))
