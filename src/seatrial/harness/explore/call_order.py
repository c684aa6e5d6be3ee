"""Checks the output of `strace -f -y` for a missing sync: `python3 call_order.py RULE TRACE DIRECTORY`.

The exit status is 1 if the sync is missing, 0 if it is not, and 2 if the trace does not show either. This file needs
only the Python standard library. RULE is a JSON file with these keys:

    file     A regular expression for the path of the file that must be synced, relative to DIRECTORY.
    change   The kind of call that must be synced. The default is "write". Any sync commits the other kinds.
    before   The deadline: "success" for an acknowledgement, "named" for the rename or link that gives the file its
             name, or a kind of call on a path that matches `other`, optionally at `offset`.

A lookup of the path /acknowledged marks an acknowledgement.
"""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

MARK = "/acknowledged"
# For each call that writes, the position of the written file among its descriptors.
WRITES = dict.fromkeys(("write", "writev", "pwrite64", "pwritev", "pwritev2", "sendfile"), 0)
WRITES.update(copy_file_range=1, splice=1)
CALL = re.compile(r"(\w+)\((.*)\) += (\d+)(?:<(.*)>)?")
ARGUMENT = re.compile(r'(\w+)<((?:[^>\\]|\\.)*)>|"((?:[^"\\]|\\.)*)"')


class MissingSync(Exception):
    """The rule is broken."""


class Files:
    """The unsynced changes of a traced program."""

    def __init__(self, rule: Any, directory: str) -> None:
        self.rule = rule
        self.directory = directory
        self.is_relevant = False  # Whether the program has touched the file of the rule.
        self.unsynced: set[tuple[str, str]] = set()  # The kind and the path of each change.
        self.synchronous: set[tuple[str, str]] = set()  # The descriptors with O_SYNC or O_DSYNC, and their paths.
        self.offsets: dict[tuple[str, str], int] = {}
        self.working: dict[str, str] = {}  # The working directory of each process.

    def matches(self, key: str, path: str) -> bool:
        return re.fullmatch(f"{re.escape(self.directory)}/(?:{self.rule[key]})", path, re.DOTALL) is not None

    def require_synced(self, event: str, only: str | None = None) -> None:
        for kind, path in sorted(self.unsynced):
            if kind == self.rule.get("change", "write") and self.matches("file", path) and only in (None, path):
                raise MissingSync(
                    f"no sync between the {kind} of {os.path.relpath(path, self.directory)!r} and {event}"
                )

    def change(self, kind: str, path: str, offset: int | None = None) -> None:
        self.is_relevant |= self.matches("file", path)
        is_deadline = self.rule["before"] == kind and self.matches("other", path)
        if is_deadline and self.rule.get("offset", offset) == offset:
            self.require_synced(f"the later {kind} of {os.path.relpath(path, self.directory)!r}")
        self.unsynced.add((kind, path))

    def sync(self, path: str) -> None:
        self.unsynced = {(kind, other) for kind, other in self.unsynced if kind == "write" and other != path}

    def apply(self, process: str, call: re.Match[str]) -> None:
        """Follow one successful call. Raises MissingSync."""
        name, arguments, result, opened = call.groups()
        descriptors, paths = self._parse(process, arguments)
        kind = re.sub(r"at2?$", "", name)
        if name in WRITES and int(result):
            self._write(name, arguments, descriptors[WRITES[name]], int(result))
        elif name == "lseek":
            self.offsets[descriptors[0]] = int(result)
        elif name in ("fsync", "fdatasync"):
            self.sync(descriptors[0][1])
        elif name in ("sync", "syncfs"):
            self.unsynced.clear()
        elif kind == "open" or name == "creat":
            self._open((result, _unescaped(opened or "")), "O_CREAT|O_TRUNC" if name == "creat" else arguments)
        elif kind in ("rename", "link"):
            self._name(kind, *paths)
        elif kind in ("unlink", "mkdir", "symlink", "truncate"):
            self.change(kind, paths[-1])
            self.unsynced.discard(("write", paths[-1]))
        elif name == "ftruncate":
            self.change("truncate", descriptors[0][1])

    def _parse(self, process: str, arguments: str) -> tuple[list[tuple[str, str]], list[str]]:
        """Return the descriptors among the arguments, each with its path, and the strings as absolute paths."""
        descriptors, paths = [], []
        base = self.working.get(process, self.directory)
        for number, path, text in ARGUMENT.findall(arguments):
            if number:
                base = _unescaped(path)
                descriptors.append((number, base))
            else:
                paths.append(os.path.normpath(Path(base, _unescaped(text))))
            if number == "AT_FDCWD":
                self.working[process] = base
        return descriptors, paths

    def _open(self, descriptor: tuple[str, str], flags: str) -> None:
        self.offsets[descriptor] = 0
        self.synchronous.discard(descriptor)
        if re.search(r"\bO_D?SYNC\b", flags):
            self.synchronous.add(descriptor)
        for flag, kind in (("O_CREAT", "create"), ("O_TRUNC", "truncate")):
            if flag in flags:
                self.change(kind, descriptor[1])

    def _write(self, name: str, arguments: str, descriptor: tuple[str, str], length: int) -> None:
        offset = self.offsets.get(descriptor, 0)
        if name.startswith("pwrite"):
            offset = int(arguments.split(", ")[-2 if name == "pwritev2" else -1])
        else:
            self.offsets[descriptor] = offset + length
        self.change("write", descriptor[1], offset)
        if descriptor in self.synchronous or re.search(r"RWF_D?SYNC", arguments):
            self.sync(descriptor[1])

    def _name(self, kind: str, old: str, new: str) -> None:
        self.change(kind, new)
        self.unsynced.discard(("write", new))
        if ("write", old) in self.unsynced:
            self.unsynced.add(("write", new))
        if kind == "rename":
            self.unsynced.discard(("write", old))
        if self.rule["before"] == "named":
            self.require_synced(f"the {kind} that gives it this name", only=new)


def _unescaped(text: str) -> str:
    return os.fsdecode(text.encode("latin-1").decode("unicode_escape").encode("latin-1"))


def _whole_calls(lines: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield the process and the text of each call. strace splits a call that another thread's call overlaps."""
    unfinished: dict[str, str] = {}
    for line in lines:
        process, _, text = line.partition(" ")
        text = text.strip()
        if text.endswith(" <unfinished ...>"):
            unfinished[process] = text.rpartition(" <unfinished")[0]
        elif text.startswith("<... "):
            yield process, unfinished.pop(process, "") + text.partition(" resumed>")[2]
        else:
            yield process, text


def check(rule: Any, lines: Iterable[str], directory: str) -> tuple[int, str]:
    """Return the exit status for a trace, and the reason."""
    files = Files(rule, directory)
    try:
        for process, text in _whole_calls(lines):
            if f'"{MARK}"' in text and rule["before"] == "success":
                files.require_synced("the report of success")
            elif call := CALL.match(text):
                files.apply(process, call)
    except MissingSync as error:
        return 1, str(error)
    if not files.is_relevant:
        return 2, f"the program changed no file that matches {rule['file']!r}, so this script cannot verify a fix"
    return 0, "the file is synced in time"


if __name__ == "__main__":
    try:
        trace = Path(sys.argv[2]).read_text(encoding="latin-1").splitlines()
        status, reason = check(json.loads(Path(sys.argv[1]).read_text()), trace, sys.argv[3])
    except Exception as error:  # The status 1 is reserved for the missing sync.
        status, reason = 2, f"call_order.py: {error!r}"
    print(reason)
    sys.exit(status)
