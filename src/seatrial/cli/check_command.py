"""The commands `seatrial check` and `seatrial report`, which read only stored files."""

from __future__ import annotations

import json as json_library
import sys
from collections.abc import Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from seatrial.checkers import verdict_text
from seatrial.checkers.base import Checker, Validity, Verdict, merge
from seatrial.checkers.budget import OutOfBudget, budget, default_memory_bytes
from seatrial.checkers.check_file import STALE_READ, judge, judge_suspects
from seatrial.checkers.formats.decoding import UnreadableHistory
from seatrial.checkers.formats.loader import StoredHistory, history_in, load
from seatrial.checkers.linear.checker import Linearizability
from seatrial.checkers.registry import UnknownModel, by_model, starting_at
from seatrial.checkers.registry import model as model_named
from seatrial.checkers.sessions import Sessions
from seatrial.checkers.txn.checker import Transactional
from seatrial.checkers.txn.levels import canonical
from seatrial.checkers.weak_registers import REGISTER_LEVELS, Convergence
from seatrial.cli.check_progress import progress_bar
from seatrial.exit_status import EXIT_STATUS, UNKNOWN, error_object, print_error
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.search.record.directory import Listing, only_run_in
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.history import Json, MalformedRecord
from seatrial.inputs.plugins import BadExtension
from seatrial.text.ending import row
from seatrial.text.screen import as_text, first_screen
from seatrial.text.terminal import printable, printable_line

if TYPE_CHECKING:
    from seatrial.harness.workloads.key_scope import ScopedChecker

_LISTED_MAX: Final = 50


def check_command(
    path: Path,
    *,
    model: str | None,
    allow_code: bool = False,
    report: Path | None = None,
    json: bool,
    consistency: str | None = None,
    initial: str | None = None,
    durability: bool = False,
    ignore: Sequence[str] = (),
    verbose: bool = False,
    time_limit_s: float | None = None,
    memory_limit_bytes: int | None = None,
) -> int:
    """Check a stored history against a model, or a run directory with the run's own checkers.

    Returns the exit status. Raises BadTrial for bad input.
    """
    if of_finding := only_run_in(path, "check"):
        path = of_finding.root
    run = RunDirectory(path) if (path / "trial.toml").exists() and (path / "history.jsonl").exists() else None
    if run is not None and model is None and initial is None and not durability and not ignore:
        return _check_run(run, json, allow_code, consistency, report, time_limit_s, memory_limit_bytes, verbose)
    is_model_chosen, model = model is not None, model or "kv"
    test = RunDirectory(path) if run is None and (path / "verdict.json").is_file() else None
    stored = None
    try:
        known, named = by_model(model), model_named(model)
        if consistency is not None:
            _require_level(consistency, [known])
        start = None if initial is None else _initial_value(initial, known)
        if needed := sorted(named.operations.intersection(ignore)):
            raise BadTrial(f"--ignore {needed[0]}: the model {model} needs this operation")
        path = history_in(path)
        origin = RunDirectory(path.parent)
        is_of_run = path == origin.history and origin.trial.exists()
        with progress_bar(), budget(seconds=time_limit_s, memory_bytes=memory_limit_bytes or default_memory_bytes()):
            quick = (
                None
                if is_of_run or ignore
                else judge_suspects(path, model, consistency=consistency, initial=start, durability=durability)
            )
            stored = (
                quick[0]
                if quick
                else load(path, named.operations, needs_invocations=named.needs_invocations, ignore=ignore)
            )
            stored = _with_end_of_run(stored, origin, ignores=bool(ignore)) if is_of_run else stored
            parts, level = _as_in_run(run, stored, known, allow_code) if run else ([stored], None)
            check = partial(judge, model=model, consistency=consistency or level, initial=start, durability=durability)
            check = partial(check, seconds_max=time_limit_s, memory_bytes_max=memory_limit_bytes)
            verdict = quick[1] if quick else _combined([*map(check, parts)])
        if not is_model_chosen and verdict.validity is Validity.VALID and (reason := _unchecked(verdict, test)):
            verdict = replace(verdict, validity=Validity.UNKNOWN, reason=reason)
    except (UnknownModel, BadExtension) as error:
        raise BadTrial(str(error)) from error
    except (OutOfBudget, MemoryError) as limit:
        reason = f"{str(limit) or 'out of memory'}, before anything was decided"
        verdict = Verdict(checker=known.name, validity=Validity.UNKNOWN, reason=reason)
    except (OSError, UnreadableHistory) as error:
        return _unreadable(path, error, json=json)
    return _present(path, stored, verdict, report, json=json, verbose=verbose)


