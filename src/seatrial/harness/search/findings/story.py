"""Words the story of a failure: its steps, its unusual log lines and its problem."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Collection, Sequence
from typing import Final

from seatrial.checkers.problems import Harm
from seatrial.harness.cluster.complaints import may_bear_on_data
from seatrial.harness.output.log_lines import LogLine, without_stack_traces
from seatrial.harness.output.report.life import Life
from seatrial.harness.output.report.summary import Story, StoryLine
from seatrial.harness.search.findings.examination import Failure

STORY_WIDTH: Final = 91
STORY_LOG_LINES: Final = 2


def story_of(failure: Failure, routine: Collection[str]) -> list[str]:
    """Describe a failure by its broken rule and its `lines_of_story`."""
    life = failure.story.life if failure.story else None
    breach = life.describe_breach() if life else []
    return [*breach, *(line.describe() for line in lines_of_story(failure, routine))]


def lines_of_story(failure: Failure, routine: Collection[str]) -> list[StoryLine]:
    """Return the steps of a failure in order, its unusual log lines and the anomaly.

    `routine` holds the templates of the log lines of passing runs.
    """
    story = failure.story or Story(signature=failure.problem.signature)
    unusual = _unusual_lines(failure, routine)[:STORY_LOG_LINES]
    logged = [StoryLine(_shortened(f"node {line.node} logs: {line.text}"), kind="logged") for line in unusual]
    life = story.life or Life()
    is_unexplained = failure.story is not None and not life.breach
    explanation = [failure.explanation] if failure.explanation and is_unexplained else []
    stall = [failure.stall.describe()] if failure.stall else []
    remarks = [StoryLine(text, kind="remark") for text in (*stall, *explanation, *life.limits)]
    return [*story.lines_of_steps(), *logged, *story.lines_of_end(failure.problem), *remarks]


def _unusual_lines(failure: Failure, routine: Collection[str]) -> list[LogLine]:
    """Return the lines that passing runs lack, that bear on the problem, and that the story does not quote anyway."""
    lines = [line for template, line in failure.lines.items() if template not in routine]
    if failure.story is not None and failure.story.seen_ns is not None:
        lines = [line for line in lines if line.time_ns <= failure.story.seen_ns]
    if failure.problem.signature.harm is Harm.CRASH:
        lines = _without_trace(lines, failure.problem.message)
    lines = [line for line in lines if line.text not in failure.problem.message]
    if failure.story is not None and (complaint := failure.story.complaint):
        lines = [line for line in lines if complaint.text not in line.text]
    if failure.story is not None and failure.story.stalled_nodes:  # Those sentences quote the errors.
        return []
    return [line for line in without_stack_traces(lines) if may_bear_on_data(line.text)]


def _without_trace(lines: Sequence[LogLine], crash_message: str) -> list[LogLine]:
    """Omit the lines that a node logged after the error that `crash_message` quotes. They are its stack trace."""
    crashed_nodes: set[str] = set()
    kept = []
    for line in lines:
        if line.node not in crashed_nodes:
            kept.append(line)
        if crash_message.endswith(line.text):
            crashed_nodes.add(line.node)
    return kept


def _shortened(text: str) -> str:
    text = " ".join(text.split())
    return text if len(text) <= STORY_WIDTH else f"{text[: STORY_WIDTH - 1]}…"


def story_lines(story: Sequence[str], width: int = STORY_WIDTH) -> list[str]:
    """Return a story as the console shows it."""
    return [line for step in story for line in _wrapped(step, width)]


def _wrapped(text: str, width: int) -> list[str]:
    words = " ".join(text.split())
    return textwrap.wrap(
        words,
        width,
        max_lines=math.ceil(3 * STORY_WIDTH / width),
        placeholder=" …",
        subsequent_indent="  ",
        break_on_hyphens=False,
    )
