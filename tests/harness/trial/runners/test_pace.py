"""A run earns CPU time by its virtual time, its requests and the cost of its start."""

from contextlib import nullcontext

import pytest

from seatrial.harness.output.report.console import Progress
from seatrial.harness.trial.runners.pace import Pace, TooSlow


@pytest.mark.parametrize(
    ("start_s", "elapsed_s", "requests", "is_slow"),
    [(1, 3, 50, True), (1, 30, 50, False), (1, 3, 5000, False), (20, 3, 50, False)],
)
def test_forty_cpu_seconds(start_s, elapsed_s, requests, is_slow):
    pace = Pace(iter([100, 100 + start_s, 140 + start_s]).__next__)
    pace.require()  # The system is still being built.
    pace.begin()
    pace.advance(Progress(elapsed_s=elapsed_s, duration_s=60, ok=requests, fail=0, info=0))
    with pytest.raises(TooSlow, match="used 40 CPU s") if is_slow else nullcontext():
        pace.require()
