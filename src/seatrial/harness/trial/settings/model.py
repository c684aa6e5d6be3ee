"""The description of a trial: the system, workloads, faults, duration and seed.

Invariant: a trial file is complete. The same file, environment and versions produce the same plan.
"""

from __future__ import annotations

import math
import re
import shlex
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Literal, Self

import msgspec

from seatrial.checkers.answers.sequences import ChangeSequence, only_one_of
from seatrial.engine.sharing import may_copy
from seatrial.harness.environments.registry import ENVIRONMENTS, Environment
from seatrial.harness.trial.settings.checkout import relocation, store_places
from seatrial.harness.trial.settings.stored_trials import FORMAT as FORMAT
from seatrial.harness.trial.settings.stored_trials import plan_digest, upgraded
from seatrial.harness.trial.settings.table import SETTINGS, parse_fields
from seatrial.harness.trial.settings.table import BadTrial as BadTrial
from seatrial.harness.trial.settings.table import option_text as option_text
from seatrial.harness.trial.settings.table import parse_duration as parse_duration
from seatrial.harness.trial.settings.table import parse_duration_range as parse_duration_range
from seatrial.harness.trial.settings.table import words as words
from seatrial.inputs.files import read_settings, text_of, toml_of
from seatrial.inputs.misplaced_keys import MisplacedKey, misplaced_keys, with_advice
from seatrial.inputs.plugins import beside, file_of, local_imports, with_file
from seatrial.inputs.structs import parse_struct
from seatrial.inputs.suggestions import invalid_choice_message
from seatrial.text.toml_layout import toml_text

RECORDING = "exact.json"
LOAD_SHAPES = ("steady", "varied", "bursts")
SCRIPT_DEFAULTS: tuple[tuple[str, object], ...] = (("read_from", "leader"), ("checkers", ()), ("options", {}))
CLIENTS_MAX = 256
OBJECTS_MAX = 10_000
RATE_MIN = 1.0
VALUE_SIZE_MAX = 4 << 20
# Python code needs one of these names to find its own directory, or to load a module that it does not import.
_USES_ITS_PLACE = re.compile(rb"\b(__file__|__spec__|__path__|inspect|importlib|pkgutil)\b")


