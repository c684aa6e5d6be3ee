"""The probe of the engine succeeds on a capable host, and otherwise names what is denied."""

import json
import platform
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.engine.availability import unavailable
from seatrial.engine.build import ARCHITECTURES
from seatrial.harness.environments.local.linux import ptrace

pytestmark = pytest.mark.slow
PROBE = "from seatrial.engine.availability import unavailable; print(unavailable())"


@pytest.fixture
def python_without(engine, tmp_path):
    """A function that runs Python with one system call denied, and returns its output."""

    def run(call, *arguments):
        source = Path(__file__).with_name("programs") / "deny.c"
        subprocess.run(["cc", f"-DDENIED=SYS_{call}", "-o", tmp_path / "deny", source], check=True)
        return subprocess.check_output([tmp_path / "deny", sys.executable, *arguments], text=True, timeout=120)

    return run


def test_the_engine_runs_on_a_host_that_allows_namespaces_and_ptrace():
    """Without this test, a broken engine would only cause its tests to be skipped."""
    if platform.machine() not in ARCHITECTURES or not all(map(shutil.which, ("cc", "unshare"))):
        pytest.skip("this test requires x86-64 or arm64, cc and unshare")
    isolated = ["unshare", "--map-root-user", "--net", "--pid", "--fork", "--mount-proc", "true"]
    if reason := ptrace.unavailable() or subprocess.run(isolated, capture_output=True, text=True).stderr:
        pytest.skip(reason)
    assert unavailable() is None


@pytest.mark.full
@pytest.mark.parametrize(
    ("call", "named"),
    [
        ("unshare", "create namespaces"),
        ("mount", "mount"),
        ("personality", "personality"),
        ("seccomp", "seccomp"),
        ("pidfd_getfd", "pidfd_getfd"),
    ],
)
def test_what_is_denied_is_named_with_a_fix(call, named, python_without):
    reason = python_without(call, "-c", PROBE)
    assert named in reason
    assert "--security-opt seccomp=" in reason


@pytest.mark.full
def test_doctor_reports_that_ptrace_is_denied(python_without):
    environments = json.loads(python_without("ptrace", "-m", "seatrial", "doctor", "--json"))["environments"]
    assert "ptrace is denied" in environments["exact"]
    assert environments["local"] is None
