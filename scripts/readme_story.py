"""Run the commands of the README, which find, fix and verify a bug, on a copy of the example Raft.

The exit status is 0 if each command ended as the README says, or if this host cannot run them. With --write, the
README's output and its picture are replaced by those of this run; that requires Chromium.
"""

from __future__ import annotations

import argparse
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.search.directory import Listing
from seatrial.harness.search.trials import exact_obstacle
from seatrial.harness.trial.settings.model import Trial

ROOT = Path(__file__).resolve().parents[1]
README = ROOT / "README.md"
PICTURE = ROOT / "docs/report.png"
PLACE = ROOT / "runs/demo"
STEP = re.compile(r"```sh\n(?P<commands>.*?)```\n\n```text\n.*?```", flags=re.DOTALL)
FIRST_FINDING = re.compile(r".*?^seen .*?\n(?=\S)", flags=re.DOTALL | re.MULTILINE)
TIMEOUT_S = 1800


def run_command(line: str) -> str:
    """Run one line of the README, and return its output. Exits unless its status is the one that its comment states."""
    print(f"\n$ {line}", flush=True)
    program, *arguments = shlex.split(line, comments=True)
    launcher = [sys.executable, "-m", program] if program == "seatrial" else [program]
    done = subprocess.run(
        [*launcher, *arguments], cwd=PLACE, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S, check=False
    )
    print(done.stdout, end="", flush=True)
    expected = 1 if line.endswith("# INVALID") else 0
    if done.returncode != expected:
        sys.exit(f"the exit status was {done.returncode}, and the README expects {expected}")
    return done.stdout


def with_new_output(step: re.Match[str]) -> str:
    """Run a block of commands, and return it with the output of its last one, up to the end of the first finding."""
    *_, output = (run_command(line) for line in step["commands"].splitlines() if not line.startswith("uv "))
    if first := FIRST_FINDING.match(output):
        output = f"{first[0]}[...]\n"
    return f"```sh\n{step['commands']}```\n\n```text\n{output}```"


def take_picture(search: Path) -> None:
    listing = Listing.of(search)
    assert listing is not None
    report = listing.reported[0].run_in(search).root / "report.html"
    options = ["--headless", "--no-sandbox", "--hide-scrollbars", "--window-size=1200,1000"]
    subprocess.run(["chromium", *options, f"--screenshot={PICTURE}", report.as_uri()], timeout=120, check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true")
    writes = parser.parse_args().write
    if reason := exact_obstacle(Trial(), Driver(), has_named_faults=False):
        print(f"This host cannot run the README's search: {reason}")
        return
    shutil.rmtree(PLACE, ignore_errors=True)
    shutil.copytree(ROOT / "examples/raft", PLACE / "examples/raft")
    print(f"\nThe commands of the README, in {PLACE}:")
    readme = STEP.sub(with_new_output, README.read_text())
    if writes:
        README.write_text(readme)
        take_picture(PLACE / "found")


if __name__ == "__main__":
    main()
