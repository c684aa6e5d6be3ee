"""The changed objects that a default search compares across a fault per CPU second, beside those of another checkout.

An object counts once if it accepted a change, and a whole answer about it was compared with an earlier one. CPU time
includes all processes, the checklist and any shrinking. The count of release 0.6 is generous: it includes deleted
objects, those of shrinking runs, and comparisons that had no fault between them.

Usage: python benchmarks/states.py RESULTS --against CHECKOUT [--system nats] [--budget 60s]
"""

from __future__ import annotations

import argparse
import json
import os
import resource
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
# Release 0.6 does not count these objects. In a copy of it, these edits make its statistic `compared` count them.
WATCH = "seatrial/harness/workloads/answer_watch.py"
COUNTING = {
    "self.compared = self.recalled = 0": "self.compared = self.recalled = 0; self.counted = set()",
    "self.compared += sum(": "sum(",
    "self.recalled += 1": "self.recalled += 1; count_object(self, question.key)",
}
COUNT_OBJECT = """
def count_object(watch, key):
    if watch._requests.keys[key].accepted:
        watch.counted.add(key)
        watch.compared = len(watch.counted)
"""
# A search deletes the runs that pass, so this keeps links to their records.
KEEPING_RECORDS = """
import os, pathlib, sys, tempfile
from seatrial.cli.launcher import main

def keep(event, arguments):
    if event == "shutil.rmtree" and (record := pathlib.Path(arguments[0], "observations.json")).exists():
        os.link(record, os.path.join(tempfile.mkdtemp(dir=os.environ["KEPT_RECORDS"]), record.name))

sys.addaudithook(keep)
main()
"""


def counting_source(checkout: Path, scratch: Path) -> Path:
    """Return a directory with the package of a checkout that counts its objects."""
    if any(checkout.glob("src/seatrial/harness/*/cohort.py")):
        return checkout / "src"
    copy = Path(shutil.copytree(checkout / "src", scratch / "src"))
    text = (copy / WATCH).read_text()
    for statement, replacement in COUNTING.items():
        if text.count(statement) != 1:
            sys.exit(f"{checkout} is older than release 0.6")
        text = text.replace(statement, replacement)
    (copy / WATCH).write_text(text + COUNT_OBJECT)
    return copy


def objects_of_run(observations: Path) -> int:
    claims = json.loads(observations.read_text()).get("claims") or {}
    return int((claims.get("operations") or {}).get("compared", 0))


def objects_in(scratch: Path) -> int:
    result = json.loads((scratch / "search/search.json").read_text())
    if "established" in result:
        return sum(one["count"] for one in result["established"] if one["kind"] == "objects-recalled")
    return sum(map(objects_of_run, scratch.rglob("observations.json")))


def objects_per_cpu_s(checkout: Path, options: list[str], scratch: Path) -> float:
    scratch.mkdir(parents=True)
    environment = os.environ | {"PYTHONPATH": str(counting_source(checkout, scratch)), "KEPT_RECORDS": str(scratch)}
    command = [sys.executable, "-c", KEEPING_RECORDS, "search", *options, "--jobs=1", f"--out={scratch}/search"]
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
