"""Turns a request, from options or a trial file, into a trial in which every default is filled in.

Invariant: a setting means the same in a file and as an option. A stored trial keeps its plan, its tunables and the
shape of its load, as long as the settings that they came from are unchanged.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from seatrial.checkers.weak_registers import LINEARIZABLE, REGISTER_LEVELS
from seatrial.env import fresh_seed
from seatrial.fault_traits import Trait
from seatrial.harness.cluster.driver import DRIVER_NEEDS, TOTAL_CRASHES, Driver
from seatrial.harness.cluster.machine_faults import NEEDS
from seatrial.harness.cluster.survival import objection_on_only_node
from seatrial.harness.drivers import older_build
from seatrial.harness.drivers import registry as systems
from seatrial.harness.drivers.programs import OPTION as PROGRAM_OPTION
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.environments.registry import real_environment_for
from seatrial.harness.faults.plan import ALL_KINDS, NO_KINDS, every_kind
from seatrial.harness.faults.registry import by_name as fault_by_name
from seatrial.harness.faults.targets import qualified
from seatrial.harness.trial.settings.model import FORMAT, BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.sizing import (
    declared_workloads,
    has_time_for_faults,
    setting_of,
    tuned,
    with_fitted_durations,
)
from seatrial.harness.workloads.user_client import Client
from seatrial.inputs import plugins
from seatrial.inputs.suggestions import unknown_name_message

EXACT_RATE = 20.0  # The default under the engine, where requests cost most of the CPU time.
WEAK_LEVELS = frozenset(REGISTER_LEVELS) - {LINEARIZABLE}
DEFAULT_FAULTS = ("kill", "partition", "power-failure", "pause")  # A short run omits the last ones.


def resolve(
    options: Mapping[str, Any],
    file: Mapping[str, Any] | None = None,
    binary: Path | None = None,
    upgrade_from: str | None = None,
    *,
    picks_faults: bool = False,
) -> Trial:
    """Return the trial to run. Both arguments hold fields of `Trial`, and the options override the file.

    The default seed of a file is 0 instead of a new one. `binary` is the user's build of the system, and
    `upgrade_from` the older one. With `picks_faults`, a request without a file, faults, a plan or an older build gets
    the default faults. Raises BadTrial.
    """
    try:
        fields = {"seed": fresh_seed()} if file is None else file
        request = _merged(fields, options)
        if upgrade_from is not None:
            request["options"] = _with_older_build(request, upgrade_from)
        trial = _with_absolute_path(_with_program(Trial(**request), options, binary))
        if picks_faults and file is None and upgrade_from is None and not {"faults", "plan"} & request.keys():
            trial = replace(trial, faults=_default_faults(trial, request))
        return _with_defaults(trial, request, _with_absolute_path(Trial(**fields)))
    except ValueError as error:
        raise BadTrial(str(error)) from error


def _merged(file: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the file's fields with the options in their place. The system's options are merged key by key."""
    kept = dict(file)
    system_options = dict(file.get("options", {}))
    replaces_system = "system" in file and "system" in options and options["system"] != file["system"]
    if replaces_system:  # A version and a build belong to the system that was replaced.
        kept.pop("version", None)
        system_options.pop(PROGRAM_OPTION, None)
    return {**kept, **options, "options": system_options | options.get("options", {})}


def _with_older_build(request: Mapping[str, Any], source: str) -> dict[str, str]:
    """Return the system's options with the value of `--upgrade-from`. Raises ValueError."""
    planned = [fault.get("kind") for fault in request.get("plan", ())]
    if planned and "upgrade" not in (*planned, *request.get("faults", ())):
        raise BadTrial("--upgrade-from: the plan has no fault of the kind upgrade; add one, or --faults upgrade")
    return {**request["options"], older_build.OPTION: older_build.resolved(source)}


def _with_absolute_path(trial: Trial) -> Trial:
    """Return the trial with the absolute path of its system's file, so that a replay works from any directory."""
    if plugins.suffix_of(trial.system) not in plugins.SYSTEM_SUFFIXES:
        return trial
    return replace(trial, system=str(Path(trial.system).expanduser().absolute()))


