"""Lets the test of this directory import what stands beside it, and what tests of clients and of the protocol have."""

from __future__ import annotations

import sys
from pathlib import Path

HERE = Path(__file__).parent
sys.path += [str(HERE), str(HERE.parent / "clients"), str(HERE.parent / "kafka")]
