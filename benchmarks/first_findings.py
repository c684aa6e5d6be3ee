"""Measures the CPU time until the default `seatrial search` reports its first finding.

    python benchmarks/first_findings.py results mistakes/*.toml --cpu 300 --seeds 3 --jobs 2
    python benchmarks/first_findings.py results examples/raft/raftkv.toml --option mistake=long-lease --seeds 10

Each search is interrupted at that finding, or after the trial that exceeds --cpu. With --time-limit, it has one job and
that limit. The same command resumes an interrupted benchmark. To measure a first attempt, run it once on systems whose
bugs you have not seen.
"""

from __future__ import annotations

import argparse
import json
import math
import shutil
import statistics
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

SEEDS_APART = 1000
POLL_S = 0.5
EXIT_S = 60
WALL_PER_CPU = 10


@dataclass(frozen=True)
class Search:
    system: str
    seed: int
    directory: Path
    cpu_s: float
    options: Sequence[str]
    time_limit: str | None

    def result(self) -> dict[str, Any]:
        """Return the content of search.json when the search was interrupted."""
        stored = self.directory.with_suffix(".json")
        if not stored.exists():
            stored.write_text(json.dumps(self._run()))
        return dict(json.loads(stored.read_text()))

    def _run(self) -> dict[str, Any]:
        shutil.rmtree(self.directory, ignore_errors=True)
        command = [sys.executable, "-m", "seatrial", "search", "--system", self.system, "--seed", str(self.seed)]
        command += ["--out", str(self.directory), *(f"--option={option}" for option in self.options)]
        if self.time_limit:
            command += ["--time-limit", self.time_limit, "--jobs", "1"]
        else:
            command += ["--budget", f"{WALL_PER_CPU * self.cpu_s:.0f}s"]
        with self.directory.with_suffix(".log").open("w") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            while True:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(POLL_S)
                result = self._so_far()
                if result["findings"] or result["cpu_s"] >= self.cpu_s or process.returncode is not None:
                    return result
        finally:
            process.terminate()
            process.wait(EXIT_S)

    def _so_far(self) -> dict[str, Any]:
        file = self.directory / "search.json"
        return dict(json.loads(file.read_text())) if file.exists() else {"findings": [], "unknown": [], "cpu_s": 0}


def first_s(result: dict[str, Any]) -> float:
    return min((float(finding["first_cpu_s"]) for finding in result["findings"]), default=math.inf)


def cell(result: dict[str, Any]) -> str:
    anomalies = ", ".join(finding["anomaly"] for finding in result["findings"])
    text = f"{first_s(result):.0f} ({anomalies})" if anomalies else f"none in {result['cpu_s']:.0f}"
    without_verdict = sum(len(group["seeds"]) for group in result["unknown"])
    return text + (f", {without_verdict} UNKNOWN" if without_verdict else "")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("results", type=Path)
    parser.add_argument("systems", nargs="+", help="names or system files")
    parser.add_argument("--option", action="append", default=[], metavar="NAME=VALUE", help="an option of each system")
    parser.add_argument("--cpu", type=float, default=300, help="seconds for each search")
    parser.add_argument("--time-limit", metavar="DURATION", help="pass this to each search")
    parser.add_argument("--seeds", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=1)
    arguments = parser.parse_args()
    arguments.results.mkdir(parents=True, exist_ok=True)
    print("| System | Median CPU s | Each seed |\n|---|--:|---|")
    with ThreadPoolExecutor(arguments.jobs) as pool:
        futures = {}
        for system in arguments.systems:
            name = "-".join([*Path(system).with_suffix("").parts[-2:], *arguments.option]).replace(".", "-")
            seeds = range(1, arguments.seeds * SEEDS_APART, SEEDS_APART)
            searches = [
                Search(
                    system,
                    seed,
                    arguments.results / f"{name}-{seed}",
                    arguments.cpu,
                    arguments.option,
                    arguments.time_limit,
                )
                for seed in seeds
            ]
            futures[name] = [pool.submit(search.result) for search in searches]
        for name, some in futures.items():
            results = [future.result() for future in some]
            median = statistics.median(map(first_s, results))
            print(f"| {name} | {median:.0f} | {'; '.join(map(cell, results))} |", flush=True)


if __name__ == "__main__":
    main()
