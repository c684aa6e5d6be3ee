"""Asks Git which files of a checkout it ignores, and which it tracks."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterable
from functools import cached_property
from pathlib import Path
from typing import Final

TIMEOUT_S: Final = 60
_OF_HOOKS: Final = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")


class Repository:
    """A working tree. If Git cannot answer, every file counts as ignored, and none as tracked."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._ignored_by_directory: dict[Path, set[Path] | None] = {}

    @staticmethod
    def is_at(directory: Path) -> bool:
        """In a submodule or a further working tree, `.git` is a file."""
        return os.path.isfile(directory / ".git") or os.path.isfile(directory / ".git/HEAD")  # noqa: PTH113

    def ignores(self, path: Path) -> bool:
        if path == self.root:
            return False
        directory = path.parent
        if directory not in self._ignored_by_directory:
            siblings = directory.iterdir() if os.access(directory, os.R_OK) else None
            self._ignored_by_directory[directory] = self._ignored_among(siblings) if siblings else None
        ignored = self._ignored_by_directory[directory]
        return ignored is None or path in ignored

    def tracks(self, path: Path) -> bool:
        return path in self._tracked

    @cached_property
    def _tracked(self) -> set[Path]:
        return self._paths_from("ls-files", "-z") or set()

    def _ignored_among(self, paths: Iterable[Path]) -> set[Path] | None:
        names = b"".join(b"./" + os.fsencode(path.relative_to(self.root)) + b"\0" for path in paths)
        return self._paths_from("check-ignore", "-z", "--stdin", given=names)

    def _paths_from(self, *arguments: str, given: bytes = b"") -> set[Path] | None:
        # In a container, the checkout often has another owner. Without its monitor, Git runs no program that it names.
        command = ["git", "-c", f"safe.directory={self.root}", "-c", "core.fsmonitor=", *arguments]
        # Under a hook, these variables lead to the hook's repository.
        variables = {name: value for name, value in os.environ.items() if name not in _OF_HOOKS}
        try:
            done = subprocess.run(
                command, cwd=self.root, env=variables, input=given, capture_output=True, timeout=TIMEOUT_S
            )
        except (OSError, subprocess.TimeoutExpired):
            return None
        if done.returncode not in (0, 1):  # 1 means that none is ignored.
            return None
        return {self.root / os.fsdecode(name) for name in done.stdout.split(b"\0") if name}
