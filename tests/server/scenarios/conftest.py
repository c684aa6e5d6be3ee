"""Lets the scenarios import the modules beside them, and keeps them out of `make test`."""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).parent))
LACKS_OF_EXAMPLE = tomllib.loads(Path(__file__).with_name("example.toml").read_text())["lacks"]


def pytest_itemcollected(item):
    item.add_marker("full")
    if Path(item.config.getoption("--cluster-system") or "").name == "raftkv.toml":
        for feature, scenarios in LACKS_OF_EXAMPLE.items():
            if item.originalname in scenarios:
                item.add_marker(pytest.mark.skip(reason=f"examples/raft lacks {feature}"))
