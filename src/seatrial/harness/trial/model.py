"""The description of a trial: the system, workloads, faults, duration and seed.

Invariant: a trial file is complete. The same file, environment and versions produce the same plan.
"""

from __future__ import annotations

import math
import re
import shlex
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any, Literal, Self

import msgspec

from seatrial.inputs.durations import seconds
from seatrial.inputs.files import toml_of
from seatrial.inputs.plugins import file_of, local_imports
from seatrial.inputs.structs import parse_struct
from seatrial.inputs.suggestions import invalid_choice_message

ENVIRONMENTS = {
    "local": "processes on loopback, one proxy per directed link",
    "sim": "one process, virtual time, exact replay: a minute takes seconds",
    "netns": "processes in separate network namespaces, with packet-level faults (requires root or user namespaces)",
}
CLIENTS_MAX = 256
RATE_MIN = 1.0
VALUE_SIZE_MAX = 512 << 10  # Kafka, etcd, NATS and ZooKeeper all limit a request to about 1 MB by default


class BadTrial(ValueError):
    """The trial is invalid. The message explains how to correct it."""


def parse_duration(text: str) -> float:
    """Parse "30s", "500ms", "1m30s" or a bare number into seconds. Raises BadTrial."""
    try:
        return seconds(text)
    except ValueError as error:
        raise BadTrial(str(error)) from error


def parse_duration_range(text: str) -> tuple[float, float]:
    """Parse "2s-20s", or "5s" for a range of one value, into seconds. Raises BadTrial."""
    shortest, dash, longest = text.partition("-")
    return parse_duration(shortest), parse_duration(longest if dash else shortest)


def parse_rate(text: str) -> float:
    """Parse a number of operations per second, or "max" for no limit, which is 0. Raises BadTrial."""
    if text.strip().lower() == "max":
        return 0.0
    if not re.fullmatch(r"\d*[1-9]\d*(\.\d+)?", number := text.strip().removesuffix("/s")):
        raise BadTrial(f"--rate {text!r}: give a number of operations per second, such as 500, or max")
    return float(number)


def parse_size(text: str) -> int:
    """Parse "100", "4KiB", "4KB" or "4k" into bytes. A kilobyte has 1,024 bytes. Raises BadTrial."""
    match = re.fullmatch(r"(\d{1,12}) ?(?:([km])i?)?b?", text.strip().lower())
    if match is None:
        raise BadTrial(f"--value-size {text!r}: give a number of bytes, such as 100 or 4KiB")
    return int(match[1]) << {None: 0, "k": 10, "m": 20}[match[2]]


def words(text: str) -> tuple[str, ...]:
    """Split a comma-separated list such as "log, kv"."""
    return tuple(word.strip() for word in text.split(",") if word.strip())


def _as_typed(table: dict[str, Any]) -> dict[str, Any]:
    """Convert the values in a parsed trial file that are written as on the command line, such as "30s" or "log,kv"."""
    for key in ("duration_s", "unavailability_max_s"):
        if isinstance(table.get(key), str):
            table[key] = seconds(table[key])
    if isinstance(table.get("fault_duration_s"), str):
        table["fault_duration_s"] = parse_duration_range(table["fault_duration_s"])
    for key, parse in (("rate", parse_rate), ("value_size", parse_size)):
        if isinstance(table.get(key), str):
            table[key] = parse(table[key])
    for key in ("workloads", "faults", "checkers"):
        if isinstance(table.get(key), str):
            table[key] = words(table[key])
    for key in ("options", "tunables"):
        if isinstance(table.get(key), dict):
            table[key] = {name: option_text(value) for name, value in table[key].items()}
    return table


def option_text(value: object) -> object:
    """Return a number or a Boolean as it is written on the command line, and any other value unchanged."""
    if isinstance(value, bool):
        return str(value).lower()
    return str(value) if isinstance(value, int | float) else value


