"""How many drawn trials of rounds fail on a system, and what they cost.

The trials have consecutive seeds and a search's settings: its faults, its environment, its sizes of a cluster and its
smallest tunables. They run one at a time. A trial fails if it has any problem. DIRECTORY keeps the runs that are not
VALID. A named system gets its trials here even if a search would not give it any. Build examples/raft first.
With --as-in-search, the trials are all kinds of a search's random trials but cohorts: every fourth has other episodes,
and a fault may hit a node that catches up after rounds.
Usage: python benchmarks/rounds.py DIRECTORY SYSTEM [--trials 100] [--seed 1] [--option mistake=NAME] [--nodes 5]
       [--distribution failovers] [--env local] [--faults kill] [--system-version VERSION] [--until-failure]
       [--cpu SECONDS] [--as-in-search]
"""

from __future__ import annotations

import argparse
import math
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from seatrial.checkers.counts import CountKind, total
from seatrial.harness.faults.generators.rounds import Distribution
from seatrial.harness.search.draw.facts import Facts
from seatrial.harness.search.draw.rounds import round_space_of, trial_of_rounds
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.runners.repeat import Job, Repeats, Runner
from seatrial.harness.trial.settings.model import Trial

OTHER_EPISODES_PERIOD = 4


def trials_of(arguments: argparse.Namespace) -> Iterator[Trial]:
    given = {
        "system": arguments.system,
        "version": arguments.system_version,
        "seed": arguments.seed,
        "nodes": arguments.nodes,
        "environment": arguments.env,
        "faults": tuple(arguments.faults.split(",")) if arguments.faults else (),
        "options": dict(option.split("=", 1) for option in arguments.option),
    }
    space = Space.of({name: value for name, value in given.items() if value})
    # If the system has no status and several writers, no round takes place.
    of_rounds = replace(round_space_of(space, Facts()), has_sole_writer=True)
    if obstacle := of_rounds.obstacle():
        sys.exit(f"{arguments.system} gets no rounds, because {obstacle}")
    for number in range(arguments.trials):
        others, place = divmod(number, OTHER_EPISODES_PERIOD)
        if not arguments.as_in_search:
            yield of_rounds.trial(number, arguments.seed + number, arguments.distribution)
        elif place == 0:
            yield space.trial(arguments.seed + others)
        else:
            yield trial_of_rounds(space, Facts(), number - others - 1)


def measure(arguments: argparse.Namespace) -> None:
    tally: Counter[str] = Counter()
    cpu_s = 0.0
    with closing(Runner(Repeats(runs=1))) as runner:
        for trial in trials_of(arguments):
            ((_, finished),) = runner.run_all([Job(trial, trial.seed, completes=False)], arguments.directory)
            run = finished.summary
            cpu_s += finished.cpu_s
            taken = total(run.established, CountKind.ROUNDS)
            missed = total(run.established, CountKind.ROUNDS_MISSED)
            is_unknown = not run.problems and run.validity != "VALID"
            tally.update(trials=1, failures=int(bool(run.problems)), unknown=int(is_unknown))
            tally.update(taken=taken, missed=missed)
            result = ", ".join(problem.signature.describe() for problem in run.problems) or run.reason or run.validity
            subject = f"seed {trial.seed}, {trial.nodes} nodes, {trial.plan[0]['episode_name']}"
            print(
                f"{subject}: {taken} of {taken + missed} took place, {finished.cpu_s:.1f} CPU s: {result}", flush=True
            )
            if (run.problems and arguments.until_failure) or cpu_s >= arguments.cpu:
                break
    print(f"{tally['failures']} of {tally['trials']} trials failed, and {tally['unknown']} others were not VALID")
    print(f"{tally['taken']} of {tally['taken'] + tally['missed']} rounds took place")
    for_failure = f", {cpu_s / tally['failures']:.1f} for each failure" if tally["failures"] else ""
    print(f"{cpu_s:.1f} CPU s in all, {cpu_s / tally['trials']:.2f} for each trial{for_failure}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path)
    parser.add_argument("system")
    parser.add_argument("--system-version")
    parser.add_argument("--option", action="append", default=[])
    parser.add_argument("--nodes", type=int)
    parser.add_argument("--env")
    parser.add_argument("--faults")
    parser.add_argument("--trials", type=int, default=100)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--distribution", type=Distribution, choices=list(Distribution))
    parser.add_argument("--until-failure", action="store_true")
    parser.add_argument("--as-in-search", action="store_true")
    parser.add_argument("--cpu", type=float, default=math.inf, help="start no trial after this many CPU seconds")
    arguments = parser.parse_args()
    if arguments.trials < 1:
        parser.error("--trials must be at least 1")
    arguments.directory.mkdir(parents=True, exist_ok=True)
    measure(arguments)


if __name__ == "__main__":
    main()
