"""Run a mutation testing campaign, which checks that the simulator detects each mutant.

    results = hunt_mutants("all", seeds_max=2000, jobs=2, progress=print)

For each mutant, a new process applies it and runs cases until one is INVALID. A second process then runs the same case
on the unmodified code.

Invariant: a mutant counts as detected only if that second run is VALID. Otherwise the failure had another cause.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

import msgspec

from seatrial.lifetimes.cancellation import run_shielded
from seatrial.sim.case import Level
from seatrial.simtest.mutants.mutation import Mutant
from seatrial.simtest.mutants.registry import chosen

SEEDS_MAX: Final = 2_000
SECONDS_MAX: Final = 1_800.0  # per mutant
_STOP_S: Final = 60.0  # the grace period for a worker process after its own time limit


class MutantResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the search for one mutant.

    Attributes:
        found: Whether a case was INVALID with the mutant and VALID without it.
        seed: The seed of that case.
        seconds: The time spent running cases.
        violation: The name of the violated invariant.
        case: The case as TOML.
        problem: Why the search itself failed, or how the unmodified code failed on that case. Otherwise "".
    """

    name: str
    level: Level
    cases: str
    found: bool
    seeds_tried: int
    seconds: float
    seed: int | None = None
    violation: str = ""
    message: str = ""
    case: str = ""
    problem: str = ""


class HuntFailed(Exception):
    """A worker process ended without a result."""


def hunt_mutants(
    names: Iterable[str] | str,
    *,
    seeds_max: int = SEEDS_MAX,
    first_seed: int = 0,
    seconds_max: float = SECONDS_MAX,
    jobs: int = 1,
    progress: Callable[[MutantResult], None] | None = None,
) -> list[MutantResult]:
    """Search for the named mutants, or "all", `jobs` at a time, and return the results in catalogue order.

    `progress` is called with each result as it arrives. Raises UnknownMutant.
    """
    mutants = chosen(names)

    async def hunt_all() -> list[MutantResult]:
        places = asyncio.Semaphore(max(1, jobs))

        async def one(mutant: Mutant) -> MutantResult:
            async with places:
                result = await _hunt(mutant, first_seed, seeds_max, seconds_max)
            if progress is not None:
                progress(result)
            return result

        return list(await asyncio.gather(*[one(mutant) for mutant in mutants]))

    return asyncio.run(hunt_all())


async def _hunt(mutant: Mutant, first_seed: int, seeds_max: int, seconds_max: float) -> MutantResult:
    limits = ["--first-seed", str(first_seed), "--seeds", str(seeds_max), "--seconds", str(seconds_max)]
    try:
        found = await _hunting_process([mutant.name, *limits], seconds_max + _STOP_S)
        problem = found.get("problem", "")
        if found["found"]:
            problem = await _untouched_problem(mutant, found["case"])
    except HuntFailed as error:
        found, problem = {"found": False, "tried": 0, "seconds": 0.0}, str(error)
    return MutantResult(
        name=mutant.name,
        level=mutant.level,
        cases=mutant.cases,
        found=found["found"] and not problem,
        seeds_tried=found["tried"],
        seconds=round(found["seconds"], 3),
        seed=found.get("seed"),
        violation=found.get("violation", ""),
        message=found.get("message", ""),
        case=found.get("case", ""),
        problem=problem,
    )


async def _untouched_problem(mutant: Mutant, case: str) -> str:
    """Run the case on the unmodified code. Return "" if it is VALID, and otherwise a description of the failure."""
    with tempfile.TemporaryDirectory(prefix="seatrial-mutant-") as directory:
        path = Path(directory) / "case.toml"
        path.write_text(case)
        found = await _hunting_process([mutant.name, "--untouched", "--case", str(path)], 10 * _STOP_S)
    if not found["found"]:
        return str(found.get("problem", ""))
    return f"the unmodified code is also INVALID on this case ({found['violation']}: {found['message']})"


async def _hunting_process(arguments: list[str], seconds_max: float) -> dict[str, Any]:
    """Run `python -m seatrial.simtest.mutants.worker` and return its result. Raises HuntFailed."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *("-m", "seatrial.simtest.mutants.worker", *arguments),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        process_group=0,  # so that its forks can be killed with it
    )
    try:
        async with asyncio.timeout(seconds_max):
            out, err = await process.communicate()
    except TimeoutError:
        raise HuntFailed(f"the process for mutant {arguments[0]} did not finish within {seconds_max:g} s") from None
    finally:
        if process.returncode is None:
            os.killpg(process.pid, 9)
            await run_shielded(process.wait())  # A second cancellation must not leave it unreaped.
    if process.returncode != 0:
        last = err.decode(errors="replace").strip().splitlines()[-1:]
        raise HuntFailed(
            f"the process for mutant {arguments[0]} exited with status {process.returncode}: {' '.join(last)}"
        )
    result: dict[str, Any] = json.loads(out.splitlines()[-1])
    return result
