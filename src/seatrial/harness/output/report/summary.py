"""Typed access to verdict.json: the merged verdict, each checker's verdict, and the statistics of a run.

Invariant: fields that another version added or omitted are tolerated. A missing file means an unfinished run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from seatrial.checkers import verdict_text
from seatrial.checkers.counts import Count, describe_counts
from seatrial.checkers.problems import Doubt, DoubtKind, Harm, Omission, Problem, Signature
from seatrial.checkers.stops import StopKind
from seatrial.harness.output.report.life import Fact, Life
from seatrial.history import ENCLOSING, Json
from seatrial.inputs.system_names import BUILTIN, system_name
from seatrial.text.names import registry
from seatrial.text.plain_words import fault_label
from seatrial.text.surrogates import decode_json
from seatrial.text.wording import node_names
from seatrial.text.wording import plural as plural

UNFINISHED = "UNFINISHED"
NOT_CHECKED = "not checked"
MEASURED = "measured"
REASON_LINES_MAX = 8  # This is enough for a timeout that lists what was last seen of seven nodes.
_WORST_FIRST = ("INVALID", "UNKNOWN", "VALID", MEASURED, NOT_CHECKED)


class MalformedVerdict(ValueError):
    """verdict.json exists but cannot be read. The message names the file and the field."""


class AnomalySummary(msgspec.Struct, frozen=True, kw_only=True):
    """One violation; the fields are those of checkers.base.Anomaly."""

    name: str
    message: str = ""
    ops: tuple[int, ...] = ()
    key: str | None = None
    node: int | str | None = None  # Histories from other tools may identify nodes by name.
    time_ns: int | None = None
    detail: dict[str, Json] = {}


class CheckerSummary(msgspec.Struct, frozen=True, kw_only=True):
    """One checker's verdict."""

    checker: str
    validity: str
    reason: str = ""
    stats: dict[str, Json] = {}
    anomalies: tuple[AnomalySummary, ...] = ()
    examined: int | None = None
    ignored: int = 0
    unknown_operations: tuple[str, ...] = ()
    not_checked: str = ""

    @property
    def state(self) -> str:
        """The validity, or NOT_CHECKED if there was nothing to examine, or MEASURED if no limit was set."""
        if self.validity != "VALID":
            return self.validity
        if self.not_checked:
            return NOT_CHECKED
        return MEASURED if self.stats.get("only_measured") else "VALID"

    @property
    def defects(self) -> tuple[AnomalySummary, ...]:
        """The listed anomalies, except those that only follow from another one."""
        return tuple(one for one in self.anomalies if "caused_by" not in one.detail) or self.anomalies

    @property
    def brief_reason(self) -> str:
        """The reason as one line. The middle of a traceback or of a long log excerpt is omitted."""
        lines = [line.strip() for line in self.reason.strip().splitlines()]
        if len(lines) > REASON_LINES_MAX or any(line.startswith("Traceback (") for line in lines):
            lines = [lines[0], "…", lines[-1]]
        return " ".join(lines)

    @property
    def coverage(self) -> str:
        """The numbers of examined and ignored operations as text, or "" if the checker does not count them."""
        parts = [f"{plural(self.examined, 'operation')} examined"] if self.examined else []
        if self.ignored:
            names = f" (unknown: {', '.join(self.unknown_operations)})" if self.unknown_operations else ""
            parts.append(f"{self.ignored:,} ignored{names}")
        return ", ".join(parts)


class ClientError(msgspec.Struct, frozen=True, kw_only=True):
    """An error message, and the number of operations that ended with it. `brief` is the message's first line."""

    error: str
    count: int
    brief: str = ""


class FaultCounts(msgspec.Struct, frozen=True, kw_only=True):
    """How many faults of each kind were injected, and how many took effect."""

    injected: dict[str, int] = {}
    bit: dict[str, int] = {}


class Reaction(msgspec.Struct, frozen=True, kw_only=True):
    """The system's reaction to one fault: the numbers of elections and client errors during it or shortly after it."""

    id: int
    fault: str
    elections: int = 0
    client_errors: int = 0

    def describe(self) -> str:
        counts = ((self.elections, "election"), (self.client_errors, "client error"))
        return ", ".join(plural(count, noun) for count, noun in counts if count)


