"""Compares a search that varies its rare rounds with one that only draws trials, at equal CPU time.

    python benchmarks/learning.py results --system raftkv.toml --nodes 3 --cpu 300 --seeds 3

Both searches draw the same trials, which therefore run only once. Neither shrinks a failure or avoids its cause.
Each trial's result is stored in the directory, so the same command resumes an interrupted benchmark.
"""

from __future__ import annotations

import argparse
import pickle
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import count
from pathlib import Path

from seatrial.harness.drivers import registry
from seatrial.harness.search.campaign import Campaign, examination_of
from seatrial.harness.search.findings import Examination, examine
from seatrial.harness.search.memory import Memory
from seatrial.harness.search.schedule import Schedule
from seatrial.harness.search.trials import Space
from seatrial.harness.trial.runners.repeat import Job, Repeats, run_jobs
from seatrial.harness.trial.settings.model import Trial

TRIALS_PER_SEED = 10_000


@dataclass(frozen=True)
class Result:
    cpu_s: float
    examination: Examination


def result_of(trial: Trial, directory: Path) -> Result:
    stored = directory / f"{trial.seed}.pickle"
    if not stored.exists():
        shutil.rmtree(directory / f"seed-{trial.seed}", ignore_errors=True)
        ((_, finished),) = run_jobs([Job(trial, trial.seed, examine)], Repeats(runs=1), directory)
        stored.write_bytes(pickle.dumps((finished.cpu_s, examination_of(finished))))
    return Result(*pickle.loads(stored.read_bytes()))


def with_learning(space: Space, directory: Path) -> Iterator[Result]:
    schedule = Schedule(space, Campaign(kinds=space.kinds), Memory(system=space.driver.name))
    while True:
        trial = schedule.next_trial()
        result = result_of(trial, directory)
        schedule.learn(trial, result.examination)
        yield result


def without_learning(space: Space, directory: Path) -> Iterator[Result]:
    return (result_of(space.trial(seed), directory) for seed in count(space.base.seed))


def measure(results: Iterator[Result], budget_s: float) -> str:
    """Return the cells of a row. The trial that exceeds the budget does not count."""
    cpu_s, trials = 0.0, 0
    reached: set[str] = set()
    failed_s = []
    for result in results:
        cpu_s += result.cpu_s
        if cpu_s > budget_s:
            break
        trials += 1
        reached.update(name for visit in result.examination.visits for name in visit.reached)
        if result.examination.failures:
            failed_s.append(cpu_s)
    first = f"{failed_s[0]:.0f} s" if failed_s else "–"
    return f"{trials} | {len(reached):,} | {len(failed_s)} | {first}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("results", type=Path)
    parser.add_argument("--system", required=True)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--cpu", type=float, default=300, help="seconds for each search")
    parser.add_argument("--seeds", type=int, default=1)
    arguments = parser.parse_args()
    directory = arguments.results.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    print("| Seed | Search | Trials | Blocks, log lines and sites | Failed trials | First failure |")
    print("|--:|---|--:|--:|--:|--:|")
    for number in range(arguments.seeds):
        seed = 1 + number * TRIALS_PER_SEED
        space = Space.of({"system": arguments.system, "nodes": arguments.nodes, "seed": seed})
        registry.prepare(space.driver)
        for search in (with_learning, without_learning):
            cells = measure(search(space, directory), arguments.cpu)
            print(f"| {seed} | {search.__name__.replace('_', ' ')} | {cells} |", flush=True)


if __name__ == "__main__":
    main()
