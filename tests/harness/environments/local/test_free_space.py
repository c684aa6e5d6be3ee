"""A lack of space is observed on the host."""

import resource
import subprocess
import sys

import pytest

from seatrial.harness.environments.local import free_space


def test_a_disk_is_full_below_the_minimum(tmp_path, monkeypatch):
    monkeypatch.setattr(free_space, "ROOM_MIN", 1)
    assert free_space.lack_of_space(tmp_path) is None
    assert not list(tmp_path.iterdir())
    monkeypatch.setattr(free_space, "ROOM_MIN", 1 << 62)
    assert "disk was full" in free_space.lack_of_space(tmp_path)


@pytest.mark.slow
def test_a_limit_on_the_size_of_files_is_named(tmp_path):
    code = f"import pathlib, {free_space.__name__} as f; print(f.lack_of_space(pathlib.Path.cwd()))"

    def limit():
        resource.setrlimit(resource.RLIMIT_FSIZE, (1000, 1000))

    command = [sys.executable, "-B", "-c", code]
    done = subprocess.run(command, cwd=tmp_path, preexec_fn=limit, capture_output=True, text=True, check=True)
    assert "ulimit -f" in done.stdout
