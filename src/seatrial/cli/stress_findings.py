"""`seatrial run`, `debug` and `verify` for the failures that `seatrial stress` has stored."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from typing import Final

from msgspec import structs

from seatrial.cli import stress_command as commands
from seatrial.engine.bundle import describe_missing
from seatrial.engine.command import Ending
from seatrial.engine.inspector import CannotInspect
from seatrial.engine.stored import Stored
from seatrial.errors import CannotRunHere
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, print_error
from seatrial.harness.trial.settings.output_directory import new_output
from seatrial.harness.trial.settings.table import BadTrial
from seatrial.stress.directories import failures_in
from seatrial.stress.present.screen import VERDICT_STYLES, paragraphs_of
from seatrial.stress.present.wording import command_for, describe_delay, describe_event
from seatrial.stress.reports import without_events
from seatrial.stress.result import StressResult, Validity
from seatrial.stress.settings import Settings
from seatrial.stress.storing import Store, StoredFailure, unstored
from seatrial.stress.suites.discovery import inherited_environment
from seatrial.stress.suites.model import CannotStress, Invocation
from seatrial.stress.verifying import Answer, Verification, Verifier
from seatrial.text.display import Display
from seatrial.text.ending import GAP, Step, next_steps, row
from seatrial.text.screen import Paragraph, as_text, wants_color
from seatrial.text.terminal import printable, printable_line, without_colors
from seatrial.text.wording import plural

VALIDITIES: Final = {Answer.STILL_FAILS: "INVALID", Answer.CANNOT_TELL: "UNKNOWN", Answer.FIXED: "VALID"}


def reject_options(options: Mapping[str, object], allowed: str = "") -> None:
    """Raise BadTrial if one of a command's options has a value, other than those named in `allowed`."""
    for name, value in options.items():
        if name not in allowed.split() and value is not None and value is not False:
            raise BadTrial(f"--{name.replace('_', '-')} does not apply to a failure of `seatrial stress`; omit it")


def _failures_in(path: Path) -> list[StoredFailure]:
    """The directory of a whole result stands for the failures that count, or else for its doubted ones."""
    try:
        failures = [StoredFailure.open(directory) for directory in failures_in(path)]
    except ValueError as error:
        raise BadTrial(str(error)) from error
    if not failures:
        raise BadTrial(f"{path} holds no stored failure")
    return [failure for failure in failures if not failure.finding.doubt] or failures


def _open_one(path: Path, *, allow_code: bool) -> tuple[StoredFailure, Stored]:
    failure, *others = _failures_in(path)
    if others:
        raise BadTrial(f"{path} holds {len(others) + 1} failures; give one of them, such as {failure.directory}")
    try:
        stored = Stored.open(failure.directory)
    except ValueError as error:
        raise BadTrial(str(error)) from error
    if not allow_code and not stored.is_own:
        raise BadTrial(
            f"{failure.directory} was not stored by you on this host, and a replay executes the programs in it: "
            "pass --allow-code if you trust it"
        )
    return failure, stored


def replay_command(path: Path, *, allow_code: bool, json: bool, verbose: bool) -> int:
    """Replay a failure with its stored program, and return the exit status. Raises BadTrial."""
    failure, stored = _open_one(path, allow_code=allow_code)
    try:
        outcome = stored.replay()
    except (CannotRunHere, ValueError) as error:
        return print_error(str(error))
    reader = failure.reader_for(stored)
    is_exact, has_failed = stored.is_exact(outcome), bool(reader.read(outcome).failures)
    validity: Validity = "INVALID" if is_exact and has_failed else "UNKNOWN"
    summary, missing = f"replayed exactly, with digest {outcome.digest}", stored.missing()
    if validity == "UNKNOWN":
        how = outcome.limit if outcome.ending is Ending.LIMIT else "it failed too" if has_failed else "it passed"
        summary = f"the replay differs from the stored run; {how}"
        summary += f"; {describe_missing(missing)}" if missing else ""
    elif failure.finding.doubt:
        validity, summary = "UNKNOWN", f"{summary}, but {failure.finding.doubt}"
    output = without_events(outcome.output).decode(errors="replace")
    if json:
        reason = summary if validity == "UNKNOWN" else ""
        replayed = {"validity": validity, "reason": reason, "is_exact": is_exact, "digest": outcome.digest}
        commands.print_json(replayed | {"missing": missing, "finding": failure.finding, "output": output})
        return EXIT_STATUS[validity]
    print(printable(without_colors(output).replace("\x16", "")).rstrip(), end="\n\n" if output else "")
    steps = [Step(command_for("debug", failure.finding), "open it in gdb")]
    steps += [Step(command_for("verify", failure.finding), "check a fix")]
    story = paragraphs_of(failure.finding, failure.finding.test, verbose=verbose)
    _print([*story, GAP, *next_steps(steps), replace(row(validity, summary), style=VERDICT_STYLES[validity])])
    return EXIT_STATUS[validity]


