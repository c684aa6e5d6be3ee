"""Compares the produce throughput of this checkout's server with that of another checkout, in about three minutes.

Usage: python benchmarks/kafka/against.py OTHER_CHECKOUT [--rounds 6] [--seconds 4] [--durability os fsync]

The two servers take turns on the `produce` measure of run.py. The exit status is 1 if this checkout's median throughput
is more than 10 % lower. On a busy machine, compare the CPU time per MB instead.
"""

from __future__ import annotations

import argparse
import sys
from dataclasses import replace
from pathlib import Path
from statistics import median

from nodes import prepared
from peers import Own
from producing import throughput
from sizes import SMALL

from seatrial.harness.cluster.node import Node

RATIO_MIN = 0.9


class Checkout(Own):
    """The built-in server of a checkout, on this environment's dependencies."""

    def __init__(self, root: Path) -> None:
        self._source = root.resolve() / "src"

    def command(self, place: Node, durability: str) -> tuple[str, ...]:
        return ("env", f"PYTHONPATH={self._source}", *super().command(place, durability))


def compare(other: Path, durability: str, rounds: int, seconds: float) -> float:
    """Print the medians of both servers, and return the ratio of their throughputs."""
    peers = {"this": Checkout(Path(__file__).resolve().parents[2]), "other": Checkout(other)}
    results: dict[str, list[dict[str, float]]] = {name: [] for name in peers}
    for number in range(rounds):
        for name in sorted(peers, reverse=number % 2 == 1):  # alternate the order, so that drift affects both alike
            with prepared(peers[name], durability) as nodes:
                results[name].append(throughput(nodes, replace(SMALL, seconds=seconds)))
    ratios = {}
    for key, unit in (("mb_s", "MB/s"), ("cpu_ms_per_mb", "ms of CPU per MB")):
        ours, theirs = (sorted(figures[key] for figures in results[name]) for name in ("this", "other"))
        ratios[key] = median(ours) / median(theirs)
        this, that = (f"{median(values):.4g} ({values[0]:.4g} to {values[-1]:.4g})" for values in (ours, theirs))
        print(f"durability {durability}, {unit}: this {this}, other {that}, ratio {ratios[key]:.2f}", flush=True)
    return ratios["mb_s"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="the checkout to compare with")
    parser.add_argument("--rounds", type=int, default=6, help="measurements of each server (default: 6)")
    parser.add_argument("--seconds", type=float, default=4.0, help="length of a measurement (default: 4)")
    parser.add_argument("--durability", nargs="+", choices=("os", "fsync"), default=("os", "fsync"))
    options = parser.parse_args()
    if not (options.other / "src" / "seatrial" / "server").is_dir():
        parser.error(f"{options.other} is not a checkout of Seatrial: it has no src/seatrial/server")
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    ratios = [compare(options.other, one, options.rounds, options.seconds) for one in options.durability]
    return int(min(ratios) < RATIO_MIN)


if __name__ == "__main__":
    sys.exit(main())
