"""Run the planted bugs, and store their records in tests/harness/planted/records.

    python scripts/record-planted-bugs.py [BUG...]

Without a name, it records all of them. A run with the wrong verdict is reported, and its record is not stored.
"""

import io
import json
import sys
import tempfile
from contextlib import chdir, redirect_stdout
from pathlib import Path

from seatrial.cli.parser import run_arguments
from seatrial.engine.template import templates
from seatrial.harness.output.rundir import RunDirectory

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))

from tests.harness.planted.table import ROWS  # noqa: E402
from tests.harness.planted.trials import RECORDED, assert_verdict, store_record, write_trial  # noqa: E402


def record(bug: str, directory: Path) -> bool:
    """Run one row in an empty directory, and return whether it was stored."""
    run = RunDirectory(directory / "run")
    with chdir(directory), redirect_stdout(io.StringIO()) as output:
        run_arguments(["run", str(write_trial(bug, directory)), "--out", str(run.root), "--json"])
    try:
        assert_verdict(ROWS[bug], json.loads(output.getvalue()))
    except AssertionError as error:
        print(f"{bug} has the wrong verdict: {error}", flush=True)
        return False
    store_record(bug, run, {sys.prefix: "/python", ROOT: "/checkout", directory: "/planted"})
    print(f"recorded {bug}", flush=True)
    return True


def main(bugs: list[str]) -> int:
    if unknown := set(bugs) - set(RECORDED):
        sys.exit(f"there is no row {', '.join(sorted(unknown))}; choose from {', '.join(RECORDED)}")
    failures = 0
    with templates.kept():
        for bug in bugs or RECORDED:
            with tempfile.TemporaryDirectory() as directory:
                failures += not record(bug, Path(directory))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
