"""How often a search of a sound system has a finding, or ends without a verdict.

Short searches of the example Raft alternate with those of the sound users in tests/released/corpus. A tenth of the
trials run in real time. Every search appends a line to DIRECTORY/searches.jsonl, so a second call continues the first.
Only the directories of searches that are not VALID are kept.
Usage: python benchmarks/sound_searches.py DIRECTORY [--trials 1000] [--budget 30s]
"""

from __future__ import annotations

import argparse
import json
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections import Counter
from dataclasses import asdict, dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
CORPUS = ROOT / "tests/released/corpus"
USERS = tomllib.loads((CORPUS / "users.toml").read_text())
CORPUS_SEARCHES = [f"--nodes 3 {user['search']}" for user in USERS.values() if "search" in user]
EXAMPLE_SEARCH = "--system raftkv.toml"
REAL_TIME_SHARE = 0.1
SEEDS_PER_SEARCH = 10_000
SEARCH_S_MAX = 3600


@dataclass(frozen=True)
class Search:
    options: str
    environment: str
    verdict: str
    trials: int
    findings: list[str]
    cpu_s: float


def copy_systems(directory: Path) -> None:
    shutil.copytree(CORPUS, directory, dirs_exist_ok=True)
    shutil.copytree(ROOT / "examples/raft", directory, dirs_exist_ok=True)
    subprocess.run(["cc", "-g", "-o", "raftkv", "raftkv.c"], cwd=directory, timeout=300, check=True)


def trials_by_environment(searches: list[Search]) -> Counter[str]:
    trials: Counter[str] = Counter()
    for search in searches:
        trials[search.environment] += search.trials
    return trials


def run_next(earlier: list[Search], budget: str, directory: Path) -> Search:
    number = len(earlier)
    turn, is_corpus = divmod(number, 2)
    options = CORPUS_SEARCHES[turn % len(CORPUS_SEARCHES)] if is_corpus else EXAMPLE_SEARCH
    trials = trials_by_environment(earlier)
    environment = "local" if trials["local"] < REAL_TIME_SHARE * trials.total() else "exact"
    out = directory / f"search-{number}"
    shutil.rmtree(out, ignore_errors=True)  # An interrupted call may have left it.
    command = [sys.executable, "-m", "seatrial", "search", *shlex.split(options), "--env", environment]
    command += ["--seed", str(number * SEEDS_PER_SEARCH), "--budget", budget, "--out", str(out)]
    with out.with_suffix(".txt").open("w") as log:
        subprocess.run(command, cwd=directory / "systems", stdout=log, stderr=log, timeout=SEARCH_S_MAX, check=False)
    result = json.loads((out / "search.json").read_text())
    verdict = result["validity"].upper()
    if verdict == "VALID":
        shutil.rmtree(out)
    findings = [finding["title"] for finding in result["findings"]]
    return Search(options, environment, verdict, result["trials"], findings, result["cpu_s"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--trials", type=int, default=1000, help="in all, including those of earlier calls")
    parser.add_argument("--budget", default="30s", help="that of each search")
    options = parser.parse_args()
    directory = options.directory.resolve()
    copy_systems(directory / "systems")
    results = directory / "searches.jsonl"
    results.touch()
    searches = [Search(**json.loads(line)) for line in results.read_text().splitlines()]
    while trials_by_environment(searches).total() < options.trials:
        searches.append(run_next(searches, options.budget, directory))
        with results.open("a") as file:
            print(json.dumps(asdict(searches[-1])), file=file)
        print(searches[-1], flush=True)
        if not searches[-1].trials:
            sys.exit(f"the last search completed no trial; its output is in {directory}")
    print("trials:", dict(trials_by_environment(searches)))
    print("searches:", dict(Counter(search.verdict for search in searches)))


if __name__ == "__main__":
    main()
