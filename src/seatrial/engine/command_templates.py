"""Runs a command that has a selection as a copy of a template (`native/sandbox/command_template.c`).

Such a command, for example a test runner, does its common work first. It then makes the request `PARK`, and reads its
selection. The template does that work once, with an empty selection and a fixed seed.

Invariant: every run under the engine, including a replay, starts in this way. It is the same whether its template is
new or kept.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Hashable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from seatrial.engine.denials import denials_of
from seatrial.engine.execution import Execution, Settings, execute_until, stop_engine
from seatrial.engine.template import Start, Template

START_LIMIT_NS: Final = 600 * 10**9  # of virtual time
START_WORK_MAX_NS: Final = 300 * 10**9


class CommandTemplates:
    """The templates of commands that see the same files. It may be used from several threads, and must be closed.

    Attributes:
        date_ns: A date for commands, which can share a template only if they have the same one.
    """

    def __init__(self) -> None:
        self.date_ns = time.time_ns()
        self._lock = threading.Lock()
        self._templates: dict[Hashable, Template] = {}

    def close(self) -> None:
        while self._templates:
            stop_engine(self._templates.popitem()[1].process)

    def execute_until(
        self, command: Sequence[str], settings: Settings, must_stop: Callable[[], bool], engine: Path | None
    ) -> tuple[Execution, bytes]:
        """Run a command until it ends or `must_stop` is true, and return the report and the output."""
        if settings.selection is None:
            return execute_until(command, settings, must_stop, engine)[:2]
        began_s = time.monotonic()
        template = self._template_for(Start(command, _settings_of_template(settings), engine), must_stop)
        waited_s = time.monotonic() - began_s
        if obstacle := _obstacle_in(template):
            execution, output, _ = execute_until(command, settings, must_stop, engine)
            return replace(execution, without_template=obstacle, waited_s=waited_s), output
        copy = replace(settings, template=template.process.pid, start_ns=template.execution.elapsed_ns)
        execution, output, _ = execute_until(command, copy, must_stop, engine)
        _add_start(execution, template)
        return replace(execution, waited_s=waited_s), template.output + output

    def _template_for(self, start: Start, must_stop: Callable[[], bool]) -> Template:
        """Runs differ in the files that they may write. That matters only to a template whose write was denied."""
        settings = start.settings
        key = (tuple(start.command), tuple(settings.environment.items()), settings.directory, settings.date_ns)
        with self._lock:
            known = self._templates.get(key)
            if known and _was_denied(known) and not settings.stand_ins <= known.start.settings.stand_ins:
                stop_engine(self._templates.pop(key).process)
            if key not in self._templates:
                self._templates[key] = Template(start, must_stop)
            return self._templates[key]


def _settings_of_template(run: Settings) -> Settings:
    return Settings(
        seed=0,
        selection="",
        until_ns=START_LIMIT_NS,
        work_max_ns=START_WORK_MAX_NS,
        environment=run.environment,
        mounts=run.mounts,
        layers=run.layers,
        stand_ins=run.stand_ins,
        directory=run.directory,
        program=run.program,
        date_ns=run.date_ns,
        user=run.user,
        group=run.group,
        spin_s=run.spin_s,
        tables=run.tables,
        disassembler=run.disassembler,
        omits_paths=run.omits_paths,
    )


def _was_denied(template: Template) -> bool:
    return bool(denials_of(template.execution.denied).unwritable)


def _obstacle_in(template: Template) -> str:
    if _was_denied(template):
        return "the sandbox has denied a write"
    return "" if template.is_parked else template.execution.failure or "the runner has ended"


def _add_start(execution: Execution, template: Template) -> None:
    """Add what the template has read, lacked and printed to the report of its copy."""
    start = template.execution
    execution.inputs = list(dict.fromkeys(start.inputs + execution.inputs))
    execution.paths = start.paths + execution.paths
    execution.contacts = start.contacts + execution.contacts
    execution.departures.refused.extend(start.departures.refused)
    execution.departures.absent.extend(start.departures.absent)
    size = len(template.output)
    ends_with_errors = len(start.stream_changes) % 2
    later = [size + position for position in execution.stream_changes]
    execution.stream_changes = [*start.stream_changes, *[size] * ends_with_errors, *later]
