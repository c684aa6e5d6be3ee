"""The record of a run: everything that its verdict depends on, whichever command or test made it.

Invariant: a run directory stores all of it, so that `seatrial check` reaches the run's verdict.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from seatrial.checkers.base import Evidence, Verdict
from seatrial.checkers.problems import MAJORITY_STALLS, Omission, Problem
from seatrial.checkers.stops import Stop, unspecified
from seatrial.engine.departures import Departures
from seatrial.frames import Waiters
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.cluster.stack_traces import CrashSite
from seatrial.harness.output.report.summary import load_summary
from seatrial.harness.output.rundir import RunDirectory, write_whole, writing
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.expectations import Expectations
from seatrial.harness.trial.judge.outage import OutageLogs
from seatrial.harness.trial.judge.rounds import Round
from seatrial.history import MalformedRecord
from seatrial.text.surrogates import decode_json, encode_json

FORMAT: Final = 2
MALFORMED: Final = (ValueError, TypeError, LookupError, AttributeError, RecursionError, msgspec.ValidationError)


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusTraits:
    """A driver's declarations about the statuses of its nodes."""

    tells_leader: bool = False
    is_atomic: bool = False
    gives_digests: bool = False
    rolls_back: bool = False
    leaders_share_terms: bool | None = None

    @classmethod
    def of(cls, driver: Driver) -> StatusTraits:
        return cls(
            tells_leader=bool(driver.tells_leader),
            is_atomic=bool(driver.status_is_atomic),
            gives_digests=bool(driver.gives_digests),
            rolls_back=bool(driver.rolls_back),
            leaders_share_terms=None if driver.leaders_share_terms is None else bool(driver.leaders_share_terms),
        )


@dataclass(frozen=True, slots=True)
class Wait:
    """The time that the replicas had to converge, and the words on how to raise it if that could help."""

    seconds: float
    advice: str


@dataclass(frozen=True, slots=True, kw_only=True)
class EnvironmentRecord:
    """An environment's own observations.

    Attributes:
        verdicts: The results of its checks, such as the simulator's invariants or the comparison with a recording.
        departures: The system calls that the exact engine did not carry out.
        waiters: Where the nodes' threads were during an outage, the likeliest cause first.
        busy_polling: Whether the driver declares that threads spin while they wait for work.
    """

    verdicts: Sequence[Verdict] = ()
    departures: Departures = field(default_factory=Departures)
    waiters: Sequence[Waiters] = ()
    crash_sites: Sequence[CrashSite] = ()
    busy_polling: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Observations:
    """The facts that only the live cluster could show. A run directory stores them as observations.json.

    Attributes:
        format: The format in which they were stored. An earlier one means that other rules judged the run.
        events: The number of events that the clients added to the history.
        faults_ns: The time at which the phase with faults ended.
        claims: What a VALID would claim, with the results of the probes and the audit. If there are claims, the
            conditions for VALID always have a verdict. Otherwise they have one only if they are not met.
        stops: The reasons why the run is incomplete, if it is.
        rounds: The live checks that were planned, with their outcomes.
        dead_threads: The threads that the logs show to have died while their process lived on.
        threads_die_at_eof: The driver's attribute of that name.
        warnings: The warnings about the requests with which the workloads were set up.
        tunables: The values of the system's tunables.
        outage_logs: The lines of the nodes' logs that may explain an outage, if there was one.
        host_warning: A state of the host that may explain an UNKNOWN verdict.
    """

    format: int = FORMAT
    stops_promptly: bool = True
    omissions: Sequence[Omission] = ()  # what the settings of the run have ruled out
    nodes: tuple[int, ...] = ()
    events: int = 0
    faults_ns: int = 0
    statuses: StatusTraits = field(default_factory=StatusTraits)
    claims: Claims | None = None
    stops: Sequence[Stop] = ()
    rounds: Sequence[Round] = ()
    wait: Wait | None = None
    environment: EnvironmentRecord = field(default_factory=EnvironmentRecord)
    dead_threads: Sequence[Problem] = ()
    threads_die_at_eof: bool = False
    warnings: Sequence[Problem] = ()
    tunables: Mapping[str, str] = field(default_factory=dict)
    outage_logs: OutageLogs | None = None
    host_warning: str = ""

    def store(self, run: RunDirectory) -> None:
        """Write observations.json. Raises CannotRecord."""
        with writing(run.observations):
            write_whole(run.observations, json.dumps(msgspec.to_builtins(self, enc_hook=repr)) + "\n")

    @classmethod
    def load(cls, run: RunDirectory) -> Observations | None:
        """Return None for a run that was cut short, or stored no observations. Raises MalformedRecord."""
        if not run.observations.exists():
            return None
        try:
            return cls.of_stored(json.loads(run.observations.read_bytes()), run)
        except MALFORMED as error:
            raise MalformedRecord(f"{run.observations}: {error}") from error

    @classmethod
    def of_stored(cls, stored: dict[str, Any], run: RunDirectory) -> Observations:
        """Convert the JSON object of any format. Raises one of `MALFORMED`."""
        return msgspec.convert(_upgraded(stored, run), cls, str_keys=True)


