"""The facts that one search knows about its system. Each has one rule here, and other modules only read the result.

Invariant: no rule reads a run's problems, so a bug of the system changes no fact. A resumed search observes again,
because the program may have changed.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from typing import Final, Literal

from seatrial.checkers.counts import CountKind, total
from seatrial.checkers.recovery_audit import ACKNOWLEDGED_BY, AUDIT
from seatrial.checkers.stops import StopKind
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.judge.conditions import NOTHING_ACKNOWLEDGED
from seatrial.harness.trial.runners.deletion_trial import CRASHES
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.facts import Fact, Source, Topic
from seatrial.harness.trial.settings.model import Trial
from seatrial.text.wording import node_names, plural

SLOW_FACTOR: Final = 2  # An observed failover includes the clients' retries, so a small excess means nothing.
USUAL_FAILOVER_S: Final = 1.0
# After so many trials under the engine, a slow one more probably has a node that loops, which the engine reports.
TRIALS_TO_TRUST_ENGINE: Final = 12


def has_reached_load(run: RunSummary) -> bool:
    """Return whether a cluster got as far as serving a request, refusing a large value, or being hit by a fault.

    One that has only ever refused writes has not, such as a single node that waits for the votes of others.
    """
    if run.has_stopped_for(StopKind.LARGE_VALUES_REFUSED):
        return run.was_checked
    has_only_refused = has_accepted_no_write(run) and not run.problems
    return run.was_checked and bool(run.acknowledged or run.faults.injected) and not has_only_refused


def has_accepted_no_write(summary: RunSummary) -> bool:
    has_doubt = any(doubt.subject == NOTHING_ACKNOWLEDGED for doubt in summary.doubts)
    return has_doubt and not has_acknowledged_write(summary)


def has_acknowledged_write(summary: RunSummary) -> bool:
    """A slow cluster may have accepted only the writes of the audit, which are not in the history."""
    in_audit = any(checker.stats.get(ACKNOWLEDGED_BY) for checker in summary.checkers)
    return in_audit or total(summary.established, CountKind.WRITES) > 0


def why_not_started(run: RunSummary) -> str:
    return run.problems[0].message if run.problems else run.reason


class Facts:
    """The facts of one search, or of several that are merged.

    Attributes:
        checked: The number of trials that reached the checkers, for each number of nodes.
        failover_s: The longest time that the other nodes took to serve without their leader, or 0.
    """

    def __init__(self, declared: Iterable[Fact] = ()) -> None:
        self.checked: Counter[int] = Counter()
        self.failover_s = 0.0
        self._known = {fact.topic: fact for fact in declared}
        declared_s = self._value_of(Topic.FAILOVER)
        self._declared_failover_s = declared_s if isinstance(declared_s, float) else None
        self._failed_starts: dict[int, str] = {}
        self._engine_trials = 0

    def learn(self, fact: Fact) -> None:
        self._known[fact.topic] = fact

    def leave_engine(self, reason: str) -> None:
        """A deletion that failed under the engine may have failed because of it, so that is asked again."""
        self.learn(Fact.observed(Topic.ENGINE, False, reason))
        if self.deletions == "never" or self.crashes_at_deletion:
            del self._known[Topic.DELETIONS]

    def add_trial(self, trial: Trial, summary: RunSummary, *, is_usual_size: bool = True) -> None:
        if not (is_usual_size or has_reached_load(summary)):
            self._failed_starts.setdefault(trial.nodes, why_not_started(summary))
        elif summary.was_checked:
            self.checked[trial.nodes] += 1
            self._engine_trials += trial.runs_in.has_engine
        if trial.nodes > 1 and not (trial.plan or trial.faults or self.knows(Topic.LEADER)):
            self._add_writers(summary)
        if summary.has_stopped_for(StopKind.LARGE_VALUES_REFUSED):
            self.learn(Fact.observed(Topic.LARGE_VALUES, False, summary.reason))
        elif trial.value_size and summary.acknowledged and not self.knows(Topic.LARGE_VALUES):
            self.learn(Fact.observed(Topic.LARGE_VALUES, True, f"a trial wrote values of {trial.value_size:,} bytes"))

    def _add_writers(self, summary: RunSummary) -> None:
        """A run ends by writing through every node. Without a fault, that shows whether only one acknowledges."""
        stats = next((checker.stats for checker in summary.checkers if checker.checker == AUDIT), {})
        if writers := stats.get(ACKNOWLEDGED_BY):
            is_sole = len(writers) == 1
            others = ", and the others refused or redirected them" if is_sole else ""
            self.learn(Fact.observed(Topic.LEADER, is_sole, f"{node_names(writers)} acknowledged writes{others}"))

    def new_in(self, run: Finished) -> list[Fact]:
        """Return the facts that a run shows apart from its summary, which is all that the journal stores of it."""
        footprint = run.usage.footprint if run.usage else None
        if footprint and footprint.shared and self._value_of(Topic.SHARED_HOST) is not False:
            return [Fact.observed(Topic.SHARED_HOST, False, footprint.shared)]
        if footprint and footprint.has_own_data and not self.knows(Topic.SHARED_HOST):
            return [Fact.observed(Topic.SHARED_HOST, True, "its nodes used only their own addresses and directories")]
        return []

    def add_failover(self, seconds: float) -> None:
        self.failover_s = max(self.failover_s, seconds)
        if self.slower_failover_s or (self.failover_s and not self._declared_failover_s):
            evidence = f"the other nodes served {self.failover_s:.1f} s after they had lost their leader"
            self.learn(Fact.observed(Topic.FAILOVER, float(math.ceil(self.failover_s)), evidence))

    def knows(self, topic: Topic) -> bool:
        return topic in self._known

    def _value_of(self, topic: Topic) -> object:
        return self._known[topic].value if topic in self._known else None

    @property
    def has_known_leader(self) -> bool:
        return self._value_of(Topic.LEADER) is True

    @property
    def lacks_keys(self) -> bool:
        """Whether the workloads of registers were offered, and the system does not know their requests."""
        return self._value_of(Topic.KEYS) is False and self._known[Topic.KEYS].source is Source.OBSERVED

    @property
    def deletions(self) -> Literal["if-supported", "never"] | None:
        """The setting of that name for the trials, if a probe has decided it."""
        fact = self._known.get(Topic.DELETIONS)
        if fact is None or fact.source is not Source.OBSERVED:
            return None
        return "if-supported" if fact.value else "never"

    @property
    def crashes_at_deletion(self) -> bool:
        return self._value_of(Topic.DELETIONS) == CRASHES

    @property
    def unusable_nodes(self) -> dict[int, str]:
        """The unusual numbers of nodes with which no trial has reached its load, each with the reason."""
        return {nodes: reason for nodes, reason in self._failed_starts.items() if not self.checked[nodes]}

    @property
    def large_values_refused(self) -> str:
        """The reason of a trial in which the system refused them before any fault, or ""."""
        return self._known[Topic.LARGE_VALUES].evidence if self._value_of(Topic.LARGE_VALUES) is False else ""

    @property
    def slower_failover_s(self) -> int | None:
        """The observed failover time, if faults that are scaled to the declared one would starve the system."""
        is_slower = self.failover_s > SLOW_FACTOR * max(self._declared_failover_s or 0, USUAL_FAILOVER_S)
        return math.ceil(self.failover_s) if is_slower else None

    @property
    def trusts_engine(self) -> bool:
        """Whether the pace of runs under the engine need no longer be watched."""
        return self._engine_trials >= TRIALS_TO_TRUST_ENGINE and self._value_of(Topic.ENGINE) is not False

    @property
    def has_run_under_engine(self) -> bool:
        return self._engine_trials > 0

    def shown(self) -> list[Fact]:
        known = {fact.topic: fact for fact in self._counted()} | self._known
        return [known.get(topic) or Fact.unknown(topic) for topic in Topic]

    def _counted(self) -> Iterable[Fact]:
        if self.checked:
            unusable = "".join(f", but not with {nodes}" for nodes in self.unusable_nodes)
            yield Fact.observed(Topic.SIZES, sorted(self.checked), f"trials ran with these{unusable}")
        if self._engine_trials:
            yield Fact.observed(Topic.ENGINE, True, f"{plural(self._engine_trials, 'trial')} ran under it")