def _present(
    path: Path, stored: StoredHistory | None, verdict: Verdict, report: Path | None, *, json: bool, verbose: bool
) -> int:
    """Print the verdict on a history file, write its report, and return the exit status."""
    events, warnings = 0, []
    if stored is not None:
        events = stored.whole.events if stored.whole else len(stored.ops)
        warnings = [*stored.warnings, *([f"it is cut off: {stored.cut_off}"] if stored.cut_off else [])]
    for warning in warnings:
        print(printable_line(f"seatrial: {path}: {warning}"), file=sys.stderr)
    if merge([verdict]) is not verdict.validity:  # the only checker had nothing to examine
        verdict = replace(verdict, validity=Validity.UNKNOWN, reason=f"not checked: {verdict.not_checked}")
    if json:
        document = asdict(verdict) | {"validity": verdict.validity.name, "history": str(path), "warnings": [*warnings]}
        print(printable(json_library.dumps(document, ensure_ascii=False)))
    else:
        text = _describe(path, events, verdict)
        print(text if verbose or verdict.validity is Validity.UNKNOWN else first_screen(text))
    if report is not None:
        from seatrial.harness.output.report.history_page import render_history

        render_history(*_for_report(stored, verdict), report)
        print(printable(f"report  {report}"), file=sys.stderr)
    return EXIT_STATUS[verdict.validity.name]


def _with_end_of_run(stored: StoredHistory, run: RunDirectory, *, ignores: bool) -> StoredHistory:
    """Return a run's history with the time from which its reads are final, or as cut off. Raises UnreadableHistory."""
    from seatrial.harness.trial.judge.run_record import Observations

    try:
        observed = Observations.load(run)
    except MalformedRecord as error:
        raise UnreadableHistory(str(error)) from error
    is_whole = run.verdict.exists() if observed is None else ignores or len(stored.ops) >= observed.events
    if not is_whole:
        reason = stored.cut_off or "the run did not record all of it"
        return replace(stored, cut_off=reason, complete_events=len(stored.ops))
    return replace(stored, faults_ns=0 if observed is None else observed.faults_ns)


def _unchecked(verdict: Verdict, test: RunDirectory | None) -> str:
    """Return why a pass of the default model does not cover the file or the test's directory, or an empty string."""
    if others := [name for name in verdict.unknown_operations if name != STALE_READ]:
        return (
            f"the default model kv does not check {', '.join(others)}: check each kind of operation with its --model, "
            "or pass --model kv to check only the registers"
        )
    if test is None:
        return ""
    from seatrial.harness.output.report.summary import MalformedVerdict, load_summary

    try:
        validity = load_summary(test.verdict).validity
    except MalformedVerdict as error:
        return str(error)
    if validity == "VALID":
        return ""
    return f"the history is valid, but the test, which also watched the nodes, was {validity}: see {test.verdict}"


def _for_report(stored: StoredHistory | None, verdict: Verdict) -> tuple[StoredHistory | None, Verdict]:
    """Add a sample of the other transactions to a history of suspects, and say so in the verdict."""
    if stored is None or stored.whole is None:
        return stored, verdict
    sample = stored.whole.load_sample()
    if len(sample.ops) == stored.whole.events:
        return sample, verdict
    note = (
        f"the charts and counts of this page cover {len(sample.ops):,} of {stored.whole.events:,} events: those near "
        "anomalies, and an even sample of the others"
    )
    return sample, replace(verdict, stats={**verdict.stats, "notes": [*verdict.stats.get("notes", ()), note]})


