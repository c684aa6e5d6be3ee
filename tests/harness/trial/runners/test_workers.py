"""A worker serves several calls, and keeps the output of only the latest."""

import os
from functools import partial

from seatrial.harness.trial.runners.workers import Call, Lost, Workers


def test_a_lost_call_is_reported_with_only_its_own_output():
    functions = (partial(os.write, 2, b"the first call"), _die)
    calls = [Call(key=None, function=function, timeout_s=60, may_change_process=False) for function in functions]
    workers = Workers()
    try:
        for call in calls:
            workers.start(call)
            _, result = workers.wait()
    finally:
        workers.close()
    assert isinstance(result, Lost) and result.reason.endswith(": the second call")


def _die():
    os.write(2, b"the second call")
    os._exit(3)
