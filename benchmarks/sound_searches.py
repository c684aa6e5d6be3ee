"""Measures how often a search of a sound system has a finding, or ends without a verdict.

    python benchmarks/sound_searches.py results --trials 1000 --budget 10s

The example Raft and each sound user in tests/released/corpus get one search. After that, the example alternates with
the system whose trials are cheapest. A tenth of the trials run in real time. Every search appends a line to
searches.jsonl, so the same command resumes an interrupted benchmark.
"""

from __future__ import annotations

import argparse
import json
import math
import shlex
import shutil
import subprocess
import sys
import time
import tomllib
from collections import Counter
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from seatrial.harness.search.record.journal import Ran, journals_in

ROOT = Path(__file__).resolve().parents[1]
CORPUS = ROOT / "tests/released/corpus"
EXAMPLE = "examples/raft"
REAL_TIME_SHARE = 0.1
JOBS = {"exact": 1, "local": 4}  # Either needs about one core.
SEEDS_PER_SEARCH = 10_000
SEARCH_S_MAX = 3600


@dataclass(frozen=True, kw_only=True)
class Search:
    """The result of one search. The trials that are not `random_trials` are those of its checklist."""

    system: str
    environment: str
    verdict: str
    reason: str
    trials: int
    random_trials: int
    findings: list[str]
    cpu_s: float


def corpus_searches() -> Iterator[tuple[str, str]]:
    """Yield the name and the options of each user that has a search, unless that search accepts a bug."""
    for name, user in tomllib.loads((CORPUS / "users.toml").read_text()).items():
        options = user.get("search") or user["script"].partition("seatrial search ")[2]
        if options and "--findings" not in options:
            yield name, f"--nodes 3 {options}" if "search" in user else options  # A script sets its own number.


OPTIONS = {EXAMPLE: "--system raftkv.toml", **dict(corpus_searches())}


def copy_systems(directory: Path) -> None:
    for source in (CORPUS, ROOT / EXAMPLE):
        shutil.copytree(source, directory, dirs_exist_ok=True)
    for program in ("raftkv", "slate", "depot"):
        subprocess.run(["cc", "-O2", "-pthread", "-o", program, f"{program}.c"], cwd=directory, timeout=300, check=True)


def trials_by_environment(searches: list[Search]) -> Counter[str]:
    trials: Counter[str] = Counter()
    for search in searches:
        trials[search.environment] += search.trials
    return trials


def cost_of_trial(system: str, earlier: list[Search]) -> float:
    own = [search for search in earlier if search.system == system]
    return sum(search.cpu_s for search in own) / sum(search.trials for search in own)


def next_system(earlier: list[Search]) -> str:
    searched = {search.system for search in earlier}
    if unsearched := [system for system in OPTIONS if system not in searched]:
        return unsearched[0]
    if len(earlier) % 2 == 0:
        return EXAMPLE
    return min(OPTIONS, key=lambda system: cost_of_trial(system, earlier))


def count_random_trials(out: Path) -> int:
    (journal,) = journals_in(out)
    of_items = {item.seed for item in journal.began.checklist}
    runs = [record for record in journal.records() if isinstance(record, Ran)]
    return sum(run.trial.seed not in of_items for run in runs if not run.is_attempt)


def run_next(earlier: list[Search], budget: str, directory: Path) -> Search:
    system = next_system(earlier)
    trials = trials_by_environment(earlier)
    environment = "local" if trials["local"] < REAL_TIME_SHARE * trials.total() else "exact"
    out = directory / f"search-{len(earlier)}"
    shutil.rmtree(out, ignore_errors=True)  # An interrupted call may have left it.
    command = [sys.executable, "-m", "seatrial", "search", *shlex.split(OPTIONS[system])]
    command += [f"--env={environment}", f"--jobs={JOBS[environment]}", f"--budget={budget}"]
    command += [f"--seed={len(earlier) * SEEDS_PER_SEARCH}", f"--out={out}"]
    with out.with_suffix(".txt").open("w") as log:
        subprocess.run(command, cwd=directory / "systems", stdout=log, stderr=log, timeout=SEARCH_S_MAX, check=False)
    if not (out / "search.json").exists():
        sys.exit(f"the search did not start: see {log.name}")
    result = json.loads((out / "search.json").read_text())
    return Search(
        system=system,
        environment=environment,
        verdict=result["validity"],
        reason=result["reason"],
        trials=result["trials"],
        random_trials=count_random_trials(out),
        findings=[finding["title"] for finding in result["findings"]],
        cpu_s=result["cpu_s"],
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--trials", type=int, default=1000, help="in all, including those of earlier calls")
    parser.add_argument("--budget", default="10s", help="that of each search")
    parser.add_argument("--pause-after", type=float, default=math.inf, metavar="SECONDS", help="start no later search")
    options = parser.parse_args()
    pause_at = time.monotonic() + options.pause_after
    directory = options.directory.resolve()
    copy_systems(directory / "systems")
    results = directory / "searches.jsonl"
    results.touch()
    searches = [Search(**json.loads(line)) for line in results.read_text().splitlines()]
    while trials_by_environment(searches).total() < options.trials and time.monotonic() < pause_at:
        searches.append(run_next(searches, options.budget, directory))
        with results.open("a") as file:
            print(json.dumps(asdict(searches[-1])), file=file)
        print(searches[-1], flush=True)
        if not searches[-1].trials:
            sys.exit(f"the last search completed no trial; its output is in {directory}")
    print("trials:", dict(trials_by_environment(searches)))
    print("random trials:", sum(search.random_trials for search in searches))
    print("searches:", dict(Counter(search.verdict for search in searches)))


if __name__ == "__main__":
    main()
