"""Compare `seatrial stress` with a native loop, at equal CPU time, on small racy C programs.

Each program gets `--seeds` attempts of each kind. An attempt ends at its first failure, or after `--cpu` CPU seconds
of its processes. The figures are the attempts that found the bug, and their median CPU time. That of `stress` includes
its own start and the shrinking and storing of the failure. A native run that takes over two seconds counts as a hang.
The loop runs two programs at once, like `stress --jobs 2`, and also ends after `--wall` seconds.
"""

import argparse
import json
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PROGRAMS = [ROOT / "examples/flaky/commit_test.c", *sorted((ROOT / "benchmarks/racy").glob("*.c"))]
JOBS = 2
HANG_S = 2
Attempt = tuple[float | None, int]


def children_cpu_s() -> float:
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def fails(program: Path) -> bool:
    try:
        return subprocess.run([program], stderr=subprocess.DEVNULL, timeout=HANG_S, check=False).returncode != 0
    except subprocess.TimeoutExpired:
        return True


def native_attempt(program: Path, cpu_s: float, wall_s: float) -> Attempt:
    """Return the CPU time until the first failure, or None, and the number of runs."""
    began_s, end_s, runs = children_cpu_s(), time.monotonic() + wall_s, 0
    with ThreadPoolExecutor(JOBS) as pool:
        while children_cpu_s() - began_s < cpu_s and time.monotonic() < end_s:
            runs += JOBS
            if True in list(pool.map(fails, [program] * JOBS)):
                return children_cpu_s() - began_s, runs
    return None, runs


def stress_attempt(program: Path, seed: int, cpu_s: float) -> Attempt:
    """Return the CPU time until the failure was stored, or None, and the number of drawn schedules."""
    options = ["-x", "--json", f"--seed={seed}", f"--jobs={JOBS}", f"--time-limit={cpu_s}s"]
    began_s = children_cpu_s()
    command = [sys.executable, "-m", "seatrial", "stress", *options, "--", str(program)]
    done = subprocess.run(command, cwd=program.parent, capture_output=True, timeout=cpu_s + 120, check=False)
    spent_s, result = children_cpu_s() - began_s, json.loads(done.stdout)
    is_found = result["validity"] == "INVALID" and spent_s <= cpu_s
    return spent_s if is_found else None, sum(case["schedules"] for case in result["cases"])


def describe(attempts: list[Attempt]) -> str:
    found = [cpu_s for cpu_s, _ in attempts if cpu_s is not None]
    median = f", {statistics.median(found):.2f} CPU s" if found else ""
    return f"{len(found)} of {len(attempts)}{median}, {statistics.median(runs for _, runs in attempts):,.0f} runs"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--cpu", type=float, default=4)
    parser.add_argument("--wall", type=float, default=60)
    options = parser.parse_args()
    print("| Program | Native loop | `seatrial stress` |\n|---|---|---|")
    with tempfile.TemporaryDirectory() as scratch:
        for source in PROGRAMS:
            program = Path(scratch, source.stem)
            subprocess.run(["cc", "-g", "-pthread", "-o", program, source], check=True)
            native = [native_attempt(program, options.cpu, options.wall) for _ in range(options.seeds)]
            stress = [stress_attempt(program, seed, options.cpu) for seed in range(1, options.seeds + 1)]
            print(f"| `{source.stem}` | {describe(native)} | {describe(stress)} |", flush=True)


if __name__ == "__main__":
    main()
