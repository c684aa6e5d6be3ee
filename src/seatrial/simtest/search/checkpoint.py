"""Checkpoint a long-running search in a directory: the next seed, the corpus and a case file for each failure.

The checkpoint files are replaced atomically. After an interruption, the few seeds that were running are run again.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final, TypeVar

import msgspec

from seatrial.env import RealClock
from seatrial.harness.output.rundir import write_whole
from seatrial.simtest.search.campaign import Draw, Report
from seatrial.simtest.search.corpus import Corpus
from seatrial.simtest.search.regression import save

T = TypeVar("T")
NAME: Final = "next-seeds.json"
CORPUS_NAME: Final = "corpus.json"
WRITE_EVERY_US: Final = 5_000_000


class Unreadable(ValueError):
    """A checkpoint file is corrupt. The message explains the remedy."""


class Checkpoint:
    """The saved progress of a search, separate for each combination of level, duration and cluster size."""

    def __init__(self, directory: Path, draw: Draw) -> None:
        self._path = directory / NAME
        self._corpora = directory / CORPUS_NAME
        self._corpus: Corpus | None = None
        self._draw = draw
        self._key = draw.command(0).replace(" --seed 0", "")
        self._clock = RealClock()
        self._written_us = 0
        self._kept: set[tuple[int, str]] = set()
        self.saved: list[str] = []
        directory.mkdir(parents=True, exist_ok=True)

    def next_seed(self) -> int:
        """Return the first seed that has not been run. Raises Unreadable."""
        return _read(self._path, dict[str, int]).get(self._key, 0)

    def corpus(self) -> Corpus:
        """Load the cases that earlier coverage-guided searches collected, and save them with every later checkpoint.

        Raises Unreadable if the file is corrupt.
        """
        self._corpus = _read(self._corpora, dict[str, Corpus]).get(self._key, Corpus())
        return self._corpus

    def record(self, report: Report, *, last: bool = False) -> None:
        """Save the progress of the search.

        Each new failure is written to a case file immediately. The next seed to run is written every few seconds, and
        always if `last` is true.
        """
        for failing in report.failing if len(report.failing) > len(self._kept) else ():
            if (failing.seed, failing.violation.name) not in self._kept:
                self._kept.add((failing.seed, failing.violation.name))
                case = self._draw.case(failing.seed, failing.bred_from)
                self.saved.append(str(save(case, failing.violation, self._path.parent, found_by=failing.replay)))
        now_us = self._clock.now_us()
        if last or now_us - self._written_us >= WRITE_EVERY_US:
            self._written_us = now_us
            _write(self._path, {**_read(self._path, dict[str, int]), self._key: report.next_seed})
            if self._corpus is not None:
                _write(self._corpora, {**_read(self._corpora, dict[str, Corpus]), self._key: self._corpus})


def _read(path: Path, kind: type[dict[str, T]]) -> dict[str, T]:
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        return {}
    except msgspec.DecodeError as error:
        raise Unreadable(f"{path}: {error}; remove the file to start over") from error


def _write(path: Path, content: object) -> None:
    write_whole(path, msgspec.json.format(msgspec.json.encode(content)).decode() + "\n")
