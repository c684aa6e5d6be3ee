"""The plugin's command-line options.

Invariant: a conftest or another plugin may define an option of the same name. That option then wins, and only a suite
that uses `cluster` reports the collision.
"""

from __future__ import annotations

from typing import Any, Final

import pytest


def _system_name(text: str) -> str:
    """Convert the name of a system on the command line to the name under which it is stored."""
    # Imported here, because pytest loads this plugin for every test suite, even one that does not use Seatrial.
    from seatrial.inputs.system_names import system_name

    return system_name(text)


NOTICES: Final = "seatrial_notices"  # the attribute of a report that `notices` fills
ENVIRONMENT_NAMES: Final = ("sim", "local", "netns", "exact")  # in order of preference
OPTIONS: Final[dict[str, dict[str, Any]]] = {
    "--cluster-env": {
        "choices": ENVIRONMENT_NAMES,
        "help": "run clusters simulated (sim), as real processes (local), in network namespaces (netns) or with exact "
        "replay (exact) (default: the first environment that each test supports)",
    },
    "--cluster-system": {
        "metavar": "NAME",
        "type": _system_name,
        "help": "the system to test: a name, FILE.toml or FILE.py:NAME (default: the system that each test specifies)",
    },
    "--cluster-option": {
        "action": "append",
        "metavar": "KEY=VALUE",
        "help": "an option of the system, or a key such as majority_serves=false; repeatable (a test's options win)",
    },
    "--cluster-seed": {
        "type": int,
        "metavar": "N",
        "help": "use this seed for every test (default: a separate seed for each test)",
    },
    "--cluster-repeat": {
        "type": int,
        "default": 1,
        "metavar": "N",
        "help": "run each test up to N times, until a seed fails",
    },
    "--flake-hunt": {
        "type": int,
        "nargs": "?",
        "const": 20,
        "metavar": "N",
        "help": "run each test with N seeds (default: 20) and print the pass rates",
    },
    "--cluster-mutant": {
        "metavar": "NAME",
        "help": "apply this mutant, a deliberate bug, to every simulated node (see `seatrial docs mutants`)",
    },
    "--cluster-keep": {"action": "store_true", "help": "also keep the run directories of tests that passed"},
    "--cluster-timeout": {
        "type": float,
        "metavar": "S",
        "help": "time limit for each test in seconds (default: the test's own timeout, or 60)",
    },
    "--cluster-real-timeout": {
        "type": float,
        "default": 120.0,
        "metavar": "S",
        "help": "real-time limit for each simulated test in seconds (default: 120)",
    },
    "--cluster-directory": {
        "metavar": "DIR",
        "help": "parent directory of the run directories (default: .seatrial in pytest's root directory)",
    },
}
_NAMES_BY_DEST: Final = {name[2:].replace("-", "_"): name for name in OPTIONS}


def collisions(parser: pytest.Parser) -> list[str]:
    """Return those of our options whose name or destination a conftest or another plugin uses."""
    other_groups = [group for group in (*parser._groups, parser._anonymous) if group.name != "seatrial"]
    other_options = [option for group in other_groups for option in group.options]
    taken_names = {name for option in other_options for name in option.names()}
    taken_dests = {option.dest for option in other_options}
    return [name for dest, name in _NAMES_BY_DEST.items() if name in taken_names or dest in taken_dests]


def add_options(parser: pytest.Parser) -> None:
    group, taken = parser.getgroup("seatrial", "clusters under test (seatrial)"), collisions(parser)
    for name, settings in OPTIONS.items():
        if name not in taken:
            group.addoption(name, **settings)


def release_names(config: pytest.Config) -> None:
    """Let a conftest that is loaded during collection define our options again, with its own defaults."""
    parser: Any = config._parser
    ours, set_default = parser.getgroup("seatrial").options, parser._processopt
    while ours:
        parser.optparser._option_string_actions.pop(ours.pop().names()[0], None)

    def replace_default(option: Any) -> None:
        if option.dest in _NAMES_BY_DEST:
            vars(config.option).pop(option.dest, None)
        set_default(option)

    parser._processopt = replace_default