class Trial(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """All the parameters of a run.

    `faults` and `workloads` are names from `seatrial list`. `options` go to the driver (for the system "own": `unsafe`,
    `durability` and other settings of `seatrial serve`). `read_from` applies to the workload `log`. `client`
    (user-defined, as `file.py:Name`) applies to `kv`, `set`, `txn`, `bank`, `queue`, `stream` and user-defined
    workloads. `checkers` run in addition to those of the workloads. `plan` schedules faults at fixed times, in addition
    to those generated for `faults`.
    """

    system: str = "own"
    version: str | None = None
    nodes: int = 3
    environment: str = "local"
    workloads: tuple[str, ...] = ("log", "kv")
    faults: tuple[str, ...] = ()
    duration_s: float = 30.0
    seed: int = 0
    unavailability_max_s: float | None = None
    clients: int | None = None  # for each workload; None uses the workload's own number
    rate: float | None = None  # operations per second of each workload; 0 means no limit
    value_size: int | None = None  # in bytes
    load_shape: Literal["steady", "varied"] | None = None  # None means steady.
    read_from: Literal["leader", "followers"] = "leader"
    client: str | None = None
    # The consistency level for checking transactions. None uses the level that the client declares.
    consistency: str | None = None
    checkers: tuple[str, ...] = ()
    options: dict[str, str] = {}
    plan: tuple[dict[str, Any], ...] = ()
    fault_duration_s: tuple[float, float] | None = None  # shortest and longest; None: under two seconds
    planner: Literal[1, 2] | None = None  # 1 or None: one fault after another; 2: episodes (`faults.episodes`)
    tunables: dict[str, str] | None = None  # the options that the seed picked; `options` override them

    def __post_init__(self) -> None:
        if not 1 <= self.nodes <= 9:
            raise BadTrial(f"nodes = {self.nodes}: a cluster has 1 to 9 nodes")
        if not 0 < self.duration_s <= 24 * 3600:
            raise BadTrial(f"duration = {self.duration_s:g} s: it must be between 0 and 24 h")
        if self.fault_duration_s and not 0.001 <= self.fault_duration_s[0] <= self.fault_duration_s[1] <= 3600:
            shortest, longest = self.fault_duration_s
            raise BadTrial(
                f"fault duration {shortest:g}s-{longest:g}s: give an ascending range between 1ms and 1h, such as 2s-20s"
            )
        if self.environment not in ENVIRONMENTS:
            raise BadTrial(f"environment: {invalid_choice_message(self.environment, ENVIRONMENTS)}")
        if not self.workloads:
            raise BadTrial("no workload was given: name at least one from `seatrial list workloads`")
        if self.read_from not in ("leader", "followers"):
            raise BadTrial(f"read_from: {invalid_choice_message(self.read_from, ('leader', 'followers'))}")
        self._validate_load()
        if self.planner not in (None, 1, 2):
            raise BadTrial(f"--planner {self.planner}: give 1 or 2")
        if self.seed < 0:
            raise BadTrial(f"seed {self.seed}: the seed must be 0 or more")

    def _validate_load(self) -> None:
        if self.clients is not None and not 1 <= self.clients <= CLIENTS_MAX:
            raise BadTrial(f"--clients {self.clients}: give a number from 1 to {CLIENTS_MAX}")
        if self.rate is not None and self.rate != 0 and not RATE_MIN <= self.rate < math.inf:
            raise BadTrial(f"--rate {self.rate:g}: give at least {RATE_MIN:g} operation per second, or max")
        if self.value_size is not None and not 1 <= self.value_size <= VALUE_SIZE_MAX:
            raise BadTrial(f"--value-size {self.value_size}: give a size from 1 byte to {VALUE_SIZE_MAX >> 10}KiB")
        if self.load_shape not in (None, "steady", "varied"):
            raise BadTrial(f"--load-shape: {invalid_choice_message(self.load_shape, ('steady', 'varied'))}")

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read a trial file. Raises BadTrial, whose message names the file and the field."""
        try:
            return cls.of_table(toml_of(path.read_bytes()), path.resolve().parent)
        except OSError as error:
            raise BadTrial(f"cannot read {path}: {error.strerror}") from error
        except ValueError as error:
            raise BadTrial(f"{path}: {error}") from error

    @classmethod
    def of_table(cls, table: dict[str, Any], directory: Path) -> Self:
        """Build a trial from a parsed trial file. The user's files that it names are looked up in `directory` first.

        Raises ValueError, whose message names the field.
        """
        trial = parse_struct(_as_typed(dict(table)), cls)

        def found(name: str) -> str:
            file = file_of(name)
            return name.replace(str(file), str(directory / file), 1) if file and (directory / file).is_file() else name

        return trial.renamed(found)

    def renamed(self, name: Callable[[str], str]) -> Self:
        """Return a copy of the trial with the function `name` applied to each name that may refer to a user's file.

        These are the names of the system, the workloads, the client, the faults and the checkers.
        """
        return msgspec.structs.replace(
            self,
            system=name(self.system),
            workloads=tuple(map(name, self.workloads)),
            client=None if self.client is None else name(self.client),
            faults=tuple(map(name, self.faults)),
            checkers=tuple(map(name, self.checkers)),
            plan=tuple({**fault, "kind": name(fault["kind"])} if "kind" in fault else fault for fault in self.plan),
        )

    def keep(self, directory: Path) -> None:
        """Save the trial as trial.toml in `directory`, so that it can be replayed on another host.

        The Python files that the trial refers to are copied there too, along with the local files that they import. A
        system's TOML file is not copied, because it must stay beside the programs that it refers to.
        """

        def kept(name: str) -> str:
            file = file_of(name)
            if file is None or not file.is_file():
                return name
            if file.suffix == ".toml":
                return str(file.resolve())
            same = True
            for source in (file, *local_imports(file)):
                copy = directory / source.relative_to(file.parent)
                if not copy.exists():
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy(source, copy)
                same &= copy.read_bytes() == source.read_bytes()
            return name.replace(str(file), file.name if same else str(file.resolve()), 1)

        self.renamed(kept).save(directory / "trial.toml")

    def save(self, path: Path) -> None:
        fields = {k: v for k, v in msgspec.to_builtins(self).items() if v is not None}
        path.write_bytes(msgspec.toml.encode(fields))

    def command(self, stored: Path) -> str:
        """Return the shell command that repeats this trial.

        A handwritten fault plan cannot be expressed as options, so for such a trial the command names the trial file
        `stored`.
        """
        if self.plan:
            return shlex.join(["seatrial", "run", str(stored)])
        command = ["seatrial", "run", "--system", self.system]
        if self.version is not None:
            command += [f"--{self.system}-version" if self.system == "etcd" else "--system-version", self.version]
        if self.nodes != 3:
            command += ["--nodes", str(self.nodes)]
        if self.environment != "local":
            command += ["--env", self.environment]
        command += ["--workload", ",".join(self.workloads)]
        if self.read_from != "leader":
            command += ["--read-from", self.read_from]
        if self.clients is not None:
            command += ["--clients", str(self.clients)]
        if self.rate is not None:
            command += ["--rate", f"{self.rate:.12g}" if self.rate else "max"]
        if self.value_size is not None:
            command += ["--value-size", str(self.value_size)]
        if self.load_shape is not None:
            command += ["--load-shape", self.load_shape]
        if self.client is not None:
            command += ["--client", self.client]
        if self.consistency is not None:
            command += ["--consistency", self.consistency]
        if self.faults:
            command += ["--faults", ",".join(self.faults)]
        if self.fault_duration_s is not None:
            command += ["--fault-duration", "-".join(f"{round(limit, 6)}s" for limit in self.fault_duration_s)]
        if (self.planner or 1) != (1 if self.fault_duration_s is None else 2):
            command += ["--planner", str(self.planner or 1)]
        if self.checkers:
            command += ["--checker", ",".join(self.checkers)]
        command += ["--duration", f"{self.duration_s:g}s", "--seed", str(self.seed)]
        if self.unavailability_max_s is not None:
            command += ["--unavailability-max", f"{self.unavailability_max_s:g}s"]
        for key, value in sorted(self.options.items()):
            command += ["--option", f"{key}={value}"]
        return shlex.join(command)