def _unreadable(path: Path, error: OSError | UnreadableHistory, *, json: bool) -> int:
    line = f":{error.line}" if isinstance(error, UnreadableHistory) and error.line is not None else ""
    why = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
    reason = f"cannot check {path}{line}: {why}"
    print_error(printable_line(reason))
    if json:
        print(json_library.dumps({**error_object(reason), "history": str(path)}))
    return UNKNOWN


def _check_run(
    run: RunDirectory,
    json: bool,
    allow_code: bool,
    consistency: str | None,
    report: Path | None,
    seconds: float | None,
    memory: int | None,
    verbose: bool,
) -> int:
    # Imported here because the workloads and drivers take longer to import than a small history takes to check.
    from seatrial.harness.output.report.console import Console
    from seatrial.harness.output.report.html import render
    from seatrial.harness.output.report.summary import RunSummary
    from seatrial.harness.trial.judge.stored_run import as_check_result, check_run
    from seatrial.harness.trial.judge.verdict import amended

    if consistency is not None:
        _require_level(consistency, [one.checker for one in _scoped_checkers(run, allow_code)])
    try:
        with progress_bar(), budget(seconds=seconds, memory_bytes=memory or default_memory_bytes()):
            verdict = check_run(run, allow_code=allow_code, consistency=consistency)
    except (OSError, ValueError, OutOfBudget) as error:
        reason = f"cannot check {run.root}: {error}"
        if json:
            print(json_library.dumps({**error_object(reason), "history": str(run.history)}))
        return print_error(reason)
    verdict["report"] = None
    if report is not None:
        verdict = amended(verdict, "the report", lambda: {"report": str(render(run, verdict, to=report))})
    if json:
        print(json_library.dumps(as_check_result(verdict, run)))
    else:
        if "rules_changed" in verdict:
            print(as_text([row("note", str(verdict["rules_changed"]))]))
        Console(sys.stdout).verdict(verdict, verbose=verbose)
    return EXIT_STATUS[RunSummary.of(verdict).validity]


def _scoped_checkers(run: RunDirectory, allow_code: bool) -> list[ScopedChecker]:
    from seatrial.harness.trial.judge.stored_run import checkers_of
    from seatrial.harness.workloads.key_scope import ScopedChecker

    return [one for one in checkers_of(run, allow_code=allow_code) if isinstance(one, ScopedChecker)]


def _as_in_run(
    run: RunDirectory, stored: StoredHistory, checker: Checker, allow_code: bool
) -> tuple[list[StoredHistory], str | None]:
    """Split a stored history by workload, so that `checker` sees the same operations as it did during the run.

    Returns the histories and the consistency level that the run used. If the run did not use `checker`, the history is
    returned whole.
    """
    same = [one for one in _scoped_checkers(run, allow_code) if one.checker.name == checker.name]
    level = next((one.checker.consistency for one in same if isinstance(one.checker, Transactional)), None)

    def scoped(prefix: str) -> StoredHistory:
        return replace(stored, history=stored.history.select(lambda op: (op.key or "").startswith(prefix)))

    return [scoped(one.prefix) for one in same] or [stored], level


def _combined(verdicts: Sequence[Verdict]) -> Verdict:
    """Merge verdicts into one that has the worst validity, and the anomalies and counts of all of them."""
    worst = max(verdicts, key=lambda one: (one.validity, not one.not_checked))
    if len(verdicts) == 1:
        return worst
    return replace(
        worst,
        anomalies=tuple(anomaly for one in verdicts for anomaly in one.anomalies),
        examined=sum(one.examined or 0 for one in verdicts) or worst.examined,
        ignored=sum(one.ignored for one in verdicts),
    )


def _require_level(consistency: str, checkers: Sequence[Checker]) -> None:
    """Raise BadTrial unless the level applies to one of the checkers."""
    has_registers = any(isinstance(one, Linearizability | Sessions | Convergence) for one in checkers)
    if has_registers and consistency in REGISTER_LEVELS:
        return
    if not any(isinstance(one, Transactional) for one in checkers):
        raise BadTrial(
            f"--consistency {consistency} does not apply: an isolation level applies only to the transactional models "
            f"list-append and rw-register, and registers accept {', '.join(REGISTER_LEVELS)}"
        )
    try:
        canonical(consistency)
    except ValueError as error:
        raise BadTrial(str(error)) from error


