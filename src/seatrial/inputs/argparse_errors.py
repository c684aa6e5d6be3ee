"""Add a "did you mean" suggestion to argparse's error for an unknown option."""

from __future__ import annotations

import argparse

from seatrial.inputs.suggestions import nearest


def explained(parser: argparse.ArgumentParser, message: str) -> str:
    """Return the parser's error message, with the closest option name if an unknown one was given."""
    _, is_unknown, given = message.partition("unrecognized arguments: --")
    shown = [action for action in parser._actions if action.help != argparse.SUPPRESS]
    names = [name for action in shown for name in action.option_strings]
    meant = nearest("--" + given.split()[0].partition("=")[0], names) if is_unknown and given.split() else None
    return f"{message}; did you mean {meant}?" if meant else message
