"""The sizes of the nodes' logs, which put their lines on the clock of the history."""

import json
import os
from contextlib import closing

import pytest

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.live.log_sizes import LogSizes

SECOND = 1_000_000_000


def test_the_logs_of_nodes_beyond_the_ninth_are_sampled(run):
    run.node(12).mkdir(parents=True)
    (run.node(12) / "stdout.log").write_text("started\n")
    with closing(LogSizes(run)) as sizes:
        sizes.sample(SECOND)
    assert '"node":12' in run.log_sizes.read_text()


@pytest.fixture
def run(tmp_path):
    run = RunDirectory(tmp_path)
    run.node(1).mkdir(parents=True)
    return run


def recorded(run):
    records = map(json.loads, run.log_sizes.read_text().splitlines())
    return [(record["time_ns"] // SECOND, record["size"]) for record in records]


def test_a_log_is_followed_after_it_has_been_replaced_and_only_changes_are_recorded(run):
    log = run.node(1) / "stdout.log"
    log.write_text("started\n")
    with closing(LogSizes(run)) as sizes:
        sizes.sample(SECOND)
        sizes.sample(2 * SECOND)
        log.rename(log.with_suffix(".old"))
        log.write_text("new\n")
        sizes.sample(5 * SECOND)
    assert recorded(run) == [(1, 8), (5, 4)]


def test_a_pipe_in_place_of_a_log_is_not_opened(run):
    os.mkfifo(run.node(1) / "stderr.log")
    (run.node(1) / "stdout.log").write_text("started\n")
    with closing(LogSizes(run)) as sizes:
        sizes.sample(SECOND)
    assert recorded(run) == [(1, 8)]
