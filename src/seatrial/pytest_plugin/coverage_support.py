"""Measure coverage in a cluster's processes: real nodes, and the forks that run simulated tests.

coverage.py measures every Python process that has its configuration in the environment
(https://coverage.readthedocs.io/en/latest/subprocess.html), and saves the data on a normal exit. Forks therefore save
explicitly before they end, and real nodes are terminated instead of killed at the end of a test.

coverage.py is not imported unless coverage is being measured.
"""

from __future__ import annotations

import os
import sys
from typing import Final

VARIABLES: Final = ("COVERAGE_PROCESS_START", "COVERAGE_PROCESS_CONFIG")


def measure_other_processes() -> None:
    """If this process is measured (`pytest --cov`), enable measurement in the processes that it starts."""
    if is_measured() or "coverage" not in sys.modules:
        return
    import coverage

    current = coverage.Coverage.current()
    if current is not None:
        alone = current.config.parallel
        current.config.parallel = True  # each process writes its own file, and they are combined at the end
        os.environ["COVERAGE_PROCESS_CONFIG"] = current.config.serialize()
        current.config.parallel = alone


def is_measured() -> bool:
    """Return whether newly started processes will be measured."""
    return any(name in os.environ for name in VARIABLES)


def save_coverage() -> None:
    """Save the coverage data of a fork that is about to end without a normal exit."""
    if not is_measured():
        return
    import coverage

    current = coverage.Coverage.current()
    if current is not None:
        current.stop()
        current.save()
