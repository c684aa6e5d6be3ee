"""Measures the CPU time that Seatrial needs to find eleven historical bugs without a plan.

    python benchmarks/bugs.py results.jsonl
    python benchmarks/bugs.py results.jsonl --bugs etcd-14370 --methods search --seeds 2 --cpu 60

A method gets only the system, its version and the number of nodes. `search` is `seatrial search`, and `fixed` is the
same on the release with the fix. The baselines are `seatrial run --env exact --faults all --repeat`, with each
workload's own rate (`full-rate`) and with 20 requests per second (`run`). CPU time includes start-up and checks.

Each trial is appended to the results file, so the same command resumes an interrupted benchmark, and --cpu 0 only
prints the table. Bugs with the same setup share their trials. A hit is a trial with the bug's symptom. Another bug can
have the same symptom, so confirm a hit in its run directory, which is kept beside the results.
"""

from __future__ import annotations

import argparse
import json
import math
import re
import shutil
import statistics
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from seatrial.harness.drivers import registry
from seatrial.harness.output.log_lines import logged_errors, read_logs, template_of
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.findings.examination import failure_of
from seatrial.harness.trial.runners.repeat import TRIES, Job, Repeats, run_jobs
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.resolver import resolve

METHODS = ("search", "run", "full-rate", "fixed")
TRIALS_PER_SEED = 10_000
JVM_FACTOR = 3
LOST = "lost|nonlinearizable"
DIVERGED = "replica-divergence"
AHEAD = "a replica ahead"  # of the majority, in etcd's revision or in ZooKeeper's number of znodes
BEHIND = "a replica behind"
CRASHES = {"kill", "kill-all", "power-failure", "restart", "terminate"}
LOGGED = "NullPointerException.* hdr "  # No checker reports this, so the run can be VALID.

Record = dict[str, Any]


@dataclass(frozen=True)
class Bug:
    """A bug of a released version. `symptom` is a regular expression for a result of `observed`."""

    name: str
    version: str
    fixed: str
    symptom: str
    nodes: int = 3

    @property
    def system(self) -> str:
        return self.name.partition("-")[0]

    def version_for(self, method: str) -> str:
        return self.fixed if method == "fixed" else self.version

    def series(self, method: str, seed: int) -> str:
        return f"{self.system}-{self.version_for(method)}-{self.nodes}-{method.replace('fixed', 'search')}-{seed}"


BUGS = (
    Bug("etcd-13766", "3.5.1", "3.5.5", f"{BEHIND} after crashes$"),
    Bug("etcd-14370", "3.5.1", "3.5.5", LOST, nodes=1),
    Bug("etcd-14730", "3.5.1", "3.5.7", f"{AHEAD} after .*maintenance"),
    Bug("etcd-17780", "3.5.12", "3.5.15", f"{BEHIND} after crashes and maintenance$"),
    Bug("etcd-20271", "3.5.21", "3.5.23", f"process-crashed|{LOST}"),
    Bug("pysyncobj-201", "0.3.15", "0.3.16", f"{LOST}|{DIVERGED}"),
    Bug("pysyncobj-166", "0.3.11", "0.3.12", "commit-index-went-back"),
    Bug("zookeeper-4925", "3.9.3", "3.9.4", f"{LOST}|{BEHIND}", nodes=5),
    Bug("zookeeper-4394", "3.9.2", "3.9.3", LOGGED),
    Bug("zookeeper-2332", "3.9.2", "3.9.3", "process-crashed .*EOFException"),
    Bug("nats-5684", "2.10.22", "2.10.23", "term-went-back"),
)


def trials_of(bug: Bug, method: str, first_seed: int) -> Callable[[int], Trial]:
    """Install the system, and return the function that gives the trial for a seed."""
    request = {"system": bug.system, "version": bug.version_for(method), "nodes": bug.nodes, "environment": "exact"}
    registry.prepare(registry.by_name(bug.system, bug.version_for(method), {}))
    if method in ("search", "fixed"):
        space = Space.of(request | {"seed": first_seed})
        return space.trial

    def baseline(seed: int) -> Trial:
        trial = resolve(request | {"faults": ("all",), "seed": seed})
        return replace(trial, rate=None) if method == "full-rate" else trial

    return baseline


def observed(run: RunDirectory, summary: RunSummary) -> list[str]:
    """Return the anomalies that the system does not document, each with its error line, and the logged exceptions."""
    signatures = [problem.signature for problem in summary.problems if not problem.documented]
    names = {f"{signature.anomaly} {signature.error}".strip() for signature in signatures}
    names |= {template_of(error.text) for error in logged_errors(read_logs(run))}
    if DIVERGED in names and (difference := odd_replica(summary)):
        # A divergence ends the run, so the last episode has caused it.
        kinds = {"crashes" if kind in CRASHES else kind for kind in last_faults(run, summary)}
        names.add(f"{difference} after {' and '.join(sorted(kinds & {'crashes', 'maintenance'}))}")
    return sorted(names)


