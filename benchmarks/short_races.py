"""Compares the engine's schedules with a native loop, at equal CPU time, on small programs with a race.

Each side gets the same CPU time for each program, including its own overhead. The first schedule, which also
disassembles the program, is not counted. Without `--programs`, the cases of tests/engine/programs/short_races.c run.
Usage: python benchmarks/short_races.py [--cpu-s 3] [--programs FILE...]
"""

from __future__ import annotations

import argparse
import resource
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from seatrial.engine.command import Command, Ending, run
from seatrial.engine.schedules import Planner, Schedule

SOURCE = Path(__file__).parents[1] / "tests/engine/programs/short_races.c"
CASES = ("gap", "third_round", "inversion", "withdrawal")
HANG_S = 5


def cpu_s() -> float:
    return sum(sum(resource.getrusage(who)[:2]) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))


def tally(fails: Callable[[], bool], budget_s: float) -> str:
    began, runs, failures, first = cpu_s(), 0, 0, "never"
    while cpu_s() - began < budget_s:
        runs += 1
        if fails():
            first = first if failures else f"{cpu_s() - began:.2f} s"
            failures += 1
    return f"{failures} of {runs} | {first}"


def compare(arguments: Sequence[str], budget_s: float) -> str:
    command, planner = Command.here(arguments), Planner(1)
    run(command, Schedule(0))

    def fails_under_engine() -> bool:
        outcome = run(command, planner.next())
        planner.learn(outcome)
        if outcome.ending is Ending.LIMIT:
            raise SystemExit(outcome.limit)
        return outcome.ending is not Ending.EXITED or outcome.status != 0

    def fails_natively() -> bool:
        try:
            return subprocess.run(arguments, capture_output=True, timeout=HANG_S).returncode != 0
        except subprocess.TimeoutExpired:
            return True

    return f"{tally(fails_under_engine, budget_s)} | {tally(fails_natively, budget_s)}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cpu-s", type=float, default=3)
    parser.add_argument("--programs", nargs="+", default=[])
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        commands = {Path(program).name: [program] for program in options.programs}
        if not commands:
            subprocess.run(["cc", "-g", "-pthread", "-o", f"{scratch}/races", SOURCE], check=True)
            commands = {case: [f"{scratch}/races", case] for case in CASES}
        print("| Program | Failed schedules | CPU time to the first | Failed native runs | CPU time to the first |")
        print("|---|---|---|---|---|")
        for name, arguments in commands.items():
            print(f"| {name} | {compare(arguments, options.cpu_s)} |", flush=True)


if __name__ == "__main__":
    main()
