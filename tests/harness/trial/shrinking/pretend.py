"""A system that is only a rule: it "injects" a trial's faults, and has the problems that the rule gives for them."""

from collections import Counter
from itertools import count

import msgspec
from msgspec import structs

from seatrial.checkers.problems import Problem, Signature
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.rounds import Rounds
from seatrial.harness.faults.storm import Aim, Step, Storm, Struck
from seatrial.harness.output.report.summary import FaultCounts, RunSummary
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.shrinking.attempts import Attempt, Bench
from seatrial.history import ENCLOSING, FaultEvent

LOST = Signature("lost-write")
SECOND_US = 10**6


def planned(kinds, **fields):
    """Return a trial with one fault of each kind, three seconds apart."""
    times = {"duration_us": 2 * SECOND_US, "target": "one"}
    plan = [{"kind": kind, "at_us": (1 + 3 * n) * SECOND_US, **times, **fields} for n, kind in enumerate(kinds)]
    return Trial(environment="exact", duration_s=3 * len(plan) + 2, plan=tuple(plan))


def storming(kinds, **fields):
    """Return a trial with a storm that injects these faults, one after each election."""
    rules = [{"on": "election", "kind": kind, "duration_ms": [700, 700], **fields} for kind in kinds]
    storm = {"kind": "storm", "target": "all", "at_us": 10_000, "duration_us": 60 * SECOND_US}
    place = {"ordered": True, "episode": 0, "settings": {"reactions": rules}}
    return Trial(environment="exact", workloads=("kv",), plan=(storm | place,))


def injections_of(trial):
    plan = FaultPlan.from_data(trial.plan).faults
    numbers = count(len(plan))
    for number, fault in enumerate(plan):
        facts = {"type": "inject", "description": "", "time_ns": fault.at_us * 1000}
        storm = fault.build()
        yield FaultEvent(id=number, fault=storm.name, targets=() if storm.name in ENCLOSING else (2,), **facts)
        for part in storm.parts if isinstance(storm, Rounds) else ():
            yield FaultEvent(id=next(numbers), fault=part.name, targets=(2,), round=1, **facts)
        for place, rule in enumerate(storm.rules if isinstance(storm, Storm) else ()):
            step = rule if isinstance(rule, Step) else Step(on=rule.on, kind=rule.kind, aim=rule.aim, duration_ms=700)
            ended_term_ms = 500 * place if step.aim is Aim.LEADER else None
            struck = msgspec.to_builtins(Struck(step=step, cue_ms=500 * place, ended_term_ms=ended_term_ms))
            traits = tuple(by_name(rule.kind).traits)
            facts["time_ns"] += 500_000_000
            if not isinstance(rule, Step) and facts["time_ns"] > (fault.at_us + fault.duration_us) * 1000:
                break
            yield FaultEvent(id=next(numbers), fault=rule.kind, targets=(2,), struck=struck, traits=traits, **facts)


def attempt(trial, rule, validity="VALID"):
    """`rule` gets the trial and the kinds of its faults in order, and returns signatures or problems."""
    events = list(injections_of(trial))
    kinds = [event.fault for event in events if event.targets]
    found = rule(trial, kinds)
    problems = tuple(one if isinstance(one, Problem) else Problem(signature=one, message="m") for one in found)
    faults = FaultCounts(injected=dict(Counter(kinds)))
    summary = RunSummary(validity="INVALID" if problems else validity, problems=problems, faults=faults)
    return Attempt(trial, summary, events)


def bench_of(rule, runs=2000, width=1, validity="VALID"):
    """Return a bench with time for this many runs, and the list of its attempts."""
    made = []

    def run(trials):
        made.extend(attempt(trial, rule, validity) for trial in trials)
        return made[-len(trials) :]

    return Bench(run=run, width=lambda: width, has_time=lambda: len(made) < runs), made


def attempts_of(bench, trials):
    return [one for batch in bench.batches(trials) for one in bench.run(batch)]


def kinds_of(attempt):
    return [event.fault for event in attempt.events if event.targets]


class RuleRunner:
    """Runs jobs on the system of a rule, and reports the last one first. Each costs `cpu_s`, and has a directory."""

    def __init__(self, rule, width=1, cpu_s=1.0):
        self.rule, self.width, self.cpu_s, self.trials = rule, width, cpu_s, []

    def run_all(self, jobs, root):
        self.trials += [job.trial for job in jobs]
        for job in reversed(jobs):
            made = attempt(job.trial, self.rule)
            directory = root / job.place / f"seed-{job.seed}"
            directory.mkdir(parents=True)
            summary = structs.replace(made.summary, run_directory=str(directory))
            yield job, Finished(summary, self.cpu_s, made.events)
