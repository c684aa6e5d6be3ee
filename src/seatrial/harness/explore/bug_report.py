"""Formats a finding as REPORT.md, a bug report for a maintainer who does not know Seatrial."""

from __future__ import annotations

import platform
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from seatrial.harness.explore.node_bench import SECOND_START
from seatrial.harness.explore.programs import Commands
from seatrial.harness.explore.records import OUTAGES, ExperimentResult, Harm, Injection, Phase, Step
from seatrial.harness.explore.registers import Registers
from seatrial.harness.explore.reproducer import LOG, requests_of
from seatrial.harness.explore.subject import Subject
from seatrial.inputs.system_names import shown_name
from seatrial.text.terminal import printable_line
from seatrial.text.wording import plural

LINES_MAX: Final = 12
SCRIPT_LINES_MAX: Final = 60
EXPECTED: Final = {
    **dict.fromkeys(OUTAGES, "The store starts, serves its data and accepts writes, since the fault is over."),
    Harm.CHECK_FAILS: "The check accepts the directory, as it does before the command and after a run without a fault.",
}


def format_report(
    subject: Subject, trail: Sequence[Injection], outcome: ExperimentResult, finding: Mapping[str, Any]
) -> str:
    """Return the report as Markdown. `finding` is the finding's entry in the verdict."""
    options = ", ".join(f"{name}={value}" for name, value in subject.effective_options().items())
    setting = [
        f"Program: {shown_name(subject.driver().name)} ({finding['version'] or 'version not reported'})",
        *([f"Options: {options}"] if options else []),
        *([f"Nodes: {subject.nodes}; the fault is on node {outcome.node}"] if subject.nodes > 1 else []),
        f"Host: {platform.system()} {platform.release()}, {platform.machine()}",
        f"Severity: {finding['severity']} ({finding['harm']})",
        f"File systems that allow it: {finding['file_systems']}",
    ]
    second = {True: "A second start succeeds.", False: "A second start fails too.", None: ""}[finding["second_start"]]
    default = "Each key holds its last acknowledged write, or a write whose outcome the client did not learn."
    sections = [
        f"# {_inline(finding['title'])}",
        _inline(finding["description"]),
        _block(setting),
        "## Steps",
        *_steps(subject, trail, outcome),
        "## Expected",
        EXPECTED.get(finding["symptom"], default),
        "## Observed",
        f"The command {ending(finding['exit_status'])}." if subject.program else "",
        _block(finding["details"]),
        second,
        *_titled("Damaged files:", finding["damaged"]),
        *_titled("The log:", dict.fromkeys(filter(None, (finding["log_line"], finding["last_log_line"])))),
        *_titled("The file operations at the fault:", finding["last_operations"]),
        *_titled("Other faults with the same result:", finding["also_after"]),
        "## Reproduction",
        f"The failure was reproduced {finding['confirmed']}. {_script(finding)}",
        "It was found by crash-point exploration with Seatrial. `seatrial explore --replay . --allow-code` in the "
        "attached directory verifies a fix, and `node.log` holds the output of each run.",
    ]
    return "\n\n".join(filter(None, sections)) + "\n"


def ending(status: int | None) -> str:
    """Describe how a command ended. Its status is None if the crash came first."""
    return "did not finish" if status is None else f"exited with status {status}"


def _script(finding: Mapping[str, Any]) -> str:
    how = finding["script"]
    saved = "The attached directory `data` holds the files after the fault."
    if how is None:
        return f"No script without Seatrial showed it. {saved}"
    result = f"The attached `reproduce.sh` shows it {how}, and `{LOG}` is its output."
    if not Path(finding["directory"], LOG).exists():
        result = f"The attached `reproduce.sh` should show it {how}, but the budget left no time to run it."
    statuses = "It exits with 1 on the bug. It exits with 0 only if Seatrial is installed and has verified a fix."
    return f"{saved} {result} {statuses}"


def _command_steps(program: Commands, fault: Injection) -> Iterator[str]:
    yield from _titled("In an empty directory, run the set-up:", program.setup.splitlines(), SCRIPT_LINES_MAX)
    yield from _titled("Run the command:", program.command.splitlines(), SCRIPT_LINES_MAX)
    yield f"Cause {_cause(fault)}."
    yield from _titled("Then run the check:", program.check.splitlines(), SCRIPT_LINES_MAX)
    scripts: list[Path] = []
    Commands(command="", setup=program.setup, check=program.check).with_files(scripts.append)
    for script in filter(Path.is_file, dict.fromkeys(reversed(scripts))):
        if "\0" not in (text := script.read_text(encoding="utf-8-sig", errors="replace")):
            yield from _titled(_inline(f"The script `{script.name}` is:"), text.splitlines(), SCRIPT_LINES_MAX)


def _cause(fault: Injection) -> str:
    counts = fault.at.nth > 1 and not fault.file
    return _inline(fault.describe()) + (f", at call {fault.at.nth} of that kind" if counts else "")


def _steps(subject: Subject, trail: Sequence[Injection], outcome: ExperimentResult) -> Iterator[str]:
    assert outcome.state is not None
    if subject.program is not None:
        yield from _command_steps(subject.program, trail[-1])
        return
    workload = subject.new_workload()
    registers = workload if isinstance(workload, Registers) else None
    states = [outcome.start, outcome.state] if outcome.start else [outcome.state]
    for number, (fault, state) in enumerate(zip(trail[-len(states) :], states, strict=True)):
        requests = [_request(one, registers) for one in requests_of(state, len(states[0].steps) if number else 0)]
        begin = "Start the store again" if number else "Start the store on an empty directory"
        cause = _cause(fault)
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


def _request(step: Step | str, registers: Registers | None) -> str:
    if isinstance(step, str):
        return step
    request, result = step.request, "acknowledged" if step.ok else step.completion.error or "failed"
    sent = f"{request.f} {request.key or ''} {'' if request.value is None else request.value!s:.60}"
    if registers is not None and request.f == "write":
        size = plural(len(str(registers.pad(request.value))), "byte")
        sent = f"write {request.key}, a value of {size} (write {request.value})"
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
