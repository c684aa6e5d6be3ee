"""Where the CPU time of a search goes, and how many faults take effect per CPU second.

Each process's CPU time is sampled from /proc. The first search of a build also compiles and disassembles it, so run
this twice. Further arguments are passed to `seatrial search`.
Usage: python benchmarks/search_speed.py [--systems etcd,hashicorp-raft] [--budget 40s] [...]
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from seatrial.harness.environments.local.subreaper import descendants

SAMPLE_S = 0.1


def part_of(pid: int) -> str:
    arguments = Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0")
    if Path(arguments[0]).name.startswith("engine-"):
        return "engine"
    if arguments[0] != sys.executable:
        return "nodes"
    return "Python inside the engine" if "-c" in arguments else "Python outside"


def cpu_ticks(pid: int) -> int:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return int(fields[11]) + int(fields[12])


def measure(command: Sequence[str]) -> Counter[str]:
    """Run the command, and return the CPU time of each part, in clock ticks."""
    latest: dict[int, tuple[str, int]] = {}
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as search:
        while search.poll() is None:
            for pid in (search.pid, *descendants(search.pid)):
                with suppress(FileNotFoundError, ProcessLookupError):  # It has just ended.
                    if Path(f"/proc/{pid}/cmdline").read_bytes():  # A zombie has none.
                        latest[pid] = part_of(pid), cpu_ticks(pid)
            time.sleep(SAMPLE_S)
    parts: Counter[str] = Counter()
    for part, ticks in latest.values():
        parts[part] += ticks
    return parts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--systems", default="etcd,hashicorp-raft")
    parser.add_argument("--budget", default="40s")
    options, rest = parser.parse_known_args()
    for system in options.systems.split(","):
        with tempfile.TemporaryDirectory() as out:
            arguments = ["--system", system, "--seed", "1", "--budget", options.budget, "--out", out, *rest]
            parts = measure([sys.executable, "-m", "seatrial", "search", *arguments])
            result = json.loads(Path(out, "search.json").read_text())
        total_s = parts.total() / os.sysconf("SC_CLK_TCK")
        faults = sum(result["faults"].values())
        shares = ", ".join(f"{part} {ticks / parts.total():.0%}" for part, ticks in parts.most_common())
        print(f"{system}: {result['trials']} trials and {faults} faults in {total_s:.0f} CPU s")
        print(f"  {faults / total_s:.1f} faults per CPU s; {shares}")


if __name__ == "__main__":
    main()
