"""Shows the ends of the nodes' logs at the turning points of a story, in the manner of the Raft paper's figures."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from seatrial.harness.output.report.summary import Story
from seatrial.history import StatusSample

ENTRIES_MAX: Final = 8
END_ENTRIES: Final = 3  # of each log
PANELS_MAX: Final = 8


class Row(NamedTuple):
    """A node's log. Each entry is "committed", "stored", "absent" or "omitted"."""

    node: int
    entries: list[str]
    is_leader: bool
    remark: str


class Panel(NamedTuple):
    """The logs at one time. In `indexes`, None stands for entries that are left out."""

    time_ns: int
    indexes: Sequence[int | None]
    rows: list[Row]


def log_panels(statuses: Iterable[StatusSample], group: str, story: Story) -> list[Panel]:
    """Return a panel for each step that is not a fault, and one for the end. There is none without last indexes."""
    first_fault_ns = next((step.time_ns for step in story.steps if step.fault is not None), None)
    samples = [sample for sample in statuses if sample.group == group or sample.role is None]
    if first_fault_ns is None or all(sample.last_index is None for sample in samples):
        return []
    times = {step.time_ns for step in story.steps if step.fault is None and step.time_ns >= first_fault_ns}
    times |= set() if story.seen_ns is None else {story.seen_ns}
    shown = {time_ns: _latest(samples, time_ns) for time_ns in sorted(times)[-PANELS_MAX:]}
    lengths = [sample.last_index or 0 for logs, _ in shown.values() for sample in logs.values()]
    if not lengths:
        return []
    # The panels share their columns if those can show the end of every log.
    is_shared = max(lengths) - min(lengths) < ENTRIES_MAX
    panels = []
    for time_ns, (logs, silent) in shown.items():
        indexes = _columns(lengths if is_shared else [sample.last_index or 0 for sample in logs.values()])
        rows = [_row(sample, indexes, is_silent=node in silent) for node, sample in sorted(logs.items())]
        panels.append(Panel(time_ns, indexes, rows))
    return panels


def _columns(lengths: Sequence[int]) -> list[int | None]:
    """Return the indexes that show the end of a log of each length, with None between those that are far apart."""
    shown = sorted({index for length in lengths for index in range(max(1, length - END_ENTRIES + 1), length + 1)})
    columns: list[int | None] = [*shown[:1]]
    for before, index in pairwise(shown):
        is_far = index - before > END_ENTRIES + 1
        columns += [None, index] if is_far else range(before + 1, index + 1)
    return columns


def _latest(samples: Iterable[StatusSample], time_ns: int) -> tuple[Mapping[int, StatusSample], set[int]]:
    """Return each node's latest status with a last index, and the nodes that have not responded since."""
    earlier = [sample for sample in samples if sample.time_ns <= time_ns]
    roles = {sample.node: sample.role for sample in earlier}
    logs = {sample.node: sample for sample in earlier if sample.last_index is not None}
    return logs, {node for node, role in roles.items() if role is None}


def _row(sample: StatusSample, indexes: Sequence[int | None], *, is_silent: bool) -> Row:
    def state_of(index: int | None) -> str:
        if index is None:
            return "omitted"
        if index > (sample.last_index or 0):
            return "absent"
        return "committed" if index <= (sample.commit_index or 0) else "stored"

    is_leader = sample.role == "leader" and not is_silent
    term = "" if sample.term is None else f" of term {sample.term}"
    remark = f"leader{term}" if is_leader else ""
    return Row(sample.node, [*map(state_of, indexes)], is_leader, "no response" if is_silent else remark)
