"""The files that a node may write, and whether a power failure reaches them."""

import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from seatrial.harness.environments.local.open_files import files_out_of_reach, open_for_writing

# Root may list any process's descriptors, so the child that looks gives up its privileges.
LOOK_AT_HIDING_PROCESS = """
import ctypes, os, signal
from seatrial.harness.environments.local.open_files import open_for_writing
if not os.geteuid():
    os.setuid(65534)
ctypes.CDLL(None).prctl(4, 0)  # PR_SET_DUMPABLE
if not (child := os.fork()):
    signal.pause()
print(open_for_writing([child]).are_complete)
os.kill(child, signal.SIGKILL)
os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)
print(open_for_writing([child]).are_complete)
"""


def cluster_of_this_process(directory, **driver):
    return SimpleNamespace(
        driver=SimpleNamespace(**{"container": None, "named_nodes": {}} | driver),
        all_nodes=(1,),
        assertion_files=(),
        running=lambda: (1,),
        log_files=lambda node: (),
        data_directory=lambda node: directory,
        node_state=lambda node: SimpleNamespace(pid=os.getpid()),
    )


def test_a_file_counts_only_while_it_is_open_for_writing(tmp_path):
    (file := tmp_path / "journal").touch()
    identity = file.stat().st_dev, file.stat().st_ino
    with file.open("a"):
        assert identity in open_for_writing([os.getpid()]).identities
    with file.open():
        assert identity not in open_for_writing([os.getpid()]).identities


@pytest.mark.parametrize(("name", "is_out_of_reach"), [("data/wal", False), ("wal", True), ("node.log", False)])
def test_only_data_outside_the_data_directory_is_out_of_reach(name, is_out_of_reach, tmp_path):
    (tmp_path / "data").mkdir()
    with (tmp_path / name).open("wb", buffering=0) as file:
        file.write(b"entry")
        found = files_out_of_reach(cluster_of_this_process(tmp_path / "data"))
    assert (str(tmp_path / name) in found.data_files, found.not_checked) == (is_out_of_reach, "")


@pytest.mark.parametrize("driver", [{"container": "etcd:3"}, {"named_nodes": {"db": 1}}])
def test_the_files_of_containers_are_reported_as_not_checked(driver, tmp_path):
    assert files_out_of_reach(cluster_of_this_process(tmp_path, **driver)).not_checked.startswith("not tested: ")


@pytest.mark.slow
def test_a_process_that_hides_its_files_is_told_from_one_that_has_exited():
    looked = subprocess.run([sys.executable, "-c", LOOK_AT_HIDING_PROCESS], capture_output=True, text=True, timeout=100)
    assert looked.stdout.split() == ["False", "True"], looked.stderr
