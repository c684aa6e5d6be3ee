"""Runs commands of Go and Cargo so that their tests find this Seatrial."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.cache import cache_directory

PROGRAMS = {"go": "go", "rust": "cargo"}


def run(language, command, directory, *, passes=True, **variables):
    for program in (PROGRAMS[language], "cc"):
        if shutil.which(program) is None:
            pytest.skip(f"this test requires {program}")
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "CARGO_TARGET_DIR": os.environ.get("CARGO_TARGET_DIR") or str(cache_directory() / "clients-target"),
        "CARGO_PROFILE_DEV_DEBUG": "0",
    }
    done = subprocess.run(command, shell=True, cwd=directory, env=environment | variables, capture_output=True)
    output = (done.stdout + done.stderr).decode(errors="replace")
    assert (done.returncode == 0) == passes, f"{command}\n{output}"
    return output
