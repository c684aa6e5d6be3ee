"""Lets the scenarios import the modules beside them, and keeps only the `real` ones in `make test`."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent))


def pytest_itemcollected(item):
    if not item.get_closest_marker("real"):
        item.add_marker("full")
