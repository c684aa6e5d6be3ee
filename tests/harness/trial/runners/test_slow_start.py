"""Tests the progress messages of a slow start."""

import asyncio

import pytest

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.runners.slow_start import announcing_start


@pytest.mark.parametrize(
    ("log", "activity"),
    [
        (None, "fetched, built or set up"),
        ("", "none has logged"),
        ("a\n\x1b[31msealed\n", "node 2 last logged: sealed"),
    ],
)
def test_a_slow_start_says_what_the_nodes_do(tmp_path, log, activity):
    run = RunDirectory(tmp_path)
    if log is not None:
        run.node(2).mkdir(parents=True)
        (run.node(2) / "stderr.log").write_text(log)

    async def start():
        said = asyncio.Queue()
        with announcing_start(run, said.put_nowait, period_s=0.001):
            return await asyncio.wait_for(said.get(), 60)

    assert activity in asyncio.run(start())
