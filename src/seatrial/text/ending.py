"""The rows with which a command ends: its findings, what to do next, and the verdict in the last line."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from seatrial.text.screen import ROWS, Paragraph, terminal_columns

LABEL_WIDTH: Final = 12
ROWS_MAX: Final = ROWS - 1  # The shell's prompt takes the last row.
GAP: Final = Paragraph("", "")


class Step(NamedTuple):
    """A command to run or a file to open. One that `may_go` is omitted if the screen is full."""

    text: str
    purpose: str = ""
    may_go: bool = False


def row(label: str, text: str, *, keep: int | None = None, rank: int = 0, brief: str = "") -> Paragraph:
    """Return text that is wrapped beside a label. `Paragraph` describes the other arguments."""
    words = " ".join(text.split())
    return Paragraph(label or " ", words, keep=keep, rank=rank, brief=brief, label_columns=LABEL_WIDTH)


def rows(label: str, texts: Sequence[str], *, rank: int, brief: str) -> list[Paragraph]:
    """Return several texts under one label. On a full screen, `brief` replaces them all."""
    text = "\n".join(" ".join(one.split()) for one in texts)
    return [Paragraph(label, text, rank=rank, brief=brief, label_columns=LABEL_WIDTH)] if texts else []


def next_steps(steps: Sequence[Step], rank: int = 0) -> list[Paragraph]:
    """Return a row for each step that has a text. Each stays on one line, so that it can be copied."""
    steps = [step for step in steps if step.text]
    room = terminal_columns() - LABEL_WIDTH
    explained = [step for step in steps if step.purpose and len(f"{step.text}  # {step.purpose}") <= room]
    width = max((len(step.text) for step in explained), default=0)
    if any(width + len(f"  # {step.purpose}") > room for step in explained):
        width = 0
    return [
        Paragraph(
            " " if place else "next",
            f"{step.text:{width}}  # {step.purpose}" if step in explained else step.text,
            keep=0 if step.may_go and place else None,
            rank=rank,
            verbatim=True,
            label_columns=LABEL_WIDTH,
        )
        for place, step in enumerate(steps)
    ]
