"""Decide which test files CI must run, from groups.toml and the changes since its base.

`python tests/groups.py PATH...` prints the paths that must run. Each is a test file, or a directory that ends in `/`.
"""

import subprocess
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path, PurePosixPath


def changed_since(base, root):
    """Return the paths that differ from the commit `base`, committed or not. Return None if git cannot tell."""
    commands = (["diff", "--name-only", "--no-renames", base, "--"], ["ls-files", "--others", "--exclude-standard"])
    try:
        outputs = [
            subprocess.run(["git", name, "-z", *rest], cwd=root, capture_output=True, text=True, check=True).stdout
            for name, *rest in commands
        ]
    except (OSError, subprocess.CalledProcessError):
        return None
    return [path for path in "".join(outputs).split("\0") if path]


@dataclass
class Selection:
    """The sources that each prefix of test files depends on, and the changed paths, which are None if unknown."""

    sources: dict
    changed: list | None

    @classmethod
    def of(cls, root):
        settings = tomllib.loads((root / "tests/groups.toml").read_text())
        sources = {
            tests: (*group["sources"], *settings["shared"])
            for group in settings["groups"].values()
            for tests in group["tests"]
        }
        return cls(sources, changed_since(settings["base"], root))

    def is_needed(self, test_file):
        prefix = self._prefix_of(test_file)
        if prefix is None or self.changed is None:
            return True
        return any(
            (path.startswith(test_file) and self._prefix_of(path) == prefix)
            or path.startswith(self.sources[prefix])
            or self._supports(path, test_file)
            for path in self.changed
            if not path.endswith(".md")
        )

    def _prefix_of(self, path):
        return max((prefix for prefix in self.sources if path.startswith(prefix)), key=len, default=None)

    def _supports(self, path, test_file):
        """Return whether `path` is a group's helper or data file, and lies above, beside or below the test file."""
        helper, test = PurePosixPath(path), PurePosixPath(test_file.rpartition("/")[0])
        if not path.startswith(tuple(self.sources)) or helper.match("test_*.py"):
            return False
        return test.is_relative_to(helper.parent) or helper.is_relative_to(test)


if __name__ == "__main__":
    print(*filter(Selection.of(Path(__file__).resolve().parents[1]).is_needed, sys.argv[1:]))
