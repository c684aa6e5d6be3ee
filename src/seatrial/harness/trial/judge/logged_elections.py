"""Finds the lines in which the nodes of a run logged that they had become the leader. Only stories use them."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from seatrial.harness.cluster.logs import message_of
from seatrial.harness.output.explain.elections import Election
from seatrial.harness.output.report.incident import LogSize
from seatrial.harness.output.rundir import RunDirectory
from seatrial.text.terminal import without_colors

VICTORY: Final = re.compile(
    r"(?i)\b(?:bec[ao]mes?|becoming|elected as|entering|(?:am|is) now|(?:promoted|transition\w*|switch\w*) to)"
    r" (?:the |a )?(?:new )?(?:leader|primary|master)\b|\belection won\b|\bwon (?:the )?election\b|^leader of term\b"
    r"|\belected leader\b(?![:=]? ?\S*\d)"  # A follower that logs this names the leader, also after each restart.
)
DENIAL: Final = re.compile(r"(?i)\b(?:not|cannot|fail\w*|unable|wait\w*)\b")
LOG_BYTES_MAX: Final = 16 << 20  # of one file
QUOTE_MAX: Final = 80
ECHO_NS: Final = 500_000_000  # Within this time, several nodes or several lines may announce one election.


def logged_elections(run: RunDirectory) -> Iterator[Election]:
    """Yield the first log line about each election, at the time at which the harness saw it."""
    by_log: dict[Path, list[LogSize]] = defaultdict(list)
    for line in run.log_sizes.read_bytes().split(b"\n")[:-1] if run.holds(run.log_sizes) else ():
        size = msgspec.json.decode(line, type=LogSize)
        by_log[run.node(size.node) / size.name].append(size)
    lines = [one for log, sizes in by_log.items() if run.holds(log) for one in _victories_in(log, sizes)]
    last_ns = -ECHO_NS
    for one in sorted(lines, key=lambda one: one.time_ns):
        if one.time_ns >= last_ns + ECHO_NS:
            last_ns = one.time_ns
            yield one


def _victories_in(log: Path, sizes: list[LogSize]) -> Iterator[Election]:
    with log.open("rb") as file:
        content = file.read(LOG_BYTES_MAX)
    offset = 0
    for line in content.splitlines(keepends=True):
        offset += len(line)
        if not any(word in line.lower() for word in (b"leader", b"primary", b"master", b"election")):
            continue
        text = message_of(without_colors(line.decode(errors="replace")))
        victory, seen = VICTORY.search(text), bisect_left(sizes, offset, key=lambda one: one.size)
        if victory and not DENIAL.search(text, endpos=victory.start()) and seen < len(sizes):
            # A long line begins with a time and a level, which the quotation can spare.
            quote = text if len(text) <= QUOTE_MAX else f"…{text[victory.start() :][:QUOTE_MAX]}"
            yield Election(sizes[seen].node, sizes[seen].time_ns, f"node {sizes[seen].node} logs: {quote}")
