"""Runs the quick trials of a search's checklist for `doctor`, side by side as far as the host allows."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Final

from msgspec import structs

from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.search.checklist.item_runs import ItemRun, why_size_is_unusable
from seatrial.harness.search.checklist.items import Checklist, ShownItem
from seatrial.harness.search.checklist.opening import ItemTrial, Opening, with_evidence
from seatrial.harness.search.checklist.table import ItemName
from seatrial.harness.search.draw.facts import Facts, has_reached_load
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.probes import PROBES, first_facts
from seatrial.harness.search.record.campaign import examination_of
from seatrial.harness.trial.runners.benches import take_unrecorded
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import Job, Pool
from seatrial.harness.trial.runners.shared_host import SharedHost
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared

WAIT_S: Final = 1.0
UNLESS_VOLATILE: Final = (
    "only if the system is not meant to survive that crash, omit it from survives_on_all_nodes, "
    "which --option can also set"
)


def run_checklist(
    checklist: Checklist,
    facts: Facts,
    space: Space,
    root: Path,
    starting: Callable[[str], None] = lambda name: None,
    pool: Pool | None = None,
) -> Iterator[ShownItem]:
    """Yield each item when its trial has ended, and then those that had none. Failed runs stay in `root`.

    `starting` is called with the name of each item before its trial.
    """
    opening = Opening(checklist, facts)
    tried = set()
    with closing(pool or SharedHost.of(space.base, jobs=None)) as workers:
        for name, trial, run in _finished_runs(opening, space, workers, root, starting):
            if trial.nodes != space.base.nodes and not has_reached_load(run.summary):
                checklist.exclude({name: why_size_is_unusable(run.summary, trial.nodes)})
                continue
            of_item = ItemRun.of(run.summary, examination_of(run), trial.nodes)
            checklist.add(name, of_item, run.cpu_s)
            facts.add_trial(trial, run.summary)
            for fact in facts.new_in(run):
                facts.learn(fact)
            facts.add_failover(of_item.evidence.failover_s)
            tried.add(name)
            replays = {name: dict.fromkeys(of_item.signatures, run.summary.replay)}
            yield from (shown for shown in checklist.shown(replays) if shown.name == name)
    checklist.end()
    yield from (shown for shown in checklist.shown({}) if shown.name not in tried)


def _finished_runs(
    opening: Opening, space: Space, pool: Pool, root: Path, starting: Callable[[str], None]
) -> Iterator[tuple[str, Trial, Finished]]:
    """Yield the result that counts for each trial. A failure that the other trials may have caused runs again alone."""
    running: list[tuple[str, Job]] = []
    started: set[str] = set()
    while True:
        while len(running) < pool.width and (item := _next_trial(opening, space, [name for name, _ in running])):
            starting(item.name)
            trial = _with_certain_restart(item.trial) if item.name == ItemName.RESTART else item.trial
            job = with_evidence(Job(trial, trial.seed, place="again" if item.name in started else ""), item.name, space)
            started.add(item.name)
            running.append((item.name, job))
            pool.start(job, root)
        if not running:
            return
        if (ended := pool.wait(WAIT_S)) is None:
            continue
        job, run = ended
        name = next(name for name, other in running if other is job)
        running.remove((name, job))
        if run.is_suspect:
            alone = replace(job, suspect=run.summary)
            running.append((name, alone))
            pool.start(alone, root)
        else:
            yield name, job.trial, run


def _next_trial(opening: Opening, space: Space, running: Collection[str]) -> ItemTrial | None:
    """Some items run alone, because the plans of later ones depend on their results."""
    if ItemName.REPLICATION in running or ItemName.FOLLOWER_DOWN in running:
        return None
    return opening.next_first_try(space)


def probed_facts(space: Space) -> Facts:
    """Return the facts that a search has before its first trial."""
    facts = Facts(first_facts(space))
    for topic, probe in PROBES.items():
        if not facts.knows(topic) and (fact := take_unrecorded(probe(space))):
            facts.learn(fact)
    return facts


def advice_on(failed: ShownItem, *, is_editable: bool, is_exact: bool) -> str:
    may_be_volatile = is_editable and failed.name in (ItemName.RESTART, ItemName.POWER_FAILURE)
    bug = f"probably a bug: a search with `--item {failed.name}` explains it, and keeps it as a finding"
    if not is_exact:
        bug += "; the trial ran in real time, so its replay may pass"
    return "\n".join([bug, *([UNLESS_VOLATILE] if may_be_volatile else []), f"replay: {failed.replay}"])


def _with_certain_restart(trial: Trial) -> Trial:
    """A search spares nodes that have stored nothing. Their author should learn that they lose their writes."""
    if Prepared.of(trial).majority_assumed_by():
        return trial
    faults = tuple(replace(fault, assumes_survival=False) for fault in FaultPlan.from_data(trial.plan).faults)
    return structs.replace(trial, plan=tuple(FaultPlan(faults).to_data()))
