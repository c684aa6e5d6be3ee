"""Keeps the log of declared operations of a run that has seen a difference, in case the run is cut short.

The first line of the file is the `OperationsRecord` without its log, and each further line is an entry of that log.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import replace

import msgspec

from seatrial.checkers.answers.anomalies import summary_of
from seatrial.checkers.base import Evidence
from seatrial.checkers.operations import Operations, OperationsRecord
from seatrial.checkers.problems import Signature
from seatrial.harness.output.rundir import RunDirectory, writing
from seatrial.harness.trial.judge.run_record import MALFORMED, Observations
from seatrial.history import History, MalformedRecord


class AnswersFile:
    """The writer of one run's file."""

    def __init__(self, run: RunDirectory) -> None:
        self._path = run.answers
        self._entries: int | None = None  # that have been written

    def write(self, record: OperationsRecord) -> None:
        """Append the entries that the file lacks. Raises CannotRecord."""
        is_new = self._entries is None
        lines = [replace(record, log=()), *record.log] if is_new else record.log[self._entries :]
        with writing(self._path), self._path.open("w" if is_new else "a", encoding="ascii") as file:
            file.writelines(json.dumps(msgspec.to_builtins(line, enc_hook=repr)) + "\n" for line in lines)
        self._entries = len(record.log)


def seen_damage(run: RunDirectory, accepted: Collection[Signature] = ()) -> str:
    """Return one line on a difference in the answers that a run had seen when it was cut short, or "".

    A difference is passed over if an `accepted` finding has its field, whichever sequence that finding names.
    Raises MalformedRecord.
    """
    record = operations_in(run)
    if record is None:
        return ""
    mismatches = Operations(record).seen_damage(Evidence(history=History(), faults=run.load_faults()))
    known = {Signature(one.anomaly, one.error) for one in accepted}
    return next((summary_of(one) for one in mismatches if one.signature not in known), "")


def operations_in(run: RunDirectory) -> OperationsRecord | None:
    """Return the record of a run's declared operations, as far as the run has stored it. Raises MalformedRecord."""
    observed = Observations.load(run) or _observations_so_far(run)
    return observed.claims.operations if observed and observed.claims else None


def _observations_so_far(run: RunDirectory) -> Observations | None:
    """Read the file of answers. Raises MalformedRecord."""
    # The run may have been ended in the middle of the last line.
    lines = run.answers.read_bytes().split(b"\n")[:-1] if run.holds(run.answers) else []
    if not lines:
        return None
    try:
        header, *entries = map(json.loads, lines)
        return Observations.of_stored({"claims": {"operations": header | {"log": entries}}}, run)
    except MALFORMED as error:
        raise MalformedRecord(f"{run.answers}: {error}") from error
