"""The `seatrial search` command. It runs generated trials with the runner of `seatrial run --repeat`.

Invariant: search.json is complete after each trial, so an interrupted search keeps its findings.
"""

from __future__ import annotations

import json as json_library
import sys
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import cycle
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, error_object
from seatrial.harness import registry as systems
from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.faults.episodes import Episode
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.rundir import RunDirectory, write_whole
from seatrial.harness.search.campaign import Campaign, Group, examination_of
from seatrial.harness.search.findings import examine, has_exceptions
from seatrial.harness.search.rounds import plan_of
from seatrial.harness.search.shrinking import candidates, rounds_until
from seatrial.harness.search.summary import format_progress, format_summary
from seatrial.harness.search.trials import Space, with_plan
from seatrial.harness.trial.dask_runner import NoWorkers
from seatrial.harness.trial.model import Trial
from seatrial.harness.trial.output_directory import new_output
from seatrial.harness.trial.repeat import TRIES, Job, Repeats, Verdict, run_jobs
from seatrial.harness.trial.run_command import fresh_directory
from seatrial.inputs.terminal import printable

RESULT: Final = "search.json"
SHRINK_RUNS: Final = 8  # for each finding
SHRINK_SHARE: Final = 0.25  # After the budget, shrinking may start runs for this share of it.


def search_command(space: Space, repeats: Repeats, *, out: Path | None, json: bool) -> int:
    """Search, shrink the findings, print the result and return the exit status. Raises BadTrial."""
    with new_output(out, fresh_directory(space.base)) as root:
        return _search_in(root, space, repeats, json=json)


def _search_in(root: Path, space: Space, repeats: Repeats, *, json: bool) -> int:
    base = space.base
    search = _Search(space, repeats, root)
    try:
        if repeats.on is None:  # A download or a build must not use up the budget.
            systems.prepare(space.driver)
        _note(f"searching with --env {base.environment} --seed {base.seed}, in {root}")
        if space.why_not_exact:
            _note(f"not with --env exact: {space.why_not_exact}")
        problem = search.find()
        search.shrink()
    except (KeyboardInterrupt, NoWorkers, CannotRunHere) as error:
        problem = str(error) or INTERRUPTED
    result = (error_object(problem) if problem else {}) | search.save(problem)
    system = f"{space.driver.name} {base.version or ''}".strip()
    print(json_library.dumps(result) if json else format_summary(system, result))
    return EXIT_STATUS[result["validity"]]


class _Search:
    def __init__(self, space: Space, repeats: Repeats, root: Path) -> None:
        self._space = space
        self._repeats = repeats
        self._root = root
        self._campaign = Campaign(kinds=space.kinds, required=space.kinds if "faults" in space.fixed else ())
        self._next_seed = space.base.seed
        self._failed: dict[Path, Trial] = {}  # the INVALID trials, by run directory

    def save(self, problem: str) -> dict[str, Any]:
        base = self._space.base
        result = self._campaign.to_data(problem)
        result |= {"system": base.system, "environment": base.environment, "seed": base.seed}
        write_whole(self._root / RESULT, json_library.dumps(result, indent=1) + "\n")
        return result

    def find(self) -> str:
        """Run trials until the budget is spent. Return why the search ended earlier, or ""."""
        campaign = self._campaign
        for job, verdict in self._run(self._jobs(), self._repeats):
            for symptom in campaign.add(job.trial, verdict, is_usual_size=job.trial.nodes == self._space.base.nodes):
                _note(f"found {symptom.name} with seed {job.seed}")
            _note(format_progress(self.save("the search has not finished")))
            if campaign.trials - len(campaign.unusable) >= TRIES and not campaign.checked:
                remedy = "; try --env local" if job.trial.environment == "exact" else ""
                return f"none of the first trials could be completed{remedy}"
        return ""

    def _run(self, jobs: Iterable[Job], repeats: Repeats) -> Iterator[tuple[Job, Verdict]]:
        for job, verdict in run_jobs(jobs, repeats, self._root):
            if verdict["validity"] == "INVALID":
                self._failed[Path(verdict["run_directory"])] = job.trial
            yield job, verdict

    def _jobs(self) -> Iterator[Job]:
        for seed in self._repeats.seeds(self._next_seed):
            self._next_seed = seed + 1
            yield Job(self._space.trial(seed, unusable=self._campaign.unusable), seed, examine, has_exceptions)

    def shrink(self) -> None:
        """Try to replace the example of each finding by a smaller run."""
        groups = self._campaign.findings.values()
        runs = min(SHRINK_RUNS, self._repeats.runs or SHRINK_RUNS)
        for group in groups:
            budget_s = self._repeats.budget_s and self._repeats.budget_s * SHRINK_SHARE / len(groups)
            seeds = replace(self._repeats, runs=runs, budget_s=budget_s).seeds(self._next_seed)
            self._next_seed += SHRINK_RUNS
            _note(f"shrinking {group.symptom.name} from {group.faults} faults")
            while self._shrink_once(group, seeds):
                _note(f"found it again with {group.faults}")

    def _shrink_once(self, group: Group, seeds: Iterator[int]) -> bool:
        run = RunDirectory(group.directory)
        trial = self._failed[group.directory]
        rounds = rounds_until(FaultPlan.from_data(trial.plan), run.load_faults(), group.symptom)
        smaller = [one for one in candidates(rounds) if sum(map(len, one)) < group.faults]
        for candidate, seed in zip(cycle(smaller), seeds, strict=False):
            job = Job(
                with_plan(structs.replace(trial, seed=seed), plan_of(list(map(Episode.of, candidate)))), seed, examine
            )
            ((_, verdict),) = self._run([job], replace(self._repeats, jobs=1))
            for symptom in examination_of(verdict).symptoms:
                if symptom.key in self._campaign.findings and not symptom.documented:
                    self._campaign.findings[symptom.key].consider(symptom, verdict)
            self._campaign.prune(Path(verdict["run_directory"]))
            self.save("the search has not finished")
            if group.directory != run.root:
                return True
        return False


def _note(text: str) -> None:
    print(printable(text), file=sys.stderr, flush=True)
