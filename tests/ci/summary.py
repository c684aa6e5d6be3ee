"""Decides from the journal whether steps have passed, and says what failed or did not run."""

import dataclasses
from collections import Counter

from tests.ci.journal import Journal, Outcome, Result
from tests.ci.skips import undeclared
from tests.ci.steps import Step

SLOWEST_SHOWN = 10


@dataclasses.dataclass(kw_only=True)
class Summary:
    finished_steps: list[Result] = dataclasses.field(default_factory=list)
    unfinished_steps: list[str] = dataclasses.field(default_factory=list)
    passed: list[Result] = dataclasses.field(default_factory=list)
    failed: list[str] = dataclasses.field(default_factory=list)
    not_run: list[str] = dataclasses.field(default_factory=list)
    empty_queues: list[str] = dataclasses.field(default_factory=list)
    skips: dict[str, str] = dataclasses.field(default_factory=dict)  # the reason for each test or file
    undeclared_reasons: set[str] = dataclasses.field(default_factory=set)
    left_out: int = 0

    @property
    def has_passed(self) -> bool:
        return not (
            self.failed or self.not_run or self.empty_queues or self.unfinished_steps or self.undeclared_reasons
        )


def summarize(steps: list[Step], journal: Journal) -> Summary:
    summary = Summary()
    results = journal.results()
    tests = {}  # A quick test can be in two queues.
    for step in steps:
        if step.name not in results:
            summary.unfinished_steps.append(step.name)
        else:
            summary.finished_steps.append(results[step.name])
        queue = journal.queue(step.queue) if step.queue else None
        if queue is not None:
            if not queue.tests:
                summary.empty_queues.append(step.name)
            tests |= dict.fromkeys(queue.tests)
            summary.skips |= queue.skipped_files
            summary.left_out += queue.left_out
    for test in tests:
        result = results.get(test)
        if result is None:
            summary.not_run.append(test)
        elif result.outcome == Outcome.SKIPPED:
            summary.skips[test] = result.skip_reason
        elif result.outcome == Outcome.FAILED:
            summary.failed.append(test)
        else:
            summary.passed.append(result)
    summary.failed += [step.name for step in summary.finished_steps if step.outcome == Outcome.FAILED]
    summary.undeclared_reasons = undeclared(set(summary.skips.values()))
    return summary


def lines_of(summary: Summary) -> list[str]:
    slowest = sorted(summary.passed, key=lambda result: -result.cpu_s)[:SLOWEST_SHOWN]
    declared = Counter(reason for reason in summary.skips.values() if reason not in summary.undeclared_reasons)
    unexpected = {test: reason for test, reason in summary.skips.items() if reason in summary.undeclared_reasons}
    not_run_by_file = Counter(test.partition("::")[0] for test in summary.not_run)
    not_run = summary.unfinished_steps + [f"{count} of {file}" for file, count in not_run_by_file.items()]
    sections = {
        "The tests that took the most CPU time": [cost_of(result) for result in slowest],
        "The time of each step": [cost_of(result) for result in summary.finished_steps],
        "Skipped, as declared for this host": [f"{count:5d}  {reason}" for reason, count in declared.most_common()],
        "Skipped, but not declared for this host in tests/ci/skips.toml": [
            f"{test}: {reason}" for test, reason in unexpected.items()
        ],
        "Not run": not_run,
        "Selected no test (`--long` runs those of a long run)": summary.empty_queues,
        "Failed": summary.failed,
    }
    lines = []
    for title, rows in sections.items():
        if rows:
            lines += ["", f"== {title}", *rows]
    return lines


def cost_of(result: Result) -> str:
    return f"{result.wall_s:5.0f} s {result.cpu_s:5.0f} CPU s  {result.name}"
