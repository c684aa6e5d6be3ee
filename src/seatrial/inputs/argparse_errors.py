"""Better errors for argparse: a suggestion for an unknown option, and no silence about a repeated one."""

from __future__ import annotations

import argparse
import sys
from typing import Any

from seatrial.inputs.suggestions import nearest
from seatrial.text.terminal import printable_line


def print_repetition(option: str, value: object) -> None:
    """Report that only the last value of a repeated option counts."""
    shown = "the last value" if "token" in option else value
    print(printable_line(f"seatrial: {option} was given more than once; using {shown}"), file=sys.stderr)


class StoreLast(argparse.Action):
    """An action that stores an option's value, and reports if it replaces a different one."""

    def __call__(self, parser: argparse.ArgumentParser, namespace: Any, value: Any, name: str | None = None) -> None:
        if getattr(namespace, self.dest) not in (self.default, value):
            print_repetition(str(name), value)
        setattr(namespace, self.dest, value)


def explained(parser: argparse.ArgumentParser, message: str) -> str:
    """Return the parser's error message, with the closest option name if an unknown one was given."""
    _, is_unknown, given = message.partition("unrecognized arguments: --")
    shown = [action for action in parser._actions if action.help != argparse.SUPPRESS]
    names = [name for action in shown for name in action.option_strings]
    meant = nearest("--" + given.split()[0].partition("=")[0], names) if is_unknown and given.split() else None
    return f"{message}; did you mean {meant}?" if meant else message
