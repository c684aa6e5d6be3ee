"""The part of `--env exact` that runs under the engine: the cluster, the clients and the faults, but no checker.

It reads order.json in the run directory and writes outcome.json there. Each line of progress on its standard output
starts with `MARK`.
"""

from __future__ import annotations

import gc
import importlib
import os
import random
import sys
from contextlib import suppress
from dataclasses import replace
from typing import Final, Literal, TypeAlias

import msgspec

from seatrial.checkers.stops import Stop
from seatrial.engine.control import Request, control
from seatrial.engine.execution import ORDER, WORK_DIRECTORY
from seatrial.exit_status import explain
from seatrial.harness.environments.exact.cluster import fill_caches
from seatrial.harness.environments.exact.event_loop import new_event_loop
from seatrial.harness.environments.exact.links import unix_bypasses
from seatrial.harness.output.report.console import Console, Progress
from seatrial.harness.output.rundir import RunDirectory, client_log_of
from seatrial.harness.trial.judge.conditions import Claims
from seatrial.harness.trial.judge.rounds import Round
from seatrial.harness.trial.judge.run_record import store_crashes
from seatrial.harness.trial.live.phases import CouldNotRun
from seatrial.harness.trial.runners.run import on_processes
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.settings.stored_trials import upgraded
from seatrial.harness.workloads.http_outcomes import open_client
from seatrial.history import Assertion
from seatrial.lifetimes import cancellation
from seatrial.text.surrogates import decode_json, encode_json

MARK: Final = b"\x1e"
OUTCOME: Final = "outcome.json"
Message: TypeAlias = tuple[Literal["phase", "progress", "notice"], str | Progress]  # A call of the console.


class Order(msgspec.Struct, frozen=True, kw_only=True):
    """A trial, with the directory that its relative paths refer to."""

    trial: Trial
    directory: str
    keeps_going: bool = True  # after proven harm. The harness of an order without this field did.

    @classmethod
    def decode(cls, text: str | bytes) -> Order:
        """Read an order, which may be that of a stored recording. Raises ValueError."""
        order = decode_json(text, dict)
        return msgspec.convert(order | {"trial": upgraded(order.get("trial", {})).fields}, cls)


class InsideResults(msgspec.Struct, frozen=True, kw_only=True):
    """The results that the checkers need besides the record files. `problem` is set if the trial could not run."""

    problem: str = ""
    nodes: tuple[int, ...] = ()
    events: int = 0
    origin_ns: int = 0
    faults_ns: int = 0
    holds_s: float = 0
    stops: list[Stop] = []
    unfinished: list[str] = []  # the reasons from a bundle's harness that records no `stops`
    episode_rounds: list[Round] = []
    final_round: Round | None = None
    observed: Claims | None = None
    assertions: list[Assertion] = []


class _Relay(Console):
    """Sends the progress to the console outside. The execution is then the same on a terminal and in a pipe."""

    def phase(self, name: str) -> None:
        _send("phase", name)

    def progress(self, progress: Progress) -> None:
        _send("progress", progress)

    def notice(self, text: str) -> None:
        _send("notice", text)


def _send(*message: object) -> None:
    os.write(1, MARK + encode_json(message) + b"\n")


def _carry_out(order: Order, run: RunDirectory) -> InsideResults:
    os.chdir(order.directory)
    prepared = Prepared.of(order.trial)
    if not order.trial.holds:
        control(Request.ALLOW_HOLDS, 0, 0)  # `HoldGate` allows them once a write has succeeded.
    if order.trial.coverage is False:
        control(Request.OMIT_COVERAGE)
    relay = _Relay(sys.stderr, quiet=True)
    run.spare_client_log.touch()  # The files are copied out, where log.txt may be the user's.
    with client_log_of(run):
        collected, cluster = cancellation.run(on_processes(prepared, run, relay, order.keeps_going), new_event_loop)
    if collected.crashes:
        store_crashes(run, collected.crashes)
    observed = collected.observed
    if observed is not None and any("links" in fault.needs for fault in prepared.plan.faults):
        observed = replace(observed, bypasses=unix_bypasses(cluster.nodes))
    return InsideResults(
        nodes=tuple(cluster.nodes),
        events=collected.recorder.events,
        origin_ns=control(Request.ELAPSED) - collected.recorder.now_ns(),
        faults_ns=collected.faults_ns,
        holds_s=collected.holds_s,
        stops=collected.stops,
        episode_rounds=collected.episode_rounds,
        final_round=collected.final_round,
        observed=observed,
        assertions=list(cluster.assertions()),
    )


def _warm_up() -> None:
    """Fill the caches that every trial would otherwise fill. Nothing here may depend on a trial."""
    msgspec.toml.decode("")
    msgspec.json.Decoder(Order)
    fill_caches()
    open_client()


def main() -> None:
    """Become a template with the modules in the arguments. Each copy of it then carries out one order."""
    for module in sys.argv[1:]:
        # A driver may need a fetched library, which only the trial puts on the path. The trial imports it again.
        with suppress(ModuleNotFoundError):
            importlib.import_module(module)
    _warm_up()
    gc.freeze()  # A collection would copy all pages.
    control(Request.PARK)
    random.seed()
    try:
        order = Order.decode((WORK_DIRECTORY / ORDER).read_bytes())
        (WORK_DIRECTORY / ORDER).unlink()
        outcome = _carry_out(order, RunDirectory(WORK_DIRECTORY))
    except (CouldNotRun, KeyboardInterrupt) as error:  # `loop_watchdog.Blocked` carries the reason
        outcome = InsideResults(problem=str(error))
    except Exception as error:  # A failure of the harness is reported outside, as UNKNOWN.
        outcome = InsideResults(problem=explain(error))
    (WORK_DIRECTORY / OUTCOME).write_bytes(encode_json(outcome))
    os._exit(0)  # A client's threads must not keep the run alive.
