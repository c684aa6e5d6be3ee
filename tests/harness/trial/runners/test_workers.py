"""A worker serves several calls, and keeps the output of only the latest."""

import os
import tempfile
import threading
import time
from functools import partial

import pytest

from seatrial.engine.execution import Settings, execute
from seatrial.harness.trial.runners.workers import Call, Lost, Workers
from seatrial.lifetimes.threads import watching_threads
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


@pytest.mark.slow
def test_the_files_of_a_run_under_the_engine_are_copied_out_when_it_is_cut_off(engine, tmp_path):
    lines, workers = [], Workers()
    function = partial(_write_and_wait_for_ever, tmp_path)
    try:
        with preparations.noted_by(lines.append):
            workers.start(
                Call(key=None, function=function, timeout_s=60, may_change_process=False, has_files_in_engine=True)
            )
            while not lines:
                assert workers.wait(0.01) is None
    finally:
        workers.close()
    assert (tmp_path / "history").read_text() == "harm\n"


def _write_and_wait_for_ever(out):
    script = "echo harm > history; echo written; while :; do /bin/sleep 1; done"
    execute(["/bin/sh", "-c", script], Settings(seed=1, files_out=out), output=lambda _: preparations.announce("done"))


@pytest.mark.slow
@pytest.mark.parametrize("has_thread", [False, True])
def test_a_worker_is_no_fork_once_the_command_has_a_thread(has_thread, monkeypatch):
    monkeypatch.setattr(tempfile, "gettempprefix", lambda: "only in a fork")
    done, workers = threading.Event(), Workers()
    try:
        with watching_threads():
            if has_thread:
                threading.Thread(target=done.wait).start()
            function = partial(eval, "__import__('tempfile').gettempprefix()")
            workers.start(Call(key=None, function=function, timeout_s=300, may_change_process=True))
        assert workers.wait()[1] == ("tmp" if has_thread else "only in a fork")
    finally:
        done.set()
        workers.close()


def _prepare_for_ever():
    with tempfile.TemporaryDirectory(prefix="capture-"), preparations.of("disassembling etcd"):
        time.sleep(600)


def _die():
    os.write(2, b"the second call")
    os._exit(3)
