"""Builds a click command from a function, whose `Annotated` parameters become its arguments and options."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import NoneType
from typing import Annotated, Any, Final, get_args, get_origin

import click

from seatrial.inputs.argparse_errors import print_repetition
from seatrial.inputs.system_names import system_name

_TYPES: Final[dict[type, tuple[str, click.ParamType[Any]]]] = {
    str: ("<str>", click.STRING),
    int: ("<int>", click.INT),
    Path: ("<path>", click.Path(path_type=Path)),
}
# The last value of a repeated option counts, because scripts override their defaults that way. The values of these
# comma-separated lists are joined instead, if the command accepts the result.
_JOINED_OPTIONS: Final = ("faults", "workload", "checker")
_LAST_VALUES: Final = "seatrial.last_values"  # the key in click's `Context.meta`: a joined option -> its last value


class Argument:
    """A positional argument. A list takes all remaining values."""

    def __init__(self, help: str) -> None:
        self.help = help


class Option:
    """Marks a function parameter as a command-line option.

    The option is named after the parameter unless `names` is given. A `bool` parameter becomes a flag, and a list
    parameter becomes an option that can be repeated. A `hidden` option is an alias that the help does not list.
    """

    def __init__(
        self, *names: str, help: str, envvar: str | None = None, if_bare: str | None = None, hidden: bool = False
    ) -> None:
        """Describe an option. If `if_bare` is set, the option may be given without a value, and then has that value."""
        self.if_bare = if_bare
        self.hidden = hidden
        self.names = names
        self.help = help
        self.envvar = envvar


SystemBinary = Annotated[
    Path | None, Option(help="Your own build of a named system: its program, or the directory of its jars.")
]
UpgradeFrom = Annotated[
    str | None,
    Option(help="Start on this older version, program or system file, and upgrade the nodes one at a time."),
]
Json = Annotated[bool, Option("--json", help="Print the result to stdout as one JSON object.")]


class _Command(click.Command):
    """A command that is built from a function.

    Attributes:
        sections: The headings of the help, each with the names of its parameters.
        rejection: The error with which the function rejects its input before it starts anything.
    """

    sections: Mapping[str, str]
    rejection: type[Exception]

    def invoke(self, ctx: click.Context) -> Any:
        """Call the function. If it rejects a joined list, such as `all,none`, call it with the last values."""
        last_values = ctx.meta.pop(_LAST_VALUES, {})
        try:
            return super().invoke(ctx)
        except self.rejection:
            if not last_values:
                raise
        for option, value in last_values.items():
            print_repetition(option.opts[0], value)
            ctx.params[option.name] = value
        return super().invoke(ctx)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if not self.sections:
            super().format_options(ctx, formatter)
            return
        options = [one for one in self.get_params(ctx) if isinstance(one, click.Option)]
        rows = {one.name: row for one in options if (row := one.get_help_record(ctx))}
        for heading, names in self.sections.items():
            with formatter.section(heading):
                formatter.write_dl([rows.pop(name) for name in names.split() if name in rows])
        with formatter.section("Other options"):
            formatter.write_dl(list(rows.values()))


def command_of(
    function: Callable[..., object],
    name: str | None = None,
    *,
    rejection: type[Exception],
    sections: Mapping[str, str] | None = None,
) -> click.Command:
    """Return a command that calls the function and uses its docstring as the help text."""
    parameters = inspect.signature(function, eval_str=True).parameters.values()
    command = _Command(
        name or function.__name__,
        callback=function,
        params=[_parameter(parameter) for parameter in parameters],
        help=inspect.getdoc(function),
    )
    command.sections, command.rejection = sections or {}, rejection
    return command


def _parameter(parameter: inspect.Parameter) -> click.Parameter:
    assert get_origin(parameter.annotation) is Annotated, f"{parameter}: annotate the parameter with Argument or Option"
    annotated, description = get_args(parameter.annotation)
    kind = next((kind for kind in get_args(annotated) if kind is not NoneType), annotated)
    many = get_origin(kind) is list
    settings: dict[str, Any] = {"help": description.help}
    default = None if parameter.default is parameter.empty else parameter.default
    if kind is bool:
        return click.Option([parameter.name, *description.names], is_flag=True, default=default, **settings)
    if many:  # click passes an empty tuple if no value was given
        settings["callback"] = lambda _context, _parameter, values: list(values) or default
    metavar, settings["type"] = _TYPES[get_args(kind)[0] if many else kind]
    if isinstance(description, Argument):
        settings |= {} if parameter.default is parameter.empty else {"default": default}
        return click.Argument([parameter.name], nargs=-1 if many else 1, **settings)
    if parameter.name == "system":
        settings["type"] = system_name
    if not many:
        settings["callback"] = partial(_one_value, default)
    if default not in (None, ""):
        # Put the default in the help text, so that the generated reference shows it too.
        settings["help"] += f" Default: {default}."
    if description.if_bare is not None:
        settings |= {"is_flag": False, "flag_value": description.if_bare}
    names = description.names or (f"--{parameter.name.replace('_', '-')}",)
    return _Option(
        [parameter.name, *names],
        multiple=True,
        metavar=metavar,
        envvar=description.envvar,
        show_envvar=True,
        hidden=description.hidden,
        **settings,
    )


class _Option(click.Option):
    """An option that collects all its values. Its environment variable is one value, even if it has spaces."""

    def value_from_envvar(self, ctx: click.Context) -> list[str] | None:
        value = self.resolve_envvar_value(ctx)
        return None if value is None else [value]


def _one_value(default: object, context: click.Context, option: click.Parameter, values: Sequence[object]) -> object:
    """Reduce the values of an option that may have been given several times to a single one."""
    distinct = list(dict.fromkeys(values))
    if len(distinct) <= 1:
        return distinct[0] if distinct else default
    if option.name not in _JOINED_OPTIONS:
        print_repetition(option.opts[0], values[-1])
        return values[-1]
    context.meta.setdefault(_LAST_VALUES, {})[option] = values[-1]
    return ",".join(map(str, distinct))
