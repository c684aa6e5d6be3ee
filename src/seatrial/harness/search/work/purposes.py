"""The reasons for a run. Every run of a search has one, and its record in the journal names it."""

from __future__ import annotations

from enum import StrEnum

import msgspec


class Control(StrEnum):
    """The ways in which a run can differ from a failed one. `controls.CONTROLS` has a row for each."""

    ALONE = "alone"
    ON_REAL_PROCESSES = "on real processes"
    AGAIN = "again"
    WITH_FULL_WAIT = "with the full wait"
    WITHOUT_ACCEPTED_FAULTS = "without the accepted faults"
    WITH_MILDER_FAULTS = "with milder faults"
    WITHOUT_REPORTED_FAULTS = "without the reported faults"


class Probe(msgspec.Struct, frozen=True, tag="probe"):
    """It finds out whether the system knows a kind of request. Its problems are no findings."""


class Item(msgspec.Struct, frozen=True, tag="item"):
    """It is a trial of the checklist."""

    name: str


class Cohort(msgspec.Struct, frozen=True, tag="cohort"):
    """It is a trial with many objects. The numbers count from 0, and a resumed search continues them."""

    number: int


class Drawn(msgspec.Struct, frozen=True, tag="drawn"):
    """It is a trial with random faults, which are numbered in the same way."""

    number: int


class DrawnRounds(msgspec.Struct, frozen=True, tag="rounds"):
    """It is a trial with random rounds, which are numbered in the same way."""

    number: int


class Retry(msgspec.Struct, frozen=True, tag="retry"):
    """It runs the script of a stored finding."""


class Comparison(msgspec.Struct, frozen=True, tag="comparison"):
    """It shows whether a failure is a known bug."""

    control: Control


class Study(msgspec.Struct, frozen=True, tag="study"):
    """It shrinks or measures a finding."""


RandomTrial = Cohort | Drawn | DrawnRounds
NewTrial = Item | RandomTrial  # Only these count as trials. Their doubts prevent VALID, apart from those of rounds.
Purpose = Probe | NewTrial | Retry | Comparison | Study
