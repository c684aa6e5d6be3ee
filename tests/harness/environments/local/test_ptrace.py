"""A process that is being started is told from one that has ended, though neither has a vDSO."""

import os
import subprocess

import pytest

from seatrial.harness.environments.local.linux.ptrace import GETPID, Tracee, unavailable, with_tracee

pytestmark = [pytest.mark.slow, pytest.mark.skipif(unavailable() is not None, reason=str(unavailable()))]


@pytest.mark.full
def test_a_process_can_be_held_as_soon_as_it_is_started():
    """On a busy machine about one in 500 is still in its `exec`."""
    for _ in range(500):
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
            assert with_tracee(process.pid, lambda tracee: tracee.call(GETPID)) == process.pid


def test_one_that_has_ended_is_not_waited_for():
    with subprocess.Popen(["true"]) as process:
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        with pytest.raises(ProcessLookupError):
            Tracee(process.pid)
    with pytest.raises(ProcessLookupError):
        Tracee(process.pid)
