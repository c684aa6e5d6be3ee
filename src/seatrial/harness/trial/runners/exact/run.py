"""`seatrial run --env exact`: runs a trial's processes under the engine, and checks the records outside it.

Invariant: a stored trial is repeated with the stored launch, and the two executions are compared. If they differ, the
verdict says so and is never VALID.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import sys
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

import msgspec

from seatrial.checkers.base import Validity, Verdict
from seatrial.checkers.problems import Signature
from seatrial.checkers.stops import unspecified
from seatrial.engine import messages
from seatrial.engine.bundle import Bundle, describe_missing, replay_warning, uncontrolled_instruction
from seatrial.engine.coverage import Block, Coverage
from seatrial.engine.execution import SPIN_S, WORK_DIRECTORY, ErrorExit, Execution, Settings, StopRequested
from seatrial.engine.launcher import BundleLauncher, Launcher
from seatrial.engine.recording import Recording
from seatrial.engine.stacks import Occasion, Symbols, crashed_frame, waiters_of
from seatrial.engine.template import templates
from seatrial.env import RealClock
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import CannotRunHere, NodeExited
from seatrial.harness.cluster.stack_traces import CrashSite
from seatrial.harness.drivers import registry as systems
from seatrial.harness.environments.exact import cluster as exact_cluster
from seatrial.harness.environments.exact.launcher import HarnessLauncher, bundle_launcher
from seatrial.harness.output.explain.life.inquiry import may_have_life
from seatrial.harness.output.report.console import Console
from seatrial.harness.output.report.html import render
from seatrial.harness.output.report.life import Life
from seatrial.harness.output.report.summary import RunSummary, Story, load_summary
from seatrial.harness.output.rundir import RunDirectory, settle_client_log, writing
from seatrial.harness.trial.judge.loops import endless, verdict_of_loops
from seatrial.harness.trial.judge.run_record import EnvironmentRecord, load_crashes, upgrade_answers
from seatrial.harness.trial.judge.verdict import amended, write_with_report
from seatrial.harness.trial.live.phases import Collected, CouldNotRun, EngineFailed
from seatrial.harness.trial.runners.exact import inside as exact_inside
from seatrial.harness.trial.runners.exact.holds import Places, describe_blocks, explanations_of
from seatrial.harness.trial.runners.exact.inside import MARK, OUTCOME, InsideResults, Message, Order
from seatrial.harness.trial.runners.exact.life import Replay, life_of
from seatrial.harness.trial.runners.exact.stored import (
    changed_own_files,
    has_bundled_system,
    has_recorded_settings,
    identity_of,
)
from seatrial.harness.trial.runners.run import begin, conclude, store_verdict
from seatrial.harness.trial.settings.model import RECORDING, BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.workloads.recorder import Recorder
from seatrial.history import Json
from seatrial.inputs.plugins import file_of, files_defining, imported_libraries, local_imports, with_file
from seatrial.text.surrogates import decode_json, encode_json

# The virtual time for start-up, late faults, hanging requests, recovery and final reads. Each has its own limit too.
SPARE_S: Final = 7200
SPARE_DURATIONS: Final = 5
SPIN_S_MIN: Final = 10  # A node may compute for this long, however short the search's budget is.
RESTLESS_CALLS_PER_S: Final = 5_000  # the calls that the engine makes in a CPU second for each of three nodes
LAG_S_MAX: Final = 6  # The engine does not suit a system whose run falls this far behind its virtual time.
OUTPUT_LINES_KEPT: Final = 10
PLAN_FIELDS: Final = ("seed", "plan", "faults", "generated", "duration_s", "rate")
LOAD_FIELDS: Final = ("workloads", "load_shape", "is_searched")  # The shrinker changes these too.
POSTPONED: Final = "postponed"  # This directory of a run holds the next two files until the run is completed.
USED_FILES: Final = "used-files.json"
CAPTURE: Final = "capture"
UNTRACED: Final = "untraced"  # A completed run has this file until its broken rule has been looked for.
# As in the `seatrial` command, collections are rare, and httpx does not import its command line.
LEAN_START: Final = "import gc, sys; gc.set_threshold(200_000, 20, 50); sys.modules['httpx._main'] = None"
ARGUMENTS: Final = ("-c", f"{LEAN_START}; import {exact_inside.__name__} as inside; inside.main()")


class ExactRun:
    """One execution of a trial in a new run directory. `recorded` is the execution that it should repeat, if any."""

    def __init__(
        self,
        prepared: Prepared,
        run: RunDirectory,
        console: Console,
        *,
        must_replay: bool = False,
        keep_going: bool = False,
    ) -> None:
        trial = prepared.trial
        self._keeps_going = keep_going
        source = None if trial.recording is None else Path(trial.recording)
        self.trial = msgspec.structs.replace(trial, recording=None)
        self.run = run
        self.recorded: Recording | None = None
        self.bundle: Bundle | None = None
        self._console = console
        self._source = source
        self.postpones = prepared.postpones_report and source is None
        self._prepared = replace(prepared, trial=self.trial, postpones_report=self.postpones)
        self.driver = prepared.driver
        self._output: list[str] = []
        try:
            recorded = source and Recording.load(source)
            self._started = begin(self._prepared, run)
            if recorded and keep_going and not Order.decode(recorded.launch.order).keeps_going:
                console.notice("the recorded run did not keep going, so this is a new run and not a replay")
            elif source and recorded and has_recorded_settings(run.trial, source.with_name(run.trial.name), recorded):
                self.recorded = recorded
                self.bundle = self._usable_bundle(source.parent, recorded)
            elif must_replay:
                raise BadTrial("the settings differ from the recorded ones, so the run cannot be replayed")
            elif recorded:
                console.notice("the settings differ from the recorded ones, so this is a new run and not a replay")
            self.launcher = self._create_launcher()
        except CannotRunHere as error:
            raise CouldNotRun(f"--env exact: {error}") from error
        except ValueError as error:
            raise BadTrial(str(error)) from error

    def _usable_bundle(self, directory: Path, recorded: Recording) -> Bundle | None:
        bundle = None if self.trial.bundle is False else Bundle.of_run(directory)
        if bundle and not has_bundled_system(self.trial.system, bundle, recorded):
            self._console.notice(f"{self.trial.system} has changed, so the bundle is not used")
            return None
        return bundle

    def _create_launcher(self) -> Launcher:
        if self.recorded and self.bundle:
            return bundle_launcher(self.driver, self.recorded, self.bundle)
        return _launcher_of(self.driver, self._choose_order(), self.recorded)

    def use_programs_of(self, bundle: Bundle, recorded: Recording) -> None:
        """Run this trial with the programs of another execution, whose trial had the same system."""
        order = decode_json(recorded.launch.order, dict)  # The bundle's harness rejects fields that it does not know.
        order["trial"] |= {name: getattr(self.trial, name) for name in PLAN_FIELDS}
        order["trial"] |= {name: getattr(self.trial, name) for name in LOAD_FIELDS if name in order["trial"]}
        if self.trial.outage_wait_s is None:
            order["trial"].pop("outage_wait_s", None)
        launch = msgspec.structs.replace(recorded.launch, order=encode_json(order).decode())
        self.launcher = bundle_launcher(self.driver, msgspec.structs.replace(recorded, launch=launch), bundle)

    def _choose_order(self) -> str:
        """Return the recorded order if the user's files are still where it says, because paths affect an execution."""
        trial = msgspec.structs.replace(self.trial, bundle=None).renamed(_absolute)
        keeps_going = self._keeps_going
        if self.recorded is not None:
            stored = Order.decode(self.recorded.launch.order)
            keeps_going = stored.keeps_going
            is_there = stored.directory == str(WORK_DIRECTORY) or Path(stored.directory).is_dir()
            if is_there and _users_texts(stored.trial) == _users_texts(trial):
                return self.recorded.launch.order
        has_relative_paths = trial.system not in systems.BUILT_IN or trial.client or trial.options
        directory = str(Path.cwd() if has_relative_paths else WORK_DIRECTORY)
        return encode_json(Order(trial=trial, directory=directory, keeps_going=keeps_going)).decode()

    def execute(self, **changes: Any) -> Execution:
        """Run the trial, with these changes to the engine's settings."""
        until_ns = int((SPARE_S + SPARE_DURATIONS * self.trial.duration_s) * 1e9)
        settings = Settings(seed=self.trial.seed, files_out=self.run.root, until_ns=until_ns)
        if self._prepared.budget_s is not None:
            spin_s = round(min(max(self._prepared.budget_s, SPIN_S_MIN), SPIN_S))
            settings = replace(settings, spin_s=spin_s, restless_calls=spin_s * RESTLESS_CALLS_PER_S)
        if self._prepared.ends_if_slow and not isinstance(self.launcher, BundleLauncher):  # Its engine may be older.
            settings = replace(settings, lag_s=LAG_S_MAX, spin_s=LAG_S_MAX)  # The lag is checked only between turns.
        try:
            execution = self.launcher.execute(ARGUMENTS, replace(settings, **changes), self._show)
        except StopRequested as stop:
            if stop.execution and stop.execution.departures.refused:  # That may have caused what the history shows.
                self.run.history.unlink(missing_ok=True)
            raise
        settle_client_log(self.run)
        return execution

    def _show(self, line: bytes) -> None:
        printed, _, encoded = line.partition(MARK)
        if text := printed.decode(errors="replace").rstrip():
            self._output = [*self._output[1 - OUTPUT_LINES_KEPT :], text]
            self._console.notice(text)
        with suppress(msgspec.DecodeError):  # The line has no message, or a user's code has printed the mark.
            method, argument = decode_json(encoded, Message)
            getattr(self._console, method)(argument)

    def _places_of(self, blocks: Iterable[Block | None], execution: Execution) -> Places:
        return describe_blocks(set(filter(None, blocks)), execution.coverage.programs, self.launcher.file)

    def _check_loops(self, execution: Execution, *, healed_ns: int, origin_ns: int) -> list[Verdict]:
        """Return a verdict if any loop is endless."""
        loops = endless(execution.loops, healed_ns)
        if not loops:
            return []
        return [verdict_of_loops(loops, self._places_of([loop.block for loop in loops], execution), origin_ns)]

    def _outcome(self, execution: Execution) -> InsideResults:
        path = self.run.root / OUTCOME
        if execution.ending == "failed":
            places = self._places_of([execution.computing_at], execution)
            where = "".join(f"; it was in {place.text}" for place in places.values())
            raise EngineFailed(execution.failure + where)
        if execution.ending == "until":
            raise CouldNotRun(f"the trial had not finished after {execution.elapsed_ns / 1e9:.0f} virtual seconds")
        if not path.exists():
            raise CouldNotRun("\n".join([f"the harness ended with status {execution.status}", *self._output]))
        results = json.loads(path.read_bytes())
        upgrade_answers(results.get("observed"))
        outcome = msgspec.convert(results, InsideResults, str_keys=True)
        path.unlink()
        if outcome.problem:
            loops = self._check_loops(execution, healed_ns=0, origin_ns=0)
            causes = [anomaly.message for verdict in loops for anomaly in verdict.anomalies[:1]]
            problem = "; ".join(filter(None, [*causes, outcome.problem, self.launcher.divergence(execution)]))
            if execution.departures.refused:
                raise EngineFailed(f"{execution.departures.describe()}\n{problem}")
            raise CouldNotRun("; ".join(filter(None, [problem, execution.departures.describe()])))
        return outcome

    def conclude(self, execution: Execution) -> dict[str, Json]:
        """Store the recording, check the run, and return the JSON object of verdict.json."""
        outcome = self._outcome(execution)
        with writing(self.run.root / RECORDING):
            self._recording(execution, outcome.origin_ns).save(self.run.root / RECORDING)
            execution.coverage.since(outcome.origin_ns).save(self.run.root)
        more = []
        if self.recorded is not None:
            reason = self.launcher.divergence(execution)
            self._console.notice(
                reason or f"replayed exactly: {execution.calls:,} system calls, digest {execution.digest}"
            )
            validity = Validity.UNKNOWN if reason else Validity.VALID
            more.append(Verdict(checker="replay", validity=validity, reason=reason))
        faults = self.run.load_faults()
        healed_ns = outcome.origin_ns + max((event.time_ns for event in faults if event.type != "skip"), default=0)
        more += self._check_loops(execution, healed_ns=healed_ns, origin_ns=outcome.origin_ns)
        if languages := " and ".join(execution.coverage.interpreters):
            self._console.notice(f"in {languages}, threads switch only at system calls, and coverage is not recorded")
        self._console.phase("checking")
        recorder = Recorder(RealClock(), keep=False)
        recorder.events = outcome.events
        collected = Collected(
            recorder=recorder,
            faults=faults,
            standstills=self.run.load_standstills(),
            stops=outcome.stops or unspecified(outcome.unfinished),
            episode_rounds=outcome.episode_rounds,
            final_round=outcome.final_round,
            crashes=load_crashes(self.run),
            observed=outcome.observed,
            in_files=True,
            faults_ns=outcome.faults_ns,
            holds_s=outcome.holds_s,
        )
        tested = SimpleNamespace(driver=self.driver, nodes=outcome.nodes, assertions=outcome.assertions.copy)
        environment = EnvironmentRecord(
            verdicts=more, departures=execution.departures, busy_polling=bool(self.driver.busy_polling)
        )
        environment = self._with_stacks(environment, execution, collected.crashes, outcome.origin_ns)
        return conclude(self._prepared, self.run, collected, tested, self._started, environment)

    def _with_stacks(
        self, record: EnvironmentRecord, execution: Execution, crashes: Iterable[NodeExited], origin_ns: int
    ) -> EnvironmentRecord:
        """Add the places at which threads waited during an outage, and where and when processes crashed."""
        stacks = execution.stacks
        has_only_idle_threads = all(stack.occasion is Occasion.START for stack in stacks)
        stacks = [] if has_only_idle_threads else stacks
        symbols = Symbols(stacks, execution.coverage.programs, self.launcher.file)
        endings = {(crash.node, crash.exit_status) for crash in crashes}
        sites = [
            CrashSite(
                node,
                status,
                crashed_frame(stacks, symbols, node, time_ns),
                time_ns - origin_ns,
                crashed_frame(stacks, symbols, node, time_ns, Occasion.CAUSE),
            )
            for node, status, _, time_ns in execution.error_exits
            if (node, status) in endings
        ]
        return replace(record, waiters=waiters_of(stacks, symbols), crash_sites=sites)

    def explain(self, verdict: dict[str, Json]) -> dict[str, Json]:
        """Add to a verdict, and to its report, where the engine had suspended threads, and the life of the value."""
        crash = first_crash(self.run)
        explained = amended(verdict, "the held threads", lambda: explanations_of(self.run, crash, self.launcher.file))
        if isinstance(self.launcher, BundleLauncher):
            explained = amended(explained, "the life of the value", partial(self._recorded_lives, explained))
        elif not self.postpones:
            launcher = copy(self.launcher)
            launcher.recorded = Recording.load(self.run.root / RECORDING)
            explained = _with_life(self.run, explained, Replay(launcher, ARGUMENTS, self.trial.seed), self.driver)
        if explained == verdict:
            return verdict
        with writing(self.run.root):
            return store_verdict(self._prepared, self.run, explained)

    def _recorded_lives(self, verdict: dict[str, Json]) -> dict[str, Json]:
        """Return the stories with the lives of the recorded run. A bundle's engine may be unable to trace."""
        if self._source is None or self.recorded is None:
            return {}
        if Recording.load(self.run.root / RECORDING).digest != self.recorded.digest:
            return {}
        stored = load_summary(RunDirectory(self._source.parent).verdict)
        return _stories_with(RunSummary.of(verdict), {story.signature: story.life for story in stored.stories})

    def _recording(self, execution: Execution, origin_ns: int) -> Recording:
        subject = identity_of(self.run.trial)
        return self.launcher.record(execution, subject=subject, origin_ns=origin_ns, with_inputs=not self.postpones)

    def record_early_end(self, execution: Execution) -> None:
        """Store the recording of a run that has begun but has no verdict, so that it can be debugged."""
        # A checkpoint is a time and a digest. They are kept only once the run has begun, so the first marks its start.
        origin_ns, _ = execution.checkpoints[0]
        recording = msgspec.structs.replace(self._recording(execution, origin_ns), ended_early=True)
        with writing(self.run.root / RECORDING):
            recording.save(self.run.root / RECORDING)


