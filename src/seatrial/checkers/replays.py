"""Reports the steps of a recording that were accepted when they were recorded, and never when they were replayed."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec import Struct

from seatrial.checkers.counts import Count, CountKind
from seatrial.checkers.problems import Omission, OmissionKind
from seatrial.text.wording import plural

_NUMBERED_WORD: Final = re.compile(r"(?<!HTTP )\b[^\W\d]*+\d\w*")


class ReplayedStep(Struct, frozen=True, omit_defaults=True):
    """The responses to one step in one run. Refusals are counted only if it was never accepted.

    Attributes:
        line: The first line of the recording with this request.
        refused_in_order: The objects that refused it without a fault, after exactly its changes in the recording.
        error: Its commonest error.
    """

    operation: str
    line: int
    accepted: int = 0
    refused: int = 0
    refused_in_order: int = 0
    error: str = ""


def commonest_error(counts: Mapping[str, int]) -> str:
    """Return an example of the most frequent error. Errors that differ only in ids and times are the same."""
    totals: Counter[str] = Counter()
    examples: dict[str, str] = {}
    for error, count in counts.items():
        totals[examples.setdefault(_NUMBERED_WORD.sub("", error), error)] += count
    return max(totals, key=totals.__getitem__, default="")


def account_of_steps(steps: Iterable[ReplayedStep]) -> Iterator[Count | Omission]:
    """Yield the counts by which a search decides whether some trial has tested each step."""
    for step in steps:
        subject = f"{step.operation} in line {step.line} of the recording"
        if step.accepted:
            yield Count(CountKind.STEPS_ACCEPTED, subject, step.accepted)
            continue
        attempts = f"{plural(step.refused, 'replay')} (commonest error: {step.error})"
        text = f"not tested: {subject}, which was accepted when it was recorded, but refused in all of {attempts}"
        yield Omission(text, OmissionKind.STEP, subject)
        yield Count(CountKind.STEPS_REFUSED, subject, step.refused_in_order)
