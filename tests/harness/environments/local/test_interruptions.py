"""An exit is attributed to EINTR from the harness only if the harness can have caused one."""

import signal
import time

import pytest

from seatrial.harness.cluster.errors import NodeExited
from seatrial.harness.environments.local import interruptions
from seatrial.harness.environments.local.interruptions import Exposure, Interruption

EINTR_LOG = "pwrite: Interrupted system call"
TIMER, OTHER = {signal.SIGALRM}, {signal.SIGUSR1}


@pytest.fixture(autouse=True)
def _long_windows(monkeypatch):
    monkeypatch.setattr(interruptions, "EXIT_S", 600)
    monkeypatch.setattr(interruptions, "NAMED_EXIT_S", 600)


@pytest.mark.parametrize(
    ("filtered", "signals", "interrupted", "status", "log", "cause"),
    [
        (True, OTHER, None, 1, EINTR_LOG, "seccomp filter"),
        (True, set(), "continued", 1, "write failed (os error 4)", "seccomp filter"),
        (True, OTHER, "last", 1, "cannot persist", "a signal interrupted"),
        (True, None, "last", -signal.SIGABRT, "assertion failed", "a signal interrupted"),
        (True, TIMER, None, 1, "", "timer signals"),
        pytest.param(False, OTHER, None, 4, EINTR_LOG, None, id="another node has the filter"),
        pytest.param(True, set(), None, 1, EINTR_LOG, None, id="no call was interrupted"),
        pytest.param(True, set(), "last", 2, "panic: index out of range", None, id="the kernel restarted the call"),
        pytest.param(True, OTHER, "continued", 1, "invariant violated", None, id="the node handled the error"),
        pytest.param(True, TIMER, "last", -signal.SIGSEGV, "", None, id="a segmentation fault"),
        pytest.param(True, TIMER, None, 1, "invariant violated", None, id="another error was logged"),
        pytest.param(True, OTHER, None, 1, "io_uring: Function not implemented", None, id="ENOSYS from the kernel"),
    ],
)
def test_an_exit_under_the_filter(filtered, signals, interrupted, status, log, cause):
    seen = Interruption(time.monotonic(), interrupted == "continued") if interrupted else Interruption()
    found = Exposure(filtered, signals).explain(NodeExited("node 1", status, log), seen, 0 if log else 1000)
    assert found is None if cause is None else cause in found


def test_eintr_after_a_stop_belongs_to_the_incarnation_that_was_stopped():
    exposure = Exposure()

    def explain(log):
        return exposure.explain(NodeExited("node 1", 1, log), Interruption(), 0)

    with exposure.stopping():
        pass
    assert "SIGSTOP or ptrace" in explain("epoll_wait: Interrupted system call")
    assert explain("invariant violated") is None
    exposure.restart(filtered=False)
    assert explain("epoll_wait: Interrupted system call") is None
