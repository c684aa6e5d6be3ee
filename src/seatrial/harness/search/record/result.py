"""The result of a search: the content of search.json, and the output of `--json`."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from seatrial.checkers.counts import Count
from seatrial.harness.output.report.life import Life
from seatrial.harness.output.report.summary import StoryLine
from seatrial.harness.search.checklist.items import ShownItem
from seatrial.harness.trial.settings.facts import Fact
from seatrial.harness.trial.shrinking.reproduction import Reproduction
from seatrial.harness.trial.shrinking.verification import Answer
from seatrial.inputs.shards import Shard

FORMAT: Final = 1


class ShownGroup(msgspec.Struct, frozen=True, kw_only=True):
    """The trials that had one problem, doubt or logged error, and the run that is kept as their example."""

    anomaly: str
    message: str
    after: list[str] = []
    seeds: list[int]
    first_cpu_s: float
    faults: int
    run_directory: str
    replay: str
    remedy: str = ""  # for a doubt whose message does not end with one


class ShownFinding(ShownGroup, frozen=True, kw_only=True):
    """A finding, with the `related` ones that are shown under it. `debug`, `shrink` and `verify` are commands."""

    title: str
    harm: str
    error: str
    place: str
    location: str = ""  # the file and the line of `place`, such as "raft.go:12"
    is_minimal: bool
    is_new: bool
    accepted: str
    also: list[str]
    related: list[ShownFinding]
    story: list[str]
    story_lines: list[StoryLine] = []  # `story` without its broken rule, and with the time and the kind of each line
    rounds: tuple[str, ...] = ()  # the numbered lines with which `story` begins, if the run consists of rounds
    life: Life | None = None
    suspects: tuple[str, ...] = ()
    has_own_script: bool = False  # whether it only looks like the finding that lists it, so `verify` must run both
    is_untraced: bool = False  # whether its broken rule has yet to be looked for, which `debug` does
    complaint: str = ""  # a sentence that quotes the error which only the faulty node logged
    item: str = ""  # the item of the checklist that has shown it, if any
    scenario: str = ""  # a sentence on what that item does
    known_bug: str = ""  # a sentence on the entry of `seatrial zoo` that it resembles
    from_entry: str = ""  # a sentence on the stored finding whose script has shown it
    debug: str
    shrink: str
    reproduction: Reproduction | None
    verify: str
    number: int = 0  # It stays the same while the search runs. Only a reported finding has one.
    short_name: str = ""  # a path such as found/1, which links to `run_directory`


class Verified(msgspec.Struct, frozen=True):
    """A stored finding that did not recur."""

    title: str
    answer: Answer
    evidence: str

    @property
    def doubt(self) -> str:
        return "" if self.answer is Answer.FIXED else f"cannot tell whether it is fixed: {self.evidence}"


class Situations(msgspec.Struct, frozen=True):
    """The numbers of call sites, combinations of faults, log messages and blocks of code that the trials reached."""

    site: int = 0
    overlap: int = 0
    log: int = 0
    code: int = 0


class SearchResult(msgspec.Struct, frozen=True, kw_only=True):
    """The verdict of a search, and what it rests on. The command fills in the fields from `system` on."""

    format: int = FORMAT
    validity: str
    reason: str
    findings: list[ShownFinding]
    accepted: list[ShownFinding]
    no_longer_seen: list[str]  # the entries of `verified` whose scripts have not failed in any new way
    verified: list[Verified]
    unknown: list[ShownGroup]
    exceptions: list[ShownGroup]
    edition_warnings: list[str]
    documented: dict[str, int]
    not_tested: list[str]
    established: list[Count]
    trials: int
    earlier_trials: int  # those of the searches that this one continues. The verdict does not rest on them.
    rounds: int  # episodes
    operations: int
    elections: int
    cpu_s: float
    cpu_s_since_new_situation: float
    is_still_gaining: bool
    situations: Situations
    progress: list[tuple[float, int]]
    nodes: list[int]
    large_values_refused: str
    unusable_nodes: dict[str, str]
    faults: dict[str, int]
    checklist: list[ShownItem] = []
    sufficient_time_limit_s: int = 0  # for the whole checklist, if some of its items had no time
    chosen_items: list[str] = []  # those of `--item`. The verdict then covers nothing else.
    untried_faults: list[str] = []  # those of `faults` that no trial injected
    facts: list[Fact] = []
    system: str = ""
    shard: Shard | None = None
    environment: str = ""
    seed: int = 0
    options: dict[str, str] = {}
    requested_faults: list[str] = []
    why_not_exact: str = ""
    report: str = ""
    findings_file: str = ""
    majority_serves: bool | None = None  # the system's setting
    remedy: str = ""  # for a `reason` that does not end with one
    wall_s: float = 0.0  # 0 for a merge
    # Scripts may read these keys, although a search no longer fills them.
    hanging_rounds: list[str] = []
    withheld_items: list[str] = []
    varied_trials: int = 0
    kept_rounds: int = 0

    def to_data(self) -> dict[str, Any]:
        data: dict[str, Any] = msgspec.to_builtins(self)
        return data
