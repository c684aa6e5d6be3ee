"""Lets the scenarios import the modules beside them, and keeps them out of `make test`."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent))


def pytest_itemcollected(item):
    item.add_marker("full")
