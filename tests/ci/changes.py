"""Finds the files that have changed, and the tests that concern them."""

import os
import subprocess
from pathlib import PurePosixPath

from tests.ci.long_runs import ROOT

LAST_PASS = ROOT / ".ci/last-pass"  # the commit on which a whole run last passed
SOURCE = PurePosixPath("src/seatrial")
TESTS_OF_OTHERS = {"clients": "tests/clients", "docs": "tests/docs", "examples": "tests/docs"}


def git(*arguments: str) -> str:
    return os.fsdecode(subprocess.check_output(["git", *arguments], cwd=ROOT, timeout=60))


def newest_of(commits: list[str]) -> str:
    """Return the newest of those commits that this checkout has, or ""."""
    return git("rev-list", "--no-walk", "--ignore-missing", "--max-count=1", *commits).strip() if commits else ""


def record_pass() -> None:
    """Remember the commit, unless the files that have passed differ from it."""
    if not git("status", "--porcelain"):
        LAST_PASS.write_text(git("rev-parse", "HEAD"))


def changed_files() -> list[str]:
    """Return the files that differ from the last pass, or else from the newest release. Without either, all do."""
    passed = LAST_PASS.read_text().split() if LAST_PASS.exists() else []
    base = newest_of(passed) or newest_of([archive.stem for archive in ROOT.glob("tests/released/*.zip")])
    tracked = git("diff", "-z", "--name-only", "--no-renames", base) if base else git("ls-files", "-z")
    new = git("ls-files", "-z", "--others", "--exclude-standard")
    return sorted(set((tracked + new).split("\0")) - {""})


def tests_of(file: str) -> str:
    """Return the test file or the directory that tests a file. `tests` mirrors the tree of the source."""
    path = PurePosixPath(file)
    if path.is_relative_to(SOURCE):
        mirrored = "tests" / path.relative_to(SOURCE)
    elif path.is_relative_to("tests"):
        mirrored = path
    else:
        return TESTS_OF_OTHERS.get(path.parts[0], "tests/tidy")
    if path.match("test_*.py"):
        return file
    with_tests = (place for place in mirrored.parents[:-2] if any((ROOT / place).rglob("test_*.py")))
    return str(next(with_tests, "tests/base"))
