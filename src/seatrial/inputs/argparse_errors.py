"""What argparse says of a misspelt option, with the one that was probably meant."""

from __future__ import annotations

import argparse

from seatrial.inputs.suggestions import nearest


def explained(parser: argparse.ArgumentParser, message: str) -> str:
    """The message that a parser's `error` is given."""
    _, is_unknown, given = message.partition("unrecognized arguments: --")
    shown = [action for action in parser._actions if action.help != argparse.SUPPRESS]
    names = [name for action in shown for name in action.option_strings]
    meant = nearest("--" + given.split()[0].partition("=")[0], names) if is_unknown and given.split() else None
    return f"{message}; did you mean {meant}?" if meant else message
