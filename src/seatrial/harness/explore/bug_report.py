"""Formats a finding as REPORT.md, a bug report for a maintainer who does not know Seatrial."""

from __future__ import annotations

import platform
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from seatrial.harness.explore.node_bench import SECOND_START
from seatrial.harness.explore.records import OUTAGES, Harm, Injection, Outcome, Phase, Step
from seatrial.harness.explore.reproducer import FROM_SAVED, requests_of
from seatrial.harness.explore.subject import Subject
from seatrial.inputs.terminal import printable_line

LINES_MAX: Final = 12
EXPECTED: Final = {
    **dict.fromkeys(OUTAGES, "The store starts, serves its data and accepts writes, since the fault is over."),
    Harm.CHECK_FAILS: "The check accepts the directory, as it does before the command and after a run without a fault.",
}


def format_report(subject: Subject, trail: Sequence[Injection], outcome: Outcome, finding: Mapping[str, Any]) -> str:
    """Return the report as Markdown. `finding` is the finding's entry in the verdict."""
    options = ", ".join(f"{name}={value}" for name, value in subject.effective_options().items())
    setting = [
        f"Program: {subject.driver().name} ({finding['version'] or 'version not reported'})",
        *([f"Options: {options}"] if options else []),
        *([f"Nodes: {subject.nodes}; the fault is on node {outcome.node}"] if subject.nodes > 1 else []),
        f"Host: {platform.system()} {platform.release()}, {platform.machine()}",
        f"File systems that allow it: {finding['file_systems']}",
    ]
    second = {True: "A second start succeeds.", False: "A second start fails too.", None: ""}[finding["second_start"]]
    default = "Each key holds its last acknowledged write, or a write whose outcome the client did not learn."
    sections = [
        f"# {_inline(finding['description'].removesuffix('.'))}",
        _block(setting),
        "## Steps",
        *_steps(subject, trail, outcome),
        "## Expected",
        EXPECTED.get(finding["symptom"], default),
        "## Observed",
        _block(finding["details"]),
        second,
        *_titled("Damaged files:", finding["damaged"]),
        *_titled("The log:", dict.fromkeys(filter(None, (finding["log_line"], finding["last_log_line"])))),
        *_titled("The file operations at the fault:", finding["last_operations"]),
        *_titled("Other faults with the same result:", finding["also_after"]),
        "## Reproduction",
        f"The failure was reproduced {finding['confirmed']}. {_script(finding['script'])}",
        "It was found by crash-point exploration with Seatrial. `seatrial explore --replay . --allow-code` in the "
        "attached directory repeats the experiment, and `node.log` holds the output of each start.",
    ]
    return "\n\n".join(filter(None, sections)) + "\n"


def _script(how: str | None) -> str:
    if how is None:
        return "No script without Seatrial showed it. The attached directory `data` holds the files after the fault."
    saved = " `data`, which holds the files after the fault" if how == FROM_SAVED else ""
    return f"The attached `reproduce.sh` shows it {how}{saved}. `reproduce.log` is its output."


def _steps(subject: Subject, trail: Sequence[Injection], outcome: Outcome) -> Iterator[str]:
    assert outcome.state is not None
    if (program := subject.program) is not None:
        yield from _titled("In an empty directory, run:", filter(None, (program.setup, program.command)))
        yield f"Interrupt the last command with {_inline(trail[-1].describe())}."
        yield from _titled("Then run the check:", [program.check])
        return
    states = [outcome.start, outcome.state] if outcome.start else [outcome.state]
    for number, (fault, state) in enumerate(zip(trail[-len(states) :], states, strict=True)):
        requests = [_request(one) for one in requests_of(state, len(states[0].steps) if number else 0)]
        begin = "Start the store again" if number else "Start the store on an empty directory"
        cause = _inline(fault.describe())
        if fault.at.phase == Phase.RECOVERY:
            yield f"{begin}, and cause {cause}."
            yield from _titled("Send these requests:", requests, limit=200)
        else:
            yield from _titled(f"{begin}, and send these requests:", requests, limit=200) or [f"{begin}."]
            yield "Shut it down gracefully." if fault.graceful and fault.mode == "kill" else f"Cause {cause}."
        if fault.is_error and fault.is_live and not (fault.graceful or fault.sudden):
            yield "Kill the process."
    if outcome.logs[-1][0] == SECOND_START:
        yield "Start the store without any fault, write two more values, and kill the process."
    yield "Start the store without any fault, and read the data."


def _request(step: Step | str) -> str:
    if isinstance(step, str):
        return step
    request, result = step.request, "acknowledged" if step.ok else step.completion.error or "failed"
    sent = f"{request.f} {request.key or ''} {'' if request.value is None else request.value!s:.60}"
    return f"{sent.strip()}: {result:.120}"


def shortened(lines: Sequence[str], limit: int | None) -> list[str]:
    return [*lines[:limit], *([f"and {len(lines) - limit} more"] if limit and len(lines) > limit else [])]


def _titled(title: str, lines: Iterable[str], limit: int = LINES_MAX) -> list[str]:
    return [title, _block(listed, limit)] if (listed := list(lines)) else []


def _block(lines: Sequence[str], limit: int = LINES_MAX) -> str:
    """Return an indented code block, in which no text from a program can become markup."""
    return "\n".join(f"    {printable_line(line)}" for line in shortened(lines, limit))


def _inline(text: str) -> str:
    """Return a description on one line. File names are between backticks, unless a name itself contains one."""
    parts = printable_line(text).split("`")
    return "`".join(
        part if n % 2 and len(parts) % 2 else re.sub(r"[<\[\\]", r"\\\g<0>", part) for n, part in enumerate(parts)
    )
