"""Run a search over many seeds in several processes, and report its failures and statistics.

    report = hunt(range(1_000), Draw(level="core"), jobs=2)

Core cases run in batches in worker processes. Each full case runs in its own fork of a fork server (`sim.zygote`),
because third-party clients leave state behind in their process.

To verify determinism, every failing seed and one in a hundred passing seeds is run again with tracing on, in another
process if there are several, and must produce the same digest.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial, reduce
from itertools import starmap, takewhile
from typing import Final

import msgspec

from seatrial.env import RealClock
from seatrial.harness.trial.runners.process_pool import in_batches
from seatrial.sim.case import Case, Level, Outcome, Violation
from seatrial.sim.source_check import SourcesChanged, fingerprint
from seatrial.sim.zygote import Died, crashed, run_many
from seatrial.simtest.search.batches import outcomes_on
from seatrial.simtest.search.corpus import Corpus, Line, child_of
from seatrial.simtest.search.swarm import DURATION_US, draw_case

CASE_SECONDS_MAX: Final = 120
REPLAY_ONE_IN: Final = 100
# Violations that indicate a problem in the simulator rather than in the cluster.
OF_THE_SIMULATOR: Final = frozenset({"simulator-crash", "not-deterministic"})
Run = Callable[[Case], Outcome]


class Draw(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters with which a search generates a case from a seed. `command` replays that case."""

    level: Level
    duration_us: int | None = None
    nodes: int | None = None

    def case(self, seed: int, bred_from: Line = ()) -> Case:
        drawn = partial(draw_case, level=self.level, duration_us=self.duration_us, nodes=self.nodes)
        return reduce(child_of, map(drawn, (*bred_from, seed)))

    def command(self, seed: int, *options: str, bred_from: Line = ()) -> str:
        words = ["seatrial", "sim", "--seed", str(seed)]
        if bred_from:
            words += ["--bred-from", ",".join(map(str, bred_from))]
        if self.level != "full":
            words += ["--level", self.level]
        if self.duration_us not in (None, DURATION_US):
            words += ["--duration", f"{(self.duration_us or 0) / 1e6:g}s"]
        if self.nodes is not None:
            words += ["--nodes", str(self.nodes)]
        return " ".join([*words, *options])


class Failing(msgspec.Struct, frozen=True, kw_only=True):
    """A failing seed, and the command that replays it."""

    seed: int
    violation: Violation
    digest: str
    replay: str
    bred_from: Line = ()


class Report(msgspec.Struct, kw_only=True):
    """The results of a search so far.

    Attributes:
        operations: The total number of client operations, by outcome.
        bit: For each fault kind, (times injected, times with evidence of an effect).
        marks: How often each coverage mark (a named rare code path) was reached.
        replayed: The number of cases that were run twice to compare digests.
        next_seed: The first seed that has not finished.
        seconds_max: The time limit, or None. With a limit, the number of seeds is not known in advance.
    """

    level: Level
    first_seed: int
    seeds: int
    done: int = 0
    next_seed: int = 0
    seconds: float = 0.0
    seconds_max: float | None = None
    virtual_us: int = 0
    events: int = 0
    replayed: int = 0
    operations: dict[str, int] = {}
    bit: dict[str, tuple[int, int]] = {}
    marks: dict[str, int] = {}
    failing: list[Failing] = []

    def add(self, outcome: Outcome) -> None:
        self.done += 1
        self.virtual_us += outcome.virtual_us
        self.events += outcome.events
        for name, count in outcome.operations.items():
            self.operations[name] = self.operations.get(name, 0) + count
        for name, count in outcome.marks.items():
            self.marks[name] = self.marks.get(name, 0) + count
        for kind, (carried_out, bit) in outcome.bit.items():
            before = self.bit.get(kind, (0, 0))
            self.bit[kind] = (before[0] + carried_out, before[1] + bit)


def validity_of(violations: Iterable[Violation]) -> str:
    """Return the verdict for these violations. A simulator failure alone is UNKNOWN, never INVALID."""
    names = {violation.name for violation in violations}
    return "INVALID" if names - OF_THE_SIMULATOR else "UNKNOWN" if names else "VALID"


def run_case_of(level: Level) -> Callable[..., Outcome]:
    """Return the level's `run_case(case, *, trace=None)`, imported lazily because the full level is slow to load."""
    if level == "core":
        from seatrial.simtest import core

        return core.run_case
    from seatrial.simtest import full

    return full.run_case


def run_quietly(case: Case) -> Outcome:
    return run_case_of(case.level)(case)


def run_to_first_violation(case: Case) -> Outcome:
    """Run a case without a trace. A full-level case stops at its first violation."""
    if case.level == "core":
        return run_quietly(case)
    return run_case_of(case.level)(case, stops_at_first=True)


def run_with_trace(case: Case) -> Outcome:
    """Run a case with a trace that is discarded. Tracing must not affect the outcome."""
    return run_case_of(case.level)(case, trace=lambda line: None)


