"""Keeps the log of declared operations of a run that has seen a difference, in case the run is cut short.

The first line of the file is the `OperationsRecord` without its log, and each further line is an entry of that log.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from dataclasses import replace

import msgspec

from seatrial.checkers.answers.anomalies import summary_of
from seatrial.checkers.answers.log import StoredEntry
from seatrial.checkers.base import Evidence
from seatrial.checkers.operations import Operations, OperationsRecord
from seatrial.checkers.problems import Signature
from seatrial.harness.output.rundir import RunDirectory, writing
from seatrial.harness.trial.judge.run_record import Observations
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
    if observed := Observations.load(run):
        return observed.claims.operations if observed.claims else None
    if not run.holds(run.answers):
        return None
    lines = run.answers.read_bytes().split(b"\n")[:-1]  # The run may have been ended in the middle of the last one.
    if not lines:
        return None
    try:
        header, *entries = map(json.loads, lines)
        log = msgspec.convert(entries, list[StoredEntry], str_keys=True)
        return replace(msgspec.convert(header, OperationsRecord, str_keys=True), log=log)
    except (ValueError, RecursionError, msgspec.ValidationError) as error:
        raise MalformedRecord(f"{run.answers}: {error}") from error
