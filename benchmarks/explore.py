"""The cost of one crash experiment, compared with the program's own start-up on the same directory.

The start-up is the time from executing the unmodified command to its first successful read. An experiment also builds
the directory, records the node, reads every key, checks the history, writes twice and kills the node. The two
alternate, so that a change of the machine's speed affects both.
With --against, it instead compares the experiments per CPU second of whole explorations with those of another release.
The default systems are then a tiny Python store and a native server. Releases plan different experiments for the same
modes, so it prints their numbers too.
Usage: python benchmarks/explore.py [--rounds 20] [--systems own,etcd,nats] [--against OTHER/bin/seatrial]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import logging
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.environments.local.nodes import clean_environment
from seatrial.harness.explore.bench import Bench
from seatrial.harness.explore.conversation import Conversation
from seatrial.harness.explore.experiments import open_bench, run_experiment
from seatrial.harness.explore.plan import NodePlan
from seatrial.harness.explore.records import State
from seatrial.harness.explore.subject import Subject
from seatrial.harness.trial.live.phases import endpoints_of
from seatrial.history import OpType

POLL_S = 0.005
TARGET = 1.5
TINY = f"{Path(__file__).with_name('explore_store.py')}:Tiny"


async def start_up(bench: Bench, state: State) -> float:
    """Return the seconds that the program needs, without the harness, until it serves a read."""
    bench.lay_out(1, state)
    command = bench.cluster.command(1)
    talk = Conversation(bench.subject.new_workload(), endpoints_of(bench.cluster), [], seed=0)
    read = talk.workload.final(talk.endpoints)[0]
    began = time.perf_counter()
    with subprocess.Popen(  # noqa: ASYNC220
        command.argv,
        env=clean_environment(command.environment),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    ) as process:
        try:
            async with asyncio.timeout(bench.full_timeout):
                while (await talk.perform(read, scripted=False)).type is not OpType.OK:
                    await asyncio.sleep(POLL_S)
            return time.perf_counter() - began
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            await talk.close()


async def compare(system: str, rounds: int) -> None:
    async with open_bench(Subject(system=system)) as bench:
        await bench.probe()
        plan = NodePlan((await bench.record())[0], ["kill"], {})
        experiments = [
            one.experiment for one in plan.entries[1:] if one.experiment.state and one.experiment.state.set_up
        ]
        pairs = []
        for number in range(rounds):  # The experiments are spread evenly over the recording.
            experiment = experiments[number * len(experiments) // rounds]
            with bench.fork_server.in_use():
                outcome = await run_experiment(bench, experiment, bench.full_timeout / 4)
            if experiment.state and not outcome.symptoms and not outcome.error:
                pairs.append((await start_up(bench, experiment.state), outcome.seconds))
    own, cost = (statistics.median(times) * 1000 for times in zip(*pairs, strict=True))
    ratio = statistics.median(seconds / alone for alone, seconds in pairs)
    verdict = "within" if ratio <= TARGET else "above"
    print(f"{system:16} start-up {own:6.0f} ms  experiment {cost:6.0f} ms  ratio {ratio:.2f} ({verdict} {TARGET})")


def experiments_per_cpu_second(command: list[str], system: str, faults: str) -> float:
    """Run one exploration to its end, and count the CPU time of all of its processes."""
    with tempfile.TemporaryDirectory() as out:
        options = ["--system", system, "--faults", faults, "--operations", "15", "--jobs", "1", "--out", out, "--json"]
        before = sum(os.times()[2:4])
        ran = subprocess.run([*command, "explore", *options], capture_output=True, check=False)
    seconds = sum(os.times()[2:4]) - before
    experiments = int(json.loads(ran.stdout)["coverage"]["experiments"])
    print(f"  {command[0]}: {experiments} experiments in {seconds:.1f} CPU s", flush=True)
    return experiments / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--systems")
    parser.add_argument("--against", help="the command of another release")
    parser.add_argument("--faults", default="all", help="the fault modes for --against")
    options = parser.parse_args()
    logging.disable()  # Client libraries log every lost connection.
    systems = options.systems or (f"{TINY},redis" if options.against else "own,etcd,nats")
    for system in systems.split(","):
        if options.against:
            commands = ([sys.executable, "-m", "seatrial"], [options.against])
            new, old = (experiments_per_cpu_second(command, system, options.faults) for command in commands)
            print(f"{system} {new:.2f} experiments per CPU second against {old:.2f}: ratio {new / old:.2f}")
            continue
        try:
            asyncio.run(compare(system, options.rounds))
        except CannotRunHere as error:
            print(f"{system:16} not run: {error}")


if __name__ == "__main__":
    main()
