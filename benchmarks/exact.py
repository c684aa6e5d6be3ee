"""What exact replay costs: virtual seconds per CPU second, and the CPU time of the same trial with `--env local`.

The CPU time is that of all processes, including start-up and checking. With `--seeds`, the INVALID runs per CPU minute
are compared too. Further arguments are passed to `seatrial run`.
Usage: python benchmarks/exact.py [--systems etcd,redis,pysyncobj] [--seeds 1] [--duration 30s] [--rate 50] [...]
"""

from __future__ import annotations

import argparse
import resource
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from seatrial.engine.build import built
from seatrial.engine.recording import Recording


def cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(environment: str, arguments: Sequence[str], seeds: int) -> tuple[float, float, int]:
    """Run each seed, and return the CPU time, the virtual time and the number of INVALID runs."""
    before, virtual_s, invalid = cpu_s(), 0.0, 0
    for seed in range(1, seeds + 1):
        with tempfile.TemporaryDirectory() as out:
            command = [sys.executable, "-m", "seatrial", "run", "--env", environment, "--seed", str(seed), "--out", out]
            done = subprocess.run([*command, *arguments], capture_output=True, text=True)
            if not (Path(out) / "verdict.json").exists():
                sys.exit(done.stderr)
            invalid += done.returncode == 1
            if environment == "exact":
                recording = Recording.load(Path(out) / "exact.json")
                virtual_s += (recording.elapsed_ns - recording.checkpoints[0][0]) / 1e9
    return cpu_s() - before, virtual_s, invalid


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", default="etcd,redis,pysyncobj")
    parser.add_argument("--seeds", type=int, default=1)
    options, rest = parser.parse_known_args()
    built()
    for system in options.systems.split(","):
        arguments = ["--system", system, "--workload", "kv", "--faults", "kill,partition", "--duration", "30s"]
        arguments += ["--rate", "50", "--load-shape", "steady", "--keep-going", *rest]
        exact_s, virtual_s, exact_invalid = measure("exact", arguments, options.seeds)
        local_s, _, local_invalid = measure("local", arguments, options.seeds)
        print(
            f"{system}: {virtual_s / exact_s:.1f} virtual s per CPU s; {exact_s / local_s:.1f} times the CPU time of "
            f"local; INVALID per CPU minute: {60 * exact_invalid / exact_s:.1f} "
            f"(local: {60 * local_invalid / local_s:.1f})"
        )


if __name__ == "__main__":
    main()
