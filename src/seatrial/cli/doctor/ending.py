"""Formats the lines of `doctor --system`, and the next command and the verdict with which it ends."""

from __future__ import annotations

import re
import shlex
import textwrap
from collections.abc import Mapping, Sequence
from typing import Any, Final

from seatrial.inputs.system_names import shown_name
from seatrial.text.ending import GAP, LABEL_WIDTH, Step, next_steps, row
from seatrial.text.screen import as_text, terminal_columns
from seatrial.text.terminal import printable
from seatrial.text.wording import plural

TO_BE_COPIED: Final = ("add", "command", "file", "logs", "report")  # The terminal wraps these kinds of entry.
REPLAY: Final = "replay: "
JSON_START: Final = re.compile(r'\[?\{\s*["}]')
JSON_PART: Final = re.compile(r'"((?:[^"\\]|\\.)*)"(\s*:\s*)?|[{}]')


def without_json(text: str) -> str:
    """Rewrite the JSON object at the end of each line as `name=value`. It may have been cut off at any place."""

    def rewrite(part: re.Match[str]) -> str:
        return f"{part[1]}=" if part[2] else {"{": "(", "}": ")"}.get(part[0], part[0])

    lines = []
    for line in text.splitlines():
        start = match.start() if (match := JSON_START.search(line)) else len(line)
        lines.append(line[:start] + JSON_PART.sub(rewrite, line[start:]))
    return "\n".join(lines)


def format_entry(kind: str, text: str) -> str:
    """Return an entry beside its kind. Its lines break between words, and keep their indentation."""
    lines = []
    for line in map(printable, text.splitlines()):
        indent = " " * (len(line) - len(line.lstrip(" ")))
        width = terminal_columns() - LABEL_WIDTH
        wrapped = textwrap.wrap(line, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
        lines += [line] if kind in TO_BE_COPIED or line.startswith(REPLAY) else wrapped
    return kind.ljust(LABEL_WIDTH) + ("\n" + " " * LABEL_WIDTH).join(lines)


def format_ending(system: str, options: Mapping[str, Any], entries: Mapping[str, Sequence[str]]) -> str:
    """Return the last lines. `options` are the fields of `Trial` that the user gave, and `entries` the results."""
    problems, bugs = entries["problem"], entries.get("bug")
    summary = f"{shown_name(options.get('system') or system)} is {'not ready' if problems else 'ready'} for a trial"
    if problems:
        summary += f": {plural(len(problems), 'problem')} above"
        step = Step(_command("doctor", options), "after the fix")
    else:
        summary += f", but it failed {plural(len(bugs), 'check')}" if bugs else ""
        step = Step(f"{_command('search', options)} --time-limit 10m{' -x' if bugs else ''}", "look for bugs")
    edit = Step("add the lines that are listed under `add`" if "add" in entries else "")
    label = "NOT READY" if problems else "INVALID" if bugs else "READY"
    return as_text([GAP, *next_steps([edit, step]), row(label, summary)])


def _command(name: str, options: Mapping[str, Any]) -> str:
    """Return a command with the options that the user gave to `doctor`. A search chooses its own environment."""
    values = [(flag, options.get(flag)) for flag in ("system", "nodes", "client", "consistency")]
    values += [("workload", ",".join(options.get("workloads") or ()))]
    values += [("env", options.get("environment"))] if name == "doctor" else []
    values += [("option", f"{key}={value}") for key, value in (options.get("options") or {}).items()]
    return shlex.join(
        ["seatrial", name, *(word for flag, value in values if value for word in (f"--{flag}", str(value)))]
    )
