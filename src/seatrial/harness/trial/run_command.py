"""The `seatrial run` command.

Invariant: the seed and the replay command are printed before anything starts. With `--json`, stdout contains only the
JSON object.
"""

from __future__ import annotations

import json as json_library
import re
import shlex
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime
from pathlib import Path
from typing import Any

import msgspec

from seatrial.env import fresh_seed
from seatrial.exit_status import EXIT_STATUS, INTERRUPTED, explain, print_error
from seatrial.harness.cluster.driver import DRIVER_NEEDS
from seatrial.harness.cluster.machine_faults import NEEDS
from seatrial.harness.faults.plan import ALL_KINDS, NO_KINDS, FaultPlan, every_kind
from seatrial.harness.report.console import Console
from seatrial.harness.report.junit import junit
from seatrial.harness.rundir import RunDirectory
from seatrial.harness.systems import registry as systems
from seatrial.harness.trial.checking import nearly_full
from seatrial.harness.trial.model import BadTrial, Trial
from seatrial.harness.trial.phases import CouldNotRun
from seatrial.harness.trial.run import lacks, run_trial
from seatrial.harness.trial.sizing import sized, tuned
from seatrial.history import Json
from seatrial.inputs.files import text_of, toml_of


def run_command(
    trial: Trial,
    *,
    out: Path | None,
    json: bool,
    keep_going: bool = False,
    verbose: bool = False,
    junit_file: Path | None = None,
    then: Callable[[RunDirectory, Mapping[str, Json]], None] | None = None,
    page: Callable[[RunDirectory], AbstractContextManager[str]] | None = None,
) -> int:
    """Run the trial, print the verdict, and return the exit status.

    `page` returns a context manager that serves a live view of the run and yields its URL. If the verdict is INVALID,
    `then` is called with the run directory and the verdict. Raises BadTrial for invalid input.
    """
    run = RunDirectory(out if out is not None else fresh_directory(trial))
    if run.history.exists():
        raise BadTrial(f"{run.root} already holds a run; give another --out")
    require_place_for_junit(junit_file)
    console = Console(sys.stderr, quiet=json)
    console.begin(trial.command(run.trial))
    try:
        with page(run) if page else nullcontext("") as url:
            if url:
                print(f"view    {url}", file=sys.stderr, flush=True)
            verdict, problem = carried_out(trial, run, console, quiet=json, keep_going=keep_going), ""
    except CouldNotRun as error:
        full = nearly_full(run) if run.root.exists() else None
        verdict, problem = {}, f"could not run: {error}" + (f"; {full}" if full else "")
    except BadTrial:
        raise
    except KeyboardInterrupt as interrupt:  # `loop_watchdog.Blocked` carries the reason
        verdict, problem = {}, str(interrupt) or INTERRUPTED
    # A failure of the harness is not evidence about the cluster, so the result is never INVALID.
    except Exception as error:
        verdict, problem = {}, explain(error)
    finally:
        console.close()
    if junit_file is not None:
        try:
            junit_file.write_bytes(junit(verdict or {"validity": "UNKNOWN", "reason": problem}))
        except OSError as error:
            print(f"seatrial: cannot write {junit_file}: {error.strerror}", file=sys.stderr)
    if problem:
        return _without_verdict(trial, run, problem, json=json)
    if json:
        print(json_library.dumps(verdict))
    else:
        Console(sys.stdout).verdict(verdict, verbose=verbose)
    if then is not None and verdict["validity"] == "INVALID":
        then(run, verdict)
    return EXIT_STATUS[verdict["validity"]]


def asked_trial(base: Trial | None, changes: dict[str, Json]) -> Trial:
    """Return the trial to run, given an optional trial file (`base`) and the command-line options (`changes`).

    The options override the file. A seed is generated if there is neither a file nor a seed option. Raises BadTrial.
    """
    trial = build_trial(base, changes if base is not None else {"seed": fresh_seed()} | changes)
    # A stored trial keeps its original plan, and its tunables belong to its seed and system.
    is_same = base is not None and (base.seed, base.system) == (trial.seed, trial.system)
    if base is not None and (trial.planner != 2 or (is_same and trial.tunables is not None)):
        return trial
    try:
        driver = systems.by_name(trial.system, trial.version, trial.options)
        if base is not None:
            return tuned(trial, driver)
        trial = tuned(sized(trial, driver, may_grow="duration_s" not in changes), driver)
    except ValueError as error:
        raise BadTrial(str(error)) from error
    # The load varies only if the faults are long enough for the system to react while the clients are quiet.
    if trial.load_shape is None and trial.faults and trial.fault_duration_s is not None:
        return msgspec.structs.replace(trial, load_shape="varied")
    return trial