class Reached(msgspec.Struct, frozen=True, kw_only=True):
    """The events that a run exercised, such as elections and restarts. An unreported figure is None."""

    elections: int | None = None
    snapshots_installed: int | None = None
    restarts: int | None = None
    longest_outage_s: float | None = None
    longest_read_outage_s: float | None = None
    longest_write_outage_s: float | None = None
    messages_per_operation: float | None = None
    services_without_faults: tuple[str, ...] = ()
    leniency: str = ""  # what Maelstrom would have treated more strictly
    reactions: tuple[Reaction, ...] = ()

    def describe(self) -> str:
        """Return the known figures as one line."""
        parts = [] if self.elections is None else [plural(self.elections, "election")]
        if self.elections == 0 and self.reactions:
            parts = ["no failover happened"]
        if self.snapshots_installed is not None:
            parts.append(f"{plural(self.snapshots_installed, 'snapshot')} installed")
        parts += [] if self.restarts is None else [plural(self.restarts, "restart")]
        outages = {"reads": self.longest_read_outage_s, "writes": self.longest_write_outage_s}
        if known := [f"{seconds:.1f} s for {kind}" for kind, seconds in outages.items() if seconds is not None]:
            parts.append(f"longest outage {' and '.join(known)}")
        elif self.longest_outage_s is not None:
            parts.append(f"longest outage {self.longest_outage_s:.1f} s")
        return ", ".join(parts)

    def describe_reactions(self) -> str:
        """Format, for each kind of fault, how many of its injections caused an election or a client error.

        For example, "kill 2/3" means that two of three kills did.
        """
        reacted = Counter(one.fault for one in self.reactions if one.describe())
        injected = Counter(one.fault for one in self.reactions)
        shares = (f"{fault_label(kind)} {count}/{injected[kind]}" for kind, count in reacted.items())
        return ", ".join(shares) or "none"


class Documented(msgspec.Struct, frozen=True, kw_only=True):
    """A statement from the system's documentation that allows some of the anomalies that were found."""

    anomalies: tuple[str, ...]
    statement: str


class Explanation(msgspec.Struct, frozen=True, kw_only=True):
    """One sentence on what the operations behind an anomaly have in common, and the records that it rests on."""

    anomaly: str
    sentence: str
    nodes: tuple[int, ...] = ()
    faults: tuple[int, ...] = ()  # their ids in faults.jsonl
    begin_ns: int = 0
    end_ns: int = 0
    ops: tuple[int, ...] = ()  # the first of those operations


