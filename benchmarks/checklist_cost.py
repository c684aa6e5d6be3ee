"""The CPU time of a search with one job until every item of its checklist has had a try.

The search is then interrupted, unless --out keeps it. The first search of a program also disassembles it.
Usage: python benchmarks/checklist_cost.py --system FILE [--time-limit 3m] [--out DIRECTORY]
To measure another release, run this file with the Python that has it installed.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

ROOT = Path(__file__).resolve().parents[1]
POLL_S = 0.5


def items_in(out: Path) -> list[dict[str, Any]]:
    result = out / "search.json"
    return json.loads(result.read_bytes())["checklist"] if result.exists() else []


def untried(items: list[dict[str, Any]], log: Path) -> list[str]:
    """Return the items that have neither had a run nor been put off."""
    put_off = re.findall(r"putting off the item ([\w-]+)", log.read_text(errors="replace"))
    waiting = [item for item in items if item["state"] == "pending" or item.get("had_no_time")]
    return [item["name"] for item in waiting if not item["cpu_s"] and item["name"] not in put_off]


def cpu_s_of(search: psutil.Process) -> float:
    seconds = 0.0
    with suppress(psutil.Error):  # It has exited.
        for process in (search, *search.children(recursive=True)):
            with suppress(psutil.Error):
                seconds += sum(process.cpu_times()[:4])
    return seconds


def measure(system: str, time_limit: str, out: Path, *, runs_to_end: bool) -> None:
    """Print the CPU time of each item, and that of the search."""
    log, began_s, cpu_s = out.with_name(f"{out.name}.log"), time.monotonic(), 0.0
    options = [f"--system={system}", "--jobs=1", "--seed=1", f"--time-limit={time_limit}", f"--out={out}"]
    command = [sys.executable, "-m", "seatrial", "search", *options]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as search:
        process = psutil.Process(search.pid)
        while search.poll() is None and (not (items := items_in(out)) or untried(items, log)):
            time.sleep(POLL_S)
            cpu_s = max(cpu_s, cpu_s_of(process))
        wall_s, items = time.monotonic() - began_s, items_in(out)
        left = untried(items, log)
        if not runs_to_end:
            search.terminate()
    if not items:
        sys.exit(f"the search ended before its checklist:\n{log.read_text(errors='replace')}")
    for item in items:
        print(f"  {item['name']:20} {item['cpu_s']:6.1f} s  {item['state']}")
    print(f"{system}: {len(items) - len(left)} of {len(items)} items after {cpu_s:.0f} CPU s ({wall_s:.0f} s)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--system", default=str(ROOT / "examples/raft/raftkv.toml"))
    parser.add_argument("--time-limit", default="40m", help="a short one puts slow items off")
    parser.add_argument("--out", type=Path, help="let the search end by itself, and keep it here")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        out = arguments.out or Path(scratch, "out")
        measure(arguments.system, arguments.time_limit, out, runs_to_end=bool(arguments.out))


if __name__ == "__main__":
    main()
