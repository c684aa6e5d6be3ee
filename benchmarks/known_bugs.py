"""Reproduces each known bug of `seatrial zoo`, and prints how long that took, with the installation and the control.

    python benchmarks/known_bugs.py [NAME...]

The status is 1 if a bug was not found, if its control failed, or if its system could not run.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time

from seatrial.cli.zoo.entry import entries

OUTCOMES = {0: "found", 1: "not found, or the control failed"}


def reproduce(name: str) -> bool:
    began = time.monotonic()
    status = subprocess.call([sys.executable, "-m", "seatrial", "zoo", name], stdout=sys.stderr)
    print(f"{name:32} {time.monotonic() - began:5.0f} s  {OUTCOMES.get(status, 'could not run')}", flush=True)
    return status == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", default=list(entries()))
    missed = [name for name in parser.parse_args().names if not reproduce(name)]
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
