"""Combines the directories of several searches of one system, such as shards, from their journals."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Iterator, Sequence
from itertools import combinations
from pathlib import Path

import msgspec
from msgspec import structs

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.checklist.items import Checklist
from seatrial.harness.search.checklist.table import CHECKLIST, ItemName
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.findings.finding_set import FindingSet
from seatrial.harness.search.findings.stored_findings import joined
from seatrial.harness.search.present.reports import UNFINISHED, Reports
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.record.directory import run_in
from seatrial.harness.search.record.journal import (
    FORMAT,
    JOURNAL,
    Decided,
    Ended,
    Journal,
    JournalWriter,
    Ran,
    Record,
    Studied,
    journals_in,
    own_journals,
    place_of_part,
)
from seatrial.harness.search.record.memory import MEMORY, Memory
from seatrial.harness.search.resuming import copy_journals, counted_once, latest_of, replayed, totals_of
from seatrial.harness.search.work.purposes import Cohort, Drawn, DrawnRounds
from seatrial.harness.trial.judge.verdict import relocate
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.inputs.shards import describe_missing
from seatrial.inputs.system_names import shown_name


def journals_to_merge(directories: Sequence[Path]) -> list[Journal]:
    """Return the journal of each search once, unless another of them continues it. Raises BadTrial."""
    by_id: dict[str, Journal] = {}
    for directory in directories:
        if not directory.is_dir():
            raise BadTrial(f"{directory} is not a directory")
        if not (journals := own_journals(directory)):
            raise BadTrial(f"{directory} has no {JOURNAL}; only the directory of a search that wrote one can be merged")
        for journal in journals:
            by_id.setdefault(journal.began.id, journal)
    systems = sorted({_system_of(journal) for journal in by_id.values()})
    if len(systems) > 1:
        raise BadTrial(f"the searches tested different systems: {'; '.join(systems)}")
    journals = latest_of([*by_id.values()])
    _require_same_description(journals)
    return journals


def _require_same_description(journals: Sequence[Journal]) -> None:
    """Two files may give their systems the same name. If a journal has no digest, only the files' names tell."""
    for first, other in combinations(journals, 2):
        marks = [journal.began.description for journal in (first, other)]
        if not all(marks):
            marks = [Path(journal.began.base.system).name for journal in (first, other)]
        if marks[0] != marks[1]:
            names = f"{first.root} and {other.root}"
            raise BadTrial(f"{names} tested different descriptions of the system; give each search the same file")


def _system_of(journal: Journal) -> str:
    base = journal.began.base
    options = [f"{key}={value}" for key, value in sorted(base.options.items())]
    return " ".join(filter(None, [shown_name(journal.began.driver), base.version, *options]))


def merge(journals: Sequence[Journal], root: Path) -> tuple[Reports, str]:
    """Copy the journals and the kept runs to `root`. Return the reports, and why the searches give no verdict."""
    beginnings = [journal.began for journal in journals]
    continued = {earlier for began in beginnings for earlier in began.earlier}
    nearby = journals_in(*(journal.root for journal in journals))
    earlier = [journal for journal in nearby if journal.began.id in continued]
    items = [item for began in beginnings for item in began.checklist]
    has_only_items = all(began.chosen_items for began in beginnings)
    campaign = Campaign(
        kinds=dict.fromkeys(kind for began in beginnings for kind in began.kinds),
        required=dict.fromkeys(kind for began in beginnings for kind in began.required),
        chosen_items=dict.fromkeys(name for began in beginnings if has_only_items for name in began.chosen_items),
        findings=FindingSet(joined(*(began.stored for began in beginnings))),
        checklist=Checklist(sorted(items, key=lambda item: list(CHECKLIST).index(ItemName(item.name)))),
        facts=Facts(beginnings[0].facts),
        totals=totals_of(earlier),
    )
    _require_same_acceptance(journals)
    sources: dict[Path, Path] = {}
    counted: set[bytes] = set()
    merged = campaign.findings
    for number, journal in enumerate(journals):
        campaign.findings = FindingSet(merged.stored)  # Each search has kept only the runs of its own findings.
        part = JournalWriter([place_of_part(root, number)], structs.replace(journal.began, format=FORMAT))
        for record in _moved(journal, root, sources):
            part.append(record)
            if isinstance(record, Ran):
                record = counted_once(record, counted)
            campaign.apply(record)
        merged.include(campaign.findings, is_kept=lambda run: sources[run.directory].is_dir())
    campaign.findings = merged
    _memory_after([*earlier, *journals]).save(root / MEMORY)
    for directory in {example.directory for example in campaign.examples}:
        _copy_run(sources[directory], RunDirectory(directory))
    copy_journals(earlier, root)
    missing = describe_missing(began.shard for began in beginnings if began.shard)
    reasons = [missing, *map(_shortcoming_of, journals)]
    return Reports(campaign, structs.replace(beginnings[0], shard=None), root), "; ".join(filter(None, reasons))


