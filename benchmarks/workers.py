"""How a search grows from one Dask worker to two, and what a seed costs those of whom there is only one.

    python benchmarks/workers.py [--seeds 480]

Needs `pip install distributed`.  The scheduler runs in this process, so its CPU time counts with the command's.
"""

from __future__ import annotations

import argparse
import time
from importlib import import_module
from importlib.util import find_spec

from seatrial.simtest.search.campaign import Draw, hunt


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=480)
    seeds = parser.parse_args().seeds
    if find_spec("distributed") is None:
        print("left out: Dask is not installed")
        return
    local_cluster = import_module("distributed").LocalCluster
    for workers in (1, 2):
        with local_cluster(n_workers=workers, threads_per_worker=1, dashboard_address="127.0.0.1:0") as cluster:
            began = time.process_time()
            report = hunt(range(seeds), Draw(level="core"), on=cluster.scheduler_address)
            central_ms = (time.process_time() - began) * 1000 / seeds
        assert report.done == seeds and not report.failing
        rate = seeds / report.seconds
        print(f"{workers} workers: {rate:.1f} seeds/s; command and scheduler {central_ms:.1f} ms a seed")


if __name__ == "__main__":
    main()
