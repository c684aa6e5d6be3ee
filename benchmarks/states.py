"""The changed objects that a default search compares across a fault per CPU second, beside those of another checkout.

An object counts once if it accepted a change, and a whole answer about it was compared with an earlier one. CPU time
includes all processes, the checklist and any shrinking.

Usage: python benchmarks/states.py RESULTS --against CHECKOUT [--system nats] [--budget 60s]
"""

from __future__ import annotations

import argparse
import json
import os
import resource
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


def objects_in(scratch: Path) -> int:
    result = json.loads((scratch / "search/search.json").read_text())
    return sum(one["count"] for one in result["established"] if one["kind"] == "objects-recalled")


def objects_per_cpu_s(checkout: Path, options: list[str], scratch: Path) -> float:
    scratch.mkdir(parents=True)
    environment = os.environ | {"PYTHONPATH": str(checkout / "src")}
    command = [sys.executable, "-m", "seatrial", "search", *options, "--jobs=1", f"--out={scratch}/search"]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if not (scratch / "search/search.json").exists():
        sys.exit(done.stdout + done.stderr)
    objects = objects_in(scratch)
    cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    print(done.stdout, file=sys.stderr)
    print(f"{checkout.name}: {objects:,} objects in {cpu_s:.0f} CPU s", flush=True)
    return objects / cpu_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="a new directory for the two searches")
    parser.add_argument("--against", type=Path, required=True, help="a directory with the src of another commit")
    parser.add_argument("--system", default="nats")
    parser.add_argument("--system-version")
    parser.add_argument("--budget", default="60s")
    parser.add_argument("--seed", default="1")
    given = parser.parse_args()
    options = [f"--system={given.system}", f"--budget={given.budget}", f"--seed={given.seed}"]
    if given.system_version:
        options.append(f"--system-version={given.system_version}")
    theirs = objects_per_cpu_s(given.against.resolve(), options, given.directory.resolve() / "theirs")
    ours = objects_per_cpu_s(ROOT, options, given.directory.resolve() / "ours")
    ratio = f"ratio {ours / theirs:.1f}" if theirs else "use a longer --budget for a ratio"
    print(f"objects per CPU s: {ours:.2f}, against {theirs:.2f} ({ratio})")


if __name__ == "__main__":
    main()
