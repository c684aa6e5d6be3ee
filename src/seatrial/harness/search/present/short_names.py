"""Gives each reported finding a number, and a link of that name in the search's directory, such as found/1.

Invariant: a finding keeps its number while it is shrunk, although its run and even its signature may change.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Sequence
from pathlib import Path

from msgspec import structs

from seatrial.harness.search.record.result import ShownFinding


def _sightings(finding: ShownFinding) -> set[Hashable]:
    return {(one.anomaly, one.error, one.place, one.first_cpu_s) for one in (finding, *finding.related)}


def _trials(finding: ShownFinding) -> set[Hashable]:
    """Return the trials that showed each anomaly. They remain when shrinking gives a finding a new signature."""
    return {(one.anomaly, seed) for one in (finding, *finding.related) for seed in one.seeds}


class ShortNames:
    """The numbers that one search has given out. That of a finding which has joined another is not used again."""

    def __init__(self) -> None:
        self._last_seen: dict[int, ShownFinding] = {}

    def numbered(self, findings: Sequence[ShownFinding]) -> list[ShownFinding]:
        """Return the findings in their order, each with the lowest number that it has had, or else a new one."""
        numbers: dict[int, int] = {}  # by the finding's place
        evidence: Callable[[ShownFinding], set[Hashable]]
        for evidence in (_sightings, _trials):
            earlier = {number: evidence(finding) for number, finding in self._last_seen.items()}
            for place, finding in enumerate(findings):
                own = evidence(finding)
                free = [number for number in earlier if number not in numbers.values() and own & earlier[number]]
                if free and place not in numbers:
                    numbers[place] = min(free)
        for place, finding in enumerate(findings):
            self._last_seen[numbers.setdefault(place, len(self._last_seen) + 1)] = finding
        return [structs.replace(finding, number=numbers[place]) for place, finding in enumerate(findings)]

    def given_to(self, findings: Sequence[ShownFinding], root: Path) -> list[ShownFinding]:
        """Number the findings, and update the links in `root`. Without its link, a finding has no short name."""
        findings = self.numbered(findings)
        for number in self._last_seen.keys() - {finding.number for finding in findings}:
            if (root / str(number)).is_symlink():
                (root / str(number)).unlink()
        return [structs.replace(finding, short_name=_link_to(finding, root)) for finding in findings]


def _link_to(finding: ShownFinding, root: Path) -> str:
    link = root / str(finding.number)
    target = Path(os.path.relpath(finding.run_directory, root))  # The search's directory may be moved.
    try:
        if link.is_symlink() and link.readlink() != target:
            link.unlink()
        if not link.is_symlink():
            link.symlink_to(target)
    except OSError:  # Some file systems have no symbolic links. The stored path works there.
        return ""
    return str(link)