def require_place_for_junit(file: Path | None) -> None:
    """Raise BadTrial if the JUnit file's directory is missing, so that this is noticed before the run."""
    if file is not None and not file.parent.is_dir():
        raise BadTrial(f"--junit {file}: there is no directory {file.parent}")


def carried_out(
    trial: Trial, run: RunDirectory, console: Console, *, quiet: bool, keep_going: bool = False
) -> dict[str, Json]:
    """Run the trial in its environment and return the verdict. Raises CouldNotRun, CannotRecord or BadTrial."""
    if trial.environment == "sim":
        # Imported here, because the simulator is large and real processes do not need it.
        from seatrial.harness.trial.simulated import run_simulated

        return run_simulated(trial, run, quiet=quiet)
    return run_trial(trial, run, console=console, keep_going=keep_going)


def _without_verdict(trial: Trial, run: RunDirectory, reason: str, *, json: bool) -> int:
    """Report why there is no verdict, and where the records are."""
    if json:
        told = {"validity": "UNKNOWN", "reason": reason, "seed": trial.seed, "run_directory": str(run.root)}
        print(json_library.dumps(told))
    if run.history.exists():
        directory = shlex.quote(str(run.root))
        print(
            f"UNKNOWN  the run's files are in {directory}; `seatrial report {directory}` checks them", file=sys.stderr
        )
    return print_error(reason)


def build_trial(base: Trial | None, changes: dict[str, Json]) -> Trial:
    """Return `base`, or the default trial, with the fields in `changes` replaced.

    The default workloads and the expansion of `--faults all` depend on the system. Raises BadTrial.
    """
    if base is None and "workloads" not in changes:
        changes = changes | {"workloads": _natural_workloads(changes)}
    trial = msgspec.structs.replace(base or Trial(), **changes)
    if trial.system.endswith(".toml"):
        # With an absolute path, the stored trial and its replay command work from any directory.
        trial = msgspec.structs.replace(trial, system=str(Path(trial.system).expanduser().absolute()))
    if trial.faults == (NO_KINDS,):
        return msgspec.structs.replace(trial, faults=())
    if trial.faults != (ALL_KINDS,):
        for word in {ALL_KINDS, NO_KINDS}.intersection(trial.faults):
            raise BadTrial(f"--faults {','.join(trial.faults)}: {word} cannot be combined with other faults")
        return trial
    # Packet faults are excluded, so that a seed has the same plan in every environment with real processes. The names
    # are expanded, so that the stored trial keeps its meaning when new kinds of faults are added.
    has = {"links", *({"messages"} if trial.system == "own" else ())}
    has |= {need for need in (*NEEDS, "clients", "companions") if lacks(trial, need) is None}
    if trial.system != "own":  # The plans of the built-in server stay the same in every release.
        try:
            has |= {need for need in DRIVER_NEEDS if lacks(trial, need) is None}
        except ValueError as error:
            raise BadTrial(str(error)) from error
    return msgspec.structs.replace(trial, faults=every_kind(nodes=trial.nodes, has=has))


def _natural_workloads(changes: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the system's default workloads. Raises BadTrial."""
    system = changes.get("system", "own")
    if system == "own":
        return ("log", "kv")
    if "client" in changes:
        return ("kv",)
    try:
        driver = systems.by_name(system, changes.get("version"), changes.get("options", {}))
    except ValueError as error:
        raise BadTrial(str(error)) from error
    speaks_kafka_alone = "kafka" in driver.ports and "http" not in driver.ports
    first = next(iter(driver.clients), "log" if speaks_kafka_alone else "kv")
    if system == "etcd":
        return ("kv", "set", "kv-txn")
    # Overwriting a key hides lost writes. A key that is written only once reveals them.
    return ("kv", "set") if first == "kv" and system in systems.BUILT_IN else (first,)


def read_plan(path: Path) -> tuple[dict[str, Json], ...]:
    """Read a handwritten plan: TOML with `[[plan]]` tables, or a JSON list. Raises BadTrial."""
    try:
        data = path.read_bytes()
        written = json_library.loads(text_of(data)) if path.suffix.lower() == ".json" else toml_of(data)
    except (OSError, ValueError) as error:
        raise BadTrial(f"cannot read the plan {path}: {error}") from error
    faults = written if isinstance(written, list) else written.get("plan")
    if not isinstance(faults, list) or not faults:
        raise BadTrial(f"{path} has no faults: write [[plan]] tables with at_us, duration_us, kind and target")
    try:
        return tuple(FaultPlan.from_data(faults).to_data())
    except ValueError as error:
        raise BadTrial(f"{path}: {error}") from error


def fresh_directory(trial: Trial) -> Path:
    """Return the run directory to use without --out."""
    stamp = datetime.now().strftime("%Y%m%d-%H%M%S")
    system = re.sub(r"[^\w.-]+", "-", Path(trial.system).name)  # the system may be a file path
    return Path("runs") / f"{stamp}-{system}-{trial.seed}"
