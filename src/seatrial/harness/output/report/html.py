"""Renders a run directory, finished or not, as one self-contained HTML page that needs no network or other file.

Invariant: the content comes only from the run directory. The size of the page depends on the bins and anomalies, not on
the number of operations.
"""

from __future__ import annotations

import json
import math
import os
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import astuple, replace
from functools import cache
from importlib.resources import files
from itertools import pairwise
from pathlib import Path
from typing import Any
from urllib.parse import quote

import jinja2
import msgspec

from seatrial.checkers import verdict_text
from seatrial.checkers.availability import PAUSE_NS_MAX
from seatrial.checkers.counts import Count, describe_counts
from seatrial.checkers.problems import NO_RECOVERY
from seatrial.harness.environments.registry import EXACT
from seatrial.harness.output.report.charts import (
    WAITS_FOR_DATA,
    WIDTH,
    Bins,
    draw_latency,
    draw_strip,
    draw_throughput,
    percentiles,
    sum_up,
)
from seatrial.harness.output.report.cycles import cycle_graphs
from seatrial.harness.output.report.incident import explained, first_incident, setup_files
from seatrial.harness.output.report.indexes import HEIGHT, draw_indexes
from seatrial.harness.output.report.life import Fact, Life
from seatrial.harness.output.report.life_chart import lanes_of
from seatrial.harness.output.report.loading import Operation, RunRecords, load_run
from seatrial.harness.output.report.log_panels import log_panels
from seatrial.harness.output.report.names import code_spans, entries_of, entry_of
from seatrial.harness.output.report.spacetime import draw_messages
from seatrial.harness.output.report.summary import (
    AnomalySummary,
    CheckerSummary,
    RunSummary,
    StoryLine,
    one_sentence,
    ordered_checkers,
    plural,
)
from seatrial.harness.output.report.synopsis import replay_command
from seatrial.harness.output.report.timeline import (
    TOOK_EFFECT,
    FaultRow,
    Lane,
    axis_ticks,
    group_names,
    has_terms,
    leader_changes,
    levels,
    node_lanes,
    own_pauses,
    short_name,
)
from seatrial.harness.output.report.windows import Window, by_event, sources_of, window_of
from seatrial.harness.output.rundir import RunDirectory, write_whole
from seatrial.history import Json, OpType
from seatrial.inputs.system_names import shown_name
from seatrial.output_files import write_output
from seatrial.text.plain_words import count_label, evidence_label, fault_label

CHART_HEIGHT = 150.0
LATENCY_HEIGHT = 70.0
STRIP_HEIGHT = 26.0
WINDOWS_MAX = 40  # further anomalies are listed without a drawing
LISTED_MAX = 2000
MESSAGES_OF_FAULTS = 10
MESSAGES_NS, MESSAGES_BEFORE_NS = 1_000_000_000, 250_000_000
FAULTS_UNFOLDED_MAX = 15
FOCUS_MARGIN_NS = 3_000_000_000
FOCUS_SHARE_MAX = 0.7  # A longer interval is not worth zooming in on.


def render(
    run: RunDirectory,
    verdict: Mapping[str, Json] | None = None,
    *,
    to: Path | None = None,
    may_have_moved: bool = False,
) -> Path:
    """Write the run's HTML report and return its path.

    The path is `to`, or report.html in the run directory by default. If `verdict` is given, it is shown instead of the
    content of verdict.json. With `may_have_moved`, the commands name `run` instead of the recorded directory.
    Raises FileNotFoundError, MalformedRecord or MalformedVerdict.
    """
    records = load_run(run)
    if verdict is not None:
        records = replace(records, summary=msgspec.convert(verdict, RunSummary, strict=False))
    if may_have_moved:
        records = replace(records, summary=_with_current_paths(records.summary, run))
    page = render_page(records)
    if to is None:
        write_whole(run.report, page)
    else:
        write_page(to, page)
    return to or run.report


def write_page(path: Path, page: str) -> None:
    """Write a page to the file that the user has named. Raises OSError.

    A link in a run directory is replaced instead of followed, because the run may come from a stranger.
    """
    beside = RunDirectory(path.parent)
    if path.is_symlink() and (beside.verdict.exists() or (beside.trial.exists() and beside.history.exists())):
        write_whole(path, page)
    else:
        write_output(path, page)