class Step(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One event of a story. It states a status, a fault until `end_ns`, or the operation that `label` names."""

    time_ns: int
    text: str
    fault: int | None = None
    end_ns: int | None = None
    op: int | None = None
    node: int | None = None
    label: str | None = None


class StoryLine(msgspec.Struct, frozen=True):
    """One line of a story, as the terminal and the pages show it."""

    text: str
    time_ns: int | None = None
    kind: Literal["event", "injection", "logged", "problem", "node", "remark"] = "event"

    def describe(self) -> str:
        return self.text if self.time_ns is None else f"{self.time_ns / 1e9:.3f} s: {self.text}"


class Complaint(msgspec.Struct, frozen=True):
    """The error that a harmed node logged most often, and no healthy node did.

    Attributes:
        spared: The other nodes that never logged it.
        source: The file and the line that logged it, if the log says so.
    """

    node: int
    text: str
    count: int
    spared: tuple[int, ...]
    source: str = ""

    def describe(self) -> str:
        source = f" ({self.source})" if self.source else ""
        times = "once" if self.count == 1 else f"{self.count:,} times"
        return f'node {self.node} logged this {times}, and {node_names(self.spared)} never did: "{self.text}"{source}'


class Story(msgspec.Struct, frozen=True, kw_only=True):
    """The events that led to a problem, in order.

    Attributes:
        node: The node that went wrong, if the records show it.
        onset_ns: A time shortly before it did.
        op: The operation that began at that time, if any.
        harm_ns: A time by which the node had gone wrong, such as that of the operation's response.
        seen_ns: The time at which the problem was seen, unless that is the end of the run.
        omitted_faults: The number of earlier faults that have no step, because there are too many.
        rounds: A numbered line for each round before the problem. They are told in place of the faults and elections.
        suspects: The functions that may have caused it, each with its source line.
        complaint: The telling error of the node that is stuck, has diverged or lacks data, if it logged one.
        stalled_nodes: For a stall, a sentence on each node, with its last role and its first panic or error.
        life: What a traced replay shows about the value or the term, and the rule that was broken.
    """

    signature: Signature
    node: int | None = None
    onset_ns: int | None = None
    op: int | None = None
    harm_ns: int | None = None
    seen_ns: int | None = None
    steps: tuple[Step, ...] = ()
    omitted_faults: int = 0
    rounds: tuple[str, ...] = ()
    suspects: tuple[str, ...] = ()
    complaint: Complaint | None = None
    stalled_nodes: tuple[str, ...] = ()
    life: Life | None = None

    @property
    def breach(self) -> Fact | None:
        """The first broken rule, if it is known."""
        return self.life.breach if self.life else None

    def lines_of_steps(self) -> list[StoryLine]:
        omitted = StoryLine(f"({plural(self.omitted_faults, 'other fault')})", kind="remark")
        steps = [step for step in self.steps if step.op is not None] if self.rounds else self.steps
        lines = [StoryLine(step.text, step.time_ns, "event" if step.fault is None else "injection") for step in steps]
        facts = self.life.facts if self.life else ()
        lines += [StoryLine(fact.text, fact.time_ns) for fact in facts if not fact.is_breach]
        lines.sort(key=lambda line: line.time_ns or 0)
        if self.rounds:
            return [*(StoryLine(text, kind="injection") for text in self.rounds), *lines]
        return [omitted, *lines] if self.omitted_faults else lines

    def lines_of_end(self, problem: Problem) -> list[StoryLine]:
        """Return the problem, the harmed node's error, the nodes of a stall, and the places of stuck threads."""
        logged = [StoryLine(self.complaint.describe(), kind="logged")] if self.complaint else []
        threads = [StoryLine(text, kind="remark") for text in problem.threads]
        nodes = [StoryLine(text, kind="node") for text in self.stalled_nodes]
        return [StoryLine(problem.describe(), self.seen_ns, "problem"), *logged, *nodes, *threads]

    def describe_steps(self) -> list[str]:
        return [line.describe() for line in self.lines_of_steps()]


def remedy_for(doubts: Sequence[Doubt]) -> str:
    """Return what to do about the doubts whose own text does not say it. Any other doubt explains an undecided one."""
    doubts = [one for one in doubts if one.kind is not DoubtKind.UNDECIDED] or doubts
    entries = registry.by_name(registry.doubts())
    found = (entries.get(one.subject) or entries.get(one.kind) for one in doubts)
    return "; ".join(dict.fromkeys(entry.remedy for entry in found if entry and entry.remedy))


class CoverageSummary(msgspec.Struct, frozen=True, kw_only=True):
    """How much of the user's source ran, its largest functions that never ran, and the code that was not counted."""

    ran: str = ""
    never_ran: tuple[str, ...] = ()
    skipped: tuple[str, ...] = ()


class RunSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The summary of a run. `validity` is UNFINISHED if there is no verdict yet."""

    validity: str = UNFINISHED
    seed: int | None = None
    replay: str = ""
    test: str = ""  # the name of the test in Go or Rust that owned the cluster
    system: str = ""
    program: str | None = None  # the path of the program that was tested
    changed_files: tuple[str, ...] = ()  # the user's files that differ from those of the run that this one replays
    verify: str = ""  # the command that tests them
    nodes: int = 0
    run_directory: str = ""
    environment: str = ""
    started: str = ""
    duration_s: float = 0.0
    workloads: tuple[str, ...] = ()
    stats: dict[str, Json] = {}
    checkers: tuple[CheckerSummary, ...] = ()
    problems: tuple[Problem, ...] = ()
    edition_warnings: tuple[Problem, ...] = ()  # what the run saw, but was not failed for
    doubts: tuple[Doubt, ...] = ()
    not_tested: tuple[Omission, ...] = ()
    established: tuple[Count, ...] = ()
    faults: FaultCounts = FaultCounts()
    assumptions: tuple[str, ...] = ()
    versions: dict[str, str] = {}
    node_ids: tuple[int, ...] = ()
    client_errors: tuple[ClientError, ...] = ()
    reached: Reached = Reached()
    tunables: dict[str, str] = {}
    deletions: str | None = None
    explanations: tuple[Explanation, ...] = ()
    stories: tuple[Story, ...] = ()
    finding: Signature | None = None  # the problem for which a search has kept the run
    options: dict[str, str] = {}
    documented: tuple[Documented, ...] = ()
    source_coverage: CoverageSummary | None = None  # The key `coverage` belongs to explorations.
    report_errors: tuple[str, ...] = ()  # the explanations and reports that could not be produced
    inevitable_ns: tuple[int, int] | None = None  # the interval in which the failure became inevitable

    @classmethod
    def of(cls, verdict: Mapping[str, Json]) -> RunSummary:
        """Read the JSON object of verdict.json, or that of a command which ended without a verdict."""
        if "checkers" not in verdict:
            return cls.not_run(verdict["reason"])
        return msgspec.convert(verdict, cls, strict=False)

    @classmethod
    def not_run(cls, reason: str, subject: str = "") -> RunSummary:
        """Return the summary of a run that ended before it could be checked."""
        return cls(validity="UNKNOWN", doubts=(Doubt(DoubtKind.NOT_RUN, reason, subject),))

    @property
    def is_invalid(self) -> bool:
        return self.validity == "INVALID"

    @property
    def acknowledged(self) -> int:
        """The number of operations that succeeded."""
        return int(self.stats.get("ok", 0))

    @property
    def main_counts(self) -> str:
        return describe_counts(self.established)

    @property
    def limitations(self) -> list[str]:
        """The conditions that the run missed, and its omissions, or else the stored text of its assumptions."""
        missed = [doubt.text for doubt in self.doubts if doubt.kind is not DoubtKind.UNDECIDED]
        return [*missed, *(omission.text for omission in self.not_tested)] or [*self.assumptions]

    def has_stopped_for(self, kind: StopKind) -> bool:
        return any(doubt.identity == (DoubtKind.INCOMPLETE, kind) for doubt in self.doubts)

    @property
    def unproven_outages(self) -> list[Problem]:
        """The outages of a run that ended early at one. A longer wait might have ended them."""
        if not self.has_stopped_for(StopKind.OUTAGE_CUT_SHORT):
            return []
        return [problem for problem in self.problems if problem.signature.harm is Harm.OUTAGE]

    @property
    def stalled_nodes(self) -> tuple[str, ...]:
        """The sentences on the nodes in its first stall."""
        return next((story.stalled_nodes for story in self.stories if story.stalled_nodes), ())

    @property
    def was_checked(self) -> bool:
        return not any(doubt.kind is DoubtKind.NOT_RUN for doubt in self.doubts)

    @property
    def reason(self) -> str:
        """The doubts as one text."""
        return "; ".join(doubt.text for doubt in self.doubts)

    @property
    def remedy(self) -> str:
        return remedy_for(self.doubts)

    @property
    def unfailed_problems(self) -> list[Problem]:
        """The problems that did not fail the run. Only a stored verdict can be VALID and have `problems`."""
        return [*(self.problems if self.validity == "VALID" else ()), *self.edition_warnings]

    @property
    def warnings(self) -> list[str]:
        return [problem.describe() for problem in self.unfailed_problems]

    @property
    def tested(self) -> str:
        """The system's name, with the version that ran if it is known."""
        if self.system == system_name(BUILTIN):
            return BUILTIN
        name = self.system.partition(" ")[0]
        # A system from a file is recorded under its own name, before the versions of Seatrial and the host.
        known = name if name in self.versions else next(iter(self.versions), "seatrial")
        return self.system if known in ("seatrial", "python") else f"{name} {self.versions[known]}"

    @property
    def ranked_explanations(self) -> list[Explanation]:
        """The explanations, beginning with those of the first anomaly."""
        first = next((anomaly.name for _, anomaly in self.anomalies), None)
        return sorted(self.explanations, key=lambda explanation: explanation.anomaly != first)

    @property
    def anomalies(self) -> tuple[tuple[CheckerSummary, AnomalySummary], ...]:
        """Every anomaly with its checker: those of `finding`, those with a time in order, and then the others."""
        found = [(checker, anomaly) for checker in self.checkers for anomaly in checker.defects]
        found.sort(key=lambda pair: (pair[1].time_ns is None, pair[1].time_ns or 0))
        if self.finding is not None:
            name = self.finding.anomaly
            found.sort(key=lambda pair: pair[1].name != name)
        return tuple(found)

    def story_of(self, signature: Signature) -> Story | None:
        return next((story for story in self.stories if story.signature == signature), None)

    @property
    def leading_problem(self) -> Problem | None:
        """The problem that the report and the debugger begin with."""
        first = next((anomaly.name for _, anomaly in self.anomalies), None)

        def rank(problem: Problem) -> tuple[bool, bool]:
            return problem.signature != self.finding, problem.signature.anomaly != first

        return min(self.problems, key=rank, default=None)

    @property
    def leading_story(self) -> Story | None:
        problem = self.leading_problem
        return None if problem is None else self.story_of(problem.signature)

    @property
    def anomaly_count(self) -> int:
        """The number of anomalies that were found, including those that the checkers only counted."""
        return sum(verdict_text.anomaly_count(one.stats, len(one.anomalies)) for one in self.checkers if one.anomalies)


def load_summary(path: Path) -> RunSummary:
    """Read verdict.json, or return the summary of an unfinished run if it is missing. Raises MalformedVerdict."""
    if not path.exists():
        return RunSummary()
    try:
        return decode_json(path.read_bytes(), RunSummary)
    except msgspec.DecodeError as error:
        raise MalformedVerdict(f"{path}: {error}") from error


def one_sentence(summary: RunSummary, *, acknowledged: int | None = None) -> str:
    """Summarize the verdict. `acknowledged` overrides the number of operations that the run itself counted."""
    if acknowledged is None and isinstance(summary.stats.get("ok"), int):
        acknowledged = summary.stats["ok"]
    found = summary.anomalies
    if summary.validity == "INVALID" and found:
        first, total = _sentence(headline(*found[0])), summary.anomaly_count
        return (
            first
            if total == 1 or found[0][1].detail.get("lost") == total
            else f"{first} In all, {total:,} anomalies were found."
        )
    if summary.validity == "UNKNOWN":
        reasons = [c.brief_reason for c in summary.checkers if c.validity == "UNKNOWN" and c.reason]
        return _sentence("; ".join(reasons) or "nothing was checked") + " This is not a pass."
    if summary.validity == "VALID":
        effective = sum(count for kind, count in summary.faults.bit.items() if kind not in ENCLOSING)
        under = f", under {plural(effective, 'fault')} that took effect" if effective else ", without any fault"
        under = under if summary.system else ""  # a history file does not record faults
        skipped = sum(checker.state == NOT_CHECKED for checker in summary.checkers)
        passed = sum(checker.state == "VALID" for checker in summary.checkers)
        of = "" if acknowledged is None else f" in {plural(acknowledged, 'acknowledged operation')}"
        also = f" {plural(skipped, 'checker')} had nothing to check." if skipped else ""
        return f"{plural(passed, 'checker')} found no anomaly{of}{under}.{also}"
    return "This run has no verdict: it is still running, or it was interrupted. Its records so far are below."


def headline(checker: CheckerSummary, anomaly: AnomalySummary) -> str:
    """Return the anomaly's message. A cycle is only summarized, because its edges are listed below the headline."""
    edges = anomaly.detail.get("edges")
    if "because" not in anomaly.detail or not isinstance(edges, list | tuple):
        return anomaly.message or anomaly.name
    level = checker.stats.get("consistency")
    cycle = f"{plural(len(edges), 'transaction')} form a dependency cycle" + (f" that {level} forbids" if level else "")
    return f"{verdict_text.title(anomaly.name, anomaly.detail)}: {cycle}"


def ordered_checkers(summary: RunSummary) -> list[CheckerSummary]:
    """Return the checkers, the worst result first."""
    rank = {name: place for place, name in enumerate(_WORST_FIRST)}
    return sorted(summary.checkers, key=lambda c: rank.get(c.state, len(rank)))


def _sentence(text: str) -> str:
    text = text.strip()
    return text[:1].upper() + text[1:] + ("" if text.endswith((".", "!", "?")) else ".")