def hunt(
    seeds: Sequence[int],
    draw: Draw,
    *,
    jobs: int = 1,
    on: str | None = None,
    seconds_max: float | None = None,
    corpus: Corpus | None = None,
    on_progress: Callable[[Report], None] = lambda report: None,
) -> Report:
    """Run every seed, or as many as fit in `seconds_max`, and return a report with the failures sorted by seed.

    Args:
        on: The address of a Dask scheduler to use instead of `jobs` local processes.
        corpus: Earlier cases that reached rare code paths. If it is given, new cases are derived from them, and passing
            cases are added to it.
        on_progress: Called with the report after each seed.

    Raises OSError if the workers cannot start, and SourcesChanged if a replay differs after the sources were edited.
    """
    clock = RealClock()
    began_us = clock.now_us()
    sources = fingerprint()
    first = seeds[0] if seeds else 0
    report = Report(level=draw.level, first_seed=first, next_seed=first, seeds=len(seeds), seconds_max=seconds_max)
    ahead: set[int] = set()
    again: dict[int, Outcome] = {}
    parents: dict[int, Line] = {}  # the ancestry of each seed that is running or will be replayed

    def with_parent(seed: int) -> tuple[int, Line]:
        if seed not in parents:
            parents[seed] = () if corpus is None else corpus.parent_for(seed)
        return seed, parents[seed]

    def in_time(seed: int) -> bool:  # The first seed runs even if starting the search has used up the time.
        return seconds_max is None or seed == first or clock.now_us() - began_us < seconds_max * 1e6

    def carried_out(chosen: Iterable[int], run: Run) -> Iterator[tuple[int, Outcome]]:
        bred = map(with_parent, chosen)
        if on is None:
            return outcomes_here(bred, draw, run, jobs)
        return outcomes_on(on, bred, partial(outcomes_here, draw=draw, run=run, jobs=1))

    for seed, outcome in carried_out(takewhile(in_time, seeds), run_quietly):
        report.add(outcome)
        ahead.add(seed)
        while report.next_seed in ahead:
            ahead.remove(report.next_seed)
            report.next_seed += 1
        if outcome.violations:
            report.failing.append(_failing(draw, seed, parents[seed], outcome, outcome.violations[0]))
        elif corpus is not None:  # failing cases are not added, because their children would find the same bug again
            corpus.note((*parents[seed], seed), outcome.marks)
        if outcome.violations or seed % REPLAY_ONE_IN == 0:
            again[seed] = outcome
        else:
            del parents[seed]
        report.seconds = (clock.now_us() - began_us) / 1e6
        on_progress(report)
    report.seeds = report.done
    for seed, outcome in carried_out(sorted(again), run_with_trace):
        report.replayed += 1
        if outcome.digest != again[seed].digest:
            differs = _not_deterministic(again[seed], outcome, sources)
            report.failing.append(_failing(draw, seed, parents[seed], outcome, differs))
            on_progress(report)
    report.failing.sort(key=lambda failing: failing.seed)
    report.seconds = (clock.now_us() - began_us) / 1e6
    on_progress(report)
    return report


def _failing(draw: Draw, seed: int, parent: Line, outcome: Outcome, violation: Violation) -> Failing:
    replay = draw.command(seed, bred_from=parent)
    return Failing(seed=seed, violation=violation, digest=outcome.digest, replay=replay, bred_from=parent)


def _not_deterministic(first: Outcome, second: Outcome, sources: object) -> Violation:
    """Build the violation for a case whose two runs differ.

    Raises SourcesChanged instead if the source files no longer match the fingerprint `sources`.
    """
    if fingerprint() != sources:
        raise SourcesChanged("the source files changed during the search, so replays are unreliable; run it again")
    said = "; ".join(
        f"the {word} time {outcome.violations[0].name if outcome.violations else 'VALID'}, digest {outcome.digest}"
        for word, outcome in (("first", first), ("second", second))
    )
    message = f"two runs of this case differ: {said}"
    return Violation(name="not-deterministic", message=message, at_us=0, detail={"first": first.digest})


def outcomes_here(seeds: Iterable[tuple[int, Line]], draw: Draw, run: Run, jobs: int) -> Iterator[tuple[int, Outcome]]:
    """Generate and run a case for each seed on this machine, and yield (seed, outcome) as each one finishes.

    Each seed is paired with the seeds of the cases that its case is derived from, or with () if it is not derived.
    """
    for case, outcome in outcomes(starmap(draw.case, seeds), draw.level, run, jobs):
        yield case.seed, outcome


def outcomes(cases: Iterable[Case], level: Level, run: Run, jobs: int) -> Iterator[tuple[Case, Outcome]]:
    """Yield each case with its outcome as it finishes."""
    run_case_of(level)  # import it before forking
    if level == "full":
        yield from run_many(cases, run, jobs, timeout_s=CASE_SECONDS_MAX, warm=[run_case_of(level)])
        return
    for case, outcome in in_batches(cases, partial(_with_time_limit, run), jobs):
        yield case, outcome if isinstance(outcome, Outcome) else crashed(Died(outcome))


class CaseTimeout(BaseException):
    """A case exceeded its real-time limit. This is not an Exception, so that the simulation cannot catch it."""


def _with_time_limit(run: Run, case: Case) -> Outcome:
    """Limit a case's real time, because the limit on events cannot detect an infinite loop within one event."""

    def on_alarm(number: int, frame: object) -> None:
        raise CaseTimeout

    signal.signal(signal.SIGALRM, on_alarm)
    signal.alarm(CASE_SECONDS_MAX)
    try:
        return run(case)
    except CaseTimeout:
        return crashed(Died(f"the case did not finish within {CASE_SECONDS_MAX} s of real time"))
    finally:
        signal.alarm(0)
