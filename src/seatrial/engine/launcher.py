"""Starts a harness under the engine, as a new execution or exactly as a recorded one was started."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from seatrial.engine import packing, trust
from seatrial.engine.blocks.cache import disassembling
from seatrial.engine.build import require_platform, short_digest
from seatrial.engine.bundle import ENGINE, OBJECTS, Bundle
from seatrial.engine.execution import ORDER, PREPARED, Execution, Settings, execute
from seatrial.engine.recording import Launch, Recording, fingerprint
from seatrial.engine.sharing import Sharing
from seatrial.engine.template import templates


class Launcher:
    """Runs, records and packs the executions of one launch.

    Args:
        variables: The user's variables, which may be secret.
        own_paths: The user's files and directory. A bundle may contain the files of their checkouts.
        recorded: The execution to compare with.
        has_template: Whether the harness makes the request `PARK`.
    """

    def __init__(
        self,
        launch: Launch,
        *,
        variables: Mapping[str, str],
        own_paths: Sequence[Path] = (),
        recorded: Recording | None,
        has_template: bool = False,
    ) -> None:
        self.recorded = recorded
        self._launch = launch
        self._variables = dict(variables)
        self._own_paths = own_paths
        self._has_template = has_template

    def execute(self, arguments: Sequence[str], settings: Settings, output: Callable[[bytes], object]) -> Execution:
        """Run the harness with these arguments. An interrupt of the engine raises KeyboardInterrupt."""
        launch = self._launch
        with tempfile.TemporaryDirectory(prefix="seatrial-exact-") as scratch:
            given = Path(scratch)
            (given / ORDER).write_text(launch.order, encoding="utf-8")
            (given / PREPARED).write_text(launch.prepared, encoding="utf-8")
            environment = launch.environment | self._variables | dict(settings.environment)
            settings = replace(settings, environment=environment, shares=launch.shares, files_in=given)
            execution = self._start(arguments, settings, output)
        if execution.ending == "interrupted":
            raise KeyboardInterrupt
        return execution

    def _start(self, arguments: Sequence[str], settings: Settings, output: Callable[[bytes], object]) -> Execution:
        """Run the command under the engine, with a disassembler that finds the basic blocks of its programs."""
        run = partial(templates.execute, before_start=self._prepare_template) if self._has_template else execute
        with disassembling() as channel:
            return run(self._command(arguments), replace(settings, disassembler=channel), output=output)

    def _command(self, arguments: Sequence[str]) -> list[str]:
        return list(arguments)

    def _prepare_template(self) -> None:
        """Called before a new template is started."""

    def _compared_variables(self) -> dict[str, str]:
        return self._launch.environment

    def _other_inputs(self) -> dict[str, str]:
        return {"the paths of your files": short_digest(self._launch.order.encode())}

    def pack(self, arguments: Sequence[str], execution: Execution, run: Path) -> Bundle:
        """Write the bundle of an execution into a run directory. Raises OSError or ValueError."""
        bundle = packing.pack(
            run,
            execution,
            command=self._command(arguments),
            shares=self._launch.shares,
            variables=[*self._variables],
            sharing=Sharing(self._own_paths, execution.inputs),
            has_template=self._has_template,
        )
        trust.mark_as_own(bundle, self._launch)
        return bundle

    def file(self, path: str) -> Path | None:
        """Return the file on this host that the programs of the execution see at a path."""
        return Path(path)

    def divergence(self, execution: Execution, before_ns: int | None = None) -> str:
        """Describe how the execution, or its part before a time, differs from the recorded one, or return ""."""
        at_ns = None if self.recorded is None else self.recorded.divergence_ns(execution, before_ns)
        if self.recorded is None or at_ns is None:
            return ""
        return self.recorded.describe_divergence(at_ns, self.inputs(execution))

    def record(self, execution: Execution, *, subject: str, origin_ns: int, with_inputs: bool = True) -> Recording:
        return Recording(
            subject=subject,
            launch=self._launch,
            origin_ns=origin_ns,
            elapsed_ns=execution.elapsed_ns,
            calls=execution.calls,
            digest=execution.digest,
            checkpoints=execution.checkpoints,
            error_exits=execution.error_exits,
            inputs=self.inputs(execution) if with_inputs else {},
        )

    def inputs(self, execution: Execution) -> dict[str, str]:
        """Return the value of `Recording.inputs`, for which every file that the execution opened is read."""
        sharing = Sharing(self._own_paths, execution.inputs)

        def is_secret(name: str) -> bool:
            return name[1:] in self._variables if name.startswith("$") else not sharing.allows(name)

        variables = self._compared_variables() | self._variables
        return self._other_inputs() | fingerprint(execution.inputs, variables, is_secret)


class BundleLauncher(Launcher):
    """Repeats a recorded launch with the engine and the files of its bundle. Raises CannotRunHere or ValueError."""

    recorded: Recording

    def __init__(self, recorded: Recording, bundle: Bundle) -> None:
        require_platform()
        bundle.require_matching_cpu()
        variables = {name: os.environ[name] for name in bundle.manifest.variables if name in os.environ}
        super().__init__(recorded.launch, variables=variables, recorded=recorded)
        self._bundle = bundle
        self._mounts = bundle.mounts()

    def _start(self, arguments: Sequence[str], settings: Settings, output: Callable[[bytes], object]) -> Execution:
        settings = replace(settings, mounts=self._mounts)
        run = templates.execute if self._bundle.manifest.has_template else execute
        return run(self._bundle.manifest.command, settings, output=output, engine=self._bundle.file(ENGINE))

    def pack(self, arguments: Sequence[str], execution: Execution, run: Path) -> Bundle:
        return Bundle.write(run, self._bundle.manifest, self._bundle.directory / OBJECTS)

    def file(self, path: str) -> Path | None:
        return self._bundle.file(path)

    def inputs(self, execution: Execution) -> dict[str, str]:
        """Return the recorded inputs, except for those that come from this host."""
        missing = [f"${name}" for name in self._bundle.manifest.variables]
        withheld = [entry.path for entry in self._bundle.from_host]
        of_host = dict.fromkeys(missing, "missing") | fingerprint(withheld, self._variables, lambda _: True)
        del of_host["the engine"]
        return self.recorded.inputs | of_host