def _launcher_of(driver: Driver, encoded: str, recorded: Recording | None) -> Launcher:
    """Return the launcher of an encoded `Order`. Encoding a recorded one again could change it, such as 6 to 6.0."""
    order = Order.decode(encoded)
    code = [file for file in _users_files(order.trial) if file.suffix == ".py"]
    code += [file for client in driver.clients.values() for file in files_defining(client)]
    return HarnessLauncher(
        driver,
        encoded,
        modules=[exact_inside.__name__, exact_cluster.__name__],
        libraries=imported_libraries(code),
        texts=[order.directory, *map(str, _users_files(order.trial)), *_users_texts(order.trial)],
        own_paths=[Path(order.directory), *_users_files(order.trial)],
        recorded=recorded,
        has_template=True,
    )


def run_exact(prepared: Prepared, run: RunDirectory, console: Console, *, keep_going: bool = False) -> dict[str, Json]:
    """Run or replay the trial, and return the JSON object of verdict.json. Raises CouldNotRun or BadTrial."""
    exact = ExactRun(prepared, run, console, keep_going=keep_going)
    if exact.bundle is not None:
        console.notice("replaying the programs in the bundle; --no-bundle runs this host's instead")
        unset = [f"${name}" for name in exact.bundle.manifest.variables if name not in os.environ]
        if missing := describe_missing([*exact.bundle.missing_files(), *unset]):
            console.notice(f"private files and variables are not stored, so {missing}")
    with tempfile.NamedTemporaryFile(prefix="seatrial-capture-") as file, templates.kept():
        capture = Path(file.name)
        execution = exact.execute(capture=capture, capture_bytes=messages.EXCERPT_BYTES)

        def finish(verdict: dict[str, Json]) -> dict[str, Json]:
            if not exact.postpones:
                return _add_evidence(run, exact.launcher, execution, capture, verdict, console)
            _postpone(run, execution, None if _has_passed(verdict) else capture)
            return verdict

        try:
            verdict = exact.conclude(execution)
        except CouldNotRun:
            if execution.has_begun and not (run.root / RECORDING).exists():
                exact.record_early_end(execution)
                finish({})
            raise
        if exact.recorded is not None and (changed := changed_own_files(exact.recorded)):
            source = str(Path(prepared.trial.recording or "").parent)
            verdict |= {"changed_files": changed, "verify": shlex.join(["seatrial", "verify", source])}
        return finish(verdict if _has_passed(verdict) else exact.explain(verdict))


