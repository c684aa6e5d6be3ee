"""Measures the answers of `seatrial verify` on a store with two bugs, of which one has been fixed rightly or wrongly.

    python benchmarks/fixed_findings.py results                       # every mistake of the example Raft
    python benchmarks/fixed_findings.py results ack-by-index:long-lease vote-by-length

Each mistake is first searched alone, to learn its kind of anomaly. Unless a second mistake is given, it is paired with
the next one that has not shown that kind. The store with both is searched, and the first mistake's finding is verified
on each build of `FIXES`, all of which keep the second. The exit status is 1 if a wrong fix is called fixed, or if the
right one still fails. The same command resumes an interrupted benchmark.
"""

from __future__ import annotations

import argparse
import json
import re
import resource
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

RAFT = Path(__file__).resolve().parents[1] / "examples/raft"
SOURCE = (RAFT / "raftkv.c").read_text()
MISTAKES: list[str] = re.findall(r"^//   ([a-z-]+) ", SOURCE, flags=re.MULTILINE)
RIGHT = "right"
# The condition under which each build still makes the first mistake.
FIXES = {RIGHT: "0", "none": "1", "on two nodes of three": "me % 3 == 2", "in odd terms": "term % 2 == 0"}
VERDICT_STATUSES = (0, 1, 2)


def build(directory: Path, mistake: str = "", condition: str = "1") -> None:
    """Build the store, which makes this mistake only if the condition holds."""
    directory.mkdir(parents=True, exist_ok=True)
    shutil.copy(RAFT / "raftkv.toml", directory)
    use = f'MISTAKE("{mistake}")'
    (directory / "raftkv.c").write_text(SOURCE.replace(use, f"({use} && {condition})"))
    subprocess.run(["cc", "-g", "-o", "raftkv", "raftkv.c"], cwd=directory, check=True)


def result_of(stored: Path, *arguments: str) -> dict[str, Any]:
    """Run a command with one worker in the directory of `stored`, unless that file already has its result."""
    if not stored.exists():
        out = stored.with_suffix("")
        shutil.rmtree(out, ignore_errors=True)
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        command = [sys.executable, "-m", "seatrial", *arguments, "--jobs=1", "--json", f"--out={out.name}"]
        with stored.with_suffix(".log").open("w") as log:
            done = subprocess.run(command, cwd=stored.parent, stdout=subprocess.PIPE, stderr=log, check=False)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        result = json.loads(done.stdout or "{}")
        if done.returncode not in VERDICT_STATUSES or "findings" not in result or "error" in result:
            sys.exit(f"the command did not finish: see {log.name}")
        cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        stored.write_text(json.dumps(result | {"command_cpu_s": cpu_s}))
    loaded: dict[str, Any] = json.loads(stored.read_text())
    return loaded


def search(directory: Path, mistakes: str, options: argparse.Namespace, *more: str) -> list[dict[str, Any]]:
    build(directory)
    arguments = ["--system=raftkv.toml", f"--option=mistake={mistakes}", f"--seed={options.seed}", *more]
    findings: list[dict[str, Any]] = result_of(directory / "found.json", "search", *arguments)["findings"]
    return findings


def anomalies_of(mistake: str, options: argparse.Namespace) -> list[str]:
    """Return the kinds of anomaly that a search finds if the store has only this mistake, that of the title first."""
    findings = search(options.directory / mistake, mistake, options, "--fail-fast", f"--budget={options.budget}")
    return [one["anomaly"] for finding in findings for one in (finding, *finding["related"])]


def partner_of(mistake: str, options: argparse.Namespace) -> str:
    place = MISTAKES.index(mistake)
    for other in MISTAKES[place + 1 :] + MISTAKES[:place]:
        anomalies = anomalies_of(other, options)
        if anomalies and anomalies_of(mistake, options)[0] not in anomalies:
            return other
    return ""


def wrong_answers(first: str, second: str, options: argparse.Namespace) -> int:
    """Verify each fix of the first mistake, print the answers, and return the number of wrong ones."""
    directory = options.directory / f"{first}+{second}"
    findings = search(directory, f"{first},{second}", options, f"--budget={options.budget}")
    print(f"{first} with {second}: {'; '.join(finding['title'] for finding in findings)}", flush=True)
    own_anomaly = anomalies_of(first, options)[0]
    own = [finding for finding in findings if finding["anomaly"] == own_anomaly]
    if not own or len(own) == len(findings):
        print("  the search has not found them as different kinds of anomaly")
        return 0
    wrong = 0
    for fix, condition in FIXES.items():
        build(directory, first, condition)
        result = result_of(directory / f"fix-{fix.replace(' ', '-')}.json", "verify", own[0]["short_name"])
        is_wrong = result["answer"] == ("still fails" if fix == RIGHT else "fixed")
        wrong += is_wrong
        evidence = "; ".join([result["findings"][0]["evidence"], *(new["title"] for new in result["new_problems"])])
        answer = f"{result['answer']}{' (WRONG)' * is_wrong}"
        print(f"  {fix:22} {answer:20} {result['command_cpu_s']:4.0f} CPU s  {evidence:.160}", flush=True)
    return wrong


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path)
    parser.add_argument("mistakes", nargs="*", metavar="MISTAKE[:SECOND]", default=MISTAKES)
    parser.add_argument("--budget", default="20s", help="of each search")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    wrong = 0
    for pair in options.mistakes:
        first, _, second = pair.partition(":")
        if not anomalies_of(first, options):
            print(f"{first}: the search has not found it")
        elif second := second or partner_of(first, options):
            wrong += wrong_answers(first, second, options)
        else:
            print(f"{first}: no other mistake has only other kinds of anomaly")
    sys.exit(bool(wrong))


if __name__ == "__main__":
    main()
