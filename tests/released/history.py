"""Takes the files of a release from the git history."""

import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def check_out(commit, paths, directory):
    """Write these paths of a commit below `directory`. The test is skipped if the checkout lacks that commit."""
    archive = subprocess.run(["git", "archive", commit, *paths], cwd=ROOT, capture_output=True, timeout=120)
    if archive.returncode:
        pytest.skip(f"the sources of {commit} are not in this checkout's history")
    directory.mkdir(exist_ok=True)
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=directory, check=True, timeout=120)