def _has_passed(verdict: dict[str, Json]) -> bool:
    return verdict.get("validity") == "VALID"


def _postpone(run: RunDirectory, execution: Execution, capture: Path | None) -> None:
    """Store what `complete_exact` needs."""
    with writing(run.root / POSTPONED):
        (run.root / POSTPONED).mkdir()
        (run.root / POSTPONED / USED_FILES).write_bytes(encode_json([execution.inputs, execution.paths]))
        if capture is not None:
            shutil.copyfile(capture, run.root / POSTPONED / CAPTURE)


def has_postponed(run: RunDirectory) -> bool:
    return (run.root / POSTPONED).is_dir()


def lacks_tracing(run: RunDirectory) -> bool:
    return (run.root / UNTRACED).exists()


def awaits_tracing(run: RunDirectory, story: Story) -> bool:
    """Return whether a story of the run may have a broken rule that has not been looked for."""
    return may_have_life(story) and (has_postponed(run) or lacks_tracing(run))


def complete_exact(run: RunDirectory, verdict: dict[str, Json], console: Console) -> dict[str, Json]:
    """Do what a run has postponed: the digests of its inputs, its report, and the bundle unless it has passed.

    If this is interrupted, it can be called again. It leaves the tracing to `trace_exact`.
    """
    postponed = run.root / POSTPONED
    inputs, paths = json.loads((postponed / USED_FILES).read_bytes())
    execution = Execution(inputs=inputs, paths=list(map(tuple, paths)), coverage=Coverage.of_run(run.root))
    recorded = Recording.load(run.root / RECORDING)
    launcher, _ = _relaunch(recorded)
    with writing(run.root):
        msgspec.structs.replace(recorded, inputs=launcher.inputs(execution)).save(run.root / RECORDING)
        verdict = verdict and write_with_report(run, verdict)
        if any(map(may_have_life, RunSummary.of(verdict).stories if verdict else ())):
            (run.root / UNTRACED).touch()
    verdict = _add_evidence(run, launcher, execution, postponed / CAPTURE, verdict, console)
    shutil.rmtree(postponed.rename(run.root / f"{POSTPONED}.tmp"))  # It must not be left half deleted.
    return verdict


