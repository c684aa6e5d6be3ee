"""Finds the kept runs in the directory of a search, which may have been moved since."""

from __future__ import annotations

import shlex
import shutil
from contextlib import suppress
from pathlib import Path, PurePath
from typing import Final

import msgspec

from seatrial.checkers.problems import Signature
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.inputs.structs import parse_struct_json

RESULT: Final = "search.json"
OVERVIEW: Final = "report.html"
DEPTH_MAX: Final = 2  # A run is `seed-N` or `retry-N/seed-N`.


class ListedFinding(msgspec.Struct, frozen=True):
    """A finding as search.json lists it. It may lack a title."""

    anomaly: str
    run_directory: str
    title: str = ""
    error: str = ""
    place: str = ""
    after: tuple[str, ...] = ()
    related: tuple[ListedFinding, ...] = ()
    number: int = 0
    has_own_script: bool = False

    @property
    def signature(self) -> Signature:
        return Signature(self.anomaly, self.error, self.place)

    def run_in(self, root: Path) -> RunDirectory:
        """Return its run in the search's directory."""
        return run_in(root, self.run_directory)


def run_in(root: Path, recorded: str) -> RunDirectory:
    """Return the run in a search's directory that had the path `recorded` when the search ran."""
    *_, parent, name = ("", "", *PurePath(recorded).parts)
    nested = root / parent / name
    return RunDirectory(nested if parent.startswith("retry-") and nested.is_dir() else root / name)


def remove_run(directory: Path) -> None:
    """Delete a run, and its `retry-N` if it has one."""
    shutil.rmtree(directory, ignore_errors=True)
    if directory.parent.name.startswith("retry-"):
        with suppress(OSError):  # The user has given that name to the search's own directory.
            directory.parent.rmdir()


class Listing(msgspec.Struct, frozen=True):
    """The findings of a search, the most harmful first."""

    findings: tuple[ListedFinding, ...] = ()
    accepted: tuple[ListedFinding, ...] = ()
    requested_faults: tuple[str, ...] = ()
    seed: int | None = None

    @classmethod
    def of(cls, root: Path) -> Listing | None:
        """Return None unless the directory is that of a search. Raises BadTrial."""
        if not (root / RESULT).is_file():
            return None
        try:
            return parse_struct_json((root / RESULT).read_bytes(), cls, any_text=True)
        except (OSError, ValueError) as error:
            raise BadTrial(f"{root / RESULT}: {error}") from error

    @classmethod
    def finding_called(cls, path: Path) -> ListedFinding | None:
        """Return the finding whose short name is `path`, even if its link was lost in a copy. Raises BadTrial."""
        listing = cls.of(path.parent) if path.name.isdecimal() and not (path / RESULT).exists() else None
        by_name = {str(one.number): one for one in (listing.findings if listing else ()) if one.number}
        if listing and path.name not in by_name and not path.exists():
            others = f"; choose from {', '.join(sorted(by_name, key=int))}" if by_name else ""
            raise BadTrial(f"the search in {path.parent} has no finding {path.name}{others}")
        return by_name.get(path.name)

    @property
    def reported(self) -> list[ListedFinding]:
        return [finding for first in self.findings for finding in (first, *first.related)]

    def runs_in(self, root: Path) -> dict[Path, ListedFinding]:
        """Return the directory of each run that shows a reported finding, with the most harmful such finding."""
        runs: dict[Path, ListedFinding] = {}
        for finding in self.reported:
            runs.setdefault(finding.run_in(root).root, finding)
        return runs


def only_run_in(root: Path, command: str) -> RunDirectory | None:
    """Return the run of a search's finding, or None unless the path is a search's directory or a short name.

    Raises BadTrial if a search has no finding, or several. The message then has the `command` for each.
    """
    if named := Listing.finding_called(root):
        return named.run_in(root.parent)
    listing = Listing.of(root)
    if listing is None:
        return None
    if not listing.findings:
        raise BadTrial(f"the search in {root} has no finding")
    if len(listing.findings) == 1:
        return listing.findings[0].run_in(root)
    choices = [
        f"  {shlex.join(['seatrial', command, str(root / str(finding.number) if finding.number else run)])}"
        f"  # {finding.title or finding.anomaly}"
        for run, finding in listing.runs_in(root).items()
    ]
    raise BadTrial("\n".join([f"the search in {root} has {len(listing.findings)} findings; choose one:", *choices]))
