"""Runs whole searches on simulated workers in virtual time, against a system that is only a rule."""

import io
import math
from dataclasses import dataclass, replace

from msgspec import structs
from tests.harness.trial.shrinking.pretend import LOST, attempt, planned

from seatrial.env import Rng
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.report.summary import FaultCounts, RunSummary
from seatrial.harness.search.checklist.selection import Selection
from seatrial.harness.search.coordinator import Coordinator
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.findings.examination import Examination, failure_of
from seatrial.harness.search.present.progress import Progress
from seatrial.harness.search.record.journal import JOURNAL, Journal, Ran
from seatrial.harness.search.resuming import Earlier
from seatrial.harness.search.work.time_limit import TimeLimit
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.runners.repeat import Repeats
from seatrial.harness.trial.runners.workers import Lost
from seatrial.harness.trial.settings.model import Trial

BASE = Trial(environment="exact", workloads=("kv",), faults=("kill", "pause"), deletions="never")
PAUSES, WITH_KILL = planned(["pause", "pause"]), planned(["pause", "kill"])


def sound(trial, kinds):
    return []


def loses_after_kill(trial, kinds):
    return [LOST] * ("kill" in kinds)


def examined(trial, run):
    """Add the failures that a search's worker finds in a run."""
    plan, events = FaultPlan.from_data(trial.plan), run.examination
    unproven = [failure_of(problem, plan, events) for problem in run.summary.unproven_outages]
    failures = [failure_of(problem, plan, events) for problem in run.summary.problems]
    failures = [failure for failure in failures if failure not in unproven]
    examination = Examination(failures=failures, unproven_outages=unproven, events=events, situations=["log up"])
    return replace(run, examination=examination)


@dataclass(frozen=True, kw_only=True)
class PlainSpace(Space):
    """Trials with these lists of faults in turn. Without any, each has two faults, and one in twenty has a kill."""

    plans: tuple = ()

    def trial(self, seed, facts=None, avoided=()):
        usual = WITH_KILL if seed % 20 == 1 else PAUSES
        trial = planned(self.plans[(seed - self.base.seed) % len(self.plans)]) if self.plans else usual
        return structs.replace(trial, seed=seed, workloads=("kv",), environment=self.base.environment)


class SimulatedPool:
    """Workers and their clock. A run takes 1 to 3 s unless it `hangs`, and `spoils` may replace its result."""

    base, driver = BASE, Driver()

    def __init__(self, rule=sound, width=1, hangs=lambda job: False, spoils=lambda job, run: run):
        self.rule, self.width, self.hangs, self.spoils = rule, width, hangs, spoils
        self.now_s, self.running, self.started = 0.0, [], []
        self.searching = []  # each span of time, with the number of workers that ran drawn trials

    def host_cpu_s(self):
        return 0

    def now_us(self):
        return round(self.now_s * 1e6)

    def seconds_of(self, job):
        return math.inf if self.hangs(job) else Rng(job.seed).uniform(1, 3)

    def start(self, job, root):
        assert len(self.running) < self.width
        directory = root / job.place / f"seed-{job.seed}"
        directory.mkdir(parents=True)
        self.started.append(job)
        seconds = self.seconds_of(job)
        self.running.append((self.now_s + min(seconds, job.timeout_s), job, directory, seconds > job.timeout_s))

    def wait(self, timeout_s):
        self.running.sort(key=lambda run: run[0])
        end_s, job, directory, is_late = self.running[0]
        began_s, self.now_s = self.now_s, min(end_s, self.now_s + max(timeout_s, 1e-6))
        self.searching.append((began_s, self.now_s, sum(not one.place for _, one, *_ in self.running)))
        if end_s > self.now_s:
            return None
        del self.running[0]
        if is_late:
            return job, Finished(RunSummary.not_run("late"), lost=Lost("late"))
        made = attempt(job.trial, self.rule)
        faults = FaultCounts(injected=made.summary.faults.injected, bit=made.summary.faults.injected)
        run = self.spoils(
            job, examined(job.trial, Finished(structs.replace(made.summary, faults=faults), 2.0, made.events))
        )
        return job, replace(run, summary=structs.replace(run.summary, run_directory=str(directory)))

    def close(self):
        self.running.clear()


def begun(
    root,
    pool,
    *,
    runs=None,
    budget_s=None,
    limit_s=math.inf,
    findings=None,
    resume=None,
    seed=0,
    log=None,
    fixed=(),
    plans=(),
    fails_fast=False,
    shard=None,
    items=(),
):
    """Return a search that is ready to run."""
    root.mkdir()
    space = PlainSpace(base=structs.replace(pool.base, seed=seed), driver=pool.driver, fixed=fixed, plans=plans)
    earlier = Earlier.load(space.driver.name, space.base, findings, resume)
    means = {"pool": pool, "limit": TimeLimit(pool, limit_s), "progress": Progress(log or io.StringIO())}
    means |= {"host_cpu_s": pool.host_cpu_s, "fails_fast": fails_fast, "selection": Selection.of(shard, items)}
    search = Coordinator(space, Repeats(runs=runs, budget_s=budget_s), earlier, root=root, **means)
    search.begin()
    return search


def search_in(root, pool, **options):
    """Run a search to its end, and return its result."""
    search = begun(root, pool, **options)
    return search.conclude(search.run())


def accept_all(root):
    """Return the findings.toml of a search, in which each entry is accepted."""
    file = root / "findings.toml"
    file.write_text(file.read_text().replace('accepted = ""', 'accepted = "known"'))
    return file


def ran_in(root):
    """Return the records of a search's runs, in the order in which they ended."""
    return [record for record in Journal.open(root / JOURNAL).records() if isinstance(record, Ran)]


def accepted_loss(root):
    """Return a findings.toml that accepts the bug of `loses_after_kill`."""
    search_in(root, SimulatedPool(loses_after_kill), runs=2)
    return accept_all(root)