def trace_exact(run: RunDirectory, verdict: dict[str, Json], replay: ExactRun | None = None) -> dict[str, Json]:
    """Find the broken rule of a run that `lacks_tracing`, and store it. If this is interrupted, it can be called again.

    `replay` has the programs to use. Without it, this host must still have those of the run.
    """
    recorded = Recording.load(run.root / RECORDING)
    launcher, driver = _relaunch(recorded) if replay is None else (replay.launcher, replay.driver)
    traced = _with_life(run, verdict, Replay(launcher, ARGUMENTS, Trial.load(run.trial).seed), driver)
    with writing(run.root):
        if traced != verdict:
            traced = write_with_report(run, traced)
        (run.root / UNTRACED).unlink()
    return traced


def _relaunch(recorded: Recording) -> tuple[Launcher, Driver]:
    """Return the means to repeat a recording with this host's programs."""
    driver = Prepared.of(Order.decode(recorded.launch.order).trial, with_workloads=False).driver
    return _launcher_of(driver, recorded.launch.order, recorded), driver


def _with_life(run: RunDirectory, verdict: dict[str, Json], replay: Replay, driver: Driver) -> dict[str, Json]:
    """Return the verdict with the life of the value in its leading story."""

    def stories() -> dict[str, Json]:
        summary = RunSummary.of(verdict)
        leading = summary.leading_story
        if leading is None:
            return {}
        with templates.kept():
            life = life_of(leading, run, verdict["node_ids"], replay, is_sharded=driver.sharded)
        return _stories_with(summary, {leading.signature: life}) if life else {}

    return amended(verdict, "the life of the value", stories) if verdict else verdict


