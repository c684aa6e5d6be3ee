"""Computes the page's data for one moment of a run from its records.

    {"now_ns", "nodes": [{"node", "state", "leads", "groups": {"kv": {"role", "term", …}}}],
     "faults": [{"fault", "description", "targets", "links": [[1, 2]], "slows"}],      currently active
     "events": [{"time_ns", "type", "description"}],                                   the most recent
     "messages": the most recent, as `report.spacetime` draws them,
     "rates": {"what", "begin_ns", "end_ns", "bin_ns", "ok", "fail", "info", "p50", "p99",
               "faults": [[begin_ns, end_ns, description]]}}

`seatrial up` sends the same structure for a live cluster, so that both use one page.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

from seatrial.harness.output.report.charts import bin_width_ns, percentiles
from seatrial.harness.output.report.timeline import FAMILY
from seatrial.history import FaultEvent, OpType, StatusSample
from seatrial.text.plain_words import fault_description

EVENTS_SHOWN = 50
MESSAGES_NS = 1_000_000_000  # the window of messages that is drawn
SHOWN = ("role", "term", "commit_index", "last_applied")  # the status fields that are shown
SLOWING = frozenset({"latency", "bandwidth", "slow", "packet"})


class Ended(NamedTuple):
    """The completion of an operation. `latency_ns` is None if it is not meaningful, as for a poll that waits."""

    time_ns: int
    outcome: OpType
    latency_ns: int | None = None


def nodes_at(statuses: Sequence[StatusSample], at_ns: int, nodes: Iterable[int]) -> list[dict[str, Any]]:
    """Return each node's last status at a time. `statuses` must be sorted by time."""
    last: dict[int, dict[str, StatusSample]] = {node: {} for node in nodes}
    silent: dict[int, StatusSample | None] = {}
    for sample in statuses[: bisect_right(statuses, at_ns, key=lambda sample: sample.time_ns)]:
        silent[sample.node] = None if sample.role is not None else sample
        if sample.role is not None:
            last[sample.node][sample.group] = sample
    described = []
    for node, by_group in last.items():
        why = silent.get(node)
        state = "running" if why is None and by_group else _state(why)
        groups = {group: {name: getattr(sample, name) for name in SHOWN} for group, sample in by_group.items()}
        leads = sorted(group for group, said in groups.items() if said["role"] == "leader" and state == "running")
        described.append({"node": node, "state": state, "leads": leads, "groups": groups if state == "running" else {}})
    return described


def _state(silent: StatusSample | None) -> str:
    said = "" if silent is None else silent.error or ""
    return next((word for word in ("down", "paused") if said.startswith(word)), "silent")


def faults_at(events: Sequence[FaultEvent], at_ns: int, nodes: Collection[int]) -> list[dict[str, Any]]:
    """Return the faults that are active at a time, with the network links that they affect."""
    ends = {event.id: event for event in events if event.type == "heal"}
    active = []
    for began in (event for event in events if event.type == "inject" and event.time_ns <= at_ns):
        if (healed := ends.get(began.id)) is None or healed.time_ns > at_ns:
            evidence = (healed.evidence if healed is not None else None) or {}
            links = [[int(node) for node in link.split("->")] for link in evidence.get("links", {})]
            fault = {"fault": began.fault, "description": _described(began), "targets": list(began.targets)}
            active.append(fault | on_links(began.fault, began.targets, nodes, links))
    return active


def on_links(
    fault: str, targets: Collection[int], nodes: Collection[int], links: Sequence[Sequence[int]] = ()
) -> dict[str, Any]:
    """Return the network links that a fault affects ("links"), and whether it only slows them down ("slows").

    If `links` is empty, a network fault is assumed to affect all links between its targets and the other nodes.
    """
    if (FAMILY.get(fault.split("-")[0]) != "network" or fault.endswith("-clients")) and not links:
        return {"links": [], "slows": False}
    others = [node for node in nodes if node not in targets] or nodes
    pairs = [(target, other) for target in targets for other in others if other != target]
    between = [list(link) for a, b in pairs for link in ((a, b), (b, a))]
    return {"links": [list(link) for link in links] or between, "slows": fault.split("-")[0] in SLOWING}