def _memory_after(journals: Sequence[Journal]) -> Memory:
    """Return the state from which a search continues with seeds that none of these has used."""
    first_seed = min(journal.began.base.seed for journal in journals)
    drawn, cohorts, of_rounds = 0, 0, 0
    for journal in journals:
        offset = journal.began.base.seed - first_seed
        for ran in (record for record in journal.records() if isinstance(record, Ran)):
            match ran.purpose:
                case Drawn(number):
                    drawn = max(drawn, offset + number + 1)
                case Cohort(number):
                    cohorts = max(cohorts, offset + number + 1)
                case DrawnRounds(number):
                    of_rounds = max(of_rounds, offset + number + 1)
    return Memory(
        system=journals[-1].began.driver,
        seed=first_seed,
        drawn=drawn,
        cohorts=cohorts or msgspec.UNSET,
        trials_of_rounds=of_rounds or msgspec.UNSET,
    )


def _shortcoming_of(journal: Journal) -> str:
    problem = next((record.problem for record in journal.records() if isinstance(record, Ended)), UNFINISHED)
    reason = problem or replayed(journal).shortcoming()
    shard = f" (shard {journal.began.shard})" if journal.began.shard else ""
    return reason and f"{journal.root}{shard}: {reason}"


def _require_same_acceptance(journals: Sequence[Journal]) -> None:
    """A finding that one search has reported must not be excused by the entry of another."""
    first, *others = journals

    def accepted_by(journal: Journal) -> set[object]:
        return {entry.identity for entry in journal.began.stored if entry.accepted}

    for other in others:
        if accepted_by(other) != accepted_by(first):
            names = f"{first.root} and {other.root}"
            raise BadTrial(f"{names} accepted different findings; give each search the same --findings")


def _moved(journal: Journal, root: Path, sources: dict[Path, Path]) -> Iterator[Record]:
    """Yield the records with a new directory in `root` for each run, and note in `sources` where that run is now."""
    places: dict[str, str] = {}
    for record in journal.records():
        if isinstance(record, Ran):
            run = RunDirectory(root / f"retry-{len(sources) + 1}" / f"seed-{record.trial.seed}")
            sources[run.root] = run_in(journal.root, record.summary.run_directory).root
            places[record.summary.run_directory] = str(run.root)
            summary = structs.replace(record.summary, run_directory=str(run.root), replay=_replay_of(run))
            yield structs.replace(record, summary=summary)
        elif isinstance(record, Studied | Decided):
            yield structs.replace(record, run_directory=places.get(record.run_directory, ""))
        else:
            yield record


def _copy_run(source: Path, run: RunDirectory) -> None:
    """Copy a run without its nodes' data. A trial whose worker was lost may have left no directory."""
    if not (source.name.startswith("seed-") and source.is_dir()):
        return
    shutil.copytree(source, run.root, symlinks=True, ignore=shutil.ignore_patterns("data"))
    run.reject_outside_links()
    if run.verdict.exists():
        relocate(run, _replay_of(run))


def _replay_of(run: RunDirectory) -> str:
    return shlex.join(["seatrial", "run", str(run.trial)])
