"""Reads the nodes' logs of one run of a search: the kinds of message, and the programming errors."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

import msgspec

from seatrial.harness.cluster.logs import LINE_MAX, message_of
from seatrial.harness.output.report.incident import LogSize
from seatrial.harness.output.rundir import RunDirectory
from seatrial.text.terminal import without_colors

LINES_MAX: Final = 50_000  # of one file
TEMPLATE_WORDS: Final = 10
# The errors of Java, Python, Go and Rust that no failure of the network or a disk should cause.
PROGRAMMING_ERROR: Final = re.compile(
    r"\b(?:(?:NullPointer|(?:Array|String)?IndexOutOfBounds|ConcurrentModification|ClassCast|NoSuchElement)Exception"
    r"|(?:Assertion|Attribute|Index|Key|Type|UnboundLocal)Error)\b(?=:|$)|\bruntime error(?=: )"
    r"|^(?:index out of bounds|called `Option::unwrap\(\)` on a `None` value|attempt to \w+ with overflow)"
)
# Python and Rust print the error after such a line, and after any indented frames. Java prints it in the line itself.
THREAD_DIED: Final = re.compile(r"Exception in thread (?!\").*:$|thread '.*panicked at .*:$")
JAVA_THREAD_DIED: Final = re.compile(r'Exception in thread ".*?" [\w.]+\.$')
_WORD: Final = re.compile(r"\b[A-Za-z]{2,}\b")


class LogLine(msgspec.Struct, frozen=True):
    """A line of a log. `place` names its file and number, and `time_ns` is when the harness first saw it."""

    time_ns: int
    node: str
    place: str
    text: str

    @property
    def template(self) -> str:
        return template_of(message_of(self.text))


class ProgrammingError(msgspec.Struct, frozen=True):
    """A logged error, such as a `NullPointerException`. `is_uncaught` is whether it ended its thread."""

    name: str
    text: str
    line: LogLine
    is_uncaught: bool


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


def first_of_each_template(lines: Sequence[LogLine]) -> dict[str, LogLine]:
    """Return the earliest line for each template (a message's first words), in the order of their times."""
    first: dict[str, LogLine] = {}
    for line in sorted(lines, key=lambda line: line.time_ns):
        first.setdefault(line.template, line)
    first.pop("", None)  # the lines without any word
    return first


def programming_errors(lines: Sequence[LogLine]) -> Iterator[ProgrammingError]:
    """Yield the programming errors, such as a null dereference, in consecutive log lines.

    An error is uncaught if it has ended its thread. Java reports both in one line. Python and Rust first report the
    thread's death, then any stack trace, and then the error.
    """
    is_dying = False  # whether the lines belong to the trace of a thread that has died
    for line in lines:
        if found := PROGRAMMING_ERROR.search(line.text):
            prefix = line.text[: found.start()]
            ends_trace = is_dying and not prefix
            is_uncaught = ends_trace or bool(JAVA_THREAD_DIED.match(prefix))
            message = line.text[found.start() :].strip()
            yield ProgrammingError(found.group(), message[:LINE_MAX], line, is_uncaught)
        is_in_trace = line.text.startswith((" ", "Traceback ("))
        is_dying = bool(THREAD_DIED.match(line.text)) or (is_dying and is_in_trace)
