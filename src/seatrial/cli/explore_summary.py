"""The text that `seatrial explore` prints: each finding in full, its extent, and a last screen with the verdict."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Mapping
from typing import Any, Final

from seatrial.checkers import assertions
from seatrial.harness.explore.results import format_finding
from seatrial.harness.explore.verdict import extent, headline
from seatrial.text.ending import GAP, ROWS_MAX, Step, next_steps, row
from seatrial.text.screen import as_text, terminal_columns

DETAILS_SHOWN: Final = 2
PROBLEMS_SHOWN: Final = 3
TITLES_SHOWN: Final = 10
DETAIL_INDENT: Final = " " * 17  # where `format_finding` begins the text of each section


def format_verdict(verdict: Mapping[str, Any]) -> str:
    if "coverage" not in verdict:  # a replay, or an exploration that was interrupted
        first, *details = verdict["summary"].split("\n")
        parts = [row("", line) for line in verdict.get("failures", details)]
        steps = next_steps([Step(verdict.get("resume", ""), "continue")])
        return as_text([*parts, *steps, row(verdict["validity"], first)])
    findings = [
        line for number, finding in enumerate(verdict["findings"], 1) for line in (*_finding(number, finding), "")
    ]
    return "\n".join([*findings, _extent(verdict), _last_screen(verdict)])


def _finding(number: int, finding: Mapping[str, Any]) -> Iterator[str]:
    title, *sections = format_finding(finding, limit=DETAILS_SHOWN)
    for line, indent in ((f"{number}. {title}", "   "), *((line, DETAIL_INDENT) for line in sections)):
        if line.endswith(finding["replay"]):
            yield line
        else:
            yield from textwrap.wrap(
                line, terminal_columns(), subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
            )


def _extent(verdict: Mapping[str, Any]) -> str:
    topics = [(topic, text) for topic, text in extent(verdict).items() if topic != "resume"]
    topics += [("remark", one["description"]) for one in verdict["remarks"]]
    topics += [("note", note) for note in verdict["notes"]]
    if "assertions" in verdict:
        topics.append(("note", f"Assertions: {assertions.describe(verdict['assertions'])}."))
    return as_text([row(topic, text) for topic, text in topics])


def _last_screen(verdict: Mapping[str, Any]) -> str:
    findings = verdict["findings"]
    parts = [row(f"finding {n}", one["title"], keep=1) for n, one in enumerate(findings[:TITLES_SHOWN], 1)]
    parts += [row("", f"and {more} more above")] if (more := len(findings[TITLES_SHOWN:])) else []
    faultless = [one["anomalies"] for one in verdict["checkers"] if one["checker"] == "assertions"]
    parts += [row("finding", f"Without any fault, {one['message']}.") for some in faultless for one in some]
    label = "cause" if verdict["validity"] == "UNKNOWN" else "note"
    parts += [row(label, f"The result is incomplete: {problem}") for problem in verdict["problems"][:PROBLEMS_SHOWN]]
    steps = [Step(one["replay"], "check a fix") for one in findings[:1]]
    steps += [Step(verdict["resume"], "continue")] if "resume" in extent(verdict) else []
    steps.append(Step(verdict["report"], "the full result"))
    return as_text([GAP, *parts, *next_steps(steps), row(verdict["validity"], headline(verdict))], ROWS_MAX)