def events_at(events: Sequence[FaultEvent], at_ns: int) -> list[dict[str, Any]]:
    """Return the last EVENTS_SHOWN fault events that happened at or before `at_ns`."""
    until = bisect_right(events, at_ns, key=lambda event: event.time_ns)
    return [
        {"time_ns": event.time_ns, "type": event.type, "description": _described(event)}
        for event in events[:until][-EVENTS_SHOWN:]
    ]


def _described(event: FaultEvent) -> str:
    return fault_description(event.fault, event.description)


def shades(events: Sequence[FaultEvent], begin_ns: int, end_ns: int) -> list[tuple[int, int, str]]:
    """Return the periods within this range in which faults were active."""
    ends = {event.id: event.time_ns for event in events if event.type == "heal"}
    found = [(e.time_ns, ends.get(e.id, end_ns), _described(e)) for e in events if e.type == "inject"]
    return [(max(a, begin_ns), min(b, end_ns), what) for a, b, what in found if a < end_ns and b > begin_ns]


def commit_rates(totals: Sequence[tuple[int, int]], begin_ns: int, end_ns: int) -> dict[str, Any]:
    """Return the entries committed per second. This is the chart for a cluster that has only external clients.

    `totals` holds at least one (time, total committed) sample. Values between samples are interpolated.
    """
    chart = rates([], begin_ns, end_ns)

    def total_at(time_ns: int) -> float:
        place = bisect_right(totals, time_ns, key=lambda pair: pair[0])
        (before_ns, before), (after_ns, after) = totals[max(place - 1, 0)], totals[min(place, len(totals) - 1)]
        share = min(1.0, max(0.0, (time_ns - before_ns) / (after_ns - before_ns))) if after_ns > before_ns else 0.0
        return before + max(0, after - before) * share

    edges = [total_at(chart["begin_ns"] + place * chart["bin_ns"]) for place in range(len(chart["ok"]) + 1)]
    chart["ok"] = [round(max(0.0, after - before) * 1e9 / chart["bin_ns"], 1) for before, after in pairwise(edges)]
    return chart | {"what": "Entries committed per second", "p50": [], "p99": []}


def rates(ended: Sequence[Ended], begin_ns: int, end_ns: int) -> dict[str, Any]:
    """Return chart data for a time range: operations per second by outcome, and p50 and p99 latencies.

    The latencies are those of acknowledged operations.
    """
    bin_ns = max(bin_width_ns(end_ns - begin_ns), 250_000_000)
    begin_ns -= begin_ns % bin_ns  # keeps the bins of a live page stable
    count = max(1, -(-(end_ns - begin_ns) // bin_ns))
    columns: Mapping[str, list[float]] = {kind: [0.0] * count for kind in ("ok", "fail", "info")}
    latencies: list[list[float]] = [[] for _ in range(count)]
    first = bisect_left(ended, begin_ns, key=lambda one: one.time_ns)
    for one in ended[first : bisect_left(ended, end_ns, key=lambda one: one.time_ns)]:
        place = (one.time_ns - begin_ns) // bin_ns
        columns[one.outcome.value][place] += 1e9 / bin_ns
        if one.latency_ns is not None:
            latencies[place].append(one.latency_ns / 1e6)
    p50, p99 = percentiles(latencies)
    return {
        "what": "Operations per second",
        "begin_ns": begin_ns,
        "end_ns": end_ns,
        "bin_ns": bin_ns,
        **{kind: [round(rate, 1) for rate in column] for kind, column in columns.items()},
        "p50": p50,
        "p99": p99,
    }
