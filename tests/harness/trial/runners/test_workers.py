"""A worker serves several calls, and keeps the output of only the latest."""

import os
import tempfile
import time
from functools import partial

from seatrial.harness.trial.runners.workers import Call, Lost, Workers
from seatrial.text.preparations import preparations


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


def test_a_preparation_is_announced_at_once_and_a_killed_worker_leaves_no_file(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    lines, workers = [], Workers()
    try:
        with preparations.noted_by(lines.append):
            workers.start(Call(key=None, function=_prepare_for_ever, timeout_s=60, may_change_process=False))
            while not lines:
                assert workers.wait(0.01) is None
        assert lines == ["disassembling etcd, which is needed only once …"] and list(tmp_path.rglob("capture-*"))
    finally:
        workers.close()
    assert not list(tmp_path.iterdir())


def _prepare_for_ever():
    with tempfile.TemporaryDirectory(prefix="capture-"), preparations.of("disassembling etcd"):
        time.sleep(600)


def _die():
    os.write(2, b"the second call")
    os._exit(3)
