"""How often a default run of a sound system is not VALID, and how much of a run follows its last fault.

The systems take turns, each with the seeds from 1 on. Every run appends a line to DIRECTORY/runs.jsonl, so a second
call continues the first. Only the directories of runs that are not VALID are kept. Build examples/raft first.
Usage: python benchmarks/sound_runs.py DIRECTORY [--runs 100] [--jobs 1] [--system etcd ...] [--faults all]
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import shutil
import statistics
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from pathlib import Path

SMALL_RAFT = Path(__file__).parents[1] / "examples" / "raft" / "raftkv.toml"
# An installed etcd may have known bugs, and hashicorp/raft has one with fewer trailing logs than its own default.
SYSTEMS = (
    "builtin",
    "etcd --system-version 3.7.5",
    "hashicorp-raft --option trailing-logs=10240",
    "openraft",
    shlex.quote(str(SMALL_RAFT)),
)
VERDICTS = {0: "VALID", 1: "INVALID", 2: "UNKNOWN"}
RUN_S_MAX = 900


@dataclass(frozen=True)
class Run:
    system: str
    seed: int
    verdict: str
    seconds: float
    tail_share: float | None  # the share of `seconds` after the last fault, up to the exit of the command
    load: float  # the host's load average at the end


def name_of(system: str) -> str:
    return Path(shlex.split(system)[0]).stem


def measure(system: str, seed: int, faults: str, directory: Path) -> Run:
    out = directory / f"{name_of(system)}-{seed}"
    shutil.rmtree(out, ignore_errors=True)  # An interrupted call may have left it.
    command = [sys.executable, "-m", "seatrial", "run", "--system", *shlex.split(system), "--faults", faults]
    began = time.time()
    with out.with_suffix(".txt").open("w") as output:
        command += ["--seed", str(seed), "--out", str(out)]
        status = subprocess.run(command, stdout=output, stderr=output, timeout=RUN_S_MAX, check=False).returncode
    ended, events = time.time(), out / "faults.jsonl"
    tail_share = (ended - events.stat().st_mtime) / (ended - began) if events.exists() else None
    if status == 0:
        shutil.rmtree(out)
    run = Run(
        system, seed, VERDICTS.get(status, f"exit status {status}"), ended - began, tail_share, os.getloadavg()[0]
    )
    with (directory / "runs.jsonl").open("a") as results:
        results.write(json.dumps(asdict(run)) + "\n")
    return run


def stored_runs(directory: Path) -> list[Run]:
    results = directory / "runs.jsonl"
    return [Run(**json.loads(line)) for line in results.read_text().splitlines()] if results.exists() else []


def summarize(runs: list[Run]) -> None:
    for system in dict.fromkeys(run.system for run in runs):
        own = [run for run in runs if run.system == system]
        verdicts = ", ".join(f"{count} {verdict}" for verdict, count in Counter(run.verdict for run in own).items())
        seconds, load = statistics.median(run.seconds for run in own), statistics.median(run.load for run in own)
        shares = [run.tail_share for run in own if run.tail_share is not None]
        tail = f"at most {max(shares):.0%} after the last fault" if shares else "no faults"
        print(f"{name_of(system):16} {verdicts}; median {seconds:.0f} s at a load of {load:.1f}; {tail}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--runs", type=int, default=100, help="in all, including those of earlier calls")
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--system", action="append", help="a system, and any options for its runs")
    parser.add_argument("--faults", default="kill,pause,partition")
    options = parser.parse_args()
    options.directory.mkdir(parents=True, exist_ok=True)
    systems = options.system or SYSTEMS
    done = {(run.system, run.seed) for run in stored_runs(options.directory)}
    planned = [(systems[number % len(systems)], 1 + number // len(systems)) for number in range(options.runs)]
    with ThreadPoolExecutor(options.jobs) as pool:
        pending = [pool.submit(measure, *one, options.faults, options.directory) for one in planned if one not in done]
        try:
            for future in pending:
                print(future.result(), flush=True)
        finally:
            pool.shutdown(cancel_futures=True)
    summarize(stored_runs(options.directory))


if __name__ == "__main__":
    main()
