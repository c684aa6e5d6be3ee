"""The record of one run of `.ci/run`, from which it resumes and makes its summary.

Each command and each test appends one line as it ends, so an interruption loses only what was running.
"""

import dataclasses
import enum
import json
import shutil
from pathlib import Path

from tests.ci.long_runs import ROOT
from tests.ci.settings import Settings


class Outcome(enum.StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"


@dataclasses.dataclass(frozen=True, kw_only=True)
class Result:
    name: str  # a command, or pytest's ID of a test
    outcome: Outcome
    skip_reason: str = ""
    cpu_s: float  # A shared fixture counts toward the first test that uses it.
    wall_s: float


@dataclasses.dataclass(frozen=True, kw_only=True)
class Queue:
    """The tests that pytest has collected for one queue."""

    tests: list[str]
    costly_tests: list[str]  # those of them that `make test` omits
    left_out: int  # the costly tests that were not drawn, or belong to a long run
    skipped_files: dict[str, str]  # the reason for each file that was skipped as a whole


class CannotResume(Exception):
    pass


class Journal:
    def __init__(self, directory: Path):
        self.directory = directory
        self._settings = directory / "settings.json"
        self._results = directory / "results.jsonl"

    def begin(self, settings: Settings) -> None:
        if self.directory.exists():
            shutil.rmtree(self.directory)
        self.directory.mkdir(parents=True)
        self._results.touch()
        self._settings.write_text(json.dumps(dataclasses.asdict(settings)))

    def settings(self) -> Settings:
        if not self._settings.exists():
            raise CannotResume("there is no run to resume")
        return Settings(**json.loads(self._settings.read_text()))

    def append(self, result: Result) -> None:
        """Write one line with one system call, because several workers append at once."""
        with self._results.open("ab", buffering=0) as file:
            file.write(json.dumps(dataclasses.asdict(result)).encode() + b"\n")

    def results(self) -> dict[str, Result]:
        """Return the last result of each command and test."""
        results = {}
        for line in self._results.read_text().splitlines():
            fields = json.loads(line)
            results[fields["name"]] = Result(**fields | {"outcome": Outcome(fields["outcome"])})
        return results

    def failures(self) -> list[str]:
        """Return the commands and tests that failed when they last ran, in this run or in one before it."""
        if not self._settings.exists():
            return []
        earlier = dict.fromkeys(json.loads(self._settings.read_text()).get("last_failures", []), Outcome.FAILED)
        outcomes = earlier | {name: result.outcome for name, result in self.results().items()}
        return [name for name, outcome in outcomes.items() if outcome == Outcome.FAILED]

    def store_queue(self, name: str, queue: Queue) -> None:
        (self.directory / f"{name}.queue.json").write_text(json.dumps(dataclasses.asdict(queue)))

    def queue(self, name: str) -> Queue | None:
        """Return None if pytest has not got as far as collecting the tests."""
        path = self.directory / f"{name}.queue.json"
        return Queue(**json.loads(path.read_text())) if path.exists() else None

    def queues(self) -> list[Queue]:
        return [Queue(**json.loads(path.read_text())) for path in self.directory.glob("*.queue.json")]


LAST_RUN = Journal(ROOT / ".ci/last-run")
