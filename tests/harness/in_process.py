"""Runs `seatrial` commands in the test's own process.

Runs can then share what takes seconds to start: the template of `--env exact`, and the zygote of `--env sim`. The
output of child processes is not captured, so commands such as `debug` use `tests.warm`.
"""

import contextlib
import io
import subprocess

import pytest

from seatrial.cli.parser import run_arguments
from seatrial.harness.trial.runners import simulated as trial
from seatrial.sim.zygote import Zygote


def run(directory, *arguments):
    """Do what `subprocess.run` does with `capture_output` and `text`."""
    words, out, err = list(map(str, arguments)), io.StringIO(), io.StringIO()
    with contextlib.chdir(directory), contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        status = run_arguments(words)
    return subprocess.CompletedProcess(words, status, out.getvalue(), err.getvalue())


@contextlib.contextmanager
def one_zygote():
    """Fork all simulations of the block from one zygote. It has its own directory, so paths must be absolute."""
    with Zygote(trial.in_replayable_process) as zygote, pytest.MonkeyPatch.context() as patch:
        patch.setattr(trial, "run_forked", zygote.run)
        yield