def debug_command(path: Path, at: str | None, gdb_arguments: Sequence[str], *, allow_code: bool) -> int:
    """Open a failure in gdb, at the hold whose number is `at`. Return the exit status. Raises BadTrial."""
    failure, stored = _open_one(path, allow_code=allow_code)
    holds = failure.finding.holds
    if at is not None and at not in map(str, range(1, len(holds) + 1)):
        raise BadTrial(f"--at {at}: give the number of a hold; this failure has {plural(len(holds), 'hold')}")
    number = int(at or 1)
    if missing := describe_missing(stored.missing()):
        print(printable_line(f"if the replay differs from the stored run, {missing}"), flush=True)
    if holds:
        others = f" (hold {number} of {len(holds)}; --at selects another)" if len(holds) > 1 else ""
        print(printable_line(f"replaying until {describe_event(holds[number - 1])}{others}"), flush=True)
    try:
        stored.debug(hold=number - 1, gdb_arguments=gdb_arguments)
    except (CannotInspect, CannotRunHere, ValueError) as error:
        return print_error(str(error))
    return 0


def verify_command(
    path: Path, *, budget_s: float, jobs: int | None, out: Path | None, json: bool, allow_code: bool
) -> int:
    """Rebuild and run the test of each failure in a directory, and return the exit status. Raises BadTrial."""
    failures, end_s = _failures_in(path), time.monotonic() + budget_s
    verifications: list[Verification] = []
    problem = ""
    with ExitStack() as stack:
        root = stack.enter_context(new_output(out, Path())) if out else None
        for place, failure in enumerate(failures):
            limit_s = (end_s - time.monotonic()) / (len(failures) - place)
            settings = commands.settings_with(None, jobs, time_limit_s=limit_s)
            verification = Verification(title=failure.finding.test, answer=Answer.CANNOT_TELL, evidence=problem)
            if not problem:
                parent = root if len(failures) == 1 or root is None else root / failure.directory.name
                verification, problem = _verify_one(failure, settings, parent, allow_code=allow_code)
            verifications.append(verification)
    answers = [Answer.STILL_FAILS if one.failures else one.answer for one in verifications]
    answer = min(answers, key=list(Answer).index)
    validity = VALIDITIES[answer]
    if json:
        commands.print_json({"validity": validity, "answer": answer, "findings": verifications}, problem)
    else:
        _print(_verification_rows(answer, verifications))
    return EXIT_STATUS[validity]


def _verify_one(
    failure: StoredFailure, settings: Settings, root: Path | None, *, allow_code: bool
) -> tuple[Verification, str]:
    """Return the answer, and the problem that prevents any further one."""
    recipe = failure.recipe
    settings = replace(
        settings, together=recipe.together, slow=recipe.slow, max_delay_ns=recipe.max_delay_ns, rules=recipe.rules
    )
    try:
        commands.require_engine()
        command = failure.rebuilding(inherited_environment())
        with commands.scratch_directory() as scratch:
            store = commands.store_for(command, settings, scratch)
            with closing(Display(sys.stderr)) as progress:
                verifier = Verifier(failure, command, settings, store, progress)
                verification, result = verifier.run(scratch, allow_code=allow_code)
            if result and result.findings:
                verification = structs.replace(verification, failures=_publish(store, result, command, root).findings)
    except ValueError as error:
        raise BadTrial(str(error)) from error
    except (CannotStress, CannotRunHere, KeyboardInterrupt) as error:
        commands.print_build_output(error.output if isinstance(error, CannotStress) else "")
        problem = str(error) or INTERRUPTED
        return Verification(title=failure.finding.test, answer=Answer.CANNOT_TELL, evidence=problem), problem
    return verification, result.reason if result and result.ended_early else ""


def _publish(store: Store, result: StressResult, command: Invocation, root: Path | None) -> StressResult:
    """The answer stands even if the new failures cannot be stored."""
    try:
        with ExitStack() as stack:
            root = root or stack.enter_context(new_output(None, commands.default_directory(command)))
            root.mkdir(exist_ok=True)
            return store.publish(result, root)
    except OSError as error:
        return unstored(result, error)


def _verification_rows(answer: Answer, verifications: Sequence[Verification]) -> list[Paragraph]:
    parts = []
    for one in verifications:
        parts += [row(one.answer, one.title), row("", one.evidence)]
        parts += [part for failure in one.failures for part in paragraphs_of(failure, failure.test, verbose=False)]
    parts += [GAP, *(row("tested", text) for text in dict.fromkeys(one.tested for one in verifications) if text)]
    steps = [Step(command_for("run", failure), "replay it") for one in verifications for failure in one.failures]
    fixed = sum(one.answer is Answer.FIXED for one in verifications)
    summary = f"{fixed} of {plural(len(verifications), 'failure')} fixed"
    if answer is Answer.STILL_FAILS and all(one.answer is not Answer.STILL_FAILS for one in verifications):
        summary += ", but another failure remains"
    if bounds_ms := [one.max_delay_ms for one in verifications if one.max_delay_ms and one.answer is Answer.FIXED]:
        summary += f", with delays of up to {describe_delay(min(bounds_ms))}"
    verdict = replace(row(answer.upper(), summary), style=VERDICT_STYLES[VALIDITIES[answer]])
    return [*parts, *next_steps(steps), verdict]


def _print(paragraphs: Sequence[Paragraph]) -> None:
    print(as_text(paragraphs, in_color=wants_color(sys.stdout)))