class Generated(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The values that a run derived from its trial, which its run directory stores.

    A replay uses `plan` instead of generating one, unless the settings that it came from (`inputs`) have changed.
    `levels` holds the consistency level of each transactional workload, so that `check` needs no client.
    """

    inputs: str = ""
    levels: dict[str, str] = {}
    plan: tuple[dict[str, Any], ...] = ()


class Trial(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """All the parameters of a run.

    `faults` and `workloads` are names from `seatrial list`. `options` go to the driver (for "builtin": `unsafe`,
    `durability` and other settings of `seatrial serve`). `read_from` applies to the workload `log`. `client`
    (user-defined, as `file.py:Name`) applies to `kv`, `set`, `txn`, `bank`, `queue`, `stream` and user-defined
    workloads. `checkers` run in addition to those of the workloads. `plan` schedules faults at fixed times, in addition
    to those generated for `faults`.

    A setting means the same here and on the command line, which overrides it. `--option` replaces only the key that it
    names. The default seed of a file is 0.
    """

    format: int | None = None  # written by a run, which has filled in the defaults; omit it in a handwritten file
    system: str = "own"
    version: str | None = None
    nodes: int = 3
    environment: str = "local"
    workloads: tuple[str, ...] = ("log", "kv")
    faults: tuple[str, ...] = ()
    duration_s: float = 30.0
    seed: int = 0
    unavailability_max_s: float | None = None
    convergence_timeout_s: float | None = None  # the wait for a healed cluster to recover; None: at least 30 s
    clients: int | None = None  # for each workload; None uses the workload's own number
    rate: float | None = None  # operations per second of each workload; 0 means no limit
    value_size: int | None = None  # in bytes
    load_shape: Literal["steady", "varied", "bursts"] | None = None  # None: varied if `faults` is set
    # Whether the clients send a search's further kinds of request. None: only with the load shape `bursts`.
    is_searched: bool | None = None
    # Whether those requests delete keys. With None, a separate cluster first shows whether that is safe.
    deletions: Literal["always", "if-supported", "never"] | None = None
    read_from: Literal["leader", "followers"] = "leader"
    client: str | None = None
    # The consistency level for checking transactions. None uses the level that the client declares.
    consistency: str | None = None
    checkers: tuple[str, ...] = ()
    options: dict[str, str] = {}
    plan: tuple[dict[str, Any], ...] = ()
    objects: int | None = None  # the new objects that the workload `operations` changes before each episode
    sequences: tuple[ChangeSequence, ...] | None = None  # the changes of further objects, as a finding stores them
    avoided_sequences: tuple[ChangeSequence, ...] | None = None  # None of the `objects` gets all changes of one.
    skips_late_data: bool | None = None  # written by a search: an earlier cohort has waited for data that shows late
    is_hasty: bool | None = None  # written by the shrinker: the nodes get too little time to agree for a finding
    outage_wait_s: float | None = None  # written by a search: an outage that lasts this long ends the trial, unproven
    holds: bool | None = None  # With `--env exact`, False holds threads only for a fault, and True also during a stall.
    coverage: bool | None = None  # False: `--env exact` is faster, but records none and holds at fewer places
    fault_duration_s: tuple[float, float] | None = None  # shortest and longest; None: from the failover time
    tunables: dict[str, str] | None = None  # the options that the seed picked; `options` override them
    generated: Generated | None = None  # written by a run: its plan, which a replay uses
    recording: str | None = None  # the execution that a run with `--env exact` must repeat
    bundle: bool | None = None  # False: a run with `--env exact` neither stores a bundle nor replays from one

    def __post_init__(self) -> None:
        if self.environment not in ENVIRONMENTS:
            raise BadTrial(f"environment: {invalid_choice_message(self.environment, ENVIRONMENTS)}")
        most = self.runs_in.nodes_max
        if not 1 <= self.nodes <= most:
            raise BadTrial(f"nodes = {self.nodes}: a cluster has 1 to {most} nodes")
        if not 0 < self.duration_s <= 24 * 3600:
            raise BadTrial(f"duration = {self.duration_s:g} s: it must be between 0 and 24 h")
        if self.fault_duration_s and not 0.001 <= self.fault_duration_s[0] <= self.fault_duration_s[1] <= 3600:
            shortest, longest = self.fault_duration_s
            raise BadTrial(
                f"fault duration {shortest:g}s-{longest:g}s: give an ascending range between 1ms and 1h, such as 2s-20s"
            )
        if not self.workloads:
            raise BadTrial("no workload was given: name at least one from `seatrial list workloads`")
        if self.read_from not in ("leader", "followers"):
            raise BadTrial(f"read_from: {invalid_choice_message(self.read_from, ('leader', 'followers'))}")
        if self.convergence_timeout_s is not None and not 1 <= self.convergence_timeout_s <= 3600:
            raise BadTrial(f"--convergence-timeout {self.convergence_timeout_s:g}s: give a time from 1s to 1h")
        if self.unavailability_max_s is not None and not self.unavailability_max_s >= 0:
            raise BadTrial(f"unavailability_max_s = {self.unavailability_max_s:g}: give a time of 0 s or more")
        if self.outage_wait_s is not None and not 1 <= self.outage_wait_s <= 3600:
            raise BadTrial(f"outage_wait_s = {self.outage_wait_s:g}: give a number of seconds from 1 to 3600")
        self._validate_load()
        if self.seed < 0:
            raise BadTrial(f"seed {self.seed}: the seed must be 0 or more")

    def _validate_load(self) -> None:
        if self.clients is not None and not 1 <= self.clients <= CLIENTS_MAX:
            raise BadTrial(f"--clients {self.clients}: give a number from 1 to {CLIENTS_MAX}")
        if self.rate is not None and self.rate != 0 and not RATE_MIN <= self.rate < math.inf:
            raise BadTrial(f"--rate {self.rate:g}: give at least {RATE_MIN:g} operation per second, or max")
        if self.value_size is not None and not 1 <= self.value_size <= VALUE_SIZE_MAX:
            raise BadTrial(f"--value-size {self.value_size}: give a size from 1 byte to {VALUE_SIZE_MAX >> 20}MiB")
        if self.objects is not None and not 1 <= self.objects <= OBJECTS_MAX:
            raise BadTrial(f"objects = {self.objects}: give a number from 1 to {OBJECTS_MAX}")
        if self.load_shape not in (None, *LOAD_SHAPES):
            raise BadTrial(f"--load-shape: {invalid_choice_message(self.load_shape, LOAD_SHAPES)}")

    @property
    def has_search_requests(self) -> bool:
        return self.load_shape == "bursts" if self.is_searched is None else self.is_searched

    def at_steady_rate(self, rate: float) -> Self:
        """Return the trial with the same kinds of request, which are sent at an even pace."""
        return msgspec.structs.replace(self, load_shape="steady", rate=rate, is_searched=self.has_search_requests)

    @property
    def has_cohort(self) -> bool:
        return bool(self.objects or self.sequences)

    @property
    def only_sequence(self) -> ChangeSequence | None:
        return None if self.objects else only_one_of(self.sequences or ())

    @property
    def runs_in(self) -> Environment:
        return ENVIRONMENTS[self.environment]

    @property
    def plan_inputs(self) -> str:
        """A digest of the settings from which the fault plan is generated. It ignores where the user's files are."""
        return plan_digest(msgspec.structs.asdict(self))

    @property
    def stored_plan(self) -> tuple[dict[str, Any], ...]:
        """The generated plan that a run stored, or () if there is none or its settings have changed since."""
        return self.generated.plan if self.generated and self.generated.inputs == self.plan_inputs else ()

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read a trial file. Raises BadTrial, whose message names the file and the field."""
        return cls(**cls.read_fields(path))

    @classmethod
    def read_fields(cls, path: Path) -> dict[str, Any]:
        """Return only the fields that a trial file sets. Raises BadTrial, which names the file and the field."""
        misplaced: list[MisplacedKey] = []
        try:
            data = read_settings(path)
            table = toml_of(data)
            misplaced = misplaced_keys(text_of(data), table, cls)
            if stray := next((one for one in misplaced if one.table == ("plan",)), None):
                raise BadTrial(f"a fault of the plan has no key {stray.key!r}")
            return cls.fields_of(table, path.resolve().parent) | _recording_beside(path)
        except OSError as error:
            if isinstance(error, FileNotFoundError) and (path.parent / "verdict.json").exists():
                raise BadTrial(
                    f"{path.parent} is the result of a test, which has no trial; run the test again"
                ) from None
            raise BadTrial(f"cannot read {path}: {error.strerror}") from error
        except ValueError as error:
            raise BadTrial(with_advice(f"{path}: {error}", misplaced)) from error

    @classmethod
    def warnings_about(cls, path: Path) -> list[str]:
        """Return the `differences_of` a valid trial file, and a warning for each top-level key that is in a table."""
        data = read_settings(path)
        table = toml_of(data)
        misplaced = misplaced_keys(text_of(data), table, cls)
        if "format" in table:  # A run has written it, and it stores each option as text.
            misplaced = [one for one in misplaced if not isinstance(one.value, str)]
        return [f"{path}: {text}" for text in (*cls.differences_of(path), *(one.describe() for one in misplaced))]

    @staticmethod
    def differences_of(path: Path) -> Sequence[str]:
        """Return the ways in which a new run of a valid trial file differs from the run that stored it."""
        return upgraded(parse_fields(toml_of(read_settings(path)))).differences

    @classmethod
    def of_table(cls, table: dict[str, Any], directory: Path) -> Self:
        """Build a trial from a parsed trial file; see `fields_of`. Raises ValueError."""
        return cls(**cls.fields_of(table, directory))

    @classmethod
    def fields_of(cls, table: dict[str, Any], directory: Path) -> dict[str, Any]:
        """Return the fields that a parsed trial file sets. The user's files are looked up in `directory` first.

        Raises ValueError, whose message names the field.
        """
        fields = upgraded(parse_fields(table)).fields
        trial = parse_struct(fields, cls)
        relocated = relocation(directory)
        options = {key: relocated(value) for key, value in trial.options.items()}
        trial = msgspec.structs.replace(trial, options=options).renamed(relocated)
        trial = trial.renamed(lambda name: _original_or_copy(beside(name, directory), directory))
        return {field: getattr(trial, field) for field in fields}

    def renamed(self, name: Callable[[str], str]) -> Self:
        """Return a copy of the trial with the function `name` applied to each name that may refer to a user's file.

        These are the names of the system, the workloads, the client, the faults and the checkers.
        """

        def in_plan(plan: tuple[dict[str, Any], ...]) -> tuple[dict[str, Any], ...]:
            return tuple({**fault, "kind": name(fault["kind"])} if "kind" in fault else fault for fault in plan)

        generated = self.generated and msgspec.structs.replace(
            self.generated,
            plan=in_plan(self.generated.plan),
            levels={name(workload): level for workload, level in self.generated.levels.items()},
        )
        return msgspec.structs.replace(
            self,
            generated=generated,
            system=name(self.system),
            workloads=tuple(map(name, self.workloads)),
            client=None if self.client is None else name(self.client),
            faults=tuple(map(name, self.faults)),
            checkers=tuple(map(name, self.checkers)),
            plan=in_plan(self.plan),
        )

    def keep(self, directory: Path) -> None:
        """Save the trial as trial.toml in `directory`, so that it can be replayed on another host.

        The Python files that the trial refers to are copied there too, along with the local files that they import,
        unless one of them is private. A system's TOML file is not copied, because it must stay beside the
        programs that it refers to. For the same reason, the trial names the original of a Python file that may look
        for other files beside itself.
        """

        def kept(name: str) -> str:
            file = file_of(name)
            if file is None or not file.is_file():
                return name
            if file.suffix != ".py":
                return str(file.resolve())
            sources = [file, *local_imports(file)]
            if not may_copy(sources):
                return with_file(name, file.resolve())
            is_equivalent = not any(_USES_ITS_PLACE.search(source.read_bytes()) for source in sources)
            for source in sources:
                copy = directory / source.relative_to(file.parent)
                if not copy.exists():
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy(source, copy)
                is_equivalent &= copy.read_bytes() == source.read_bytes()
            return with_file(name, file.name if is_equivalent else file.resolve())

        self.renamed(kept).save(directory / "trial.toml")
        store_places(directory)

    def save(self, path: Path) -> None:
        fields = {k: v for k, v in msgspec.to_builtins(self).items() if v is not None and k != "recording"}
        if self.plan and not self.faults:  # Users read and edit such a script.
            fields = {name: value for name, value in fields.items() if (name, value) not in SCRIPT_DEFAULTS}
        try:
            path.write_bytes(toml_text(fields).encode())
        except UnicodeEncodeError as error:
            line = error.object.split("\n")[error.object.count("\n", 0, error.start)]
            raise BadTrial(f"{path.name} cannot store a setting that is not valid UTF-8: {line.strip()}") from error

    def command(self, stored: Path) -> str:
        """Return the shell command that repeats this trial.

        A handwritten or stored plan cannot be expressed as options, so for such a trial the command names the
        trial file `stored`.
        """
        has_script = self.plan or self.stored_plan or self.has_cohort or self.is_searched or self.outage_wait_s
        # The engine's recording is beside the file.
        if has_script or self.runs_in.has_engine:
            return shlex.join(["seatrial", "run", str(stored)])
        always_given = ("system", "workloads", "faults", "duration_s", "seed")
        # A value is omitted if the resolver would give it anyway.
        implied = msgspec.structs.asdict(Trial()) | dict.fromkeys(always_given)
        if self.version:  # A driver may prefer another environment for some versions.
            implied["environment"] = None
        values = msgspec.structs.asdict(self)
        command = ["seatrial", "run"]
        for setting in SETTINGS:
            if values[setting.field] != implied[setting.field]:
                command += [f"--{setting.option}", setting.format(values[setting.field])]
        for key, value in sorted(self.options.items()):
            command += ["--option", f"{key}={value}"]
        return shlex.join(command)


def _original_or_copy(name: str, directory: Path) -> str:
    """Return a name with the copy of its Python file in a run's directory, if this host lacks the original."""
    file = file_of(name)
    if file is None or file.suffix != ".py" or not file.is_absolute() or file.exists():
        return name
    copy = directory / file.name
    return with_file(name, copy) if copy.is_file() else name


def _recording_beside(path: Path) -> dict[str, str]:
    """Return the field `recording` if the trial file is that of a run which the engine has recorded."""
    recording = path.with_name(RECORDING)
    return {"recording": str(recording.absolute())} if path.name == "trial.toml" and recording.exists() else {}
