"""The CPU time of the checklist's items in a search with one job, beside that of another checkout.

Each search is interrupted as soon as no item is pending. The first search of a program also disassembles it.
Usage: python benchmarks/checklist_cost.py --system FILE [--against CHECKOUT]
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
POLL_S = 0.5
TIME_LIMIT = "40m"  # A named system's checklist gets a quarter of it.


def items_in(result: Path) -> list[dict[str, str | float]]:
    return json.loads(result.read_bytes())["checklist"] if result.exists() else []


def measure(checkout: Path, system: str) -> float:
    """Print the CPU time of each item, and return the sum."""
    with tempfile.TemporaryDirectory() as scratch:
        result = Path(scratch, "out", "search.json")
        options = [f"--system={system}", "--jobs=1", "--seed=1", f"--time-limit={TIME_LIMIT}", f"--out={result.parent}"]
        command = [sys.executable, "-m", "seatrial", "search", *options]
        environment = os.environ | {"PYTHONPATH": str(checkout / "src")}
        with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as search:
            while not (items := items_in(result)) or any(item["state"] == "pending" for item in items):
                if search.poll() is not None:
                    sys.exit(f"the search of {checkout} ended with status {search.returncode} before its checklist")
                time.sleep(POLL_S)
            search.terminate()
    for item in items:
        print(f"  {item['name']:20} {item['cpu_s']:6.1f} s  {item['state']}")
    total_s = sum(float(item["cpu_s"]) for item in items)
    print(f"{checkout}: {total_s:.1f} CPU s", flush=True)
    return total_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--system", default=str(ROOT / "examples/raft/raftkv.toml"))
    parser.add_argument("--against", type=Path)
    parser.add_argument("--checkout", type=Path, default=ROOT)
    arguments = parser.parse_args()
    own_s = measure(arguments.checkout, arguments.system)
    if arguments.against:
        print(f"ratio {own_s / measure(arguments.against, arguments.system):.2f}")


if __name__ == "__main__":
    main()
