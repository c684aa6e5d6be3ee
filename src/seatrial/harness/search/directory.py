"""Finds the kept runs in the directory of a search, which may have been moved since."""

from __future__ import annotations

from pathlib import Path, PurePath
from typing import Final

import msgspec

from seatrial.checkers.problems import Signature
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.inputs.structs import parse_struct_json

RESULT: Final = "search.json"
DEPTH_MAX: Final = 2  # A run is `seed-N` or `retry-N/seed-N`.


class ListedFinding(msgspec.Struct, frozen=True):
    """A finding as search.json lists it. Release 0.4 gave it no title."""

    anomaly: str
    run_directory: str
    title: str = ""
    error: str = ""
    place: str = ""
    related: tuple[ListedFinding, ...] = ()

    @property
    def signature(self) -> Signature:
        return Signature(self.anomaly, self.error, self.place)

    def run_in(self, root: Path) -> RunDirectory:
        """Return its run in the search's directory."""
        *_, parent, name = ("", *PurePath(self.run_directory).parts)
        nested = root / parent / name
        return RunDirectory(nested if parent.startswith("retry-") and nested.is_dir() else root / name)


class Listing(msgspec.Struct, frozen=True):
    """The findings of a search, the most harmful first."""

    findings: tuple[ListedFinding, ...] = ()
    accepted: tuple[ListedFinding, ...] = ()

    @classmethod
    def of(cls, root: Path) -> Listing | None:
        """Return None unless the directory is that of a search. Raises BadTrial."""
        if not (root / RESULT).is_file():
            return None
        try:
            return parse_struct_json((root / RESULT).read_bytes(), cls)
        except (OSError, ValueError) as error:
            raise BadTrial(f"{root / RESULT}: {error}") from error

    @classmethod
    def around(cls, run: RunDirectory) -> Listing | None:
        """Return the listing of the search that has made a run, if there is one. Raises BadTrial."""
        return next(filter(None, map(cls.of, run.root.absolute().parents[:DEPTH_MAX])), None)

    @property
    def reported(self) -> list[ListedFinding]:
        return [finding for first in self.findings for finding in (first, *first.related)]
