"""The worker process of a mutant search: applies a mutant (or none), and runs cases until one is INVALID.

    python -m seatrial.simtest.mutants.worker NAME [--first-seed 0] [--seeds 2000] [--case FILE] [--untouched]

The result is printed as one line of JSON. `hunt_mutants` starts one process per mutant, because a mutant affects all
imported code. This module measures wall time and abandons a case that hangs, since a mutant may cause an endless loop
that no limit on events would catch.
Invariant: no module that a mutant may change is imported before the mutant is applied.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import select
import signal
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from types import FrameType
from typing import Any, Final, NoReturn, TypeAlias

from seatrial.lifetimes.processes import die_with_parent
from seatrial.sim.launch import ensure_deterministic_process
from seatrial.simtest.mutants.mutation import Mutant, plant
from seatrial.simtest.mutants.registry import MUTANTS

CORE_CASE_SECONDS_MAX: Final = 60
FULL_CASE_SECONDS_MAX: Final = 240
NO_OUTCOME: Final = "simulator-crash"  # a failure of the simulator or the host, which does not count as detection
_DIED: Final = (NO_OUTCOME, "the process that ran the case exited without an outcome")

Violations: TypeAlias = list[tuple[str, str]]


class CaseHangs(Exception):
    """A case exceeded its time limit."""


def main(arguments: list[str]) -> int:
    options = _options(arguments)
    mutant = MUTANTS[options.name]
    die_with_parent(os.getppid())
    if mutant.level == "full":
        ensure_deterministic_process()
    if not options.untouched:
        plant(mutant)
    if options.case:
        found = _hunt(mutant, [_loaded(options.case)], options.seconds)
    else:
        found = _hunt(
            mutant, _drawn(mutant, range(options.first_seed, options.first_seed + options.seeds)), options.seconds
        )
    print(json.dumps(found), flush=True)
    return 0


def _options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m seatrial.simtest.mutants.worker")
    parser.add_argument("name", choices=list(MUTANTS))
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=2_000)
    parser.add_argument("--seconds", type=float, default=float("inf"), help="start no new case after this many seconds")
    parser.add_argument("--case", type=Path, help="run only this case file")
    parser.add_argument("--untouched", action="store_true", help="run the same cases on the unmodified code")
    return parser.parse_args(arguments)


def _loaded(path: Path) -> Any:
    from seatrial.sim.case import Case

    return Case.load_file(path)


def _drawn(mutant: Mutant, seeds: Iterable[int]) -> Iterator[Any]:
    from seatrial.simtest.mutants.cases import FAMILIES

    draw = FAMILIES[mutant.cases].draw
    return (draw(seed, mutant.level) for seed in seeds)


def _hunt(mutant: Mutant, cases: Iterable[Any], seconds_max: float) -> dict[str, Any]:
    """Run cases until one fails or `seconds_max` has passed, and return the result as a dict for JSON output.

    The result has the number of cases tried and the elapsed time, excluding imports. If a case failed, it also has that
    case and its first violation.
    """
    outcomes = _full_outcomes if mutant.level == "full" else _core_outcomes
    run = outcomes(cases)
    began = time.monotonic()
    tried = 0
    for case, violations in run:
        tried += 1
        seconds = time.monotonic() - began
        if violations:
            name, message = violations[0]
            if name == NO_OUTCOME:
                return {"found": False, "problem": f"seed {case.seed}: {message}", "tried": tried, "seconds": seconds}
            found = {"found": True, "seed": case.seed, "violation": name, "message": message, "case": case.to_toml()}
            return {**found, "tried": tried, "seconds": seconds}
        if seconds > seconds_max:
            break
    return {"found": False, "tried": tried, "seconds": time.monotonic() - began}


def _core_outcomes(cases: Iterable[Any]) -> Iterator[tuple[Any, Violations]]:
    from seatrial.simtest.core import run_case

    return ((case, _watched(run_case, case)) for case in cases)


def _watched(run_case: Callable[[Any], Any], case: Any) -> Violations:
    """Run the case in this process, with an alarm as its time limit."""

    def hangs(signum: int, frame: FrameType | None) -> None:
        raise CaseHangs(f"the case of seed {case.seed} did not end within {CORE_CASE_SECONDS_MAX} s")

    signal.signal(signal.SIGALRM, hangs)
    signal.alarm(CORE_CASE_SECONDS_MAX)
    try:
        outcome = run_case(case)
    except CaseHangs as error:
        return [("hang", str(error))]
    finally:
        signal.alarm(0)
    return [(violation.name, violation.message) for violation in outcome.violations]


def _full_outcomes(cases: Iterable[Any]) -> Iterator[tuple[Any, Violations]]:
    """Return an iterator that runs each full-level case in a forked process and yields it with its violations.

    All code is imported before the first fork, so that every case starts from the same state.
    """
    from seatrial.harness.environments.simulated.preload import warm
    from seatrial.sim import sandbox
    from seatrial.simtest.full import run_case

    sandbox.install()
    warm()
    gc.collect()
    gc.freeze()
    gc.disable()
    return ((case, _forked(run_case, case)) for case in cases)


def _forked(run_case: Callable[[Any], Any], case: Any) -> Violations:
    reading, writing = os.pipe()
    parent = os.getpid()
    child = os.fork()
    if child == 0:
        _be_child(run_case, case, writing, parent)
    os.close(writing)
    said = bytearray()
    deadline = time.monotonic() + FULL_CASE_SECONDS_MAX
    try:
        while (left := deadline - time.monotonic()) > 0:
            if not select.select([reading], [], [], left)[0]:
                break
            part = os.read(reading, 1 << 16)
            if not part:
                return [(name, message) for name, message in json.loads(said)] if said else [_DIED]
            said += part
        os.kill(child, signal.SIGKILL)
        return [("hang", f"the case of seed {case.seed} did not end within {FULL_CASE_SECONDS_MAX} s")]
    finally:
        os.close(reading)
        os.waitpid(child, 0)


def _be_child(run_case: Callable[[Any], Any], case: Any, writing: int, parent: int) -> NoReturn:
    try:
        die_with_parent(parent)
        violations = [(violation.name, violation.message) for violation in run_case(case).violations]
        with os.fdopen(writing, "w") as channel:
            json.dump(violations, channel)
    except BaseException:  # the parent sees no output; the traceback is for debugging
        traceback.print_exc()
    finally:
        os._exit(0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