def _initial_value(text: str, checker: Checker) -> Json:
    """Parse the value of `--initial` as JSON, falling back to a plain string.

    Raises BadTrial if the checker does not accept it as an initial value.
    """
    try:
        value = None if text == "nil" else json_library.loads(text)
    except (ValueError, RecursionError):
        value = text
    try:
        starting_at(checker, value)
    except ValueError as error:
        raise BadTrial(f"--initial: {error}") from error
    return value


def _describe(path: Path, events: int, verdict: Verdict) -> str:
    lines = [f"{verdict.validity.name}  {verdict.checker}: {path} ({events:,} events)"]
    if verdict.reason:
        lines += [f"  {line}" for line in (verdict.reason.splitlines() if verdict.crashed else [verdict.reason])]
    if verdict.ignored:
        names = ", ".join(verdict.unknown_operations)
        lines.append(f"  Operations examined: {verdict.examined or 0:,}. Ignored: {verdict.ignored:,} ({names}).")
    lines += [f"  {line}" for line in verdict_text.remarks(verdict.stats)]
    if (count := verdict_text.anomaly_count(verdict.stats, len(verdict.anomalies))) > len(verdict.anomalies):
        lines.append(f"  {count:,} anomalies in all")
    for anomaly in verdict.anomalies:
        where = "".join(f", {name} {value}" for name, value in (("key", anomaly.key), ("node", anomaly.node)) if value)
        message = "" if "because" in anomaly.detail else f" {anomaly.message}"
        lines.append(f"  {verdict_text.title(anomaly.name, anomaly.detail)}{where}:{message}")
        lines += [f"    {line}" for line in verdict_text.argument(anomaly.detail)]
        if anomaly.ops and not verdict_text.argument(anomaly.detail):
            lines.append(f"    lines {_listed([*dict.fromkeys(anomaly.detail['lines'])])}")
    return "\n".join(map(printable_line, lines))


def _listed(numbers: Sequence[int | str]) -> str:
    more = len(numbers) - _LISTED_MAX
    return ", ".join(map(str, numbers[:_LISTED_MAX])) + (f" and {more:,} more" if more > 0 else "")


def report_command(root: Path, *, json: bool = False, allow_code: bool = False) -> int:
    """Render a run directory's report, print its path, and return the exit status.

    A run without a verdict is checked first. For a search, the report of each finding is rendered.
    """
    if not root.exists() and (named := Listing.finding_called(root)):
        root = named.run_in(root.parent).root
    if not root.is_dir():
        return print_error(f"{root} is not a run directory", "invalid-input")
    if listing := Listing.of(root):
        return _report_findings(root, listing, json=json)
    # Imported here because they pull in every client and fault, which would dominate the running time of `check`.
    from seatrial.harness.output.report.console import Console
    from seatrial.harness.output.report.html import render
    from seatrial.harness.trial.judge.stored_run import check_run

    run = RunDirectory(root)
    was_cut_short = run.trial.exists() and run.history.exists() and not run.verdict.exists()
    try:
        verdict = check_run(run, allow_code=allow_code) if was_cut_short else None
        page = render(run, verdict, may_have_moved=True)
    except (MalformedRecord, OSError, ValueError) as error:
        return print_error(f"cannot render {root}: {error}")
    print(json_library.dumps({"report": str(page)}) if json else page)
    if verdict is not None:
        Console(sys.stderr).verdict(verdict)
    return 0


def _report_findings(root: Path, listing: Listing, *, json: bool) -> int:
    from seatrial.harness.output.report.html import render

    try:
        pages = [render(RunDirectory(run), may_have_moved=True) for run in listing.runs_in(root)]
    except (MalformedRecord, OSError, ValueError) as error:
        return print_error(f"cannot render {root}: {error}")
    overview = RunDirectory(root).report
    document = {"report": str(overview), "findings": [*map(str, pages)]}
    print(json_library.dumps(document) if json else "\n".join(map(str, [overview, *pages])))
    return 0
