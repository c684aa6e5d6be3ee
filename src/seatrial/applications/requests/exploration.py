"""Explores one request of an application: records its commits, and fails each of them in each way.

Each experiment has its own request number, so all of them share one database and one wait for late effects.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from seatrial.applications.conditions import IDLE_S, is_ignored, quoted
from seatrial.applications.requests.bench import RECOVERY_S_MIN, RequestBench, holds_within
from seatrial.applications.requests.findings import ATTEMPTS, Commit, Explored, RequestExperiment, Way
from seatrial.applications.requests.results import ObservedEffects, read_outcome, violation_of
from seatrial.applications.requests.verdict import COMPLETION_S_MIN, final_outcome, incomplete, undecided
from seatrial.harness.cluster.database_proxies import commit_counts, watch_commits
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.proxy.database_session import REQUEST_ERROR
from seatrial.history import OpType
from seatrial.text.wording import plural

RECORDINGS: Final = 3
RECORDING_QUIET_S: Final = 0.4
FIRST_EFFECT_S_MIN: Final = 10.0  # A worker may still be starting.
SURVEY_S: Final = 3.0
SURVEY_REQUESTS_MAX: Final = 24
NUMBER_MAX: Final = 1 << 30


class RequestExploration:
    """One exploration. `progress` receives a line for each commit."""

    def __init__(
        self,
        bench: RequestBench,
        ways: Sequence[Way],
        *,
        budget_s: float,
        progress: Callable[[str], None],
    ) -> None:
        self._bench = bench
        self._ways = ways
        self._deadline = time.monotonic() + budget_s
        self._progress = progress
        self._usual = Counter[str]()  # the commits of a request without a fault
        self._earlier_effects = Counter[str]()  # those from before the first fault
        self._background_effects: set[str] = set()  # those that the application repeats by itself
        self._can_attribute_strays = True
        self._log = bench.log

    async def run(self) -> Explored:
        """Raises ValueError for an invalid query, and ClusterError if the request does not work without a fault."""
        bench = self._bench
        await bench.until_serving()
        if bench.login:
            await bench.login.renew()
        await watch_commits(bench.cluster.database_proxies, is_on=True)
        try:
            await self._observe_idle()
            earlier = await bench.commits()
            await self._record()
            outcome = await self._explore_all()
            self._note_unexplored(await bench.commits() - earlier)
        finally:
            await watch_commits(bench.cluster.database_proxies, is_on=False)
        if not bench.feed.retries:
            self._log.untested["repeats"] = "`retries` is 0"
        if not outcome.sources:
            self._log.untested["the effects of single requests"] = "there are no `results`"
        remaining = self._strays(outcome, self._earlier_effects)
        located = [stray for stray in self._log.strays if stray[0] in remaining]
        self._log.strays = [*located, *((effect, None) for effect in remaining if effect not in dict(located))]
        return Explored(self._log, dict(bench.requests.sent), outcome)

    # -- without faults

    async def _observe_idle(self) -> None:
        bench = self._bench
        before = await bench.commits()
        await asyncio.sleep(IDLE_S)
        bench.idle_names = set(await bench.commits() - before)
        with suppress(ValueError):  # The first request may create the table. If not, the next read raises the error.
            bench.outcome = await read_outcome(bench.cluster, bench.shape)
        used = [int(text) for text in bench.outcome.total if text.isdecimal()]
        bench.last_number = max([bench.last_number, *(number for number in used if number < NUMBER_MAX)])

    async def _record(self) -> None:
        """Find the commits of a request. The first request is left out, because it may fill caches."""
        bench = self._bench
        recordings = []
        effects = []
        for _ in range(1 + RECORDINGS):
            recordings.append(await bench.record(max(bench.shape.settle_s, FIRST_EFFECT_S_MIN), RECORDING_QUIET_S))
            self._require_one_effect()
            effects.append(bench.outcome.total)
        await self._require_invariant()
        self._earlier_effects = effects[-1]
        background_effects = set(self._strays(bench.outcome, effects[0]))
        if background_effects - effects[0].keys():
            self._can_attribute_strays = False
            self._log.untested["effects without a request"] = "`results` gains them without a fault too"
        self._background_effects = background_effects
        for name in recordings[-1]:
            if count := min(recording[name] for recording in recordings[1:]):
                self._usual[name] = 1 if name in bench.idle_names else count
        if not any(recordings):
            raise ClusterError("no commit passed the proxy; connect to the address in the environment, without TLS")

    def _require_one_effect(self) -> None:
        bench = self._bench
        request = f"without any fault, request {bench.last_number}"
        exits = "".join(f"; {program.exits[-1]}" for program in bench.programs if program.exits)
        if not bench.is_acknowledged():
            raise ClusterError(f"{request} was not acknowledged: {bench.last.error}{exits}")
        counts = bench.outcome.counts_of(bench.last_number)
        for position, applied in enumerate(counts, 1):
            source = f"results {position}" if len(counts) > 1 else "`results`"
            if applied != 1:
                raise ClusterError(
                    f"{request} appears {plural(applied, 'time')} in {source}, which must return its number once{exits}"
                )

    async def _require_invariant(self) -> None:
        """Raise ClusterError if the user's `check` fails before any fault has been injected."""
        if not await holds_within(self._bench.shape.settle_s, self._check_invariant):
            raise ClusterError(f"without any fault, `check` fails: {self._log.violation}")

    async def _check_invariant(self) -> bool:
        """Run `check`, record since which request it has failed, and return whether it passed."""
        check = self._bench.shape.check
        self._log.violation = await violation_of(check) if check else ""
        if not self._log.violation:
            self._log.violated_since = None
        elif self._log.violated_since is None:
            self._log.violated_since = self._bench.last_number
        return not self._log.violation

    def _strays(self, outcome: ObservedEffects, earlier: Counter[str]) -> list[str]:
        """Return the effects that have appeared since `earlier`, and belong to no request.

        Known background effects are omitted. Return [] if new effects appear even without a fault, because none can
        then be attributed to a fault.
        """
        if not self._can_attribute_strays:
            return []
        # A request's effect is named by the request's number.
        request_numbers = set(map(str, self._bench.requests.sent))
        expected = self._background_effects | request_numbers
        new_effects = outcome.total - earlier
        return [effect for effect in new_effects if effect not in expected]

    async def _survey(self) -> tuple[ObservedEffects, list[Commit]]:
        """Send requests without a fault and wait for late effects. Also return the commits that need further faults."""
        bench = self._bench
        before = await bench.commits()
        deadline = time.monotonic() + SURVEY_S
        requests = 0
        while requests < RECORDINGS or (requests < SURVEY_REQUESTS_MAX and time.monotonic() < deadline):
            await bench.record(RECOVERY_S_MIN, quiet_s=0)
            requests += 1
        outcome = await final_outcome(bench.cluster, bench.shape, bench.requests.sent)
        known = bench.idle_names | {commit.transaction for commit in self._log.commits}
        repeated = {name: count for name, count in (await bench.commits() - before).items() if count > 1}
        further = [Commit(name, is_regular=repeated[name] >= requests) for name in repeated if name not in known]
        if not self._log.works_in_background:  # A rare background writer may have taken the place of a request.
            shared = [name for name in self._usual if repeated.get(name, 0) > requests * self._usual[name]]
            further += [Commit(name) for name in shared if name not in bench.idle_names]
            bench.idle_names.update(shared)
        return outcome, further

    # -- with faults

    async def _explore_all(self) -> ObservedEffects:
        bench = self._bench
        try:
            await self._explore([Commit(name, earlier) for name in self._usual for earlier in range(self._usual[name])])
            outcome, further = await self._survey()
            if await self._explore(further):
                outcome, _ = await self._survey()
            outcome = await self._repeat_incomplete(outcome)
            await self._check_invariant()
        except ClusterError as error:  # The findings so far are still valid.
            self._log.problems.append(str(error))
            self._log.works_in_background = True  # A missing effect may be due to the application being down.
            self._log.violation = ""  # The application did not get the time to repair it.
            return await read_outcome(bench.cluster, bench.shape)
        return outcome

    async def _repeat_incomplete(self, outcome: ObservedEffects) -> ObservedEffects:
        """Repeat the requests that the faults have left incomplete, and return the final outcome."""
        bench = self._bench
        sent = bench.requests.sent
        numbers = incomplete(sent, outcome)
        if not numbers or not bench.feed.retries:
            return outcome
        self._progress(f"repeating {plural(len(numbers), 'incomplete request')}")
        await bench.requests.repeat(numbers, max(bench.shape.settle_s, COMPLETION_S_MIN), bench.http)
        # Send a new request to check that the application works. Otherwise a failed repeat proves nothing.
        await bench.record(RECOVERY_S_MIN, quiet_s=0)
        if not bench.is_acknowledged():
            raise ClusterError(f"the application acknowledged no request after the faults: {bench.last.error}")
        for number in numbers:
            request = sent[number]
            # A request that still fails will never complete, unless its response asked for a later retry (deferred).
            request.is_abandoned = request.outcome is not OpType.OK and not request.is_deferred
        outcome = await final_outcome(bench.cluster, bench.shape, sent)
        if problem := undecided(sent, outcome, numbers):
            self._log.problems.append(problem)
        return outcome

    async def _explore(self, commits: Sequence[Commit]) -> bool:
        """Fail each commit in each way, and return whether there was any."""
        bench = self._bench
        in_sql = await commit_counts([proxy for proxy in bench.cluster.database_proxies if proxy.speaks_sql])
        wanted = [commit for commit in commits if not is_ignored(commit.transaction, bench.shape.ignore)]
        for commit in (replace(one, is_sql=one.transaction in in_sql) for one in wanted):
            if commit not in self._log.commits:
                self._log.commits.append(commit)
            self._progress(f"commit {self._log.commits.index(commit) + 1}: {commit}")
            for position, way in enumerate(self._ways_for(commit)):
                if time.monotonic() > self._deadline:
                    self._log.problems.append(f"the time ran out before {way.name} at {commit}: raise the budget")
                    return False
                if not await self._run(RequestExperiment(commit, way)):
                    self._log.problems.append(f"no {way.name} hit {commit}: if requests do not cause it, use `ignore`")
                    if position == 0:
                        break
        return bool(wanted)

    def _ways_for(self, commit: Commit) -> Iterator[Way]:
        can_conflict = commit.is_sql and "commit prepared" not in commit.transaction.lower()
        for way in self._ways:
            if way.kills and not self._bench.can_kill:
                self._log.untested["kills"] = "there is no --app or `cluster.application`"
            elif can_conflict or way.toxic != REQUEST_ERROR:
                yield way

    async def _run(self, experiment: RequestExperiment) -> bool:
        """Run an experiment, again if it missed or may have hit an earlier request's job. Return whether it hit."""
        bench = self._bench
        misses = 0
        for _ in range(ATTEMPTS):
            first = bench.last_number + 1
            commits = await bench.commits()
            before = bench.outcome
            exits = {program: len(program.exits) for program in bench.programs}
            if not await bench.run(experiment):
                misses += 1
                if misses > 1:
                    break
                await bench.restart()
                continue
            numbers = range(first, bench.last_number + 1)
            self._log.experiments.update(dict.fromkeys(numbers, experiment))
            for program in bench.programs:
                if len(program.exits) > exits[program]:
                    self._note(f"{program.name} exited and was restarted", experiment)
            if (bench.outcome.pending or 0) > (before.pending or 0):
                self._log.left_work.append(experiment)
            self._log.strays += [(effect, bench.last_number) for effect in self._strays(bench.outcome, before.total)]
            await self._check_invariant()
            is_alone = (bench.outcome.total - before.total).keys() - self._background_effects <= set(map(str, numbers))
            if is_alone and len(numbers) == 1:
                self._note_differences(await bench.commits() - commits, experiment)
            await self._require_recovery(experiment)
            if is_alone:
                break
        return experiment in self._log.experiments.values()

    async def _require_recovery(self, experiment: RequestExperiment) -> None:
        bench = self._bench
        if bench.is_acknowledged():
            return
        if bench.feed.retries and any(bench.outcome.counts_of(bench.last_number)):
            self._note("the request was applied, but never acknowledged", experiment, f" ({bench.last.error})")
        for _ in range(ATTEMPTS):
            await bench.record(RECOVERY_S_MIN, quiet_s=0)
            if bench.is_acknowledged():
                return
        problem = f"the application acknowledged no request after {experiment}; the last error: {bench.last.error}"
        if not bench.can_kill:
            raise ClusterError(problem)
        self._log.problems.append(problem)
        await bench.restart()

    # -- results

    def _note(self, difference: str, experiment: RequestExperiment, detail: str = "") -> None:
        self._log.notes.setdefault(difference, f"{difference}{detail} after {experiment}")

    def _note_differences(self, commits: Counter[str], experiment: RequestExperiment) -> None:
        """Note other commits than usual for a request that `results` shows to be right."""
        bench = self._bench
        if set(bench.outcome.counts_of(bench.last_number)) != {1} or bench.outcome.pending:
            return
        explained = {*bench.idle_names, experiment.commit.transaction}
        for name, usual in self._usual.items():
            if commits[name] != usual and name not in explained:
                self._note(f"{quoted(name)} was {'repeated' if commits[name] > usual else 'skipped'}", experiment)

    def _note_unexplored(self, seen: Counter[str]) -> None:
        explored = {commit.transaction for commit in self._log.commits}
        if others := [name for name in seen if name not in explored]:
            self._log.notes["unexplored"] = (
                f"not tested, because ignored or not part of a usual request: {quoted(*others)}"
            )
