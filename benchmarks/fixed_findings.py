"""Measures the answers of `seatrial verify` on a store with two bugs, of which one has been fixed rightly or wrongly.

    python benchmarks/fixed_findings.py results                       # every mistake of the example Raft
    python benchmarks/fixed_findings.py results ack-by-index:long-lease vote-by-length

Each mistake is paired with `long-lease` unless a second one is given, and that one with another. The store with
both is searched once. A finding belongs to the mistake with which its trial fails alike if the other is switched off.
The first mistake's finding is then verified on each build of `FIXES`, all of which keep the second. A wrong fix usually
passes the stored trial, so that only further runs can expose it. The exit status is 1 if a wrong fix is called fixed,
or if the right one still fails. The same command resumes an interrupted benchmark.
"""

from __future__ import annotations

import argparse
import json
import re
import resource
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

from msgspec import structs

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.repeat import Job, Repeats, Runner
from seatrial.harness.trial.settings.planned import with_stored_plan

RAFT = Path(__file__).resolve().parents[1] / "examples/raft"
SOURCE = (RAFT / "raftkv.c").read_text()
MISTAKES: list[str] = re.findall(r"^//   ([a-z-]+) ", SOURCE, flags=re.MULTILINE)
PARTNERS = ("long-lease", "snapshot-without-sessions")
RIGHT = "right"
# The condition under which each build still makes the first mistake. LAST_TERM is that of the finding's run.
FIXES = {RIGHT: "0", "left in one start of three": "is_unlucky()", "left in later terms": "term > LAST_TERM"}
IS_UNLUCKY = """
static int is_unlucky(void) {
    static unsigned drawn;
    if (!drawn) getrandom(&drawn, sizeof drawn, 0);
    return drawn % 3 == 0;
}
"""
OWN_SEEDS = 3  # Without the other mistake, a trial takes another course, so it may need another seed to fail.
VERDICT_STATUSES = (0, 1, 2)

Finding = dict[str, Any]


def build(directory: Path, mistake: str = "", condition: str = "1") -> None:
    """Build the store, which makes this mistake only if the condition holds."""
    directory.mkdir(parents=True, exist_ok=True)
    shutil.copy(RAFT / "raftkv.toml", directory)
    use, definition = f'MISTAKE("{mistake}")', "#define MISTAKE("
    source = SOURCE.replace(use, f"({use} && {condition})").replace(definition, IS_UNLUCKY + definition)
    (directory / "raftkv.c").write_text(source)
    subprocess.run(["cc", "-g", "-w", "-o", "raftkv", "raftkv.c"], cwd=directory, check=True)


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


def is_caused_by(mistake: str, finding: Finding, directory: Path, runner: Runner) -> bool:
    """Return whether a finding's trial shows its kind of anomaly with only this mistake."""
    trial = with_stored_plan(RunDirectory(directory / finding["short_name"]).trial)
    trial = structs.replace(trial, options={"mistake": mistake}, recording=None)
    with tempfile.TemporaryDirectory() as scratch:
        for step in range(OWN_SEEDS):
            ((_, run),) = runner.run_all([Job(trial, trial.seed + step, completes=False)], Path(scratch))
            if any(problem.signature.anomaly == finding["anomaly"] for problem in run.summary.problems):
                return True
    return False


def finding_of(first: str, second: str, findings: list[Finding], directory: Path) -> Finding | None:
    """Return the finding that only the first mistake causes, if the second causes one of another kind."""
    with closing(Runner(Repeats(runs=1))) as runner:
        of_second = [finding for finding in findings if is_caused_by(second, finding, directory, runner)]
        kinds_of_second = {finding["anomaly"] for finding in of_second}
        candidates = [finding for finding in findings if of_second and finding["anomaly"] not in kinds_of_second]
        return next((finding for finding in candidates if is_caused_by(first, finding, directory, runner)), None)


def wrong_answers(first: str, second: str, options: argparse.Namespace) -> int:
    """Verify each fix of the first mistake, print the answers, and return the number of wrong ones."""
    mistakes = sorted([first, second])  # Both orders of a pair share a search.
    directory = options.directory.absolute() / "+".join(mistakes)
    build(directory)
    arguments = ["--system=raftkv.toml", f"--option=mistake={','.join(mistakes)}", f"--seed={options.seed}"]
    findings = result_of(directory / "found.json", "search", *arguments, f"--budget={options.budget}")["findings"]
    print(f"{first} with {second}: {'; '.join(finding['title'] for finding in findings)}", flush=True)
    own = finding_of(first, second, findings, directory) if len(findings) > 1 else None
    if own is None:
        print("  the search has not found them as different kinds of anomaly", flush=True)
        return 0
    last_term = max(sample.term or 0 for sample in RunDirectory(directory / own["short_name"]).load_statuses())
    wrong = 0
    for fix, condition in FIXES.items():
        build(directory, first, condition.replace("LAST_TERM", str(last_term)))
        stored = directory / f"{first}-{fix.replace(' ', '-')}.json"
        result = result_of(stored, "verify", own["short_name"], f"--budget={options.verify_budget}")
        is_wrong = result["answer"] == ("still fails" if fix == RIGHT else "fixed")
        wrong += is_wrong
        print(f"  {fix:26} {result['answer'] + ' (WRONG)' * is_wrong:19} {describe(result):.200}", flush=True)
    return wrong


def describe(result: dict[str, Any]) -> str:
    outcome = result["findings"][0]
    passed = outcome["passes"] + outcome["variations"]
    met = sum(other["runs"] for other in outcome["other_findings"])
    evidence = "; ".join([outcome["evidence"], *(new["title"] for new in result["new_problems"])])
    return f"{result['command_cpu_s']:4.0f} CPU s, {passed:2} runs passed, {met:2} met another finding: {evidence}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path)
    parser.add_argument("mistakes", nargs="*", metavar="MISTAKE[:SECOND]", default=MISTAKES)
    parser.add_argument("--budget", default="10s", help="of each search, beside its checklist")
    parser.add_argument("--verify-budget", default="10m")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    wrong = 0
    for pair in options.mistakes:
        first, _, second = pair.partition(":")
        partner = next(other for other in PARTNERS if other != first)
        wrong += wrong_answers(first, second or partner, options)
    sys.exit(bool(wrong))


if __name__ == "__main__":
    main()