def _with_current_paths(summary: RunSummary, run: RunDirectory) -> RunSummary:
    """Return the summary with its paths updated to `run`, because the run directory may have been moved."""
    if not summary.run_directory:
        return summary
    former = RunDirectory(Path(summary.run_directory))
    replay = summary.replay.replace(shlex.quote(str(former.trial)), shlex.quote(str(run.trial)))
    return msgspec.structs.replace(summary, run_directory=str(run.root), replay=replay)


@cache
def _environment(*, has_times: bool = True) -> jinja2.Environment:
    """Return the environment, which keeps its templates. Compiling them takes longer than rendering a page."""
    environment = jinja2.Environment(
        loader=jinja2.PackageLoader("seatrial.harness.output.report"),
        autoescape=True,
        trim_blocks=True,
        lstrip_blocks=True,
        undefined=jinja2.StrictUndefined,
    )
    filters = seconds, duration, plain, thousands, short_name, without_directories, code_spans
    environment.filters |= {each.__name__: each for each in (*filters, count_label, evidence_label, fault_label)}
    if not has_times:
        environment.filters["seconds"] = lambda position: f"event {position:,}"
    functions = columns_of, cycle_graphs, verdict_text.remarks, verdict_text.anomaly_count, plural, entry_of
    environment.globals |= {each.__name__: each for each in functions}
    environment.globals |= {"css": _static("report.css"), "controls": _static("controls.js")}
    return environment


def render_template(name: str, **context: object) -> str:
    return _environment().get_template(name).render(context)


def render_exploration(verdict: Mapping[str, Json]) -> str:
    """Return the page for a verdict of `seatrial explore`."""
    return render_template("exploration.html.j2", verdict=verdict, system=shown_name(str(verdict["system"])))


def render_search(system: str, result: Mapping[str, Json], root: Path, limits: Mapping[str, Sequence[str]]) -> str:
    """Return the page for the result of `seatrial search`. It links to the reports of the runs below `root`.

    `limits` has the sentences on what the verdict does not cover, by their heading.
    """

    def link(group: Mapping[str, Json]) -> str:
        report = RunDirectory(Path(group["run_directory"])).report
        return quote(bytes(report.relative_to(root))) if report.is_file() else ""

    def breach_of(group: Mapping[str, Json]) -> Fact | None:
        return msgspec.convert(group.get("life") or {}, Life).breach

    def lines_of(group: Mapping[str, Json]) -> list[StoryLine]:
        """Return the lines of a story. One that is stored as plain text begins with its broken rule."""
        breach = msgspec.convert(group.get("life") or {}, Life).describe_breach()
        plain_lines = [StoryLine(text) for text in group.get("story", ()) if text not in breach]
        return msgspec.convert(group.get("story_lines", []), list[StoryLine]) or plain_lines

    findings = [one for first in (*result["findings"], *result["accepted"]) for one in (first, *first["related"])]
    rules = [breach.rule for one in findings if (breach := breach_of(one))]
    checked = describe_counts(msgspec.convert(result["established"], list[Count]))
    return render_template(
        "search.html.j2",
        system=system,
        result=result,
        checked=checked,
        link=link,
        breach_of=breach_of,
        lines_of=lines_of,
        limits=limits,
        names=entries_of([*(one["anomaly"] for one in findings), *rules]),
    )


def render_page(records: RunRecords) -> str:
    """Return the HTML of the page."""
    return _environment(has_times=records.has_times).get_template("page.html.j2").render(_context(records))


