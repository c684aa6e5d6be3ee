"""Resolves the names in a trial, once, into the driver, the workloads and the plan that a run uses."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Self

from msgspec.structs import replace

from seatrial.checkers.registry import by_model
from seatrial.harness.cluster.driver import Driver, options_enabling
from seatrial.harness.cluster.machine_faults import WITHOUT_SITES
from seatrial.harness.cluster.survival import declares_survival
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.faults.registry import by_name
from seatrial.harness.faults.roles import unknown_service
from seatrial.harness.operations.operations_workload import OperationsWorkload
from seatrial.harness.trial.settings.deletions import allow_deletions
from seatrial.harness.trial.settings.episode_load import enable_probes
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.named_operations import driver_of
from seatrial.harness.trial.settings.sizing import has_digests, plan_for, workloads_of
from seatrial.harness.workloads.base import Workload
from seatrial.harness.workloads.kv_register import FEW_LAST_KEYS, KvWorkload
from seatrial.harness.workloads.lean_http import LeanHttp, SpareConnections
from seatrial.harness.workloads.registry import by_names, check_at_level, set_load
from seatrial.harness.workloads.user_workload import UserWorkload
from seatrial.inputs import plugins


@dataclass(frozen=True, slots=True, kw_only=True)
class Prepared:
    """A valid trial with the objects that it names. It serves one run, because drivers and workloads have state."""

    trial: Trial  # the plain data that is stored
    driver: Driver  # has the options that the system starts with
    workloads: tuple[Workload, ...]
    generated: FaultPlan  # the faults that come from the seed
    plan: FaultPlan  # those and the handwritten ones
    postpones_report: bool = False  # until `runners.dispatch.complete_run`, and with it the bundle
    budget_s: float | None = None  # of a search, which a node that never waits must not exceed by much
    ends_if_slow: bool = False  # whether the engine ends the run if it is too slow for the system
    observe_cluster: Callable[[ProcessCluster], None] = lambda _: None  # is called before and after the load

    @classmethod
    def of(cls, trial: Trial, *, with_workloads: bool = True) -> Self:
        """Validate the trial and resolve its names, without starting anything. Raises BadTrial."""
        try:
            if trial.runs_in.is_simulated:
                _require_simulated_system(trial)
            loaded = trial if with_workloads else replace(trial, client=None)  # Loading a client runs the user's code.
            driver = driver_of(loaded, trial.options)
            for name in trial.checkers:
                by_model(name)
            workloads = _workloads(trial, driver) if with_workloads else ()
            generated = plan_for(trial, driver)
            plan = FaultPlan.from_data([*generated.to_data(), *trial.plan]) if trial.plan else generated
            _require_possible(plan, trial, driver)
            _set_load(workloads, trial, plan)
            if trial.has_cohort and with_workloads:
                _set_cohort(workloads, trial, plan)
            _load_recording(workloads)
            if plan.is_from_catalogue and not trial.runs_in.is_simulated:
                enable_probes(workloads, trial)
            if trial.has_search_requests and plan.episodes() and has_digests(driver):
                _sample_reads(workloads)
            if plan.is_from_checklist:
                _shorten_for_checklist(workloads)
            allow_deletions(workloads, trial, driver)
            options = options_of(trial, plan, driver)
            if options != trial.options:
                driver = driver_of(loaded, options)
        except ValueError as error:
            raise BadTrial(str(error)) from error
        return cls(trial=trial, driver=driver, workloads=workloads, generated=generated, plan=plan)

    def majority_assumed_by(self) -> str:
        """Return the name of a check that might fail wrongly if a majority of the nodes is down, or "" if none might.

        Such checks are the limit on outages, and the user's checkers, whose assumptions are unknown.
        """
        if declares_survival(self.driver):
            return ""  # The system declares which faults may hit all nodes, so the checks must allow for them.
        if self.trial.unavailability_max_s is not None:
            return "--unavailability-max"
        users_checkers = [name for name in self.trial.checkers if plugins.is_reference(name)]  # as in FILE.py:NAME
        for workload in self.workloads:
            if isinstance(workload, UserWorkload):
                users_checkers += workload.own_checkers()
        return f"the checker {users_checkers[-1]}" if users_checkers else ""


def _require_simulated_system(trial: Trial) -> None:
    if trial.system != "own":
        raise BadTrial(
            f"system {trial.system!r} cannot be simulated, because it is an external program; use --env "
            "local, or --system builtin"
        )
    # Imported here, because the simulator is large and real processes do not need it.
    from seatrial.harness.environments.simulated.hosts import read_options

    read_options(trial.options)


def _workloads(trial: Trial, driver: Driver) -> tuple[Workload, ...]:
    if not trial.runs_in.is_simulated:
        return workloads_of(trial, driver)
    names = ",".join(trial.workloads)
    workloads = by_names(names, simulated=True, open_http=LeanHttp, read_from=trial.read_from, client=trial.client)
    check_at_level(workloads, trial.consistency)
    return workloads


def _require_possible(plan: FaultPlan, trial: Trial, driver: Driver) -> None:
    for fault in plan.faults:
        if not trial.runs_in.has_engine and any(trigger.site for trigger in fault.triggers):
            raise BadTrial(f"{fault.kind}: {WITHOUT_SITES}")
        role, _, name = str(fault.target).partition(":")
        if role == "service" and (reason := unknown_service(name, driver)):
            raise BadTrial(f"{fault.kind}: {reason}")
        for need in sorted(fault.requirements):
            if reason := trial.runs_in.lacks(driver, need):
                raise BadTrial(f"{fault.kind}: {reason}")
    # A user-defined fault may add nodes, so the node numbers cannot be checked if the plan has one.
    if not any(plugins.is_reference(fault.kind) for fault in plan.faults):
        plan.require_nodes(len(driver.named_nodes) or trial.nodes)


def _set_load(workloads: tuple[Workload, ...], trial: Trial, plan: FaultPlan) -> None:
    # Faults between clients and nodes can duplicate a response, so connections must not be reused under them.
    may_duplicate = any(by_name(fault.kind).needs == "clients" for fault in plan.faults)
    reuse = trial.rate is not None and not may_duplicate
    spares = SpareConnections() if trial.runs_in.has_engine else None  # There, a connection costs two requests.
    fast_http = None if trial.runs_in.is_simulated else partial(LeanHttp, reuse=reuse, spares=spares)
    set_load(workloads, clients=trial.clients, rate=trial.rate, value_size=trial.value_size, open_fast_http=fast_http)
    for workload in workloads:
        if isinstance(workload, KvWorkload):  # A seed of the simulator must keep its history.
            workload.has_spares = trial.clients is None and not trial.runs_in.is_simulated


def _set_cohort(workloads: tuple[Workload, ...], trial: Trial, plan: FaultPlan) -> None:
    workload = next((one for one in workloads if isinstance(one, OperationsWorkload)), None)
    if workload is None:
        raise BadTrial("`objects` and `sequences` require the workload `operations`")
    if plan.faults and not plan.episodes():
        raise BadTrial("`objects` and `sequences` require episodes: give each fault `episode` and `ordered = true`")
    workload.use_cohort(trial.objects, trial.sequences or (), skips_waits=bool(trial.is_hasty))
    workload.requests.skips_late_data = bool(trial.skips_late_data)
    workload.requests.avoided = trial.avoided_sequences or ()


def _load_recording(workloads: tuple[Workload, ...]) -> None:
    for workload in workloads:
        if isinstance(workload, OperationsWorkload):
            workload.load_source()


def _sample_reads(workloads: tuple[Workload, ...]) -> None:
    """Read less, because the digests are compared and the last writes are read back after each episode."""
    for workload in workloads:
        if isinstance(workload, KvWorkload):
            workload.samples = True


def _shorten_for_checklist(workloads: tuple[Workload, ...]) -> None:
    """Try a write early, and send fewer final reads to nodes that refuse them. The leader still gets each read."""
    for workload in workloads:
        if isinstance(workload, KvWorkload):
            workload.writes_early = True
            workload.last_keys = FEW_LAST_KEYS


def options_of(trial: Trial, plan: FaultPlan, driver: Driver) -> dict[str, str]:
    """Return the options to start the system with: those that the seed picked, the plan needs and the user has set."""
    options = dict(trial.tunables or {})
    for need in sorted({need for fault in plan.faults for need in fault.requirements}):
        options |= options_enabling(driver, need)
    return options | trial.options
