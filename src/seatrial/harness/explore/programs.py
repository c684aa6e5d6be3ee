"""The shell commands that describe an ordinary program to explore, and the driver that runs them."""

from __future__ import annotations

import re
import shlex
import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.node import Node

STATUS_VARIABLE: Final = "SEATRIAL_COMMAND_STATUS"
# The start of a command that runs a file: a path to a program, or the script of an interpreter.
_WORD: Final = r"""'[^']*'|[^\s'"$`;&|<>()]+"""
# Each interpreter, with those of its options that neither hold a program nor end the options.
_INTERPRETERS: Final = (
    r"(?:python|pypy)[\d.]*(?:\s+(?:-[bBdEiIOPqRsSuvx]*[XW]\s*\S+|-[bBdEiIOPqRsSuvx]+))*",
    r"(?:ba|da|k|z)?sh(?:\s+(?:[-+][aefuvxC]*o\s+\w+|[-+][aefuvxC]+|--(?:posix|norc|noprofile)))*",
    r"node(?:\s+--(?!eval|print)[\w-]+(?:=\S+)?)*",
    r"(?:ruby|perl)(?:\s+(?:-[IMr]\S+|-[wWTtlnpa]+|-[wlnp]*i\S*|--[\w=-]+))*",
    r"java(?:\s+-[DX]\S+)*\s+-jar",
)
_VARIABLES: Final = r"""(?:(?:env|exec)\s+|\w+=(?:'[^']*'|"[^"]*"|[^\s'";&|()])*\s+)*"""
_SCRIPT: Final = re.compile(
    rf"\s*{_VARIABLES}(?:(?:\S*/)?(?:{'|'.join(_INTERPRETERS)})(?:\s+--)?\s+(?!-)({_WORD})|({_WORD}))"
)
# Prints the version of the program "$1", or else that of its package.
_VERSION: Final = """
text=$("$1" --version 2>&1) && printf '%s\\n' "$text" | grep -m 1 '[0-9]\\.[0-9]' && exit
file=$(realpath "$1")
package=$(dpkg-query -S "$file" "${file#/usr}" 2>/dev/null | grep -v -m 1 '^diversion') &&
  exec dpkg-query -W -f '${Package} ${Version}' "${package%%:*}"
rpm -qf "$1" 2>/dev/null
"""


class Commands(msgspec.Struct, frozen=True, kw_only=True):
    """Three shell commands, each of which runs in the directory under test."""

    command: str
    check: str
    setup: str = ""

    def with_files(self, move: Callable[[Path], Path | None]) -> Commands:
        """Return a copy in which the file that each command runs is replaced by `move(file)`, unless that is None."""

        def moved(text: str) -> str:
            found = _SCRIPT.match(text)
            if found is None or not (found[1] or "/" in found[2]):
                return text
            start, end = found.span(1 if found[1] else 2)
            new = move(Path(text[start:end].strip("'")))
            return text if new is None else text[:start] + shlex.quote(str(new)) + text[end:]

        return Commands(command=moved(self.command), check=moved(self.check), setup=moved(self.setup))


class ShellCommands(Driver):
    """A driver whose node is the shell command `current`."""

    start_timeout = 60.0

    def __init__(self, commands: Commands, version: str | None) -> None:
        super().__init__(version, {})
        self.commands = commands
        self.current = commands.command
        self.command_status = 0
        self.name = Path(shlex.split(commands.command)[0]).name

    def version_query(self) -> str:
        """Return a shell command that prints the program's version.

        A program that is given by its path may not know `--version`, so its checksum stands for the version.
        """
        program = shlex.split(self.commands.command)[0]
        if "/" in program:
            return f'sum=$(sha256sum < {shlex.quote(program)}) && printf "SHA-256 %.16s" "$sum"'
        return shlex.join(["sh", "-c", _VERSION, "sh", shutil.which(program) or program])

    def start(self, node: Node) -> Sequence[object]:
        return ["/bin/sh", "-c", f"cd {shlex.quote(str(node.directory))} || exit\n{self.current}"]

    def environment(self, node: Node) -> Mapping[str, str]:
        return {STATUS_VARIABLE: str(self.command_status)} if self.current == self.commands.check else {}

    async def ready(self, node: Node) -> None:
        """Do nothing, because a command accepts no clients."""