def _context(records: RunRecords) -> dict[str, Any]:
    summary, end_ns = records.summary, records.end_ns
    bins = sum_up(records.operations, end_ns)
    faults = [FaultRow(span, end_ns) for span in records.faults if not span.began.out_of_time]
    nodes = node_lanes(records.statuses, records.nodes, end_ns)
    acknowledged = sum(operation.outcome is OpType.OK for operation in records.operations)
    anomalies = _anomalies(records, faults)
    incident = first_incident(records, faults)
    story = summary.leading_story
    groups, focus = group_names(records.statuses), _focus(records, faults)
    acting = [fault for fault in faults if fault.acts]
    # With a story, a fault that has targets is drawn on their lanes.
    without_lane = [fault for fault in acting if not fault.targets] if story else acting
    context = {
        "summary": summary,
        "validity": summary.validity,
        "sentence": one_sentence(summary, acknowledged=acknowledged),
        "reasons": _reasons(summary),
        "is_failure": bool(anomalies or summary.problems),
        "figures": _figures(records, bins, faults),
        "end_ns": end_ns,
        "faults": faults,
        "fault_levels": levels(without_lane),
        "own_pauses": own_pauses(records),
        "names": entries_of(_names_in(summary)),
        "ticks": axis_ticks(end_ns),
        "fault_kinds": _fault_kinds(summary, faults),
        "nodes": nodes,
        "name_characters": max((len(short_name(lane.group)) for lanes in nodes.values() for lane in lanes), default=0),
        "groups": groups,
        "story": story,
        "life_lanes": lanes_of(story.life, summary.node_ids) if story and story.life else None,
        "panels": log_panels(records.statuses, groups[0], story) if story and len(groups) == 1 else None,
        "indexes": draw_indexes(records.statuses, groups[0], end_ns, focus) if len(groups) == 1 else None,
        "index_height": HEIGHT,
        "faults_by_node": {node: levels([one for one in acting if node in one.targets]) for node in nodes},
        "throughput": draw_throughput(bins.all, bins, end_ns, CHART_HEIGHT),
        "latencies": [
            (name, draw_latency(ms, bins.width_ns, end_ns, LATENCY_HEIGHT)) for name, ms in bins.latencies.items()
        ],
        "latency_height": LATENCY_HEIGHT,
        "mismatches": bins.mismatches,
        "has_terms": has_terms(records.statuses),
        "strips": [(name, draw_strip(c, bins, end_ns, STRIP_HEIGHT), c) for name, c in bins.strips.items()],
        "chart_height": CHART_HEIGHT,
        "strip_height": STRIP_HEIGHT,
        "anomalies": anomalies,
        "focus": focus,
        "commands": _commands(records),
        "first_anomaly": next((anomaly for _, anomaly in summary.anomalies), None),
        "listed_max": LISTED_MAX,
        "faults_unfolded_max": FAULTS_UNFOLDED_MAX,
        "messages": _messages(records, sorted(incident.faults, key=lambda one: one.begin_ns) if incident else faults),
        "network_excerpt": _network_excerpt(records.run) if records.run else "",
        "checkers": ordered_checkers(summary),
        "tails": records.tails,
        "files": _files(records.run) if records.run else [],
        "has_times": records.has_times,
        "is_run": records.run is not None,
        "incident": incident,
        "explained": [one for each in summary.explanations if (one := explained(records, each)).lines],
        "setup": setup_files(records.run) if records.run else [],
        "data": _hover_data(records, bins, faults, nodes),
        "js": _static("report.js"),
    }
    return context | {"sections": _sections(context)}


def _reasons(summary: RunSummary) -> list[tuple[str, str]]:
    """Return what is known about why the run failed, each with a label. The page begins with these."""
    story = summary.leading_story
    first = next((anomaly.name for _, anomaly in summary.anomalies), None)
    reasons: list[tuple[str, str]] = []
    if story and story.life and story.breach:
        reasons += zip(("Why", "Where"), story.life.describe_breach(), strict=False)
    if summary.explanations and not (story and story.breach):
        explanation = summary.ranked_explanations[0]
        is_about_first = first in (None, explanation.anomaly)
        reasons.append(("Why" if is_about_first else f"Why ({explanation.anomaly})", explanation.sentence))
    if story and story.complaint:
        reasons.append(("Logged", story.complaint.describe()))
    outages = [problem for problem in summary.problems if problem.signature.anomaly == NO_RECOVERY]
    reasons += [("Stuck", threads) for outage in outages if outage.signature.place for threads in outage.threads[:1]]
    if summary.validity == "UNKNOWN":
        reasons += [("Outage", outage.message) for outage in outages]
    return reasons


