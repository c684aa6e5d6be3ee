"""Only one of several workers makes an entry of the cache, and the lock never keeps one from being made."""

import time
from concurrent.futures import ThreadPoolExecutor

from seatrial.engine.cache_lock import making


def test_one_of_several_workers_makes_the_entry(tmp_path):
    entry = tmp_path / "cache" / "entry"

    def make(_):
        with making(entry):
            if entry.exists():
                return False
            time.sleep(0.02)
            entry.touch()
            return True

    with ThreadPoolExecutor(3) as pool:
        assert sum(pool.map(make, range(3))) == 1
    assert list(entry.parent.iterdir()) == [entry]


def test_a_stuck_worker_holds_up_no_other(tmp_path):
    with making(tmp_path / "entry"), making(tmp_path / "entry", patience_s=0.01):
        (tmp_path / "entry").touch()
    assert list(tmp_path.iterdir()) == [tmp_path / "entry"]


def test_the_block_runs_where_no_lock_can_be_written(tmp_path):
    (tmp_path / "file").touch()
    with making(tmp_path / "file" / "entry"):
        has_run = True
    assert has_run
