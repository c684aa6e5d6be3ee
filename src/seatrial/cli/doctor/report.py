"""Collects and prints the results of `doctor --system`."""

from __future__ import annotations

import sys
from typing import Final

from seatrial.cli.doctor.ending import format_entry, without_json
from seatrial.text.display import Display

WITH_RESPONSES: Final = ("reply", "read", "write", "tried")  # These kinds of entry quote the system.


class Report:
    """The results by kind, such as "command" or "problem". Unless `quiet` is set, each is printed when it is added.

    The system's verbatim responses and the last wait only help to find a problem, so `show_details` prints them later.
    """

    def __init__(self, *, quiet: bool, is_editable: bool = False) -> None:
        self.is_editable = is_editable  # whether the description is the user's own
        self.entries: dict[str, list[str]] = {"problem": []}
        self._quiet = quiet
        self._display = Display(None if quiet else sys.stdout)
        self._verbatim: list[str] = []
        self._last_wait = ""
        self.has_formed = False
        self.has_invalid_trial = False
        self.has_stale_reads = False
        self.lacks_exceptions = False  # for the habits of its reads
        self.has_one_server = False  # although the description does not say so
        self.workloads: tuple[str, ...] = ()  # those that replace the default ones
        self.settings: list[str] = []  # the lines that the description should get

    @property
    def may_need_namespaces(self) -> bool:
        """Whether the nodes were started but formed no cluster."""
        return "command" in self.entries and not self.has_formed

    @property
    def validity(self) -> str:
        if self.has_invalid_trial or "bug" in self.entries:
            return "INVALID"
        return "UNKNOWN" if self.entries["problem"] else "VALID"

    def add(self, kind: str, text: str, *, brief: str | None = None) -> None:
        """Record a result. If `brief` is given, it is printed in place of the text."""
        self.entries.setdefault(kind, []).append(text)
        if brief is None:
            brief = without_json(text) if kind in WITH_RESPONSES else text
        if brief != text:
            self._verbatim.append(text)
        self.announce(kind, brief)

    def suggest(self, line: str) -> None:
        """Print a line for the description at once. The last entry under `add` lists all such lines together."""
        key = line.partition("=")[0]
        if line not in self.settings:
            self.settings = [*(other for other in self.settings if other.partition("=")[0] != key), line]
            self.announce("add", line)

    def wait_for(self, what: str) -> None:
        """Show a line on a terminal until the next result replaces it."""
        self._last_wait = f"waiting for {what}"
        if self._display.is_live:
            self._display.show(self._last_wait)

    def show_details(self) -> None:
        for text in self._verbatim:
            self.announce("received", text)
        if self._last_wait:
            self.announce("last step", self._last_wait)

    def close(self) -> None:
        """Erase the line of a wait."""
        self._display.close()

    def announce(self, kind: str, text: str) -> None:
        """Print a line that is no result, and so is not part of the JSON."""
        if not self._quiet:
            self.close()
            print(format_entry(kind, text), flush=True)
