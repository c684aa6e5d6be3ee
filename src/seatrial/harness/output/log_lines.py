"""Reads the nodes' logs of one run: the kinds of message, and the programming errors."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import islice, zip_longest
from typing import Final

import msgspec

from seatrial.harness.cluster.logs import LINE_MAX, message_of
from seatrial.harness.cluster.stack_traces import PROGRAMMING_ERROR
from seatrial.harness.output.report.incident import LogSize
from seatrial.harness.output.rundir import RunDirectory
from seatrial.text.terminal import without_colors

LINES_MAX: Final = 50_000  # of one file
TEMPLATE_WORDS: Final = 10
_WORD: Final = re.compile(r"\b[A-Za-z]{2,}\b")
_IN_TRACE: Final = re.compile(r"\t|  |Exception in thread .*:$|note: .*RUST_BACKTRACE")
_RUST_PANIC: Final = re.compile(r"thread '.*' (?:\(\d+\) )?panicked at (?P<place>\S+:\d+):\d+:$")


class LogLine(msgspec.Struct, frozen=True):
    """A line of a log. `place` names its file and number, and `time_ns` is when the harness first saw it."""

    time_ns: int
    node: str
    place: str
    text: str

    @property
    def template(self) -> str:
        return template_of(message_of(self.text))


class LoggedError(msgspec.Struct, frozen=True):
    """A programming error in a log, such as a `NullPointerException`. `place` names the log and the line."""

    name: str
    text: str
    place: str


def template_of(line: str) -> str:
    """Return the first words of a line that have no digit."""
    return " ".join(_WORD.findall(line[:400])[:TEMPLATE_WORDS])


def read_logs(run: RunDirectory) -> list[LogLine]:
    """Return the lines of the nodes' output, one file after another."""
    encoded = run.log_sizes.read_bytes().split(b"\n")[:-1] if run.log_sizes.exists() else []
    sizes = [msgspec.json.decode(line, type=LogSize) for line in encoded]
    lines = []
    for path in sorted(run.root.glob("nodes/*/std*.log")):
        name = path.relative_to(run.root)
        samples = [one for one in sizes if (str(one.node), one.name) == (path.parent.name, path.name)]
        offset = 0
        with path.open("rb") as file:
            for number, line in enumerate(islice(file, LINES_MAX), start=1):
                offset += len(line)
                text = without_colors(line.decode(errors="replace")).rstrip()
                lines.append(LogLine(_time_at(offset, samples, sizes), path.parent.name, f"{name}:{number}", text))
    return lines


def _time_at(offset: int, samples: Sequence[LogSize], of_all_files: Sequence[LogSize]) -> int:
    """Return the time at which a log was first seen to be at least `offset` bytes long.

    `samples` are the recorded sizes of that log. If none is that large, return the time of the last sample in
    `of_all_files`, which holds the sizes of all the run's logs.
    """
    index = bisect_left(samples, offset, key=lambda sample: sample.size)
    if index < len(samples):
        return samples[index].time_ns
    return of_all_files[-1].time_ns if of_all_files else 0


def without_stack_traces(lines: Sequence[LogLine]) -> Iterator[LogLine]:
    """Yield the lines that are no part of a stack trace. A panic of Rust is joined with its message."""
    is_joined = False
    for line, following in zip_longest(lines, lines[1:]):
        after = following.text if following and following.node == line.node else ""
        is_frame_of_go = line.text.endswith(")") and after.startswith("\t/")
        if is_joined or is_frame_of_go or _IN_TRACE.match(line.text):
            is_joined = False
        elif panic := _RUST_PANIC.search(line.text):
            is_joined = True
            yield msgspec.structs.replace(line, text=f"panicked at {panic['place']}: {after}")
        else:
            yield line


def first_of_each_template(lines: Sequence[LogLine]) -> dict[str, LogLine]:
    """Return the earliest line for each template (a message's first words), in the order of their times."""
    first: dict[str, LogLine] = {}
    for line in sorted(lines, key=lambda line: line.time_ns):
        first.setdefault(line.template, line)
    first.pop("", None)  # the lines without any word
    return first


def logged_errors(lines: Sequence[LogLine]) -> Iterator[LoggedError]:
    """Yield the programming errors, such as a null dereference, that log lines report."""
    for line in lines:
        if found := PROGRAMMING_ERROR.search(line.text):
            yield LoggedError(found.group(), line.text[found.start() :].strip()[:LINE_MAX], line.place)
