"""Search for a case that detects each named mutant, and store it for the tests to replay.

.venv/bin/python scripts/record-mutant-cases.py NAME...
"""

import os
import sys
from pathlib import Path

from seatrial.simtest.mutants.campaign import hunt_mutants

CASES = Path(__file__).resolve().parents[1] / "tests/simtest/mutants/cases"


def main(names: list[str]) -> int:
    results = hunt_mutants(names, jobs=os.cpu_count() or 1)
    for result in results:
        if result.found:
            (CASES / f"{result.name}.toml").write_text(result.case)
        print(f"{result.name}: {result.violation if result.found else result.problem or 'not detected'}")
    return 0 if all(result.found for result in results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]) if sys.argv[1:] else __doc__)