def _stories_with(summary: RunSummary, lives: Mapping[Signature, Life | None]) -> dict[str, Json]:
    stories = [msgspec.structs.replace(story, life=lives.get(story.signature)) for story in summary.stories]
    return {"stories": msgspec.to_builtins(stories)}


def _add_evidence(
    run: RunDirectory,
    launcher: Launcher,
    execution: Execution,
    capture: Path,
    verdict: dict[str, Json],
    console: Console,
) -> dict[str, Json]:
    """Add the network's messages to the report of a run that has not passed, and store its bundle."""
    if _has_passed(verdict):
        return verdict
    if verdict:
        verdict = amended(verdict, "the network excerpt", lambda: _report_messages(run, capture))
    if Trial.load(run.trial).bundle is not False and Bundle.of_run(run.root) is None:
        _pack(run, launcher, execution, console)
    return verdict


def _pack(run: RunDirectory, launcher: Launcher, execution: Execution, console: Console) -> None:
    """Store the bundle. If that fails, the verdict stands."""
    try:
        bundle = launcher.pack(ARGUMENTS, execution, run.root)
    except (OSError, ValueError) as error:
        console.notice(f"no bundle was stored, so this run replays only on this host: {error}")
        return
    if not isinstance(launcher, BundleLauncher):
        console.notice(bundle.summary())
    warnings = bundle.key_warning(), replay_warning(execution.coverage.interpreters, uncontrolled_instruction())
    for warning in filter(None, warnings):
        Console(sys.stderr).notice(warning)  # `console` is quiet in a search and with --json.


