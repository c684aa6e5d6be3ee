"""Tells the user how to add a Python package to the environment in which Seatrial runs."""

from __future__ import annotations

import shlex
import sys
from importlib.util import find_spec
from pathlib import Path


def install_command(*requirements: str) -> str:
    """Return the shell command. A plain `pip` may belong to another environment, as it does under pipx and uv."""
    if Path(sys.prefix, "pipx_metadata.json").exists():
        return shlex.join(["pipx", "inject", Path(sys.prefix).name, *requirements])
    if find_spec("pip") is None:  # uv creates its environments without pip.
        return shlex.join(["uv", "pip", "install", "--python", sys.executable, *requirements])
    return shlex.join([sys.executable, "-m", "pip", "install", *requirements])
