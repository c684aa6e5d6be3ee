"""Pidfds work on a Python that was built without them."""

import os
import select
import signal
import subprocess
from pathlib import Path

import pytest

import seatrial
from seatrial.lifetimes.processes import open_pidfd, signal_pidfd


def test_a_process_is_watched_and_signalled_without_os_pidfd_open(monkeypatch):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        descriptor = open_pidfd(process.pid)
        assert select.select([descriptor], [], [], 0)[0] == []
        signal_pidfd(descriptor, signal.SIGKILL)
        assert select.select([descriptor], [], [], 60)[0] == [descriptor]
        os.close(descriptor)
    assert process.returncode == -signal.SIGKILL
    with pytest.raises(ProcessLookupError):
        open_pidfd(process.pid)


def test_no_other_module_depends_on_the_optional_functions():
    sources = [(path.name, path.read_text()) for path in Path(seatrial.__file__).parent.rglob("*.py")]
    users = [name for name, text in sources if "os.pidfd_open(" in text or "signal.pidfd_send_signal(" in text]
    assert users == ["processes.py"]
