"""Only a file that a node may write can link it to another node."""

import os

from seatrial.harness.trial.live.open_files import writable_files


def test_a_file_counts_only_while_it_is_open_for_writing(tmp_path):
    (file := tmp_path / "journal").touch()
    identity = file.stat().st_dev, file.stat().st_ino
    with file.open("a"):
        assert identity in writable_files(os.getpid())
    with file.open():
        assert identity not in writable_files(os.getpid())