def odd_replica(summary: RunSummary) -> str:
    """Return how the count in a diverged replica's digest compares with the majority's, or "" if none differs."""
    reasons = " ".join(checker.reason for checker in summary.checkers)
    counts = sorted(map(int, re.findall(r"'(?:revision )?(\d+) (?:hash|znodes)", reasons)))
    if len(set(counts)) < 2:
        return ""
    return AHEAD if counts[-1] > statistics.median(counts) else BEHIND


def last_faults(run: RunDirectory, summary: RunSummary) -> set[str]:
    """Return the kinds of fault that were injected in the round that showed a divergence."""
    plan = Prepared.of(Trial.load(run.trial), with_workloads=False).plan
    divergence = next(problem for problem in summary.problems if problem.signature.anomaly == DIVERGED)
    failure = failure_of(divergence, plan, run.load_faults())
    return {event.fault for events in failure.events[-1:] for event in events}


def load(results: Path) -> list[Record]:
    """Read the records. A last line that an interruption has cut short is removed."""
    content = results.read_bytes() if results.exists() else b""
    complete = content[: content.rfind(b"\n") + 1]
    if complete != content:
        results.write_bytes(complete)
    return [json.loads(line) for line in complete.splitlines()]


def extend(results: Path, bug: Bug, method: str, seed: int, cpu_s: float, *, until_hit: bool) -> None:
    """Run the trials that one series still lacks."""
    series = bug.series(method, seed)
    records = [record for record in load(results) if record["series"] == series]
    root = results.with_suffix(".runs") / series

    def needs_more() -> bool:
        _, is_hit = first_hit(records, bug.symptom)
        return is_unfinished(records, cpu_s) and not (until_hit and is_hit)

    def jobs() -> Iterator[Job]:
        trial_of = trials_of(bug, method, seed * TRIALS_PER_SEED)
        root.mkdir(parents=True, exist_ok=True)
        while needs_more():
            number = seed * TRIALS_PER_SEED + len(records)
            shutil.rmtree(root / f"seed-{number}", ignore_errors=True)  # left by an interruption
            yield Job(trial_of(number), number, observed, keeps=bool)

    if not needs_more():
        return
    for job, finished in run_jobs(jobs(), Repeats(budget_s=math.inf), root):
        summary = finished.summary
        record = {"series": series, "seed": job.seed, "cpu_s": finished.cpu_s, "validity": summary.validity}
        record |= {"faults": sum(summary.faults.bit.values())}
        record |= {"symptoms": finished.examination or [], "failure": "" if summary.was_checked else summary.reason}
        records.append(record)
        print(json.dumps(record), flush=True)
        with results.open("a") as file:
            file.write(json.dumps(record) + "\n")


def is_unfinished(records: Sequence[Record], cpu_s: float) -> bool:
    cannot_run = sum(bool(record["failure"]) for record in records[-TRIES:]) == TRIES
    return not cannot_run and sum(record["cpu_s"] for record in records) < cpu_s


def first_hit(records: Sequence[Record], symptom: str) -> tuple[float, bool]:
    """Return the CPU time until the end of the first trial with the symptom or of the last, and whether it had it."""
    cpu_s = 0.0
    for record in records:
        cpu_s += record["cpu_s"]
        if any(re.search(symptom, name) for name in record["symptoms"]):
            return cpu_s, True
    return cpu_s, False


def cell(records: Sequence[Record], bug: Bug, method: str, seeds: int) -> str:
    """Format the median time to the first hit. If a seed has missed the bug, the median is a lower bound."""
    names = [bug.series(method, seed) for seed in range(1, seeds + 1)]
    every = [[record for record in records if record["series"] == name] for name in names]
    outcomes = [first_hit(series, bug.symptom) for series in every if series]
    if not outcomes:
        return "not run"
    hits = sum(is_hit for _, is_hit in outcomes)
    median = statistics.median(cpu_s for cpu_s, _ in outcomes)
    return f"{'' if hits == len(outcomes) else '≥ '}{median:.0f} s ({hits}/{len(outcomes)})"


def main() -> None:
    names = [bug.name for bug in BUGS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("results", type=Path)
    parser.add_argument("--bugs", nargs="+", choices=names, default=names)
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=METHODS)
    parser.add_argument("--seeds", type=int, default=5)
    parser.add_argument("--cpu", type=float, default=600, help=f"seconds for each seed; {JVM_FACTOR} times on a JVM")
    parser.add_argument("--until-hit", action="store_true", help="end each series at its first hit")
    arguments = parser.parse_args()
    bugs = [bug for bug in BUGS if bug.name in arguments.bugs]
    for seed in range(1, arguments.seeds + 1):
        for bug in bugs:
            cpu_s = arguments.cpu * (JVM_FACTOR if bug.system == "zookeeper" else 1)
            for method in arguments.methods:
                extend(arguments.results, bug, method, seed, cpu_s, until_hit=arguments.until_hit)
    records = load(arguments.results)
    print(f"| Bug | {' | '.join(METHODS)} |\n|---|{'--:|' * len(METHODS)}")
    for bug in bugs:
        print(f"| {bug.name} | {' | '.join(cell(records, bug, method, arguments.seeds) for method in METHODS)} |")


if __name__ == "__main__":
    main()
