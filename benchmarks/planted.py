"""How often a generated plan finds each planted bug of the tests, which themselves force it with a fixed one.

Usage: python benchmarks/planted.py [--seeds 5] [BUG ...]
"""

from __future__ import annotations

import argparse
import json
import re
import runpy
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

TESTS = Path(__file__).resolve().parents[1] / "tests/harness"
DRIVER = TESTS / "planted/driver.py"
CABINET = """
name = "cabinet"
command = ["{here}/cabinet", "{peer_host}", "{peer_port}", "{data_dir}", "{mode}"]
node_count = 1
ports = { peer = 7320 }
endpoints = { http = "http://{peer_address}", sessions = true }
tunables = { mode = ["sound"] }
"""
THREAD_BUGS = ("compare", "journal", "cache", "session", "wake", "order")


class Case(NamedTuple):
    """The arguments of `seatrial`, and a regular expression for the result of a command that has found the bug."""

    arguments: list[str]
    shows: str


def cases() -> dict[str, Case]:
    tables, found = runpy.run_path(str(DRIVER)), {}
    systems = {"BUGS": [f"{DRIVER}:Store"], "GOSSIP_BUGS": [f"{DRIVER}:Gossip", "--consistency", "eventual"]}
    for table, system in systems.items():
        for name, bug in tables[table].items():
            options = ["--faults", bug.faults, "--option", f"bug={name}", *bug.options.split()]
            found[name] = Case(["run", "--system", *system, *options], bug.shows)
    search = ["search", "--system", "cabinet.toml", "--workload", "kv", "--faults", "preempt,kill", "--repeat", "1"]
    for mode in THREAD_BUGS:
        found[mode] = Case([*search, "--option", f"mode={mode}"], '"anomaly"')
    return found


def finds(case: Case, seed: int, directory: Path) -> bool:
    command = [sys.executable, "-m", "seatrial", *case.arguments, "--seed", str(seed), "--json"]
    result = json.loads(subprocess.run(command, cwd=directory, capture_output=True, check=False).stdout)
    failed = [checker for checker in result.get("checkers", ()) if checker["validity"] != "VALID"]
    evidence = json.dumps([result.get("reason"), result.get("findings"), failed])
    return result["validity"] != "VALID" and re.search(case.shows, evidence) is not None


def main() -> None:
    known = cases()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bugs", nargs="*", metavar="BUG", default=list(known))
    parser.add_argument("--seeds", type=int, default=5)
    arguments = parser.parse_args()
    if unknown := set(arguments.bugs) - set(known):
        parser.error(f"there is no bug {', '.join(sorted(unknown))}; choose from {', '.join(known)}")
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        if set(THREAD_BUGS) & set(arguments.bugs):
            source = TESTS / "environments/exact/programs/cabinet.cpp"
            subprocess.run(["g++", "-O2", "-g", "-pthread", "-o", directory / "cabinet", source], check=True)
            (directory / "cabinet.toml").write_text(CABINET)
        for bug in arguments.bugs:
            hits = sum(finds(known[bug], seed, directory) for seed in range(1, arguments.seeds + 1))
            print(f"{bug:34} found with {hits} of {arguments.seeds} seeds", flush=True)


if __name__ == "__main__":
    main()
