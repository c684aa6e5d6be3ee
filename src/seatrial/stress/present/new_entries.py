"""Describes the failures of a session as entries for the file of findings."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from msgspec import structs

from seatrial.engine.schedules import HOLDS_MAX
from seatrial.stress.entries import Entry, Site, StoredHold
from seatrial.stress.judging import Standing
from seatrial.stress.observations import judge_tracks, judged_failures
from seatrial.stress.result import Place
from seatrial.stress.tracks import Inquiry, ProgramTracks


def new_entries(programs: Sequence[ProgramTracks]) -> Iterator[Entry]:
    """Yield an entry for each failure that counts, unless it has one."""
    for program in programs:
        for inquiry, judged in judged_failures(program, judge_tracks(program)):
            if judged.standing is Standing.COUNTS and not inquiry.track.lookout.entry_of(*inquiry.suspect.simplest):
                yield _entry_of(inquiry)


def _entry_of(inquiry: Inquiry) -> Entry:
    case, (failure, run) = inquiry.track.case, inquiry.suspect.simplest
    directory, test = case.invocation.directory, failure.test or case.name
    shown = inquiry.suspect.kept.holds if inquiry.suspect.kept else ()
    holds = tuple(
        StoredHold(at=_seen_from(directory, one.place), source=one.source, hold=hold)
        for one, hold in zip(shown, run.schedule.holds, strict=False)
    )
    how = f"fails at {failure.identity.place}" if failure.location.line else f"fails: {failure.identity.place}"
    return Entry(
        title=f"{test} {'hangs' if failure.symptom.is_hang else how}",
        test=test,
        group=case.group,
        case=case.name,
        subtest=case.subtest,
        place=Site.of(failure, run, directory),
        seed=run.schedule.seed,
        holds=holds if len(holds) <= HOLDS_MAX else (),  # So many have not been shrunk, and say nothing.
    )


def _seen_from(directory: str, place: Place) -> Place:
    """The file is checked in, and the project has another directory on each host."""
    is_absolute = Path(place.file).is_absolute()
    return structs.replace(place, file=os.path.relpath(place.file, directory)) if is_absolute else place
