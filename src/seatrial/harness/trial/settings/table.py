"""The table of a trial's settings. It drives the parsing of options and trial files, and the replay command."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from seatrial.inputs.durations import seconds
from seatrial.inputs.sizes import size_bytes
from seatrial.inputs.system_names import shown_name, system_name


class BadTrial(ValueError):
    """The trial is invalid. The message explains how to correct it."""


class NotADuration(BadTrial):
    """A text is no duration. The message does not say which setting has it."""


def parse_duration(text: str) -> float:
    """Parse "30s", "500ms", "1m30s" or a bare number into seconds. Raises BadTrial."""
    try:
        return seconds(text)
    except ValueError as error:
        raise NotADuration(str(error)) from error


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
    """Parse the text of --value-size into bytes. Raises BadTrial."""
    try:
        return size_bytes(text)
    except ValueError as error:
        raise BadTrial(f"--value-size: {error}") from error


def words(text: str) -> tuple[str, ...]:
    """Split a comma-separated list such as "log, kv"."""
    return tuple(word.strip() for word in text.split(",") if word.strip())


def key_and_value(text: str) -> tuple[str, str]:
    """Split the value of --option. Raises BadTrial."""
    key, equals, value = text.partition("=")
    if not equals or not key:
        raise BadTrial(f"--option {text!r}: write KEY=VALUE")
    return key, value


def option_text(value: object) -> object:
    """Return a number or a Boolean as it is written on the command line, and any other value unchanged."""
    if isinstance(value, bool):
        return str(value).lower()
    return str(value) if isinstance(value, int | float) else value


class Setting(NamedTuple):
    """A field of `Trial` and its option. `parse` converts text, and `format` converts a value back."""

    field: str
    option: str
    parse: Callable[[str], Any] = str
    format: Callable[[Any], str] = str


def _format_seconds(value: float) -> str:
    return f"{value:.12g}s"


# In the order of the replay command.
SETTINGS: Final = (
    Setting("system", "system", system_name, shown_name),
    Setting("version", "system-version"),
    Setting("nodes", "nodes"),
    Setting("environment", "env"),
    Setting("workloads", "workload", words, ",".join),
    Setting("read_from", "read-from"),
    Setting("clients", "clients"),
    Setting("rate", "rate", parse_rate, lambda rate: f"{rate:.12g}" if rate else "max"),
    Setting("value_size", "value-size", parse_size),
    Setting("load_shape", "load-shape"),
    Setting("client", "client"),
    Setting("consistency", "consistency"),
    Setting("faults", "faults", words, lambda faults: ",".join(faults) or "none"),
    Setting(
        "fault_duration_s",
        "fault-duration",
        parse_duration_range,
        lambda both: "-".join(f"{round(s, 6)}s" for s in both),
    ),
    Setting("checkers", "checker", words, ",".join),
    Setting("duration_s", "duration", parse_duration, _format_seconds),
    Setting("seed", "seed"),
    Setting("unavailability_max_s", "unavailability-max", parse_duration, _format_seconds),
    Setting("convergence_timeout_s", "convergence-timeout", parse_duration, _format_seconds),
)


def parse_fields(fields: Mapping[str, Any], *, are_options: bool = False) -> dict[str, Any]:
    """Convert the values that are written as on the command line, such as "30s" or "log,kv". Raises BadTrial."""
    parsed = dict(fields)
    for setting in SETTINGS:
        if isinstance(parsed.get(setting.field), str):
            try:
                parsed[setting.field] = setting.parse(parsed[setting.field])
            except NotADuration as error:
                raise BadTrial(f"{f'--{setting.option}' if are_options else setting.field}: {error}") from error
    for key in ("options", "tunables"):
        if isinstance(parsed.get(key), dict):
            parsed[key] = {name: option_text(value) for name, value in parsed[key].items()}
    return parsed


def parse_options(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that a command's arguments set. An argument is named after its option. Raises BadTrial."""
    given = {setting.field: arguments.get(setting.option.replace("-", "_")) for setting in SETTINGS}
    return parse_fields({field: value for field, value in given.items() if value is not None}, are_options=True)
