"""The sums over the trials of a search and of those that it continues. No verdict depends on them."""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from msgspec import structs

from seatrial.checkers.counts import Count, added_up
from seatrial.engine.coverage import Coverage
from seatrial.harness.search.record.journal import Ran
from seatrial.harness.search.record.result import Situations

RECENT_SHARE: Final = 0.5  # A search still gains if it reached something new in this last share of its time.
_RUNTIME_LIBRARY: Final = re.compile(r"/(?:ld-[\w-]+|lib(?:c|m|dl|rt|pthread|gcc_s|stdc\+\+|c\+\+|[atl]san|ubsan))\.so")


@dataclass(slots=True, kw_only=True)
class Totals:
    """How much the trials did, and what they reached."""

    trials: int = 0
    episodes: int = 0
    operations: int = 0
    elections: int = 0
    cpu_s: float = 0.0
    cohorts: int = 0
    cohorts_cpu_s: float = 0.0
    trials_cpu_s: float = 0.0  # including the cohorts, and without the runs that only varied a failure
    novel_cpu_s: float = 0.0  # when the system last ran new code or logged a new message
    established: tuple[Count, ...] = ()
    effective: Counter[str] = field(default_factory=Counter)
    injected: set[str] = field(default_factory=set)  # the kinds of fault
    coverage: Coverage = field(default_factory=Coverage)
    progress: list[tuple[float, int]] = field(default_factory=list)  # the CPU time and the depth after each trial
    _situations: dict[str, set[str]] = field(default_factory=dict)  # by kind

    def add(self, ran: Ran) -> None:
        self.cpu_s += ran.cpu_s
        if ran.is_attempt:
            return
        summary, examination = ran.summary, ran.examination
        self.trials += 1
        self.trials_cpu_s += ran.cpu_s
        if ran.trial.has_cohort:
            self.cohorts += 1
            self.cohorts_cpu_s += ran.cpu_s
        self.episodes += examination.episodes
        self.operations += summary.acknowledged
        self.elections += summary.reached.elections or 0
        self.established = added_up([*self.established, *summary.established])
        self.effective += Counter(summary.faults.bit)
        self.injected.update(kind for kind, count in summary.faults.injected.items() if count)
        self._forget_other_builds(examination.coverage)
        before = self._depth
        for situation in examination.situations:
            self._situations.setdefault(situation.partition(" ")[0], set()).add(situation)
        self.coverage = self.coverage.merged(examination.coverage)
        if self._depth > before:
            self.novel_cpu_s = self.cpu_s
        self.progress.append((round(self.cpu_s, 1), self._depth))

    def _forget_other_builds(self, new: Coverage) -> None:
        """The blocks of a program that has been rebuilt say nothing about the new build."""
        hashes = {program.path: program.hash for program in new.programs}
        current = [one for one in self.coverage.programs if hashes.get(one.path, one.hash) == one.hash]
        self.coverage = structs.replace(self.coverage, programs=current)

    @property
    def situations(self) -> Situations:
        own = [program for program in self.coverage.programs if not _RUNTIME_LIBRARY.search(program.path)]
        site, overlap, log = (len(self._situations.get(kind, ())) for kind in ("site", "overlap", "log"))
        return Situations(site, overlap, log, code=sum(len(program.reached) for program in own))

    @property
    def _depth(self) -> int:
        """Only what the system did counts. The search itself never runs out of new combinations of faults."""
        situations = self.situations
        return situations.code + situations.log

    @property
    def is_still_gaining(self) -> bool:
        return self.novel_cpu_s >= (1 - RECENT_SHARE) * self.cpu_s
