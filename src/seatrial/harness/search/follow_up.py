"""The runs that explain a finding: it is shrunk, tried under the engine, and measured, in that order.

All findings share one account. The one that has used least of it is next, and those that lead their groups come first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from msgspec import structs

from seatrial.checkers.problems import Signature
from seatrial.harness.faults.generators.plain import has_many_writes
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.findings.failed_objects import FailedObjects
from seatrial.harness.search.findings.finding_set import Finding
from seatrial.harness.search.retries import recurs_as
from seatrial.harness.search.state import SearchState
from seatrial.harness.search.work.purposes import Study
from seatrial.harness.search.work.tasks import Effort, Inquiry, Phase, Task
from seatrial.harness.trial.shrinking.attempts import Attempt, Limits, Steps
from seatrial.harness.trial.shrinking.reproduction import RUNS_MIN, Reproduction, measuring, store_reproductions
from seatrial.harness.trial.shrinking.sequences import shrinking_sequences
from seatrial.harness.trial.shrinking.shrink import cut_at_anomalies, shrinking
from seatrial.text.wording import plural

# A long script may never get shorter, and a rare failure may never be measured well, so each step has a limit.
SHRINKING_S: Final = 120.0
MEASURING_S: Final = 20.0  # `verify` continues a vague measurement.
KEPT_SHARE: Final = 1 / 3  # of the account's remaining time, which shrinking leaves to the later steps
SEEDS_UNDER_ENGINE: Final = 2


class FollowUp:
    """The work that a search's failures leave. `width` returns the number of runs that one step can have at once."""

    def __init__(self, state: SearchState, width: Callable[[], int]) -> None:
        self._state = state
        self._findings = state.campaign.findings
        self._width = width
        self._known: dict[bytes, Attempt] = {}  # The signatures of one run get many of the same trials.
        self._studies: dict[Finding, Inquiry] = {}
        self._efforts: dict[Finding, Effort] = {}
        self._failed_objects = FailedObjects(self._findings)
        self._of_objects: Inquiry | None = None

    def next_task(self, *, only_worst: bool = False) -> Task | None:
        """Return the next run, if there is time for one. `only_worst` restricts it to the most harmful finding."""
        decides = self._objects_decide()
        if not (decides or self._state.accounts.has_time(Phase.FOLLOWING_UP)):
            return None
        for inquiry in self._due(only_worst=only_worst, only_objects=decides):
            if task := inquiry.next_task():
                return task
            if inquiry.is_finished:  # It needed no run, and others may be due now.
                return self.next_task(only_worst=only_worst)
        return None

    @property
    def is_idle(self) -> bool:
        """Whether it has no more runs for now, so that the findings' kept runs are final."""
        has_time = self._state.accounts.has_time(Phase.FOLLOWING_UP)
        return not (has_time and any(self._due(only_worst=False, only_objects=False)))

    def _objects_decide(self) -> bool:
        """Return whether only shrinking can show that the failed objects, which are all there is, are accepted."""
        if not any(entry.accepted and entry.known.sequences for entry in self._findings.stored):
            return False
        reported = self._findings.reported()
        return bool(reported) and all(finding.cohorts for finding in reported) and self._has_objects()

    def _has_objects(self) -> bool:
        return (self._of_objects is not None and not self._of_objects.is_finished) or self._failed_objects.has_open()

    def _due(self, *, only_worst: bool, only_objects: bool) -> Iterator[Inquiry]:
        leading = [first for first, *_ in self._findings.grouped(if_minimal=True)]
        findings = leading[:1] if only_worst else [*dict.fromkeys([*leading, *self._findings.reported()])]
        wants_objects = not only_worst or any(finding.cohorts for finding in findings)
        has_objects = self._has_objects() and wants_objects
        undecided = self._findings.undecided()
        turns: list[tuple[bool, float, Callable[[], Inquiry]]] = []
        for finding in [] if only_objects else findings:
            may_be_replaced = finding in undecided or (has_objects and bool(finding.cohorts))
            if self._is_unfinished(finding) and not may_be_replaced:
                seconds = self._efforts.setdefault(finding, Effort()).seconds
                turns.append((finding not in leading, seconds, partial(self._study_of, finding)))
        if has_objects:
            turns.append((False, self._of_objects.effort.seconds if self._of_objects else 0, self._objects_inquiry))
        if not turns:
            self._known.clear()
        return (inquiry() for *_, inquiry in sorted(turns, key=lambda turn: turn[:2]))

    def _is_unfinished(self, finding: Finding) -> bool:
        """A finding that gets a smaller run is unmeasured again."""
        return finding.reproduction is None or (finding in self._studies and not self._studies[finding].is_finished)

    def _study_of(self, finding: Finding) -> Inquiry:
        if finding not in self._studies or self._studies[finding].is_finished:
            effort = self._efforts[finding]
            steps = self._study(finding, effort)
            self._studies[finding] = Inquiry(steps, Study(), Phase.FOLLOWING_UP, effort, self._known)
        return self._studies[finding]

    def _objects_inquiry(self) -> Inquiry:
        if self._of_objects is None or self._of_objects.is_finished:
            effort = self._of_objects.effort if self._of_objects else Effort()
            self._of_objects = Inquiry(self._shrink_objects(effort), Study(), Phase.FOLLOWING_UP, effort)
        return self._of_objects

    def _shrink_objects(self, effort: Effort) -> Steps[None]:
        decides = self._objects_decide()
        batch = self._failed_objects.take_batch()
        self._state.note(f"shrinking the changes of {plural(len(batch.cases), 'object')}")
        limits = self._to_shrink(effort, effort.seconds + SHRINKING_S, is_bounded=not decides)
        environment, known = self._state.space.base.environment, self._findings.known_sequences()
        yield from shrinking_sequences(batch.trial, batch.cases, limits, environment, known)

    def _to_shrink(self, effort: Effort, until_s: float, *, is_bounded: bool = True) -> Limits:
        left_s = partial(self._state.accounts.left_s, Phase.FOLLOWING_UP)
        kept_s = KEPT_SHARE * left_s()

        def has_time() -> bool:
            return effort.seconds < until_s and (not is_bounded or left_s() > kept_s)

        return Limits(width=self._width, has_time=has_time)

    def _study(self, finding: Finding, effort: Effort) -> Steps[None]:
        """A script of many writes is short, and each run is costly. `verify` measures it if it has a bundle."""
        is_costly = has_many_writes(FaultPlan.from_data(cut_at_anomalies(finding.example).plan))
        if is_costly and finding.example.trial.runs_in.has_engine:
            self._state.campaign.amend(finding, reproduction=Reproduction())
            return
        if finding.case:
            yield from self._try_under_engine(finding)
        elif not is_costly:
            yield from self._shrink(finding, effort)
        yield from self._measure(finding, effort)

    def _shrink(self, finding: Finding, effort: Effort) -> Steps[None]:
        name, note = finding.signature.describe(), self._state.note
        note(f"shrinking {name} from {finding.example.describe_size()}")
        shrunk = yield from shrinking(
            finding.example,
            finding.signature,
            self._to_shrink(effort, SHRINKING_S),
            lambda smaller: note(f"found {name} again with {smaller.describe_size()}"),
        )
        yield from self._try_under_engine(finding)
        is_minimal = shrunk.is_minimal and finding.example.size <= shrunk.attempt.size
        self._state.campaign.amend(finding, is_minimal=is_minimal)

    def _try_under_engine(self, finding: Finding) -> Steps[None]:
        """Only a run under the engine shows the broken rule. If it fails alike, it becomes the finding's example."""
        trial, engine = finding.example.trial, self._state.first_space.base
        if trial.runs_in.has_engine or not engine.runs_in.has_engine or trial.objects:
            return
        for step in range(SEEDS_UNDER_ENGINE):
            (run,) = yield [structs.replace(trial, environment=engine.environment, seed=trial.seed + step)]
            if finding.signature in run.signatures or not run.summary.was_checked:
                return

    def _measure(self, finding: Finding, effort: Effort) -> Steps[None]:
        """Measure how often the finding's script fails. Each result is stored at once, because time may run out."""
        example, before = finding.example, (effort.runs, effort.seconds)
        companions: set[Signature] = set()

        def has_time() -> bool:
            is_early = effort.runs < before[0] + RUNS_MIN or effort.seconds < before[1] + MEASURING_S
            return is_early and finding.example is example

        def store(reproduction: Reproduction, run: Attempt | None = None) -> None:
            companions.update(run.signatures if run else ())
            if finding.example is example:
                self._state.campaign.amend(finding, reproduction=reproduction, companions=frozenset(companions))
                store_reproductions(RunDirectory(example.directory), {finding.signature: reproduction})

        counts = partial(recurs_as, self._findings.stored, finding.signature)
        limits = Limits(width=self._width, has_time=has_time)
        store((yield from measuring(example.trial, counts, limits, on_run=store)))