def _upgraded(stored: dict[str, Any], run: RunDirectory) -> dict[str, Any]:
    """Convert the observations of releases up to 0.10 to today's fields. Unknown keys, like `edition`, are ignored."""
    if stored.setdefault("format", 1) > FORMAT:
        raise ValueError(f"its format {stored['format']} is that of a later release; upgrade Seatrial")
    if stored["format"] == FORMAT:
        return stored
    # Releases before 0.7 stored only the texts of the stops.
    stored["stops"] = stored.get("stops") or unspecified(stored.pop("unfinished", ()))
    # Release 0.10 added an element to each row, for the signature of release 0.9.
    environment = stored.get("environment", {})
    environment["waiters"] = [row[: len(Waiters._fields)] for row in environment.get("waiters", ())]
    upgrade_answers(stored.get("claims"))
    # Before edition 0.9, an undeclared `majority_serves` was inferred. Only the verdict shows that it was affirmed.
    majority = (stored.get("claims") or {}).get("majority")
    if majority and majority.get("declared") is None:
        verdict = load_summary(run.verdict)
        if any(one.signature.anomaly == MAJORITY_STALLS for one in (*verdict.problems, *verdict.edition_warnings)):
            majority["declared"] = True
    return stored


def upgrade_answers(claims: dict[str, Any] | None) -> None:
    """Convert the log of answers in place. An earlier release has stored it, or its harness in a bundle has sent it."""
    if operations := (claims or {}).get("operations"):
        # Twins that timed a queue count as ordinary objects. Release 0.7 ended an experiment with `controlled`.
        entries = (entry for entry in operations.get("log", ()) if not entry.get("is_for_queue"))
        ended = {"type": "twinsended", "is_complete": True}
        operations["log"] = [entry | ended if entry["type"] == "controlled" else entry for entry in entries]


@dataclass(frozen=True, slots=True)
class RunRecord:
    """The input of the judge. `exits` holds the exits that no fault explains, or None if nothing watched for them."""

    evidence: Evidence
    exits: Sequence[NodeExited] | None = None
    observed: Observations = field(default_factory=Observations)
    expected: Expectations = field(default_factory=Expectations)

    @property
    def crashes(self) -> list[NodeExited]:
        """The exits that neither a fault nor a test explains."""
        return [exited for exited in self.exits or () if not self.expected.explains(exited)]


class _StoredCrash(msgspec.Struct):
    who: str
    exit_status: int
    how: str
    log_tail: str
    cause: str | None = None
    stopping: bool = False


def store_crashes(run: RunDirectory, crashes: Sequence[NodeExited]) -> None:
    stored = [_StoredCrash(one.who, one.exit_status, one.how, one.log_tail, one.cause, one.stopping) for one in crashes]
    with writing(run.crashes):
        write_whole(run.crashes, encode_json(stored).decode() + "\n")


def load_crashes(run: RunDirectory) -> list[NodeExited]:
    """Return the crashes that a run has stored. Raises MalformedRecord if the file is damaged."""
    if not run.crashes.exists():
        return []
    try:
        stored = decode_json(run.crashes.read_bytes(), list[_StoredCrash])
    except msgspec.MsgspecError as error:
        raise MalformedRecord(f"{run.crashes}: {error}") from error
    crashes = [NodeExited(one.who, one.exit_status, one.log_tail, how=one.how) for one in stored]
    for crash, one in zip(crashes, stored, strict=True):
        crash.cause, crash.stopping = one.cause, one.stopping
    return crashes