def _default_faults(trial: Trial, request: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the `DEFAULT_FAULTS` that suit the system, as far as each of them fits into a requested duration."""
    driver = systems.by_name(trial.system, trial.version, trial.options)
    trial = _with_defaults_of(driver, replace(trial, faults=(ALL_KINDS,)), request)
    # A system that does not claim to survive a crash may keep its data only in memory.
    unclaimed = set(TOTAL_CRASHES).difference(driver.survives_on_all_nodes)
    faults = tuple(kind for kind in DEFAULT_FAULTS if kind in trial.faults and kind not in unclaimed)
    while (
        "duration_s" in request and len(faults) > 1 and not has_time_for_faults(replace(trial, faults=faults), driver)
    ):
        faults = faults[:-1]
    return faults


def _with_defaults(trial: Trial, request: Mapping[str, Any], from_file: Trial) -> Trial:
    """Return the trial with defaults for the fields that the user did not set.

    Args:
        request: The fields that were set, in the trial file or on the command line.
        from_file: The trial as the file alone describes it. It has a `format` if an earlier run stored the file.
    """
    driver = systems.by_name(trial.system, trial.version, trial.options)
    trial = _with_defaults_of(driver, trial, request)
    # `--env exact` (the engine) has its own default rate. A trial that such a run stored keeps its rate, even None.
    has_stored_rate = from_file.format is not None and from_file.runs_in.has_engine
    if trial.runs_in.has_engine and trial.rate is None and not has_stored_rate:
        trial = replace(trial, rate=EXACT_RATE)
    if not _has_stored_fault_durations(trial, from_file):
        trial = with_fitted_durations(trial, driver, may_grow="duration_s" not in request)
        trial = _with_load_shape(trial)  # Its default depends on the durations, and is stored together with them.
    # The seed picks values for the system's tunable options, so they are picked again for another seed or system.
    if trial.tunables is None or (from_file.seed, from_file.system) != (trial.seed, trial.system):
        trial = tuned(trial, driver)
    return replace(trial, format=FORMAT)


def _has_stored_fault_durations(trial: Trial, from_file: Trial) -> bool:
    """Return whether the trial file holds fault durations that an earlier run chose, and that still suit `trial`.

    They do if the settings from which the faults are planned are unchanged, apart from the seed.
    """
    if from_file.format is None or from_file.tunables is None:  # A run that plans faults also stores its tunables.
        return False
    return replace(from_file, seed=trial.seed).plan_inputs == trial.plan_inputs


def _with_load_shape(trial: Trial) -> Trial:
    if trial.load_shape is None and trial.faults:
        return replace(trial, load_shape="varied")
    return trial


def _with_defaults_of(driver: Driver, trial: Trial, request: Mapping[str, Any]) -> Trial:
    """Return the trial with the settings that its system decides. `request` holds the fields that the user set."""
    if driver.node_count is not None:
        if request.get("nodes", driver.node_count) != driver.node_count:
            raise BadTrial(f"{trial.system} has {driver.node_count} replicas; omit --nodes")
        trial = replace(trial, nodes=driver.node_count)
    if "environment" not in request:
        trial = replace(trial, environment=real_environment_for(driver))
    elif driver.required_environment not in (None, trial.environment) and not trial.runs_in.has_engine:
        raise BadTrial(f"{driver.name} requires --env {driver.required_environment}, as its description says")
    if trial.version is None and not driver.is_user_build and trial.system in systems.BUILT_IN:
        trial = replace(trial, version=driver.default_version)  # A replay must not follow a later default.
    if "workloads" not in request:
        trial = replace(trial, workloads=default_workloads(driver, has_client=bool(trial.client)))
    faults = _expanded_faults(trial, driver)
    if driver.older_build and not trial.plan and not any(name.partition(":")[0] == "upgrade" for name in faults):
        faults = (*faults, "upgrade")
    trial = replace(trial, faults=faults, consistency=trial.consistency or _declared_register_level(driver, trial))
    if "workloads" not in request and trial.workloads == ("kv",) and trial.consistency in WEAK_LEVELS:
        # At such a level, a read may miss a write that a later one overwrites. A key that is written once shows a loss.
        trial = replace(trial, workloads=("kv", "set"))
    return trial


def _declared_register_level(driver: Driver, trial: Trial) -> str | None:
    """Return the level that the system's own client declares for `kv` and `set`, if the trial has one of them."""
    if trial.client or {"kv", "set"}.isdisjoint(trial.workloads):
        return None
    if not {"kv", "set", "operations"}.issuperset(declared_workloads(trial, driver)):
        return None  # A search omits the workloads to which its level does not apply.
    return register_level_of(driver)


def register_level_of(driver: Driver) -> str | None:
    """Return the consistency level that the system's own client declares for registers. Raises BadTrial."""
    if isinstance(driver, TomlDriver) and (level := driver.default_client.consistency):
        if level not in REGISTER_LEVELS:
            raise BadTrial(f"[client] consistency: {unknown_name_message('level', level, REGISTER_LEVELS)}")
        return level
    client = driver.clients.get("kv")
    if not (isinstance(client, type) and issubclass(client, Client)):
        return None
    return client.consistency if client.consistency in REGISTER_LEVELS else None


def _with_program(trial: Trial, options: Mapping[str, Any], binary: Path | None) -> Trial:
    """Return the trial with the user's build, and without a version that belongs to another program."""
    if binary is not None:
        return replace(trial, version=options.get("version"), options=with_binary(trial.system, trial.options, binary))
    if "version" in options or PROGRAM_OPTION in trial.options:
        return replace(trial, version=options.get("version"))
    return trial


def compose_system(file: Path, other: str | None) -> str:
    """Return the system that `--compose` names. `other` is a system that was named too. Raises BadTrial."""
    if other is not None or plugins.suffix_of(file) not in plugins.COMPOSE_SUFFIXES:
        raise BadTrial(f"--compose {file}: give a file that ends in .yaml or .yml, and no other system")
    return str(file)


def with_binary(system: str, options: Mapping[str, str], binary: Path | None) -> dict[str, str]:
    """Return the options of a system with the path of `--system-binary`, if there is one. Raises BadTrial."""
    if binary is None:
        return dict(options)
    if not systems.is_named(system):
        raise BadTrial(f"--system-binary requires a system from `seatrial list systems`, not {system}")
    return {**options, PROGRAM_OPTION: str(binary.absolute())}


def default_workloads(driver: Driver, *, has_client: bool = False) -> tuple[str, ...]:
    """Return the workloads that run if none is named. `has_client` is whether the user has given a client."""
    if has_client and "log" not in driver.default_workloads:  # A user's client runs beside the Kafka clients.
        return ("kv",)
    if driver.default_workloads:
        return tuple(driver.default_workloads)
    speaks_kafka_alone = "kafka" in driver.ports and "http" not in driver.ports
    return (next((name for name in driver.clients if name != "operations"), "log" if speaks_kafka_alone else "kv"),)


def _expanded_faults(trial: Trial, driver: Driver) -> tuple[str, ...]:
    """Return the trial's faults without `all` and `none`, so that it keeps its meaning when new kinds are added."""
    if trial.faults == (NO_KINDS,):
        return ()
    omitted = [name for name in trial.faults if name.startswith("-")]
    wanted = [name for name in trial.faults if name not in omitted]
    if wanted != [ALL_KINDS]:
        if omitted:
            raise BadTrial(f"--faults {','.join(trial.faults)}: only all can leave a fault out, as in all,{omitted[0]}")
        for word in {ALL_KINDS, NO_KINDS}.intersection(trial.faults):
            raise BadTrial(f"--faults {','.join(trial.faults)}: {word} cannot be combined with other faults")
        parts = (fault.partition(":") for fault in trial.faults)
        return tuple(kind + colon + qualified(target, driver.named_nodes) for kind, colon, target in parts)
    # Packet faults are excluded, so that a seed has the same plan in every environment with real processes.
    # So are message filters, unless an option of the system makes its nodes apply them.
    has = {"links", *({"messages"} & driver.options_for.keys())}
    needs = (*NEEDS, *DRIVER_NEEDS, "clients", "companions")
    has |= {need for need in needs if trial.runs_in.lacks(driver, need) is None}
    kinds = every_kind(nodes=trial.nodes + sum(map(len, setting_of(trial, driver).service_groups)), has=has)
    left_out = [fault_by_name(name.removeprefix("-")) for name in omitted]
    for fault in map(fault_by_name, kinds):
        traits = {*fault.traits, Trait.STOPS_PROCESS} if fault.may_exit else fault.traits
        if objection_on_only_node(driver, trial.nodes, traits):
            left_out.append(fault)
    return tuple(kind for kind in kinds if fault_by_name(kind) not in left_out)


def describe_plan(prepared: Prepared) -> Iterator[str]:
    """Yield a line on the generated plan, and a warning if none of its faults can outlast a failover."""
    trial, driver = prepared.trial, prepared.driver
    faults = prepared.generated.faults
    if not faults:
        return
    lengths = [fault.duration_us / 1e6 for fault in faults]
    count = f"{len(faults)} fault{'s' if len(faults) > 1 else ''}"
    yield f"plan    {count} of {min(lengths):.2g} to {max(lengths):.2g} s"
    outages = [fault.duration_us / 1e6 for fault in faults if fault.has(Trait.OUTAGE)]
    if outages and trial.nodes > 1 and max(outages) < (driver.failover_time or 0):
        remedy = "a longer --duration or --fault-duration"
        yield f"warning no fault outlasts a failover, which takes {driver.failover_time:g} s; use {remedy}"