def first_crash(run: RunDirectory) -> ErrorExit | None:
    """Return the first crash of a node that the run has reported, with times of the history."""
    crashes = {(crash.who, crash.exit_status) for crash in load_crashes(run)}
    if not crashes:
        return None
    recorded = Recording.load(run.root / RECORDING)
    for node, status, started_ns, time_ns in recorded.error_exits:
        if (f"node {node}", status) in crashes:
            return ErrorExit(node, status, started_ns - recorded.origin_ns, time_ns - recorded.origin_ns)
    return None


def _report_messages(run: RunDirectory, capture: Path) -> None:
    """Add the messages around the first anomaly to the report."""
    time_ns = next((anomaly.time_ns for _, anomaly in load_summary(run.verdict).anomalies), None)
    if time_ns is None and (crash := first_crash(run)):
        time_ns = crash.time_ns
    if time_ns is None:
        return
    captured = messages.read_capture(capture, Recording.load(run.root / RECORDING).origin_ns)
    with writing(run.network_excerpt):
        messages.write_text(messages.around(captured, time_ns), run.network_excerpt)
        render(run)


def _absolute(name: str) -> str:
    file = file_of(name)
    return with_file(name, os.path.abspath(file)) if file else name  # noqa: PTH100


def _users_files(trial: Trial) -> list[Path]:
    files: list[Path] = []

    def note(name: str) -> str:
        if (file := file_of(name)) is not None and file.is_file():
            files.extend([file, *(local_imports(file) if file.suffix == ".py" else ())])
        return name

    msgspec.structs.replace(trial, generated=None).renamed(note)
    return files


def _users_texts(trial: Trial) -> list[str]:
    return [file.read_text(errors="replace") for file in _users_files(trial)]
