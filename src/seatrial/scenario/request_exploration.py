"""Explores one request of an application: records its commits, and fails each of them in each way.

Each experiment has its own request number, so all of them share one database and one wait for late effects.

Invariant: only `results` decides INVALID. VALID requires that every experiment hit its commit.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from seatrial.checkers.base import Validity, Verdict
from seatrial.harness.cluster.database_proxies import commit_counts, watch_commits
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.proxy.database_session import REQUEST_ERROR
from seatrial.history import FaultEvent, Json, OpType
from seatrial.inputs.wording import plural
from seatrial.scenario.application_conditions import is_ignored, quoted, unless_untested
from seatrial.scenario.request_bench import RECOVERY_S_MIN, Bench
from seatrial.scenario.request_findings import Commit, Experiment, Way, findings
from seatrial.scenario.request_results import Outcome, read_outcome
from seatrial.scenario.request_verdict import final_outcome, judge_requests, with_untested, wrong_requests

IDLE_S: Final = 1.0
RECORDINGS: Final = 3
RECORDING_QUIET_S: Final = 0.4
FIRST_EFFECT_S_MIN: Final = 10.0  # A worker may still be starting.
SURVEY_S: Final = 3.0
SURVEY_REQUESTS_MAX: Final = 24
ATTEMPTS: Final = 3
NUMBER_MAX: Final = 1 << 30


class Exploration:
    """One exploration. `progress` receives a line for each commit."""

    def __init__(
        self,
        bench: Bench,
        ways: Sequence[Way],
        events: Sequence[FaultEvent],
        *,
        budget_s: float,
        progress: Callable[[str], None],
    ) -> None:
        self._bench = bench
        self._ways = ways
        self._events = events
        self._deadline = time.monotonic() + budget_s
        self._progress = progress
        self._usual = Counter[str]()  # the commits of a request without a fault
        self._commits: list[Commit] = []
        self._experiments: dict[int, Experiment] = {}  # by the number of the request
        self._problems: list[str] = []
        self._notes: dict[str, str] = {}  # Each difference is noted once, with the first experiment that caused it.
        self._untested: dict[str, str] = {}

    async def run(self) -> Verdict:
        """Raises ValueError for an invalid query, and ClusterError if the request does not work without a fault."""
        bench = self._bench
        await bench.until_serving()
        await watch_commits(bench.cluster.database_proxies, is_on=True)
        try:
            await self._observe_idle()
            earlier = await bench.commits()
            await self._record()
            outcome = await self._explore_all()
            self._note_unexplored(await bench.commits() - earlier)
        finally:
            await watch_commits(bench.cluster.database_proxies, is_on=False)
        return self._verdict(outcome)

    # -- without faults

    async def _observe_idle(self) -> None:
        bench = self._bench
        before = await bench.commits()
        await asyncio.sleep(IDLE_S)
        bench.idle_names = set(await bench.commits() - before)
        with suppress(ValueError):  # The first request may create the table. If not, the next read raises the error.
            bench.outcome = await read_outcome(bench.cluster, bench.shape)
        used = [int(text) for text in bench.outcome.effects if text.isdecimal()]
        bench.last_number = max([bench.last_number, *(number for number in used if number < NUMBER_MAX)])

    async def _record(self) -> None:
        """Find the commits of a request. The first request is left out, because it may fill caches."""
        bench = self._bench
        recordings = []
        for _ in range(1 + RECORDINGS):
            recordings.append(await bench.record(max(bench.shape.settle_s, FIRST_EFFECT_S_MIN), RECORDING_QUIET_S))
            self._require_one_effect()
        for name in recordings[-1]:
            if count := min(recording[name] for recording in recordings[1:]):
                self._usual[name] = 1 if name in bench.idle_names else count
        if not any(recordings):
            raise ClusterError("no commit passed the proxy; connect to the address in the environment, without TLS")

    def _require_one_effect(self) -> None:
        bench = self._bench
        request = f"without any fault, request {bench.last_number}"
        exits = "".join(f"; {program.exits[-1]}" for program in bench.programs if program.exits)
        if bench.last.outcome is not OpType.OK:
            raise ClusterError(f"{request} was not acknowledged: {bench.last.error}{exits}")
        applied = bench.outcome.effects[str(bench.last_number)]
        if not applied or (applied > 1 and bench.shape.exactly_once):
            raise ClusterError(
                f"{request} appears {plural(applied, 'time')} in `results`, which must return its number once{exits}"
            )

    async def _survey(self) -> tuple[Outcome, list[Commit]]:
        """Send requests without a fault and wait for late effects. Also return the commits that are late or rare."""
        bench = self._bench
        before = await bench.commits()
        deadline = time.monotonic() + SURVEY_S
        requests = 0
        while requests < RECORDINGS or (requests < SURVEY_REQUESTS_MAX and time.monotonic() < deadline):
            await bench.record(RECOVERY_S_MIN, quiet_s=0)
            requests += 1
        outcome = await final_outcome(bench.cluster, bench.shape, bench.requests.sent)
        known = bench.idle_names | {commit.transaction for commit in self._commits}
        repeated = {name: count for name, count in (await bench.commits() - before).items() if count > 1}
        return outcome, [Commit(name, is_regular=repeated[name] >= requests) for name in repeated if name not in known]

    # -- with faults

    async def _explore_all(self) -> Outcome:
        bench = self._bench
        try:
            await self._explore([Commit(name, earlier) for name in self._usual for earlier in range(self._usual[name])])
            outcome, further = await self._survey()
            if await self._explore(further):
                outcome, _ = await self._survey()
        except ClusterError as error:  # The findings so far are still valid.
            self._problems.append(str(error))
            bench.works_in_background = True  # A missing effect may be due to the application being down.
            return await read_outcome(bench.cluster, bench.shape)
        return outcome

    async def _explore(self, commits: Sequence[Commit]) -> bool:
        """Fail each commit in each way, and return whether there was any."""
        bench = self._bench
        in_sql = await commit_counts([proxy for proxy in bench.cluster.database_proxies if proxy.speaks_sql])
        wanted = [commit for commit in commits if not is_ignored(commit.transaction, bench.shape.ignore)]
        for commit in (replace(one, is_sql=one.transaction in in_sql) for one in wanted):
            self._commits.append(commit)
            self._progress(f"commit {len(self._commits)}: {commit}")
            for position, way in enumerate(self._ways_for(commit)):
                if time.monotonic() > self._deadline:
                    self._problems.append(f"the time ran out before {way.name} at {commit}: raise the budget")
                    return False
                if not await self._run(Experiment(commit, way)):
                    self._problems.append(f"no {way.name} hit {commit}: if requests do not cause it, use `ignore`")
                    if position == 0:
                        break
        return bool(wanted)

    def _ways_for(self, commit: Commit) -> Iterator[Way]:
        can_conflict = commit.is_sql and "commit prepared" not in commit.transaction.lower()
        for way in self._ways:
            if way.kills and not self._bench.programs:
                self._untested["kills"] = "Seatrial did not start the application"
            elif can_conflict or way.toxic != REQUEST_ERROR:
                yield way

    async def _run(self, experiment: Experiment) -> bool:
        """Run an experiment, again if it missed or may have hit an earlier request's job. Return whether it hit."""
        bench = self._bench
        misses = 0
        for _ in range(ATTEMPTS):
            first = bench.last_number + 1
            commits = await bench.commits()
            effects = bench.outcome.effects
            exits = {program: len(program.exits) for program in bench.programs}
            if not await bench.run(experiment):
                misses += 1
                if misses > 1:
                    break
                await bench.restart()
                continue
            numbers = range(first, bench.last_number + 1)
            self._experiments.update(dict.fromkeys(numbers, experiment))
            for program in bench.programs:
                if len(program.exits) > exits[program]:
                    self._note(f"{program.name} exited and was restarted", experiment)
            is_alone = (bench.outcome.effects - effects).keys() <= set(map(str, numbers))
            if is_alone and len(numbers) == 1:
                self._note_differences(await bench.commits() - commits, experiment)
            await self._require_recovery(experiment)
            if is_alone:
                break
        return experiment in self._experiments.values()

    async def _require_recovery(self, experiment: Experiment) -> None:
        bench = self._bench
        if bench.last.outcome is OpType.OK:
            return
        if bench.feed.retries:
            self._note("the request was never acknowledged", experiment, f" ({bench.last.error})")
        for _ in range(ATTEMPTS):
            await bench.record(RECOVERY_S_MIN, quiet_s=0)
            if bench.last.outcome is OpType.OK:
                return
        problem = f"the application acknowledged no request after {experiment}; the last error: {bench.last.error}"
        if not bench.programs:
            raise ClusterError(problem)
        self._problems.append(problem)
        await bench.restart()

    # -- results

    def _note(self, difference: str, experiment: Experiment, detail: str = "") -> None:
        self._notes.setdefault(difference, f"{difference}{detail} after {experiment}")

    def _note_differences(self, commits: Counter[str], experiment: Experiment) -> None:
        """Note other commits than usual for a request that `results` shows to be right."""
        bench = self._bench
        if bench.outcome.effects[str(bench.last_number)] != 1 or bench.outcome.pending:
            return
        for name, usual in self._usual.items():
            if commits[name] != usual and name not in bench.idle_names:
                self._note(f"{quoted(name)} was {'repeated' if commits[name] > usual else 'skipped'}", experiment)

    def _note_unexplored(self, seen: Counter[str]) -> None:
        explored = {commit.transaction for commit in self._commits}
        if others := [name for name in seen if name not in explored]:
            self._notes["unexplored"] = f"not tested, because ignored or not part of a usual request: {quoted(*others)}"

    def _verdict(self, outcome: Outcome) -> Verdict:
        bench = self._bench
        sent = bench.requests.sent
        exactly_once = bench.shape.exactly_once
        wrong = wrong_requests(sent, outcome.effects, exactly_once=exactly_once)
        may_be_pending = bench.works_in_background if outcome.pending is None else outcome.pending > 0
        if wrong["lost"] and may_be_pending:
            missing = next(findings({"lost": wrong["lost"]}, sent, outcome.effects, self._experiments)).detail
            advice = "" if outcome.pending else ": give `pending`, to tell a lost job from one that is retried later"
            self._problems.append(f"{missing['cause']}, {missing['symptom']} yet{advice}")
            wrong["lost"] = []
        judged = judge_requests(sent, outcome.effects, self._events, exactly_once=exactly_once, pending=outcome.pending)
        if judged.validity is Validity.UNKNOWN:
            self._problems.append(judged.reason)
        if bench.unreadable:
            self._problems.append(f"{plural(bench.unreadable, 'connection')} could not be read: disable TLS")
        if not self._experiments:
            self._problems.append("no fault hit a commit")
        if not bench.feed.retries:
            self._untested["repeats"] = "`retries` is 0"
        anomalies = tuple(findings(wrong, sent, outcome.effects, self._experiments))
        experiments = len({(one.commit, one.way.name) for one in self._experiments.values()})
        stats: dict[str, Json] = {
            **judged.stats,
            "lost": len(wrong["lost"]),
            "requests": wrong,
            "anomalies": dict(Counter(anomaly.name for anomaly in anomalies)),
            "commits": [commit.transaction for commit in self._commits],
            "experiments": experiments,
            "notes": [*(self._problems if anomalies else ()), *self._notes.values()],
        }
        verdict = Verdict(
            checker=judged.checker,
            validity=Validity.INVALID if anomalies else Validity.VALID,
            anomalies=anomalies,
            reason=f"{plural(experiments, 'fault')} at {plural(len(self._commits), 'commit')} of the request",
            stats=stats,
        )
        return unless_untested(with_untested(verdict, self._untested), "; ".join(self._problems))
