"""The entries of `stress` in the file of findings. Each is a regression test, and can be accepted.

Invariant: an entry describes one test at one place. A failure that may be elsewhere is not the entry's.
`recognizing` decides the other way, because a doubt must not make `verify` say that a failure is fixed.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from pathlib import Path

import msgspec

from seatrial.engine.explanation import Explanation
from seatrial.engine.schedules import Hold, Schedule
from seatrial.findings_file import FindingsFile, Unread, check_acceptance, read_file
from seatrial.stress.failures import Failure, wording_of
from seatrial.stress.focus import Script, todays_frame
from seatrial.stress.result import Place, Symptom
from seatrial.stress.runs import Run
from seatrial.stress.sources import lines_with, source_at
from seatrial.stress.stuck import stuck_in
from seatrial.stress.suites.model import Case


class Site(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """The place of a failure, in terms that stay the same while the lines around it are edited.

    Attributes:
        file: The name of the file that has reported it, without its directory.
        source: The text of that line, or its number if the file cannot be read.
        occurrence: If several lines of the file have that text, which of them it is, counted from 1.
        wording: The words of its message, which count unless the line is unique.
        waits: For a hang, the function and the text of each line at which a thread waits.
    """

    symptom: Symptom
    file: str = ""
    source: str = ""
    occurrence: int = 0
    wording: str = ""
    waits: tuple[str, ...] = ()

    @classmethod
    def of(cls, failure: Failure, run: Run, directory: str) -> Site:
        if failure.symptom.is_hang:
            stuck = failure.stuck or stuck_in(Explanation(run.outcome))
            places = {threads.frames[0] for threads in stuck if threads.frames and threads.waits_for}
            waits = {f"{place.function}: {source_at(place, directory)}" for place in places}
            return cls(symptom=failure.symptom, waits=tuple(sorted(waits)))
        place, wording = failure.location, wording_of(failure.message)
        if not place.line:
            return cls(symptom=failure.symptom, wording=failure.identity.place)
        source = source_at(place, directory)
        alike = sorted(lines_with(source, place, directory))
        return cls(
            symptom=failure.symptom,
            file=Path(place.file).name,
            source=source or str(place.line),
            occurrence=alike.index(place.line) + 1 if len(alike) > 1 else 0,
            wording=wording,
        )

    def covers(self, other: Site) -> bool:
        """A stored hang has been shrunk, so further threads may be stuck in another run of it."""
        if self.symptom.is_hang or other.symptom.is_hang:
            are_both_hangs = self.symptom.is_hang and other.symptom.is_hang
            return are_both_hangs and (set(self.waits) <= set(other.waits) if self.waits else not other.waits)
        if (self.file, self.source, self.occurrence) != (other.file, other.source, other.occurrence):
            return False
        is_unique_line = bool(self.source) and not self.occurrence
        return is_unique_line or self.wording == other.wording


class StoredHold(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A hold, with the line at which it took place and the text of that line."""

    at: Place
    source: str = ""
    hold: Hold


class Entry(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One failure of a test.

    Attributes:
        group: The package or test target, as in a `Finding`.
        case: The name of the case that has run it. It differs from `test` if several tests ran together.
        subtest: The subtest to which that case was narrowed, if any.
    """

    title: str
    accepted: str = ""
    test: str
    group: str = ""
    case: str
    subtest: str = ""
    place: Site
    seed: int = 0
    holds: tuple[StoredHold, ...] = ()

    @property
    def identity(self) -> Hashable:
        """The fields that two files' entries for one failure share, however their users have edited them."""
        return self.group, self.test, self.place

    @property
    def schedule(self) -> Schedule:
        return Schedule(self.seed, tuple(one.hold for one in self.holds))

    def script_in(self, directory: str) -> Script:
        return [(todays_frame(one.at, one.source, directory), one.hold) for one in self.holds]

    def is_run_by(self, case: Case) -> bool:
        return (self.group, self.case, self.subtest) == (case.group, case.name, case.subtest)

    def may_have(self, failure: Failure, case: Case) -> bool:
        """Return whether a failure is of its test. One without a name, such as a leak, may be of any in the program."""
        if self.group != case.group:
            return False
        if failure.test:
            return failure.test == self.test
        return bool(case.group) or case.name == self.test


EntriesFile = FindingsFile[Unread, Entry]


def read_entries(path: Path) -> EntriesFile:
    """Read a file of findings, and warn of each acceptance without a reason. Raises ValueError."""
    file = read_file(path, EntriesFile)
    for entry in file.test:
        check_acceptance(path, entry.title, entry.accepted, job="command")
    return file


def joined(*files: Iterable[Entry]) -> Sequence[Entry]:
    """Return the first entry of each failure."""
    first: dict[Hashable, Entry] = {}
    for file in files:
        for entry in file:
            first.setdefault(entry.identity, entry)
    return list(first.values())