def _names_in(summary: RunSummary) -> list[str]:
    """Return the run's anomalies and its broken rule."""
    story = summary.leading_story
    problems = [one.signature.anomaly for one in (*summary.problems, *summary.edition_warnings)]
    rules = [story.breach.rule] if story and story.breach else []
    return [*(anomaly.name for _, anomaly in summary.anomalies), *problems, *rules]


def _sections(context: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return the id and the title of each section to which the page's navigation links."""
    sections = [
        ("timeline-card", "Timeline", context["has_times"]),
        ("life", "Value", context["life_lanes"]),
        ("story", "Story", context["story"]),
        ("anomalies", "Anomalies", context["anomalies"]),
        ("bug-report", "Bug report", context["incident"]),
        ("faults", "Faults", context["is_run"]),
        ("messages", "Messages", context["messages"]),
        ("checkers", "Checkers", context["checkers"]),
        ("names", "Names", context["names"]),
        ("coverage", "Coverage", context["summary"].source_coverage),
        ("logs", "Logs", context["is_run"]),
        ("files", "Files", context["is_run"]),
    ]
    return [(target, title) for target, title, is_shown in sections if is_shown]


def _commands(records: RunRecords) -> list[tuple[str, str]]:
    """Return the commands of the page's header, each after its label."""
    summary = records.summary
    short_name = _link_to(Path(summary.run_directory)) if summary.run_directory else None
    directory = shlex.quote(str(short_name or summary.run_directory))
    commands = []
    if summary.environment == EXACT.name and (summary.anomalies or summary.problems) and summary.run_directory:
        commands.append(("Debug", f"seatrial debug {directory}"))
    if short_name:
        commands += [("Replay", f"seatrial run {directory}"), ("Verify a fix", f"seatrial verify {directory}")]
    elif summary.replay:
        commands.append(("Replay", replay_command(summary)))
    return commands


def _link_to(run: Path) -> Path | None:
    """Return the link, such as found/1, by which a search names this run. The run is one or two levels below it."""
    links = (path for search in run.parents[:2] for path in search.glob("[0-9]*") if path.is_symlink())
    return min((link for link in links if os.path.realpath(link) == os.path.realpath(run)), default=None)


def _focus(records: RunRecords, faults: Sequence[FaultRow]) -> tuple[int, int] | None:
    """Return the interval that the timeline shows at first, or None for the whole run.

    It covers the first anomaly, its onset, and the start and the first fault of each of its explanations. An interval
    that would fill much of the run is not worth a zoom.
    """
    first = next((anomaly for _, anomaly in records.summary.anomalies), None)
    if first is None or first.time_ns is None:
        return None
    times = [first.time_ns]
    story = records.summary.leading_story
    if story is not None and story.onset_ns is not None:
        times.append(story.onset_ns)
    for explanation in records.summary.explanations:
        if explanation.anomaly == first.name:
            times.append(explanation.begin_ns)
            first_fault = next((fault for fault in faults if fault.id in explanation.faults), None)
            if first_fault is not None:
                times += [first_fault.begin_ns, first_fault.end_ns]
    begin_ns = max(0, min(times) - FOCUS_MARGIN_NS)
    end_ns = min(records.end_ns, max(times) + FOCUS_MARGIN_NS)
    return (begin_ns, end_ns) if 0 < end_ns - begin_ns < FOCUS_SHARE_MAX * records.end_ns else None


def without_directories(text: str) -> str:
    """Shorten the absolute path at the beginning of a name to its last part."""
    if not text.startswith("/"):
        return text
    _, _, last_part = text.rpartition("/")
    return last_part


def _figures(records: RunRecords, bins: Bins, faults: Sequence[FaultRow]) -> list[tuple[str, str, str]]:
    """Return the summary tiles as (title, figure, detail)."""
    acknowledged = filter(_is_acknowledgement, records.operations)
    (p50,), (p99,) = percentiles(
        [((o.completed.time_ns - o.invoked.time_ns) / 1e6 for o in acknowledged if o.completed)]
    )
    injected = [fault for fault in faults if fault.acts]
    gap_ns, gap_at_ns = longest_gap(records.operations)
    outcomes = bins.outcomes
    finals = [operation.outcome for operation in records.operations if operation.is_final]
    groups = len(group_names(records.statuses))
    mismatches = f", including {plural(bins.mismatches, 'cas mismatch', 'cas mismatches')}" if bins.mismatches else ""
    of_clients = [
        ("Completed", thousands(outcomes[OpType.OK]), f"of {thousands(sum(outcomes.values()))} attempted{mismatches}"),
        ("Failed", thousands(outcomes[OpType.FAIL]), "definitely had no effect"),
        ("Unknown", thousands(outcomes[OpType.INFO]), "may have taken effect"),
    ]
    timings = [
        ("Median latency", milliseconds(p50), f"99th percentile {milliseconds(p99)}"),
        ("Longest gap", duration(gap_ns), f"without a success, at {seconds(gap_at_ns)}"),
    ]
    of_clients += timings if records.has_times else []
    tiles = of_clients if any(records.operations) else []  # an application's own operations are not recorded
    if records.run is not None:
        effective = sum(fault.outcome == TOOK_EFFECT for fault in injected)
        tiles.append(("Effective faults", thousands(effective), f"of {thousands(len(injected))} injected"))
    if has_terms(records.statuses):
        tiles.append(("Leader changes", thousands(leader_changes(records.statuses)), f"in {plural(groups, 'group')}"))
    elif (elections := records.summary.reached.elections) is not None:
        tiles.append(("Leader changes", thousands(elections), "seen by status polls"))
    if finals:
        answered = finals.count(OpType.OK)
        tiles.append(("Final reads", thousands(answered), f"of {thousands(len(finals))} succeeded"))
    return tiles


def longest_gap(operations: Iterable[Operation]) -> tuple[int, int]:
    """Return the (length, start) in nanoseconds of the longest gap between two acknowledged operations.

    A quiet period, in which no client tried anything, does not count.
    """
    times, idle_ns = [], 0  # `times` holds the acknowledgement times with the quiet periods subtracted.
    resumed = [(0, 0)]  # For each quiet period: its end on the scale of `times`, and the total idle time up to then.
    busy_until = 0.0
    for o in operations:
        if o.invoked.time_ns - busy_until > PAUSE_NS_MAX:
            idle_ns += int(o.invoked.time_ns - busy_until)
            resumed.append((o.invoked.time_ns - idle_ns, idle_ns))
        busy_until = math.inf if o.completed is None else max(busy_until, o.completed.time_ns)
        if o.completed is not None and _is_acknowledgement(o):
            times.append(o.completed.time_ns - idle_ns)
    times.sort()
    length, start = max(((b - a, a) for a, b in pairwise(times)), default=(0, 0))
    return length, start + max((idle for at, idle in resumed if at < start), default=0)


def _is_acknowledgement(operation: Operation) -> bool:
    is_timed = operation.invoked.f not in {*WAITS_FOR_DATA, "assign"} and not operation.is_final
    return is_timed and operation.outcome is OpType.OK


def _fault_kinds(summary: RunSummary, faults: Sequence[FaultRow]) -> list[dict[str, Any]]:
    """Count the injected and effective faults by kind. The verdict supplies the kinds that the records lack."""
    kinds: dict[str, dict[str, Any]] = {}
    for fault in faults:
        row = kinds.setdefault(fault.kind, {"kind": fault.kind, "family": fault.family, "injected": 0, "bit": 0})
        row["injected"] += not fault.skipped
        row["bit"] += fault.outcome == TOOK_EFFECT
    for kind, injected in summary.faults.injected.items():
        bit = summary.faults.bit.get(kind, 0)
        kinds.setdefault(kind, {"kind": kind, "family": "other", "injected": injected, "bit": bit})
    return list(kinds.values())


def _anomalies(
    records: RunRecords, faults: Sequence[FaultRow]
) -> list[tuple[CheckerSummary, AnomalySummary, Window | None]]:
    found = records.summary.anomalies
    if not found:
        return []
    operations = by_event(records.operations, {op for _, one in found[:WINDOWS_MAX] for op in one.ops})
    sources = sources_of(operations.values(), records.operations)
    return [
        (checker, anomaly, window_of(anomaly, operations, faults, sources) if number < WINDOWS_MAX else None)
        for number, (checker, anomaly) in enumerate(found[:LISTED_MAX])
    ]


def _messages(records: RunRecords, faults: Sequence[FaultRow]) -> list[tuple[FaultRow, dict[str, Any]]]:
    """Return the first MESSAGES_OF_FAULTS injected faults, each with a diagram of the traffic between the nodes.

    A diagram covers the second around the fault's start. A fault without traffic in that second is omitted.
    """
    shown = []
    first = [fault for fault in faults if fault.acts][:MESSAGES_OF_FAULTS]
    until_ns = max((fault.begin_ns + MESSAGES_NS for fault in first), default=0)
    messages = [message for message in records.messages if message.time_ns < until_ns]
    for fault in first:
        begin_ns = fault.begin_ns - MESSAGES_BEFORE_NS
        drawn = draw_messages(messages, records.nodes, begin_ns, begin_ns + MESSAGES_NS)
        if drawn is not None:
            shown.append((fault, drawn | {"began": WIDTH * MESSAGES_BEFORE_NS / MESSAGES_NS}))
    return shown


def _network_excerpt(run: RunDirectory) -> str:
    return run.network_excerpt.read_text(errors="replace") if run.holds(run.network_excerpt) else ""


def _files(run: RunDirectory) -> list[tuple[str, int]]:
    """Return the relative name and the size in bytes of each of the run's files."""
    known = (run.trial, run.verdict, run.history, run.faults, run.status, run.messages, run.client_log)
    logs = sorted(run.node(0).parent.glob("*/*.log"))
    return [(str(p.relative_to(run.root)), p.stat().st_size) for p in (*known, *logs) if run.holds(p)]


def _hover_data(records: RunRecords, bins: Bins, faults: Sequence[FaultRow], nodes: Mapping[int, list[Lane]]) -> str:
    """Return the data for the page's tooltips, as JSON that is safe inside a script element."""
    data: Mapping[str, Json] = {
        "end": records.end_ns,
        "bin": bins.width_ns,
        "ok": bins.all.ok,
        "info": bins.all.info,
        "fail": bins.all.fail,
        "p50": [None if v is None else round(v, 2) for v in bins.p50_ms],
        "p99": [None if v is None else round(v, 2) for v in bins.p99_ms],
        "faults": [[f.begin_ns, f.end_ns, f.kind, f.description] for f in faults if f.acts],
        "nodes": [
            {"node": node, "groups": [[lane.group, list(map(astuple, lane.segments))] for lane in lanes]}
            for node, lanes in nodes.items()
        ],
    }
    return json.dumps(data, separators=(",", ":")).replace("<", "\\u003c")


def _static(name: str) -> str:
    return files("seatrial.harness.output.report").joinpath("static", name).read_text(encoding="utf-8")


def seconds(time_ns: float) -> str:
    """Format a time of the run, such as "12.345 s"."""
    return f"{time_ns / 1e9:.3f} s"


def duration(span_ns: float) -> str:
    """Format a duration in a suitable unit."""
    if span_ns >= 1e9:
        return f"{span_ns / 1e9:.2f} s"
    return f"{span_ns / 1e6:.0f} ms" if span_ns >= 1e7 else f"{span_ns / 1e6:.1f} ms"


def milliseconds(value: float | None) -> str:
    return "–" if value is None else duration(value * 1e6)


def thousands(value: float) -> str:
    return f"{value:,}"


def plain(value: Json) -> str:
    """Format the value of a statistic. Lists and mappings are formatted recursively."""
    if isinstance(value, bool) or value is None:
        return {True: "yes", False: "no", None: "–"}[value]
    if isinstance(value, float):
        return f"{value:,.3g}" if abs(value) < 1000 else f"{value:,.0f}"
    if isinstance(value, int):
        return f"{value:,}"
    if isinstance(value, dict):
        return ", ".join(f"{name} {plain(part)}" for name, part in value.items()) or "none"
    if isinstance(value, list | tuple):
        return ", ".join(plain(part) for part in value) or "none"
    return str(value)


def columns_of(value: Json) -> list[str]:
    """Return the column names of a list of objects in order of first use, or [] for any other value."""
    if not isinstance(value, list) or not value or not all(isinstance(row, dict) for row in value):
        return []
    return list(dict.fromkeys(name for row in value for name in row))
