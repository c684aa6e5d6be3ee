"""Judging and rendering what was stored: `seatrial check` and `seatrial report`.

Rule: nothing but files is read; the same files give the same answer.
"""

from __future__ import annotations

import json as json_library
import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Final

from seatrial.checkers.base import Checker, Validity, Verdict
from seatrial.checkers.budget import OutOfBudget, budget
from seatrial.checkers.check_file import judge
from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.loader import history_in, load
from seatrial.checkers.registry import UnknownModel, by_model
from seatrial.checkers.registry import model as model_named
from seatrial.checkers.txn.checker import Transactional
from seatrial.checkers.txn.levels import LEVELS
from seatrial.exit_status import EXIT_STATUS, UNKNOWN
from seatrial.harness.trial.model import BadTrial
from seatrial.inputs.plugins import BadExtension
from seatrial.inputs.suggestions import unknown

_LISTED_MAX: Final = 50


def check_command(
    path: Path,
    *,
    model: str,
    json: bool,
    consistency: str | None = None,
    time_limit_s: float | None = None,
    memory_limit_bytes: int | None = None,
) -> int:
    """Check a stored history against a model.  Returns the exit status; raises BadTrial for bad input."""
    warnings: Sequence[str] = ()
    events = 0
    try:
        known = by_model(model)
        if consistency is not None:
            _require_level(consistency, known)
        path = history_in(path)
        with budget(seconds=time_limit_s, memory_bytes=memory_limit_bytes):
            stored = load(path, model_named(model).operations)
            warnings, events = stored.warnings, len(stored.ops)
            verdict = judge(
                stored,
                model,
                consistency=consistency,
                seconds_max=time_limit_s,
                memory_bytes_max=memory_limit_bytes,
            )
    except (UnknownModel, BadExtension) as error:
        raise BadTrial(str(error)) from error
    except OutOfBudget as limit:
        verdict = Verdict(checker=known.name, validity=Validity.UNKNOWN, reason=f"{limit}, before anything was decided")
    except (OSError, UnreadableHistory) as error:
        line = f":{error.line}" if isinstance(error, UnreadableHistory) and error.line is not None else ""
        why = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
        reason = f"cannot check {path}{line}: {why}"
        print(f"seatrial: {reason}", file=sys.stderr)
        if json:
            print(json_library.dumps({"validity": Validity.UNKNOWN.name, "reason": reason, "history": str(path)}))
        return UNKNOWN
    for warning in warnings:
        print(f"seatrial: {path}: {warning}", file=sys.stderr)
    if json:
        told = asdict(verdict) | {"validity": verdict.validity.name, "history": str(path), "warnings": [*warnings]}
        print(json_library.dumps(told, ensure_ascii=False))
    else:
        print(_describe(path, events, verdict))
    return EXIT_STATUS[verdict.validity.name]


def _require_level(consistency: str, checker: Checker) -> None:
    if not isinstance(checker, Transactional):
        raise BadTrial("--consistency is of transactions: for the models list-append and rw-register")
    if consistency not in LEVELS:
        raise BadTrial(unknown("consistency level", consistency, LEVELS))


def _describe(path: Path, events: int, verdict: Verdict) -> str:
    lines = [f"{verdict.validity.name}  {verdict.checker}: {path} ({events:,} events)"]
    if verdict.reason:
        lines.append(f"  {verdict.reason}")
    for anomaly in verdict.anomalies:
        where = "".join(f", {name} {value}" for name, value in (("key", anomaly.key), ("node", anomaly.node)) if value)
        lines.append(f"  {anomaly.name}{where}: {anomaly.message}")
        if anomaly.ops:
            lines.append(f"    operations {_listed(anomaly.ops)}")
            lines.append(f"    lines {_listed(anomaly.detail['lines'])}")
        lines += [
            f"    {row['transaction']}, client {row['client']}: {row['value']}"
            for row in anomaly.detail.get("core", ())
            if "transaction" in row
        ]
    return "\n".join(lines)


def _listed(numbers: Sequence[int | str]) -> str:
    more = len(numbers) - _LISTED_MAX
    return ", ".join(map(str, numbers[:_LISTED_MAX])) + (f" and {more:,} more" if more > 0 else "")


def report_command(root: Path) -> int:
    """Render a run directory's page and print its path; judge a run that has no verdict.  Returns the exit status."""
    if not root.is_dir():
        print(f"seatrial: {root} is not a run directory", file=sys.stderr)
        return UNKNOWN
    # Not for `check`: they bring every client and fault with them, and most of its time would be theirs.
    from seatrial.harness.report.console import Console
    from seatrial.harness.report.html import render
    from seatrial.harness.rundir import RunDirectory
    from seatrial.harness.trial.checking import judge_stored
    from seatrial.history import MalformedRecord

    run = RunDirectory(root)
    was_cut_short = run.trial.exists() and run.history.exists() and not run.verdict.exists()
    try:
        verdict = judge_stored(run) if was_cut_short else None
        page = render(run, verdict)
    except (MalformedRecord, OSError, ValueError) as error:
        print(f"seatrial: cannot render {root}: {error}", file=sys.stderr)
        return UNKNOWN
    print(page)
    if verdict is not None:
        Console(sys.stderr).verdict(verdict)
    return 0
